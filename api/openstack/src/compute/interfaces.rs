//! The ports and fixed IPs of a server, and the project's networks.

use std::{collections::BTreeSet, net::IpAddr};

use axum::http::StatusCode;
use scp_api_core::authorize::{Action, Scope};
use scp_model::{
    Kind, ProjectId, ResourceId, VmId,
    network::spec::{Network, NewPort, NewPortId, Port},
    resource::Resource,
    vm::{Vm, control::VmAction},
};
use scp_server::routes::{resource::mac_text, vm_control};
use serde::Deserialize;
use serde_json::{Value, json};
use uuid::Uuid;

use super::{
    status::Status,
    view::{self, name_of},
};
use crate::{
    Envelope, Fault, Id, Ids, Os, Reply, Result, empty,
    network::{Collection, Ports, ensure_default_group, fixed_ips, port_status},
    ok,
};

fn networks(os: &Os, project: ProjectId) -> impl Iterator<Item = &Resource> {
    os.resources::<Network>()
        .map(|(network, _)| network)
        .filter(move |network| network.project == Some(project))
}

/// Returns the project's only network, for a port request that names none, and fails if there are several.
/// `None` means that the project has no network yet, so the network `default` will be created.
pub(super) fn only_network(os: &Os, project: ProjectId) -> Result<Option<ResourceId>> {
    let mut candidates = networks(os, project);
    let first = candidates.next();
    if candidates.next().is_some() {
        return Err(Fault::conflict(
            "Multiple possible networks found, use a Network ID to be more specific.",
        ));
    }
    Ok(first.map(|network| network.id))
}

/// Whether ports in this network get the default security group when the request names none.
pub(super) fn has_port_security(os: &Os, network: Option<ResourceId>) -> bool {
    network.and_then(|id| os.state.spec_of::<Network>(id)).is_none_or(|network| !network.has_no_port_security)
}

fn network_view(os: &Os, network: &Resource) -> Value {
    let cidr = os.state.subnets_of(network.id).next().map(|subnet| subnet.range.to_string());
    json!({ "id": network.id.to_string(), "label": name_of(&os.state, Kind::Network, network.id), "cidr": cidr })
}

pub(super) async fn list_networks(os: Os) -> Reply {
    let views: Vec<_> = networks(&os, os.project).map(|network| network_view(&os, network)).collect();
    ok(&json!({ "networks": views }))
}

pub(super) async fn show_network(os: Os, Id(id): Id) -> Reply {
    let (network, _) = os.resource::<Network>("Network", &id)?;
    ok(&json!({ "network": network_view(&os, network) }))
}

fn view(os: &Os, resource: &Resource, port: &Port) -> Value {
    json!({
        "port_id": resource.id.to_string(),
        "net_id": port.network.to_string(),
        "mac_addr": mac_text(port.mac.unwrap_or_default()),
        "port_state": port_status(&os.state, resource.id, port),
        "fixed_ips": fixed_ips(&os.state, port),
    })
}

fn find<'a>(os: &'a Os, vm: &str, id: &str) -> Result<(&'a Resource, &'a Port)> {
    let found = os.state.ports_of(os.vm(vm)?.id).find(|(port, _)| id.parse().ok() == Some(port.id));
    found.ok_or_else(|| Fault::not_found("Port", id))
}

pub(super) async fn list(os: Os, Id(id): Id) -> Reply {
    let ports = view::ports(&os.state, os.vm(&id)?).into_iter();
    let views: Vec<_> = ports.map(|(resource, port)| view(&os, resource, port)).collect();
    ok(&json!({ "interfaceAttachments": views }))
}

