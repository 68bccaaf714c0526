//! The core of Octavia v2 on the platform's load balancers.
//!
//! A load balancer has at most one listener, one pool and one health monitor. They and the members are [parts](parts) of its
//! spec, with ids that follow from its own. Every change takes effect with its command, so nothing is ever `PENDING`.

mod listener;
mod member;
mod monitor;
mod parts;
mod pool;

use std::net::{IpAddr, Ipv4Addr};

use axum::{Router, http::StatusCode, routing::get};
use scp_model::{
    Command, Kind, ResourceId, Subject,
    annotation::AnnotationChange,
    command::CreateResource,
    network::spec::{ExternalNetwork, Network, Subnet},
    resource::{Resource, Spec},
    site::{Front, LoadBalancer, PrivateFront},
};
use scp_server::{Action, Scope, view::router_addresses};
use scp_state::NameScope;
use serde::Deserialize;
use serde_json::{Value, json};

use self::parts::{Balancer, Part, merged, open};
use super::{Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, V1, created, empty, hex, ok, time};

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/lbaas/loadbalancers", get(list).post(create))
        .route("/lbaas/loadbalancers/{id}", get(show).put(update).delete(delete))
        .merge(listener::routes())
        .merge(pool::routes())
        .merge(member::routes())
        .merge(monitor::routes())
}

/// The fields that have one value only.
fn fixed() -> Value {
    json!({
        "admin_state_up": true,
        "provider": "scp",
        "flavor_id": null,
        "availability_zone": null,
        "vip_port_id": null,
        "vip_qos_policy_id": null,
        "vip_sg_ids": [],
        "additional_vips": [],
    })
}

fn find<'a>(os: &'a Os, id: &str) -> Result<Balancer<'a>> {
    os.resource("Load balancer", id).map(|(resource, spec)| Balancer { os, resource, spec })
}

fn subnet_at(os: &Os, network: ResourceId, address: IpAddr) -> Option<&Resource> {
    let mut subnets = os.state.each::<Subnet>();
    subnets.find(|(_, subnet)| subnet.network == network && subnet.range.contains(address)).map(|(it, _)| it)
}

fn view(balancer: Balancer<'_>) -> Value {
    let Balancer { os, resource, spec } = balancer;
    let subject = Subject::Resource(resource.key());
    let (annotations, private) = (os.state.annotations(subject), spec.private_address());
    let public = || router_addresses(&os.state).into_iter().next();
    let network = private.or(os.state.app_settings().address).map(|(network, _)| network.to_string());
    let view = json!({
        "id": resource.id.to_string(),
        "name": os.state.display_name(subject),
        "description": annotations.description,
        "tags": annotations.tags,
        "project_id": resource.project.map(|it| hex(it.0)),
        "provisioning_status": "ACTIVE",
        "operating_status": balancer.operating_status(),
        "vip_address": private.map(|(_, address)| address.to_string()).or_else(public),
        "vip_network_id": network,
        "vip_subnet_id": private.and_then(|(network, at)| subnet_at(os, network, at.into())).map(|it| it.id.to_string()),
        "listeners": balancer.references(Part::Listener),
        "pools": balancer.references(Part::Pool),
        "created_at": time::seconds(resource.created_at),
        "updated_at": time::seconds(os.updated_at(subject, resource.created_at)),
    });
    merged(view, fixed())
}

async fn list(os: Os, query: Query) -> Reply {
    let fields = ["vip_address", "vip_network_id", "vip_subnet_id", "provider"];
    parts::reply_with_list(&os, "loadbalancers", query, parts::all(&os).map(view).collect(), &fields)
}

