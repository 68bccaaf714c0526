//! Which node serves each share and each exported volume -> `ServeShare`, and which answers at the router's floating IP -> `MoveRouterAddress`. Both
//! stay where they are for as long as they can, because each move is a pause for clients.

use scp_model::{
    Command, NodeId, ResourceId, Unit,
    command::{MoveRouterAddress, ServeShare},
    node::Node,
    volume::{Volume, iscsi::IscsiExport},
};
use scp_state::feasibility;

use crate::{Round, apps::persistent::Resident};

pub(crate) fn routing(round: &Round<'_>, earlier: &[Command], room: usize) -> Vec<Command> {
    // Scan all volumes only in cities whose nodes serve shares.
    let has_servers = round.state.nodes.values().any(|node| node.app_support.serves_shares);
    let mut shares: Vec<ResourceId> = Vec::new();
    if has_servers {
        let shared = round.state.each::<Volume>().filter(|(_, volume)| volume.share.is_some());
        shares.extend(shared.map(|(resource, _)| resource.id));
    }
    shares.extend(round.state.each::<IscsiExport>().map(|(_, export)| export.volume));

    // Skip a share whose replicas change in this round, because that would make the plan stale. A new share
    // therefore has all its replicas before it is first written to.
    let changes = |id| {
        earlier.iter().any(|command| matches!(command, Command::AssignReplica(assign) if assign.volume == id))
    };
    let servers = shares.into_iter().filter(|id| !changes(*id)).filter_map(|id| share_server(round, id));
    router_address(round).into_iter().chain(servers).take(room).collect()
}

/// Chooses the node that serves a share. A persistent application's share moves only while no instance runs,
/// and only to a node where the next instance can run.
pub(crate) fn share_server(round: &Round<'_>, volume: ResourceId) -> Option<Command> {
    let state = round.state;
    let status = state.storage.volumes.get(&volume)?;

    if state.is_closed_by_restore(volume) {
        return None;
    }

    let can_serve = |node: &Node| {
        feasibility::obstacle_of_share_server(state, volume, node).is_none() && !round.is_suspected(node.id)
    };

    let export = state.each::<IscsiExport>().find(|(_, export)| export.volume == volume);
    let portal = export.and_then(|(_, export)| export.portal());
    let is_cut_off =
        |node: &Node| portal.is_some_and(|(external, _)| state.must_avoid_uplink(node.id, external));
    let stays = |node: &Node| {
        !round.must_leave(Unit::Head(volume), node)
            && !is_cut_off(node)
            && !node.app_support.unserved.contains(&volume)
    };

    let present = status.server.and_then(|node| state.nodes.get(&node)).filter(|node| !round.is_lost(node));
    let is_equipped = |node: &Node| feasibility::has_server_programs(state, volume, node);
    let resident = Resident::of(round, volume);
    let suits = |node: &Node| resident.as_ref().is_none_or(|app| app.accepts(node));
    let is_occupied = |node: &Node| resident.as_ref().is_some_and(|app| app.occupies(node.id));
    let may_serve = |node: &Node| stays(node) && (is_equipped(node) || !node.is_up());
    if present.is_some_and(|node| is_occupied(node) || may_serve(node) && (!node.is_up() || suits(node))) {
        return None;
    }

    // Prefer a node with a current replica. Without any current replica, the share cannot be served.
    let openable: Vec<NodeId> = state.openable(status).collect();
    let is_better = |node: &Node| match present {
        None => true,
        Some(present) => stays(node) && (suits(node) || !may_serve(present)),
    };

    let candidates = state.nodes.values().filter(|node| can_serve(node) && is_better(node));
    let draw = |node: &Node| node.id.0 ^ (volume.0.as_u128() as u64);
    let best =
        candidates.min_by_key(|node| (!suits(node), !stays(node), !openable.contains(&node.id), draw(node)));
    let node =
        best.map(|node| node.id).filter(|node| !openable.is_empty() && Some(*node) != status.server)?;
    Some(Command::ServeShare(ServeShare { volume, node, basis: status.revision }))
}

/// Moves the router's floating IP. It moves as soon as its node is declared down, even if only `scpd` is
/// missing, because that node's routes are out of date.
fn router_address(round: &Round<'_>) -> Option<Command> {
    let state = round.state;
    let (external, _) = state.app_settings().address?;
    let home = state.city.as_ref()?.country;

    // Requests pass through this node in plain text, so prefer a node in the city's home country.
    let drawbacks = |node: &Node| {
        let is_cut_off = state.must_avoid_uplink(node.id, external);
        (!node.profile.compute.runs_vms(), is_cut_off, node.profile.country != home, node.draining)
    };

    let candidates = state.nodes_up().filter(|node| !round.is_suspected(node.id));
    let best = candidates.min_by_key(|node| (drawbacks(node), node.id))?;
    let present = state.apps.router_node.and_then(|node| state.nodes.get(&node)).filter(|node| node.is_up());
    let is_better = present.is_none_or(|present| drawbacks(best) < drawbacks(present));
    is_better.then_some(Command::MoveRouterAddress(MoveRouterAddress { node: best.id }))
}
