//! Networks. The city's external networks appear among them, with `router:external`.

use scp_client::problem::Code;
use scp_model::{
    Kind, ProjectId, ResourceId, ResourceKey, Subject,
    network::{
        lan::ETHERNET_MTU,
        spec::{ExternalNetwork, Network},
    },
    resource::Resource,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    collection::{Collection, Common, is_set, path, refuse, view},
    subnets::external_subnet_id,
};
use crate::{Fault, Os, Query, Result, V1, input};

pub(crate) struct Networks;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Body {
    #[serde(deserialize_with = "input::boolean")]
    admin_state_up: Option<bool>,
    #[serde(deserialize_with = "input::boolean")]
    port_security_enabled: Option<bool>,
    #[serde(deserialize_with = "input::boolean")]
    shared: Option<bool>,
    #[serde(rename = "router:external", deserialize_with = "input::boolean")]
    is_external: Option<bool>,
    #[serde(deserialize_with = "input::number")]
    mtu: Option<u32>,
    availability_zone_hints: Value,
    /// The name of an external network, which also determines the interface and the VLAN.
    #[serde(rename = "provider:physical_network")]
    physical_network: Option<String>,
    #[serde(rename = "provider:network_type")]
    network_type: Option<String>,
    #[serde(rename = "provider:segmentation_id", deserialize_with = "input::number")]
    segmentation_id: Option<u32>,
}

impl Body {
    /// Finds the external network that the `provider:*` attributes name, and checks that their values match that network.
    fn provider(&self, os: &Os) -> Result<Option<ResourceId>> {
        let Some(name) = &self.physical_network else {
            let is_tunnel = self.network_type.as_deref().is_none_or(|network_type| network_type == "vxlan");
            refuse(&[
                ("provider:network_type", !is_tunnel),
                ("provider:segmentation_id", self.segmentation_id.is_some()),
            ])?;
            return Ok(None);
        };

        let found = os.state.find_resource(Kind::ExternalNetwork, None, name).map(|resource| resource.id);
        let id = found.ok_or_else(|| {
            Fault::bad_request("provider:physical_network is not the name of an external network.")
        })?;
        let vlan = vlan(os, id);
        let has_other_type = self.network_type.as_deref().is_some_and(|asked| asked != network_type(vlan));
        let has_other_vlan = self.segmentation_id.is_some_and(|asked| Some(asked) != vlan.map(u32::from));
        if has_other_type || has_other_vlan {
            let actual = match vlan {
                Some(vlan) => format!("VLAN {vlan}"),
                None => "flat".to_owned(),
            };
            return Err(Fault::bad_request(format!("External network {name} is {actual}.")));
        }

        Ok(Some(id))
    }

    /// Builds the body for `/v1`. If the network is bridged, `external` is the external network that it is bridged to.
    fn for_v1(&self, os: &Os, external: Option<ResourceId>) -> Result<Value> {
        if self.is_external == Some(true) {
            let command = "scpctl external-network create public --range 203.0.113.0/24";
            return Err(Fault::bad_request(format!(
                "An administrator creates external networks with: {command}"
            )));
        }

        refuse(&[
            ("shared", self.shared == Some(true)),
            ("mtu", self.mtu.is_some_and(|given| given != mtu(os, external))),
            ("availability_zone_hints", is_set(&self.availability_zone_hints)),
        ])?;

        Ok(
            json!({ "settings": { "enabled": self.admin_state_up, "port_security": self.port_security_enabled } }),
        )
    }
}

fn vlan(os: &Os, external: ResourceId) -> Option<u16> {
    os.state.spec_of::<ExternalNetwork>(external)?.vlan
}

fn network_type(vlan: Option<u16>) -> &'static str {
    if vlan.is_some() { "vlan" } else { "flat" }
}

/// Returns a network's MTU. A bridged network has no tunnel overhead.
fn mtu(os: &Os, external: Option<ResourceId>) -> u32 {
    if external.is_some() {
        return ETHERNET_MTU;
    }
    scp_server::view::tunnels::mtu(&os.state)
}

fn network_view(os: &Os, resource: &Resource, network: Network, subnets: &[String]) -> Value {
    let mut own = json!({
        "admin_state_up": !network.is_disabled,
        "status": if network.is_disabled { "DOWN" } else { "ACTIVE" },
        "shared": false,
        "router:external": resource.project.is_none(),
        "mtu": mtu(os, network.external),
        "subnets": subnets,
        "port_security_enabled": !network.has_no_port_security,
        "availability_zone_hints": [],
        "availability_zones": super::zones(os),
    });

    let provider = |id| os.state.resources.get(&ResourceKey { kind: Kind::ExternalNetwork, id });
    if let Some(external) = network.external.and_then(provider) {
        let vlan = vlan(os, external.id);
        own["provider:physical_network"] = json!(external.name.as_str());
        own["provider:network_type"] = json!(network_type(vlan));
        own["provider:segmentation_id"] = json!(vlan);
    }

    view(os, resource, own)
}

