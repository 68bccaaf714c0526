//! Floating IPs.

use std::net::Ipv4Addr;

use scp_client::problem::Code;
use scp_model::{
    Kind, ProjectId, ResourceId,
    network::spec::{FloatingIp, Port},
    resource::Resource,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    collection::{Collection, Common, given, merged, path, read_only, refuse, view},
    networks::external_network,
    ports::Ports,
    routers::has_gateway_in,
    subnets::external_subnet_id,
};
use crate::{Fault, Os, Query, Result, V1, input};

pub(crate) struct FloatingIps;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Body {
    floating_network_id: Option<String>,
    floating_ip_address: Option<String>,
    subnet_id: Option<String>,
    #[serde(deserialize_with = "input::present")]
    port_id: Option<Option<String>>,
    fixed_ip_address: Option<String>,
}

impl Body {
    /// Converts the body's `port_id` and `fixed_ip_address` to their `/v1` form. Returns `None` if the body names no port.
    fn target(&self, os: &Os, external: ResourceId) -> Result<Option<Value>> {
        let fixed = given(self.fixed_ip_address.as_deref()).map(str::parse::<Ipv4Addr>).transpose();
        let fixed = fixed.map_err(|_| Fault::bad_request("'fixed_ip_address' is not an IPv4 address."))?;
        let Some(id) = given(self.port_id.as_ref().and_then(Option::as_deref)) else {
            if fixed.is_some() {
                return Err(Fault::bad_request("'fixed_ip_address' needs 'port_id'."));
            }
            return Ok(None);
        };

        let (resource, port) = os.resource::<Port>("Port", id)?;
        let target = FloatingIp { fixed_address: fixed, ..FloatingIp::of_network(external) }.target(port);
        let target = target.filter(|target| fixed.is_none_or(|fixed| fixed == *target));
        let target =
            target.ok_or_else(|| Fault::bad_request(format!("Port {id} has no such IPv4 address.")))?;

        let router = os.state.router_of(port.network).filter(|(_, router)| has_gateway_in(router, external));
        let subnets = router.map(|(_, router)| os.state.connected_subnets(router)).unwrap_or_default();
        let is_connected = subnets
            .iter()
            .any(|(_, subnet)| subnet.network == port.network && subnet.range.contains(target.into()));
        if !is_connected {
            let why = format!("No router connects the subnet of port {id} to external network {external}.");
            return Err(Fault::new(404, why).of_type("ExternalGatewayForFloatingIPNotFound"));
        }

        Ok(Some(json!({ "port": resource.id.to_string(), "fixed_address": target })))
    }
}

fn floating_view(os: &Os, resource: &Resource, floating: &FloatingIp) -> Value {
    let port = floating.port.and_then(|id| os.state.spec_of::<Port>(id));
    let details = floating.port.and_then(|id| Ports::view(os, &id.to_string()).ok()).map(|port| {
        let fields =
            ["name", "network_id", "mac_address", "admin_state_up", "status", "device_id", "device_owner"];
        Value::Object(fields.into_iter().map(|field| (field.to_owned(), port[field].clone())).collect())
    });

    let router = port.and_then(|port| os.state.router_of(port.network));
    let own = json!({
        "floating_ip_address": floating.address,
        "floating_network_id": floating.external.to_string(),
        "port_id": floating.port.map(|id| id.to_string()),
        "fixed_ip_address": port.and_then(|port| floating.target(port)),
        "router_id": router.map(|(router, _)| router.id.to_string()),
        "status": if port.is_some() || !floating.forwards.is_empty() { "ACTIVE" } else { "DOWN" },
        "port_details": details,
    });

    let mut view = view(os, resource, own);
    // Omit the name, so that clients show the address instead.
    if let Some(fields) = view.as_object_mut() {
        fields.remove("name");
    }
    view
}

impl Collection for FloatingIps {
    const PATH: &str = "floatingips";
    const KEY: &str = "floatingip";
    const FIELDS: &[&str] =
        &["floating_ip_address", "floating_network_id", "port_id", "fixed_ip_address", "router_id", "status"];

    fn views(os: &Os, _: &mut Query, _: &[ProjectId]) -> Result<Vec<Value>> {
        let all = os.resources::<FloatingIp>();
        Ok(all.map(|(resource, floating)| floating_view(os, resource, floating)).collect())
    }

    fn view(os: &Os, id: &str) -> Result<Value> {
        let (resource, floating) = os.resource::<FloatingIp>("Floating IP", id)?;
        Ok(floating_view(os, resource, floating))
    }

    async fn create(os: &mut Os, body: Value) -> Result<String> {
        let (mut common, body) = Common::split::<Body>(Self::KEY, body)?;
        let network = body.floating_network_id.as_deref();
        let network =
            network.ok_or_else(|| Fault::bad_request("A floating IP needs 'floating_network_id'."))?;

        let project = common.owner(os, None)?;
        let external = external_network(os, network)?.id;
        let is_other = |subnet: &str| subnet != external_subnet_id(external).to_string();
        refuse(&[
            ("name", common.name.is_some()),
            ("subnet_id", given(body.subnet_id.as_deref()).is_some_and(is_other)),
        ])?;

        let address = given(body.floating_ip_address.as_deref());
        let own = json!({ "external_network": external.to_string(), "address": address });
        let body = merged(own, body.target(os, external)?.unwrap_or_default());
        common.name = Some("floating-ip".into());

        let created = common.create(os, Kind::FloatingIp, project, body).await;
        created.map_err(|error| {
            if error.is(Code::LimitReached) { error.of_type("IpAddressGenerationFailure") } else { error }
        })
    }

    async fn update(os: &mut Os, id: &str, body: Value) -> Result<()> {
        let (common, body) = Common::split::<Body>(Self::KEY, body)?;
        if body.floating_network_id.is_some()
            || body.floating_ip_address.is_some()
            || body.subnet_id.is_some()
        {
            return Err(read_only("floating_network_id, floating_ip_address or subnet_id"));
        }

        refuse(&[("name", common.name.is_some())])?;
        let (resource, floating) = os.resource::<FloatingIp>("Floating IP", id)?;

        // As in Neutron, an empty body disassociates the address. Port forwards are not an association, and
        // stay.
        let disassociates =
            floating.port.is_some() && (body.port_id.is_some() || common.description.is_none());
        let key = resource.key();
        let target = body.target(os, floating.external)?;
        match target {
            Some(change) => common.update(os, key.kind, key.id, change).await,
            None if disassociates => common.update(os, key.kind, key.id, json!({ "vm": "" })).await,
            None => os.annotate(scp_model::Subject::Resource(key), common.changes()?).await,
        }
    }

    async fn delete(os: &mut Os, id: &str) -> Result<()> {
        let (resource, _) = os.resource::<FloatingIp>("Floating IP", id)?;
        let id = resource.id;
        os.run(V1::delete(path(Kind::FloatingIp, id))).await
    }
}
