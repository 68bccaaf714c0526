//! Nova's view of Neutron's floating IPs, and the actions that associate them with servers.

use std::net::Ipv4Addr;

use axum::http::StatusCode;
use scp_model::{
    Kind, ResourceId,
    network::spec::{ExternalNetwork, FloatingIp, Port},
    resource::Resource,
    vm::Vm,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::view::{self, name_of};
use crate::{
    Envelope, Fault, Id, Os, Query, Reply, Result, empty, input,
    network::{Collection, FloatingIps},
    ok,
};

const NOUN: &str = "Floating IP";

fn port_of<'a>(os: &'a Os, floating: &FloatingIp) -> Option<&'a Port> {
    os.state.spec_of::<Port>(floating.port?)
}

fn view(os: &Os, resource: &Resource, floating: &FloatingIp) -> Value {
    let port = port_of(os, floating);
    json!({
        "id": resource.id.to_string(),
        "ip": floating.address,
        "pool": name_of(&os.state, Kind::ExternalNetwork, floating.external),
        "fixed_ip": port.and_then(|port| floating.target(port)),
        "instance_id": port.and_then(|port| port.vm).map(|vm| vm.to_string()),
    })
}

pub(super) async fn list(os: Os, query: Query) -> Reply {
    query.finish()?;
    let own = os.resources::<FloatingIp>().filter(|(resource, _)| resource.project == Some(os.project));
    let views: Vec<_> = own.map(|(resource, floating)| view(&os, resource, floating)).collect();
    ok(&json!({ "floating_ips": views }))
}

pub(super) async fn show(os: Os, Id(id): Id) -> Reply {
    let (resource, floating) = os.resource::<FloatingIp>(NOUN, &id)?;
    ok(&json!({ "floating_ip": view(&os, resource, floating) }))
}

/// The id and name of each external network. Nova calls them pools.
fn pools(os: &Os) -> impl Iterator<Item = (ResourceId, &str)> {
    os.resources::<ExternalNetwork>()
        .map(|(resource, _)| (resource.id, name_of(&os.state, Kind::ExternalNetwork, resource.id)))
}

pub(super) async fn list_pools(os: Os) -> Reply {
    let views: Vec<_> = pools(&os).map(|(_, name)| json!({ "name": name })).collect();
    ok(&json!({ "floating_ip_pools": views }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Allocation {
    /// The pool to allocate from; by default the first.
    pool: Option<String>,
}

/// Finds a pool by its name or id. Without either, it returns the first pool.
fn find_pool(os: &Os, wanted: Option<&str>) -> Result<ResourceId> {
    let found = match wanted {
        Some(wanted) => pools(os).find(|(id, name)| *name == wanted || id.to_string() == wanted),
        None => pools(os).next(),
    };
    found.map(|(id, _)| id).ok_or_else(|| Fault::not_found("Floating IP pool", wanted.unwrap_or_default()))
}

pub(super) async fn create(mut os: Os, body: Envelope) -> Reply {
    let Allocation { pool } = input::typed("body", Value::Object(body.0))?;
    let network = find_pool(&os, pool.as_deref())?;
    let id = FloatingIps::create(&mut os, json!({ "floating_network_id": network.to_string() })).await?;
    show(os, Id(id)).await
}

pub(super) async fn delete(mut os: Os, Id(id): Id) -> Reply {
    FloatingIps::delete(&mut os, &id).await?;
    empty(StatusCode::ACCEPTED)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Association {
    address: Ipv4Addr,
    fixed_address: Option<Ipv4Addr>,
}

/// Finds a floating IP of the VM's project.
fn find_by_address<'a>(os: &'a Os, vm: &Vm, address: Ipv4Addr) -> Result<(&'a Resource, &'a FloatingIp)> {
    let mut own =
        os.resources::<FloatingIp>().filter(|(resource, _)| resource.project == Some(vm.spec.project));
    own.find(|(_, floating)| floating.address == Some(address))
        .ok_or_else(|| Fault::not_found(NOUN, &address.to_string()))
}

/// The VM's port with the address `fixed`, or by default its first port with an IPv4 address.
fn target_port(os: &Os, vm: &Vm, fixed: Option<Ipv4Addr>) -> Result<ResourceId> {
    let is_target = |port: &Port| match fixed {
        Some(fixed) => port.addresses.contains(&fixed.into()),
        None => port.addresses.iter().any(std::net::IpAddr::is_ipv4),
    };

    view::ports(&os.state, vm)
        .into_iter()
        .find(|(_, port)| is_target(port))
        .map(|(resource, _)| resource.id)
        .ok_or_else(|| Fault::bad_request("The instance has no such fixed IPv4 address."))
}

pub(super) async fn associate(os: &mut Os, vm: &Vm, body: Association) -> Result<()> {
    let (resource, _) = find_by_address(os, vm, body.address)?;
    let id = resource.id.to_string();
    let port = target_port(os, vm, body.fixed_address)?;

    let change = json!({ "port_id": port.to_string(), "fixed_ip_address": body.fixed_address });
    let associated = FloatingIps::update(os, &id, change).await;
    associated.map_err(|fault| if fault.has_status(404) { fault.with_status(400) } else { fault })
}

pub(super) async fn disassociate(os: &mut Os, vm: &Vm, body: Association) -> Result<()> {
    let (resource, floating) = find_by_address(os, vm, body.address)?;
    if body.fixed_address.is_some() {
        return Err(Fault::unsupported("removeFloatingIp with a fixed_address"));
    }
    if port_of(os, floating).and_then(|port| port.vm) != Some(vm.id) {
        return Err(Fault::conflict(format!(
            "Floating IP {} is not associated with the instance.",
            body.address
        )));
    }

    let id = resource.id.to_string();
    FloatingIps::update(os, &id, json!({ "port_id": null })).await
}
