//! Nodes and join tokens.

use scp_api_core::view::{Names, labels_of};
use scp_backend::{Agreement, LiveNode};
use scp_model::{
    NodeId, Resources, Subject,
    database::DatabaseStatus,
    node::{Compute, Liveness, Node},
    tenancy::{Applicant, JoinToken},
};
use scp_state::State;

use super::{added_disk, overcommit, resources};
use crate::v1;

pub(crate) fn phase(node: &Node) -> v1::NodePhase {
    if !node.is_up() {
        v1::NodePhase::Down
    } else if node.draining {
        v1::NodePhase::Draining
    } else if node.schedulable {
        v1::NodePhase::Up
    } else {
        v1::NodePhase::Cordoned
    }
}

pub(crate) fn role(agreement: &Agreement, node: NodeId) -> v1::NodeRole {
    if agreement.leader == Some(node) {
        v1::NodeRole::Leader
    } else if agreement.voters.contains(&node) {
        v1::NodeRole::Voter
    } else if agreement.learners.contains(&node) {
        v1::NodeRole::Learner
    } else {
        v1::NodeRole::Subscriber
    }
}

pub(crate) fn live(live: &LiveNode) -> v1::NodeLive {
    let live = live.clone();
    v1::NodeLive {
        heard_ms_ago: live.heard_ms_ago,
        software: live.software,
        uptime_s: live.uptime_s,
        load_percent: live.load_percent,
        memory_mib_free: live.memory_mib_free,
        disk_mib_free: live.disk_mib_free.map(|free| free + live.disks_mib_free.values().sum::<u64>()),
        clock_ahead_s: live.clock_ahead_s,
    }
}

/// Engines of databases, with their versions.
fn engines(state: &State, node: &Node) -> Vec<String> {
    let engines = state.storage.engines.get(&node.id).into_iter().flatten();
    engines.map(|(engine, version)| format!("{} {version}", engine.word())).collect()
}

pub(crate) fn node(state: &State, agreement: &Agreement, node: &Node, report: Option<&LiveNode>) -> v1::Node {
    let compute = match &node.profile.compute {
        Compute::Kvm => v1::ComputeKind::Kvm,
        Compute::Tcg => v1::ComputeKind::Tcg,
        Compute::None { .. } => v1::ComputeKind::None,
        Compute::Off => v1::ComputeKind::Off,
    };

    let compute_reason = node.profile.compute.why_not().map(str::to_owned);
    let down = match &node.liveness {
        Liveness::Up => None,
        Liveness::Down { since, evidence } => Some(v1::NodeDown {
            since: (*since).into(),
            leader_silence_ms: evidence.leader_silence_ms,
            observers: evidence
                .observers
                .iter()
                .map(|(node, silence_ms)| v1::Observer { node: node.to_string(), silence_ms: *silence_ms })
                .collect(),
        }),
    };

    let profile = &node.profile;
    let added_mib = state.disks_on(node.id).map(|(_, disk)| disk.seen.size_mib).sum();
    let members = state.storage.databases.values().filter(|database| database.members.contains_key(&node.id));
    v1::Node {
        id: node.id.to_string(),
        name: profile.name.to_string(),
        zone: profile.zone.to_string(),
        country: profile.country.to_string(),
        phase: phase(node),
        role: role(agreement, node.id),
        schedulable: node.schedulable,
        draining: node.draining,
        down,
        mesh_address: profile.mesh_address.to_string(),
        api_address: profile.api_address.to_string(),
        software: profile.software.clone(),
        protocol: profile.protocol,
        compute,
        compute_reason,
        labels: labels_of(state, Subject::Node(node.id)),
        capacity: resources(profile.capacity.plus(Resources { disk_mib: added_mib, ..Resources::default() })),
        reserved: resources(profile.reserved),
        overcommit: overcommit(state.overcommit),
        offered: resources(state.offered(node)),
        allocated: resources(state.allocated_on(node.id)),
        free: resources(state.free(node)),
        vms: count_vms(state, node),
        engines: engines(state, node),
        database_members: members.count() as u64,
        database_primaries: count_primaries(state, node.id),
        app_instances: count_instances(state, node.id),
        shares_served: count_shares_served(state, node),
        disks: state
            .disks_on(node.id)
            .map(|(id, disk)| added_disk(state, node.id, id, disk, report, Names::Withheld))
            .map(|disk| v1::Disk { waits_for: Vec::new(), ..disk })
            .collect(),
        orphans: node
            .orphans
            .iter()
            .map(|orphan| v1::Orphan { name: orphan.name.clone(), detail: orphan.detail.clone() })
            .collect(),
        public_key: scp_model::Digest(node.public_key.0).to_string(),
        joined_at: node.joined_at.into(),
        live: report.map(live),
    }
}

