//! Routers, their interfaces and their static routes.

use axum::routing::put;
use scp_model::{
    Kind, ProjectId, ResourceId,
    network::spec::{ExternalNetwork, FloatingIp, Port, Router, Subnet},
    resource::Resource,
};
use scp_state::State;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    collection::{Collection, Common, given, is_set, items, may_manage, path, refuse, view},
    networks::external_network,
    ports::interface_id,
    subnets::{Route, own_subnet, route_texts, route_views},
};
use crate::{Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, V1, hex, input, ok};

pub(crate) struct Routers;

pub(super) fn routes() -> axum::Router<Cloud> {
    axum::Router::new()
        .route("/routers/{id}/add_router_interface", put(add_interface))
        .route("/routers/{id}/remove_router_interface", put(remove_interface))
        .route("/routers/{id}/add_extraroutes", put(add_routes))
        .route("/routers/{id}/remove_extraroutes", put(remove_routes))
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Gateway {
    network_id: Option<String>,
    #[serde(deserialize_with = "input::boolean")]
    enable_snat: Option<bool>,
    external_fixed_ips: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Body {
    #[serde(deserialize_with = "input::boolean")]
    admin_state_up: Option<bool>,
    #[serde(deserialize_with = "input::present")]
    external_gateway_info: Option<Option<Gateway>>,
    #[serde(deserialize_with = "items")]
    routes: Option<Vec<Route>>,
    availability_zone_hints: Value,
}

impl Body {
    /// Returns the settings for `/v1`, and whether the router has an external gateway, if the body specifies
    /// that.
    fn for_v1(&self, os: &Os) -> Result<(Value, Option<bool>)> {
        let gateway = self.external_gateway_info.as_ref().and_then(Option::as_ref);
        refuse(&[
            ("availability_zone_hints", is_set(&self.availability_zone_hints)),
            ("external_fixed_ips", gateway.is_some_and(|gateway| is_set(&gateway.external_fixed_ips))),
        ])?;

        let network = match gateway.and_then(|gateway| given(gateway.network_id.as_deref())) {
            Some(id) => Some(external_network(os, id)?.id.to_string()),
            None => None,
        };
        let snat = gateway.and_then(|gateway| gateway.enable_snat);
        if network.is_none() && snat.is_some() {
            return Err(Fault::bad_request("'external_gateway_info' needs 'network_id'."));
        }

        let sets_gateway = self.external_gateway_info.is_some();
        let has_way_out = sets_gateway.then_some(network.is_some() && snat != Some(false));
        let settings = json!({
            "enabled": self.admin_state_up,
            "external_network": sets_gateway.then(|| network.unwrap_or_default()),
            "routes": route_texts(self.routes.as_deref())?,
        });
        Ok((settings, has_way_out))
    }
}

/// Whether floating IPs of this external network can reach ports behind the router. A router that has chosen
/// no external network serves all of them.
pub(super) fn has_gateway_in(router: &Router, external: ResourceId) -> bool {
    router.options.external.map_or(router.has_way_out, |own| own == external)
}

fn router_view(os: &Os, resource: &Resource, router: &Router) -> Value {
    let mut external = os.resources::<ExternalNetwork>().map(|(resource, _)| resource.id);
    let gateway = external.find(|id| has_gateway_in(router, *id)).map(|id| {
        json!({ "network_id": id.to_string(), "enable_snat": router.has_way_out, "external_fixed_ips": [] })
    });
    let own = json!({
        "admin_state_up": !router.options.is_disabled,
        "status": "ACTIVE",
        "external_gateway_info": gateway,
        "routes": route_views(&router.options.routes),
        "availability_zone_hints": [],
        "availability_zones": super::zones(os),
    });
    view(os, resource, own)
}

/// Refuses to disconnect subnets while a floating IP leads into one of them.
fn check_no_floating_ip(state: &State, subnets: &[(ResourceId, &Subnet)], error_type: &str) -> Result<()> {
    for (_, floating) in state.each::<FloatingIp>() {
        if let Some(address) = floating.address
            && let Some(port) = floating.port.and_then(|id| state.spec_of::<Port>(id))
            && let Some(target) = floating.target(port)
            && subnets
                .iter()
                .any(|(_, subnet)| subnet.network == port.network && subnet.range.contains(target.into()))
        {
            let message = format!("Floating IP {address} needs this connection. Disassociate it first.");
            return Err(Fault::conflict(message).of_type(error_type));
        }
    }
    Ok(())
}

/// A router that the caller may change.
fn managed<'a>(os: &'a Os, id: &str) -> Result<(&'a Resource, &'a Router)> {
    let (resource, router) = os.resource::<Router>("Router", id)?;
    may_manage(os, resource.project.unwrap_or_default())?;
    Ok((resource, router))
}

impl Collection for Routers {
    const PATH: &str = "routers";
    const KEY: &str = "router";
    const FIELDS: &[&str] = &["admin_state_up", "status"];

    fn views(os: &Os, _: &mut Query, _: &[ProjectId]) -> Result<Vec<Value>> {
        Ok(os.resources::<Router>().map(|(resource, router)| router_view(os, resource, router)).collect())
    }

    fn view(os: &Os, id: &str) -> Result<Value> {
        os.resource::<Router>("Router", id).map(|(resource, router)| router_view(os, resource, router))
    }

    async fn create(os: &mut Os, body: Value) -> Result<String> {
        let (common, body) = Common::split::<Body>(Self::KEY, body)?;
        let project = common.owner(os, None)?;
        let (settings, has_way_out) = body.for_v1(os)?;
        let body = json!({ "no_way_out": has_way_out != Some(true), "settings": settings });
        common.create(os, Kind::Router, project, body).await
    }

    async fn update(os: &mut Os, id: &str, body: Value) -> Result<()> {
        let (common, body) = Common::split::<Body>(Self::KEY, body)?;
        let (resource, router) = managed(os, id)?;
        let (settings, has_way_out) = body.for_v1(os)?;
        let gateway = &router_view(os, resource, router)["external_gateway_info"]["network_id"];
        if has_way_out.is_some() && !gateway.is_null() && *gateway != settings["external_network"] {
            let subnets = os.state.connected_subnets(router);
            check_no_floating_ip(&os.state, &subnets, "RouterExternalGatewayInUseByFloatingIp")?;
        }

        let id = resource.id;
        common.update(os, Kind::Router, id, json!({ "way_out": has_way_out, "settings": settings })).await
    }

    async fn delete(os: &mut Os, id: &str) -> Result<()> {
        let (resource, router) = managed(os, id)?;
        if !os.state.connected_subnets(router).is_empty() {
            return Err(
                Fault::conflict(format!("Router {} still has ports.", resource.id)).of_type("RouterInUse")
            );
        }

        let id = resource.id;
        os.run(V1::delete(path(Kind::Router, id))).await
    }
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Interface {
    subnet_id: Option<String>,
    port_id: Option<String>,
}

fn interface_view(os: &Os, id: &str, subnet: ResourceId) -> Result<Value> {
    let (resource, router) = os.resource::<Router>("Router", id)?;
    let project = resource.project.map(|project| hex(project.0));
    Ok(json!({
        "id": resource.id.to_string(),
        "subnet_id": subnet.to_string(),
        "subnet_ids": [subnet.to_string()],
        "port_id": interface_id(resource.id, router, subnet).to_string(),
        "network_id": os.state.spec_of::<Subnet>(subnet).map(|spec| spec.network.to_string()),
        "project_id": project,
        "tenant_id": project,
    }))
}

/// Checks that a port can become a router interface, and returns the ids of its subnet and of the port.
fn subnet_of_port(os: &Os, id: &str) -> Result<(ResourceId, ResourceId)> {
    let (resource, port) = os.resource::<Port>("Port", id)?;
    let is_used = port.vm.is_some() || os.state.derived.resources.floating_of.contains_key(&resource.id);
    if is_used || os.state.router_at(resource.id).is_some() {
        return Err(Fault::conflict(format!("Port {} is in use.", resource.id)).of_type("PortInUse"));
    }

    let mut subnets = os.state.subnets_by_id(port.network);
    let found =
        subnets.find(|(_, subnet)| port.addresses.iter().any(|address| subnet.range.contains(*address)));
    match found {
        Some((subnet, _)) if port.addresses.len() == 1 => Ok((subnet, resource.id)),
        _ => Err(Fault::bad_request("A router's port needs exactly one fixed IP.")),
    }
}

async fn add_interface(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let (resource, router) = managed(&os, &id)?;
    let body: Interface = input::typed("interface", body.0.into())?;
    let (subnet, port) = match (given(body.subnet_id.as_deref()), given(body.port_id.as_deref())) {
        (Some(subnet), None) => {
            let (subnet, _) = own_subnet(&os, subnet)?;
            (subnet.id, None)
        }
        (None, Some(port)) => {
            let (subnet, port) = subnet_of_port(&os, port)?;
            (subnet, Some(port.to_string()))
        }
        _ => return Err(Fault::bad_request("Specify either 'subnet_id' or 'port_id'.")),
    };

    if os.state.connected_subnets(router).iter().any(|(connected, _)| *connected == subnet) {
        return Err(Fault::bad_request(format!("Router already has a port on subnet {subnet}.")));
    }

    let change = json!({ "connect_subnets": [{ "subnet": subnet.to_string(), "port": port }] });
    let route = path(Kind::Router, resource.id);
    os.change(|_| Ok(V1::patch(&route, &change))).await?;
    ok(&interface_view(&os, &id, subnet)?)
}

async fn remove_interface(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let (resource, router) = managed(&os, &id)?;
    let body: Interface = input::typed("interface", body.0.into())?;
    let subnet = given(body.subnet_id.as_deref());
    let port = given(body.port_id.as_deref());
    let named = subnet.or(port).ok_or_else(|| Fault::bad_request("Specify 'subnet_id' or 'port_id'."))?;

    let is_named = |id: ResourceId| {
        subnet.is_none_or(|subnet| id.to_string() == subnet)
            && port.is_none_or(|port| interface_id(resource.id, router, id).to_string() == port)
    };
    let found = os.state.connected_subnets(router).into_iter().find(|(id, _)| is_named(*id));
    let (subnet, spec) = found.ok_or_else(|| Fault::not_found("Router interface", named))?;
    check_no_floating_ip(&os.state, &[(subnet, spec)], "RouterInterfaceInUseByFloatingIP")?;

    if let Some(route) = router.options.routes.iter().find(|route| spec.range.contains(route.via)) {
        let message = format!("The route to {} needs this interface. Remove the route first.", route.to);
        return Err(Fault::conflict(message).of_type("RouterInterfaceInUseByRoute"));
    }

    let removed = interface_view(&os, &id, subnet)?;
    let route = path(Kind::Router, resource.id);
    let port = router.options.interfaces.get(&subnet).copied().flatten();
    os.change(|_| Ok(V1::patch(&route, &json!({ "disconnect_subnets": [subnet.to_string()] })))).await?;

    if let Some(port) = port {
        os.run(V1::delete(path(Kind::Port, port))).await?;
    }

    ok(&removed)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Routes {
    routes: Vec<Route>,
}

async fn add_routes(os: Os, Id(id): Id, body: Envelope) -> Reply {
    let routes = body.open::<Routes>(Routers::KEY)?.routes;
    change_routes(os, &id, &routes, &routes).await
}

async fn remove_routes(os: Os, Id(id): Id, body: Envelope) -> Reply {
    change_routes(os, &id, &body.open::<Routes>(Routers::KEY)?.routes, &[]).await
}

async fn change_routes(mut os: Os, id: &str, removed: &[Route], added: &[Route]) -> Reply {
    let removed = removed.iter().map(Route::parsed).collect::<Result<Vec<_>>>()?;
    let added = added.iter().map(Route::parsed).collect::<Result<Vec<_>>>()?;

    let request = |os: &Os| {
        let (resource, router) = managed(os, id)?;
        let kept = router.options.routes.iter().filter(|route| !removed.contains(route));
        let routes: Vec<String> = kept.chain(&added).map(ToString::to_string).collect();
        Ok(V1::patch(path(Kind::Router, resource.id), &json!({ "settings": { "routes": routes } })))
    };

    os.change(request).await?;
    ok(&json!({ "router": Routers::view(&os, id)? }))
}
