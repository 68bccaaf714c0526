//! The VMs that have a share mounted. The state does not know them, so their nodes are asked.

use std::{collections::BTreeSet, net::IpAddr, time::Duration};

use futures::future::try_join_all;
use scp_api_core::call::Call;
use scp_backend::{ClusterError, requests::ListShareClients};
use scp_model::{
    Level, NodeId,
    resource::Resource,
    vm::{Vm, VmPhase},
    volume::Volume,
};
use scp_state::level::knows;

use crate::{Code, texts, v1::Problem};

/// Timeout of a node's answer. It is short, because `share show` waits for it too.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The VMs that have this volume mounted as a share.
pub(super) async fn mounting_vms<'a>(call: &'a Call, volume: &Resource) -> Result<Vec<&'a Vm>, Problem> {
    let state = &*call.state;
    let network = state.spec_of::<Volume>(volume.id).and_then(|spec| spec.share?.network);
    let Some(network) = network else { return Ok(Vec::new()) };
    let networks = state.joined_networks(network);
    let ports = |vm: &Vm| {
        let reaching = state.ports_of(vm.id).filter(|(_, port)| networks.contains(&port.network));
        reaching.flat_map(|(_, port)| port.addresses.iter().copied()).collect::<Vec<IpAddr>>()
    };

    // A guest that was powered off leaves its connection behind, so only running ones count.
    let is_running =
        |vm: &&Vm| Some(vm.spec.project) == volume.project && vm.status.phase == VmPhase::Running;
    let mut vms: Vec<&Vm> = state.compute.vms.values().filter(is_running).collect();
    vms.retain(|vm| !ports(vm).is_empty());
    let answers =
        |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.is_up() && knows(node, Level::FIFTH));
    let nodes: BTreeSet<NodeId> = vms.iter().filter_map(|vm| vm.node()).filter(answers).collect();

    let mut requests = Vec::new();
    for node in nodes {
        requests.push(clients_on(call, node, ListShareClients { share: volume.id }));
    }
    let clients = try_join_all(requests).await?.concat();
    vms.retain(|vm| ports(vm).iter().any(|address| clients.contains(address)));
    Ok(vms)
}

async fn clients_on(
    call: &Call,
    node: NodeId,
    request: ListShareClients,
) -> Result<Vec<IpAddr>, ClusterError> {
    call.cluster().call(node, request, ANSWER_TIMEOUT).await?.map_err(ClusterError::refused)
}

/// Refuses to take a share's files away from under a guest, whose programs would hang.
pub(super) async fn is_unmounted(call: &Call, volume: &Resource) -> Result<(), Problem> {
    let vms = mounting_vms(call, volume).await?;
    let names: Vec<&str> = vms.iter().map(|vm| vm.spec.name.as_str()).collect();
    let Some(first) = names.first() else { return Ok(()) };
    Err(Problem::new(Code::InUse, texts::share_mounted_in_vms(&volume.name, &names.join(", ")))
        .remedy(texts::unmount_in_each_guest().colon(&format!("scpctl vm stop {first} --wait"))))
}