fn own_view(os: &Os, resource: &Resource, network: Network) -> Value {
    let subnets: Vec<_> = os.state.subnets_by_id(resource.id).map(|(id, _)| id.to_string()).collect();
    network_view(os, resource, network, &subnets)
}

fn external_view(os: &Os, resource: &Resource) -> Value {
    network_view(os, resource, Network::default(), &[external_subnet_id(resource.id).to_string()])
}

/// Finds a project's network, for requests that do not allow an external network.
pub(super) fn own_network<'a>(os: &'a Os, id: &str) -> Result<(&'a Resource, &'a Network)> {
    if os.resource::<ExternalNetwork>("Network", id).is_ok() {
        let why = "An external network holds only floating IPs. Use a network of the project and a router.";
        return Err(Fault::forbidden(why));
    }
    os.resource::<Network>("Network", id)
}

/// An external network, for a router's gateway or a floating IP.
pub(super) fn external_network<'a>(os: &'a Os, id: &str) -> Result<&'a Resource> {
    if os.resource::<Network>("Network", id).is_ok() {
        return Err(Fault::bad_request(format!("Network {id} is not a valid external network.")));
    }
    let (resource, _) = os.resource::<ExternalNetwork>("Network", id)?;
    Ok(resource)
}

pub(super) fn any_network<'a>(os: &'a Os, id: &str) -> Result<&'a Resource> {
    external_network(os, id).or_else(|_| own_network(os, id).map(|(resource, _)| resource))
}

impl Collection for Networks {
    const PATH: &str = "networks";
    const KEY: &str = "network";
    const FIELDS: &[&str] =
        &["admin_state_up", "status", "shared", "router:external", "mtu", "port_security_enabled"];

    fn views(os: &Os, _: &mut Query, _: &[ProjectId]) -> Result<Vec<Value>> {
        let external = os.resources::<ExternalNetwork>().map(|(resource, _)| external_view(os, resource));
        let own = os.resources::<Network>().map(|(resource, spec)| own_view(os, resource, *spec));
        Ok(external.chain(own).collect())
    }

    fn view(os: &Os, id: &str) -> Result<Value> {
        match external_network(os, id) {
            Ok(external) => Ok(external_view(os, external)),
            Err(_) => own_network(os, id).map(|(resource, spec)| own_view(os, resource, *spec)),
        }
    }

    async fn create(os: &mut Os, body: Value) -> Result<String> {
        let (common, body) = Common::split::<Body>(Self::KEY, body)?;
        let external = body.provider(os)?;
        let project = common.owner(os, None)?;
        let mut body = body.for_v1(os, external)?;
        if let Some(external) = external {
            body["external_network"] = json!(external.to_string());
        }
        common.create(os, Kind::Network, project, body).await
    }

    async fn update(os: &mut Os, id: &str, body: Value) -> Result<()> {
        let (common, body) = Common::split::<Body>(Self::KEY, body)?;
        let key = any_network(os, id)?.key();
        let external = os.state.bridged_to(key.id);
        let has_other_provider = body.provider(os)?.is_some_and(|provider| Some(provider) != external);
        refuse(&[("provider:physical_network", has_other_provider)])?;

        if key.kind == Kind::Network {
            let body = body.for_v1(os, external)?;
            return common.update(os, key.kind, key.id, body).await;
        }

        refuse(&[
            ("router:external", body.is_external == Some(false)),
            ("admin_state_up", body.admin_state_up == Some(false)),
            ("port_security_enabled", body.port_security_enabled == Some(false)),
        ])?;
        // Only the annotations of an external network change. This call just checks the other fields.
        Body { is_external: None, ..body }.for_v1(os, None)?;
        os.annotate(Subject::Resource(key), common.changes()?).await
    }

    async fn delete(os: &mut Os, id: &str) -> Result<()> {
        let key = any_network(os, id)?.key();
        os.run(V1::delete(path(key.kind, key.id))).await.map_err(|fault| {
            if !fault.is(Code::InUse) {
                return fault;
            }
            let message = format!("There are one or more ports still in use on the network. {fault}");
            Fault::conflict(message).of_type("NetworkInUse")
        })
    }
}