async fn show(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "loadbalancer": view(find(&os, &id)?) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Texts {
    name: Option<String>,
    description: Option<String>,
    tags: Option<Vec<String>>,
}

impl Texts {
    fn change(self) -> AnnotationChange {
        let change = AnnotationChange::default().display_name(self.name).description(self.description);
        match self.tags {
            Some(tags) => change.replace_tags(tags),
            None => change,
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewBalancer {
    name: Option<String>,
    description: Option<String>,
    tags: Option<Vec<String>>,
    #[serde(alias = "tenant_id")]
    project_id: Option<String>,
    vip_subnet_id: Option<String>,
    vip_network_id: Option<String>,
    vip_address: Option<Ipv4Addr>,
}

impl NewBalancer {
    fn front(&self, os: &Os) -> Result<Front> {
        let subnet =
            self.vip_subnet_id.as_deref().map(|id| os.resource::<Subnet>("Subnet", id)).transpose()?;
        let subnet = subnet.map(|(_, subnet)| subnet);
        let network = match (self.vip_network_id.as_deref(), subnet) {
            (Some(id), None) if os.resource::<ExternalNetwork>("Network", id).is_ok() => {
                return self.public_front(os, id);
            }
            (Some(id), _) => os.resource::<Network>("Network", id)?.0.id,
            (None, Some(subnet)) => subnet.network,
            (None, None) => {
                return Err(Fault::bad_request("A load balancer needs vip_subnet_id or vip_network_id."));
            }
        };
        let is_only = || os.state.subnets_of(network).filter(|it| it.range.is_ipv4()).count() == 1;
        let fits = |subnet: &Subnet| {
            let has_address = self.vip_address.map_or_else(is_only, |at| subnet.range.contains(at.into()));
            subnet.network == network && subnet.range.is_ipv4() && has_address
        };
        if !subnet.is_none_or(fits) {
            let why = "vip_subnet_id has to be the network's only IPv4 subnet, or the one that contains vip_address.";
            return Err(Fault::bad_request(why));
        }
        Ok(Front::Private(PrivateFront { network, address: self.vip_address, port: None }))
    }

    /// All public load balancers share the router's address.
    fn public_front(&self, os: &Os, network: &str) -> Result<Front> {
        match os.state.app_settings().address.filter(|(external, _)| external.to_string() == network) {
            Some((_, address)) if self.vip_address.is_none_or(|wanted| wanted == address) => {
                Ok(Front::Closed)
            }
            Some((_, address)) => {
                Err(Fault::bad_request(format!("The only vip_address in that network is {address}.")))
            }
            None => Err(Fault::bad_request("The city's router has no address in that external network.")),
        }
    }
}

async fn create(mut os: Os, body: Envelope) -> Reply {
    let body: NewBalancer = open(body, "loadbalancer", &fixed())?;
    let project = os.project_or_own(body.project_id.as_deref())?;
    os.may(Action::ResourceManage, Scope::Project(project))?;
    let spec =
        Spec::LoadBalancer(LoadBalancer::new(body.front(&os).map_err(|fault| fault.with_status(400))?));
    let annotations = Texts { name: body.name, description: body.description, tags: body.tags }.change();
    let (id, project) = (ResourceId(uuid::Uuid::now_v7()), Some(project));
    os.commit_new(NameScope::Resources(Kind::LoadBalancer, project), annotations, |_, name| {
        Ok(Command::CreateResource(Box::new(CreateResource { id, name, project, spec: spec.clone() })))
    })
    .await?;
    created(&json!({ "loadbalancer": view(find(&os, &id.to_string())?) }))
}

async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let subject = Subject::Resource(find(&os, &id)?.resource.key());
    os.annotate(subject, open::<Texts>(body, "loadbalancer", &fixed())?.change()).await?;
    ok(&json!({ "loadbalancer": view(find(&os, &id)?) }))
}

async fn delete(mut os: Os, Id(id): Id, mut query: Query) -> Reply {
    let cascades = query.flag("cascade")?.unwrap_or_default();
    query.finish()?;
    let balancer = find(&os, &id)?;
    if balancer.has(Part::Listener) && !cascades {
        return Err(Fault::bad_request(format!(
            "Load balancer {id} has a listener. Delete it first, or use cascade."
        )));
    }
    let path = format!("/v1/load-balancers/{}", balancer.resource.id);
    os.run(V1::delete(path)).await?;
    empty(StatusCode::NO_CONTENT)
}
