//! The core of Octavia v2 on the platform's load balancers.
//!
//! A platform load balancer has at most one listener, one pool and one health monitor. They and the members are [parts](parts) of its
//! spec, with ids that follow from its own. Load balancers that share a VIP port form one Octavia load balancer, which
//! has the id and the name of the oldest. Every change takes effect with its command, so nothing is ever `PENDING`.

mod listener;
mod member;
mod monitor;
mod parts;
mod pool;

use std::net::{IpAddr, Ipv4Addr};

use axum::{Router, http::StatusCode, routing::get};
use scp_api_core::authorize::{Action, Scope};
use scp_model::{
    Command, Kind, ProjectId, ResourceId, Subject,
    command::CreateResource,
    network::spec::{ExternalNetwork, Network, Subnet},
    resource::{Resource, Spec, annotation::AnnotationChange},
    site::{Front, LoadBalancer, PrivateFront},
};
use scp_server::view::router_addresses;
use scp_state::{NameScope, State};
use serde::Deserialize;
use serde_json::{Value, json};

use self::parts::{Balancer, Part, merged, open};
use super::{
    Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, V1, created, empty, hex,
    network::{Collection, Ports},
    ok, time,
};

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/lbaas/loadbalancers", get(list).post(create))
        .route("/lbaas/loadbalancers/{id}", get(show).put(update).delete(delete))
        .merge(listener::routes())
        .merge(pool::routes())
        .merge(member::routes())
        .merge(monitor::routes())
}

/// The Octavia fields for which the platform supports only one value, each with that value.
fn fixed() -> Value {
    json!({
        "admin_state_up": true,
        "provider": "scp",
        "flavor_id": null,
        "availability_zone": null,
        "vip_qos_policy_id": null,
        "vip_sg_ids": [],
        "additional_vips": [],
    })
}

fn find<'a>(os: &'a Os, id: &str) -> Result<Balancer<'a>> {
    os.resource("Load balancer", id).map(|(resource, spec)| Balancer { os, resource, spec })
}

/// Finds an Octavia load balancer, which is represented by the first of the platform's load balancers that
/// make it up.
fn find_first<'a>(os: &'a Os, id: &str) -> Result<Balancer<'a>> {
    let balancer = find(os, id)?;
    if balancer.is_first() { Ok(balancer) } else { Err(Fault::not_found("Load balancer", id)) }
}

/// The platform's load balancers at a VIP port, the oldest first.
pub(super) fn at_port(state: &State, port: ResourceId) -> Vec<(&Resource, &LoadBalancer)> {
    let mut balancers: Vec<_> = state.balancers_at(port).collect();
    balancers.sort_by_key(|(resource, _)| (resource.created_at, resource.id));
    balancers
}

fn subnet_at(os: &Os, network: ResourceId, address: IpAddr) -> Option<&Resource> {
    let mut subnets = os.state.each::<Subnet>();
    subnets
        .find(|(_, subnet)| subnet.network == network && subnet.range.contains(address))
        .map(|(resource, _)| resource)
}

fn view(balancer: Balancer<'_>) -> Value {
    let Balancer { os, resource, spec } = balancer;
    let subject = Subject::Resource(resource.key());
    let annotations = os.state.annotations(subject);
    let private = spec.private_address();
    let public = || router_addresses(&os.state).into_iter().next();
    let network = private.or(os.state.app_settings().address).map(|(network, _)| network.to_string());

    let group = balancer.group();
    let references =
        |part: Part| group.iter().flat_map(|balancer| balancer.references(part)).collect::<Vec<_>>();

    let statuses = group
        .iter()
        .filter(|balancer| balancer.has(Part::Listener))
        .map(|balancer| balancer.operating_status());
    let status = statuses.reduce(|one, other| if one == other { one } else { "DEGRADED" });
    let subnet = private.and_then(|(network, address)| subnet_at(os, network, address.into()));

    let view = json!({
        "id": resource.id.to_string(),
        "name": os.state.display_name(subject),
        "description": annotations.description,
        "tags": annotations.tags,
        "project_id": resource.project.map(|project| hex(project.0)),
        "provisioning_status": "ACTIVE",
        "operating_status": status.unwrap_or("OFFLINE"),
        "vip_port_id": spec.vip_port().map(|port| port.to_string()),
        "vip_address": private.map(|(_, address)| address.to_string()).or_else(public),
        "vip_network_id": network,
        "vip_subnet_id": subnet.map(|subnet| subnet.id.to_string()),
        "listeners": references(Part::Listener),
        "pools": references(Part::Pool),
        "created_at": time::seconds(resource.created_at),
        "updated_at": time::seconds(os.updated_at(subject, resource.created_at)),
    });

    merged(view, fixed())
}

async fn list(os: Os, query: Query) -> Reply {
    let fields = ["vip_address", "vip_network_id", "vip_subnet_id", "vip_port_id", "provider"];
    let views = parts::all(&os).filter(|balancer| balancer.is_first()).map(view).collect();
    parts::reply_with_list(&os, "loadbalancers", query, views, &fields)
}