pub(super) async fn show(os: Os, Ids(id, port): Ids) -> Reply {
    let (resource, port) = find(&os, &id, &port)?;
    ok(&json!({ "interfaceAttachment": view(&os, resource, port) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewInterface {
    port_id: Option<String>,
    net_id: Option<String>,
    #[serde(default)]
    fixed_ips: Vec<FixedIp>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FixedIp {
    ip_address: IpAddr,
}

/// Looks up a server, and checks that the caller's permissions and the server's status allow a change to its ports.
fn find_changeable_vm(os: &Os, id: &str, action: &str) -> Result<(VmId, ProjectId)> {
    let vm = os.vm(id)?;
    os.may(Action::VmManage, Scope::Project(vm.spec.project))?;
    os.may(Action::ResourceManage, Scope::Project(vm.spec.project))?;
    Status::of(&os.state, vm).allows(action, &super::ACCEPTS_DEVICES)?;
    Ok((vm.id, vm.spec.project))
}

/// The port to add, and its id.
async fn new_port(os: &mut Os, project: ProjectId, body: NewInterface) -> Result<(NewPort, ResourceId)> {
    if let Some(id) = &body.port_id {
        if body.net_id.is_some() || !body.fixed_ips.is_empty() {
            return Err(Fault::bad_request("A port has its own network and addresses."));
        }
        let (port, _) = super::own::<Port>(os, project, "Port", id)?;
        return Ok((NewPort { id: NewPortId::Existing(port.id), ..NewPort::default() }, port.id));
    }

    let network = match &body.net_id {
        Some(id) => {
            let (network, _) = super::own::<Network>(os, project, "Network", id)?;
            Some(network.id)
        }
        None => only_network(os, project).map_err(|fault| fault.with_status(400))?,
    };

    let mut groups = BTreeSet::new();
    if has_port_security(os, network) {
        groups.insert(ensure_default_group(os, project).await?);
    }

    let id = ResourceId(Uuid::now_v7());
    let addresses = body.fixed_ips.iter().map(|ip| ip.ip_address).collect();
    Ok((NewPort { network, addresses, groups: Some(groups), id: NewPortId::Chosen(id), mac: None }, id))
}

pub(super) async fn attach(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let (vm, project) = find_changeable_vm(&os, &id, "attach_interface")?;
    let (port, port_id) = new_port(&mut os, project, body.open("interfaceAttachment")?).await?;
    os.commit(vm_control::command(vm, VmAction::AddPort(port)), None).await?;
    super::wait_for_guest(&mut os, vm).await?;
    show(os, Ids(id, port_id.to_string())).await
}

pub(super) async fn detach(mut os: Os, Ids(id, port): Ids) -> Reply {
    let (port, _) = find(&os, &id, &port)?;
    let port = port.id;
    let (vm, _) = find_changeable_vm(&os, &id, "detach_interface")?;
    os.commit(vm_control::command(vm, VmAction::RemovePort(port)), None).await?;
    super::wait_for_guest(&mut os, vm).await?;
    empty(StatusCode::ACCEPTED)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewAddress {
    #[serde(rename = "networkId")]
    network: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OldAddress {
    address: IpAddr,
}

/// The action `addFixedIp`: one more address, from the network's first subnet.
pub(super) async fn add_address(os: &mut Os, vm: &Vm, body: NewAddress) -> Result<()> {
    let found = view::ports(&os.state, vm)
        .into_iter()
        .find(|(_, spec)| body.network.parse().ok() == Some(spec.network));
    let (resource, port) =
        found.ok_or_else(|| Fault::bad_request("The instance has no port in this network."))?;
    let subnet = os.state.subnets_by_id(port.network).next().map(|(id, _)| id.to_string());
    let subnet = subnet.ok_or_else(|| Fault::bad_request("The network has no subnet."))?;

    let id = resource.id.to_string();
    let mut addresses = fixed_ips(&os.state, port);
    addresses.push(json!({ "subnet_id": subnet }));
    Ports::update(os, &id, json!({ "fixed_ips": addresses })).await
}

pub(super) async fn remove_address(os: &mut Os, vm: &Vm, body: OldAddress) -> Result<()> {
    let found = os.state.ports_of(vm.id).find(|(_, port)| port.addresses.contains(&body.address));
    let (resource, port) =
        found.ok_or_else(|| Fault::bad_request("The instance does not have this fixed IP."))?;
    let id = resource.id.to_string();
    let mut addresses = fixed_ips(&os.state, port);
    addresses.retain(|fixed| fixed["ip_address"] != json!(body.address));
    Ports::update(os, &id, json!({ "fixed_ips": addresses })).await
}
