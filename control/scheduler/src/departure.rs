//! When a unit must leave its node. VMs, volume replicas and database members follow the same rules.
//!
//! | the node | a unit that serves (VM, primary) | a unit that stores data (replica, member) |
//! |---|---|---|
//! | drains, or may no longer store the data | stops gracefully, and moves | is replaced |
//! | drains for a restart | stops gracefully, and moves | stays, unless its owner wants only one |
//! | is down | moves immediately; a VM after its [hold](scp_state::evacuation) | is replaced after the rebuild delay |
//! | is down, but only `scpd` is missing | stays for up to [`GRACE_MS`] | is replaced after the rebuild delay |
//!
//! During maintenance, every drain counts as one for a restart, and the data of a node that is down is not replaced.

use scp_model::{
    NodeId, Unit,
    compliance::holding::Holding,
    node::{GRACE_MS, Liveness, Node},
};

use crate::Round;

/// The data on a disk that has been missing or failing for this long is rebuilt elsewhere.
pub const REBUILD_MS: u64 = 10 * 60 * 1000;

impl Round<'_> {
    /// Whether the node's workloads must fail over without its cooperation.
    pub(crate) fn is_lost(&self, node: &Node) -> bool {
        let Liveness::Down { since, .. } = node.liveness else { return false };
        let is_in_grace = self.view.now.since_ms(since) < GRACE_MS
            && self.view.servers_there.contains(&node.id)
            && !scp_mutant::on("grace-missing");
        !is_in_grace && !self.is_back(node.id)
    }

    /// Whether a unit is to be moved off a node.
    pub(crate) fn must_leave(&self, unit: Unit, node: &Node) -> bool {
        self.is_vacated(node) || self.is_misplaced(unit, node.id)
    }

    /// Whether a replica or member stays on a node although the node drains.
    pub(crate) fn stays_during_drain(&self, unit: Unit, node: &Node) -> bool {
        let is_temporary = node.keeps_data || self.state.settings.is_in_maintenance(self.view.now);
        node.is_up() && is_temporary && !self.is_misplaced(unit, node.id)
    }

    /// All units that are to be moved off a node. Its units are scanned only if the node is being vacated or
    /// holds misplaced data.
    pub(crate) fn leaving(&self, node: &Node) -> impl Iterator<Item = Unit> {
        let is_affected = self.is_vacated(node) || self.misplaced.contains_key(&node.id);
        let units = is_affected.then(|| self.state.units_on(node.id)).into_iter().flatten();
        units.filter(move |unit| self.must_leave(*unit, node))
    }

    /// Whether a unit's data may not be on a node.
    pub(crate) fn is_misplaced(&self, unit: Unit, node: NodeId) -> bool {
        self.misplaced.get(&node).is_some_and(|holdings| holdings.contains(&Holding::Unit(unit)))
    }

    fn is_vacated(&self, node: &Node) -> bool {
        match node.liveness {
            Liveness::Up => node.draining,
            Liveness::Down { since, .. } => {
                let settings = &self.state.settings;
                let now = self.view.now;
                now.since_ms(since) >= u64::from(settings.rebuild_delay_s) * 1000
                    && !settings.is_in_maintenance(now)
            }
        }
    }

    /// Whether the node is reachable again but was not declared up before this round. Nothing more is
    /// evacuated from it.
    fn is_back(&self, node: NodeId) -> bool {
        node == self.view.me || self.view.heard.contains(&node) && !self.is_suspected(node)
    }
}