/// Counts a node's VMs. During a drain this includes guests that are still shutting down, because the user
/// switches the server off as soon as the count is zero.
fn count_vms(state: &State, node: &Node) -> u64 {
    let is_awaited = node.draining && node.is_up();
    let leaving = state.evictions_on(node.id).filter(|eviction| is_awaited && eviction.vm().is_some());
    (state.vms_on(node.id).count() + leaving.count()) as u64
}

/// Counts the shares that a node serves. During a drain this includes iSCSI exports, which must move too.
fn count_shares_served(state: &State, node: &Node) -> u64 {
    let served = state.storage.volumes.iter().filter(|(_, status)| status.server == Some(node.id));
    let awaited =
        served.filter(|(id, _)| state.is_share_in_use(**id) || (node.draining && state.needs_server(**id)));
    awaited.count() as u64
}

pub(crate) fn join_token(state: &State, token: &JoinToken) -> v1::JoinToken {
    v1::JoinToken {
        id: token.id.to_string(),
        expires_at: token.expires_at.into(),
        used_by: token.used.map(|(node, _)| node.to_string()),
        used_at: token.used.map(|(_, at)| at.into()),
        created_at: token.created_at.into(),
        needs_approval: state.needs_approval(token),
        applicant: token.applicant.as_ref().map(applicant),
    }
}

pub(crate) fn applicant(applicant: &Applicant) -> v1::JoinApplicant {
    v1::JoinApplicant {
        id: applicant.node.to_string(),
        name: applicant.name.to_string(),
        address: applicant.address.to_string(),
        approved: applicant.is_approved,
    }
}

/// Counts the database primaries on a node, which a drain waits for. Databases in the trash do not count,
/// because they have no clients.
fn count_primaries(state: &State, node: NodeId) -> u64 {
    let in_use = state
        .resources_of(scp_model::Kind::Database)
        .filter_map(|resource| state.storage.databases.get(&resource.id));
    let is_up = |id: NodeId| state.nodes.get(&id).is_some_and(Node::is_up);
    in_use.filter(|status| writer(status, is_up) == Some(node)).count() as u64
}

/// Returns the node of a database's primary. During an election, returns the former primary's node unless it
/// is down, because that member may be elected again.
fn writer(status: &DatabaseStatus, is_up: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let is_candidate = |node: &NodeId| status.is_planned || is_up(*node);
    status.primary.or(status.former.filter(is_candidate))
}

fn count_instances(state: &State, node: NodeId) -> u64 {
    let units = state.units_on(node).chain(state.evictions_on(node).map(|eviction| eviction.unit));
    units.filter(|unit| matches!(unit, scp_model::Unit::Instance(_))).count() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drain_waits_for_an_election_that_its_server_can_win() {
        let node = Some(NodeId(1));
        let overdue_switchover = DatabaseStatus { former: node, ..DatabaseStatus::default() };
        assert_eq!(writer(&overdue_switchover, |_| true), node);
        assert_eq!(writer(&overdue_switchover, |_| false), None);
    }
}