async fn show(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "loadbalancer": view(find_first(&os, &id)?) }))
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
            (Some(id), _) => {
                let (network, _) = os.resource::<Network>("Network", id)?;
                network.id
            }
            (None, Some(subnet)) => subnet.network,
            (None, None) => {
                return Err(Fault::bad_request("A load balancer needs vip_subnet_id or vip_network_id."));
            }
        };

        let fits = |subnet: &Subnet| {
            let has_address = self.vip_address.is_none_or(|at| subnet.range.contains(at.into()));
            subnet.network == network && subnet.range.is_ipv4() && has_address
        };

        if !subnet.is_none_or(fits) {
            let why = "vip_subnet_id has to be an IPv4 subnet of the network, and to contain vip_address.";
            return Err(Fault::bad_request(why));
        }

        Ok(Front::Private(PrivateFront { network, address: self.vip_address, port: None, vip_port: None }))
    }

    async fn create_port(&self, os: &mut Os, project: ProjectId, network: ResourceId) -> Result<ResourceId> {
        let is_chosen = self.vip_subnet_id.is_some() || self.vip_address.is_some();
        let fixed_ips = json!([{ "subnet_id": self.vip_subnet_id, "ip_address": self.vip_address }]);
        let port = json!({
            "name": "octavia-lb",
            "project_id": hex(project.0),
            "network_id": network.to_string(),
            "fixed_ips": is_chosen.then_some(fixed_ips),
            "security_groups": [],
        });
        Ok(Ports::create(os, port).await?.parse().expect("a new port has an id"))
    }

    /// Returns the front end of a public load balancer. All of them share the router's address.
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

/// Creates one of the platform's load balancers. The handler has to check the permission first.
async fn commit(
    os: &mut Os,
    project: Option<ProjectId>,
    front: Front,
    annotations: AnnotationChange,
) -> Result<ResourceId> {
    let id = ResourceId(uuid::Uuid::now_v7());
    let spec = Spec::LoadBalancer(LoadBalancer::new(front));
    os.commit_new(NameScope::Resources(Kind::LoadBalancer, project), annotations, |_, name| {
        Ok(Command::CreateResource(Box::new(CreateResource { id, name, project, spec: spec.clone() })))
    })
    .await?;
    Ok(id)
}

async fn create(mut os: Os, body: Envelope) -> Reply {
    let body: NewBalancer = open(body, "loadbalancer", &merged(fixed(), json!({ "vip_port_id": null })))?;
    let project = os.project_or_own(body.project_id.as_deref())?;
    os.may(Action::ResourceManage, Scope::Project(project))?;

    let mut front = body.front(&os).map_err(|fault| fault.with_status(400))?;
    let mut port = None;
    if let Front::Private(private) = &mut front {
        port = Some(body.create_port(&mut os, project, private.network).await?);
        private.vip_port = port;
    }

    let annotations = Texts { name: body.name, description: body.description, tags: body.tags }.change();
    let committed = commit(&mut os, Some(project), front, annotations).await;
    if committed.is_err()
        && let Some(port) = port
    {
        // Ignore a failed cleanup: the port stays visible, so its owner can delete it.
        let _ = Ports::delete(&mut os, &port.to_string()).await;
    }

    let id = committed?;
    created(&json!({ "loadbalancer": view(find(&os, &id.to_string())?) }))
}

async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let subject = Subject::Resource(find_first(&os, &id)?.resource.key());
    os.annotate(subject, open::<Texts>(body, "loadbalancer", &fixed())?.change()).await?;
    ok(&json!({ "loadbalancer": view(find(&os, &id)?) }))
}

async fn delete(mut os: Os, Id(id): Id, mut query: Query) -> Reply {
    let cascades = query.flag("cascade")?.unwrap_or_default();
    query.finish()?;

    let balancer = find_first(&os, &id)?;
    let port = balancer.spec.vip_port();

    let mut group = balancer.group();
    if group.iter().any(|balancer| balancer.has(Part::Listener)) && !cascades {
        return Err(Fault::bad_request(format!(
            "Load balancer {id} has a listener. Delete it first, or use cascade."
        )));
    }

    // Delete the oldest platform load balancer last, because it has the id that a retry would look up. But
    // try a deletion-protected one first, so that its refusal leaves all of them intact.
    group.sort_by_key(|balancer| balancer.resource.is_protected);
    let ids: Vec<ResourceId> = group.into_iter().rev().map(|balancer| balancer.resource.id).collect();
    for id in ids {
        os.run(V1::delete(format!("/v1/load-balancers/{id}"))).await?;
    }

    if let Some(port) = port {
        Ports::delete(&mut os, &port.to_string()).await?;
    }

    empty(StatusCode::NO_CONTENT)
}
