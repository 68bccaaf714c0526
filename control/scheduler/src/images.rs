//! Places image replicas -> `AssignImage`.
//!
//! Each image should be on [`IMAGE_REPLICAS`] nodes, spread over zones, and also on every node
//! where a VM that uses it is bound (the VM's overlay reads from the image for its lifetime).
//! The current revision of a root that the city has built is on every node that runs sandboxes.
//!
//! - A replica on a node that is down still counts for [`DOWN_GRACE_MS`], as long as two others
//!   exist, so that a server restart does not move gigabytes.
//! - An image without any replica, as in a rebuilt city, gets none: there is no source.
//! - A failed replica is retried after [`RETRY_MS`] if its node needs it; to reach the replica count,
//!   another node is chosen immediately.
//! - A replica on a node that may no longer store its data is removed once another exists and nothing on the node uses it.
//! - A surplus replica that its node does not need is removed, one per image and round, and only
//!   while [`IMAGE_REPLICAS`] others are complete. Replicas on departing nodes go first.

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use scp_model::{
    Command, Name, NodeId,
    command::AssignImage,
    compliance::holding::Holding,
    image::{IMAGE_REPLICAS, Image, ReplicaStatus},
    node::{Liveness, Node},
};

use crate::Round;

/// Delay before a failed replica is retried on the same node, in milliseconds. A full disk or a broken path
/// is rarely fixed sooner.
pub const RETRY_MS: u64 = 5 * 60_000;

/// How long a node that is down still counts as a holder, in milliseconds. Servers restart within this time.
pub const DOWN_GRACE_MS: u64 = 10 * 60_000;

/// If an image has fewer complete replicas than this on nodes that are up, it is copied without waiting for a
/// node that is down.
const HELD_MIN: usize = 2;

/// Plans at most `room` assignments, taking images in id order.
pub(crate) fn images(round: &Round<'_>, room: usize) -> Vec<Command> {
    let stored = round.state.compute.images.values().filter(|image| !image.replicas.is_empty());
    stored.flat_map(|image| Copies { round, image }.assignments()).take(room).collect()
}

struct Copies<'a> {
    round: &'a Round<'a>,
    image: &'a Image,
}

impl<'a> Copies<'a> {
    /// The commands that add the missing replicas, and remove at most one.
    fn assignments(&self) -> Vec<Command> {
        let missing = self.missing();
        let unwanted = self.misplaced(&missing).or_else(|| self.surplus());

        let assign = |node, wanted| Command::AssignImage(AssignImage { image: self.image.id, node, wanted });
        let mut commands: Vec<Command> = missing.into_iter().map(|node| assign(node, true)).collect();
        commands.extend(unwanted.map(|node| assign(node, false)));
        commands
    }

    /// Nodes that are to fetch a copy.
    fn missing(&self) -> Vec<NodeId> {
        let answers = |node: &NodeId| self.is_up(*node) && !self.round.is_suspected(*node);
        let state = self.round.state;
        let mut used: BTreeSet<NodeId> = state.copies_missing(self.image.id).collect();
        if self.is_for_all() {
            used.extend(state.sandbox_nodes().map(|node| node.id));
        }

        let mut targets: Vec<NodeId> = used
            .into_iter()
            .filter(|node| answers(node) && self.may_request(*node) && self.may_be_on(*node))
            .collect();

        let counted = self.counted();
        let mut chosen: Vec<NodeId> = counted.iter().chain(&targets).copied().collect();
        while chosen.len() < IMAGE_REPLICAS {
            let Some(next) = self.best_beside(&chosen) else { break };
            chosen.push(next);
            targets.push(next);
        }

        targets
    }

    /// Returns a node that has a copy but is not allowed to, once all other required copies exist.
    fn misplaced(&self, missing: &[NodeId]) -> Option<NodeId> {
        if self.round.misplaced.is_empty() || !missing.is_empty() {
            return None;
        }

        let stays = |node: &NodeId| self.is_up(*node) && self.may_be_on(*node);
        if !self.image.holders().any(|node| stays(&node)) {
            return None;
        }

        let is_used =
            |node: &NodeId| self.round.state.derived.image_users_on.contains_key(&(self.image.id, *node));
        self.image.replicas.keys().find(|node| !self.may_be_on(**node) && !is_used(node)).copied()
    }

    fn is_for_all(&self) -> bool {
        self.image.is_archive && self.round.state.is_archive_for_all(self.image.id)
    }

    fn may_be_on(&self, node: NodeId) -> bool {
        let node = self.round.state.nodes.get(&node);
        let now = self.round.view.now;
        node.is_some_and(|node| self.round.state.forbids(Holding::Image(self.image.id), node, now).is_none())
    }

    /// A complete replica that is not needed.
    fn surplus(&self) -> Option<NodeId> {
        let stays = |node: &NodeId| self.is_up(*node) && !self.is_draining(*node);
        let spare = self.round.state.copies_idle(self.image.id).filter(|node| self.is_up(*node));
        let spare: Vec<NodeId> = spare.collect();
        if spare.is_empty() || self.is_for_all() {
            return None;
        }

        let held: Vec<NodeId> = self.image.holders().filter(|node| self.is_up(*node)).collect();
        let staying = held.iter().filter(|node| stays(node)).count();
        let left_without = |node: &NodeId| staying - usize::from(stays(node));

        let mut by_zone: BTreeMap<&Name, usize> = BTreeMap::new();
        for zone in held.iter().filter_map(|node| self.zone(*node)) {
            *by_zone.entry(zone).or_default() += 1;
        }

        let in_zone = |node: NodeId| self.zone(node).and_then(|zone| by_zone.get(zone));
        let least = if scp_mutant::on("only-copy-dropped") { 0 } else { IMAGE_REPLICAS };
        let spare = spare.into_iter().filter(|node| left_without(node) >= least);
        spare.max_by_key(|node| (self.is_draining(*node), in_zone(*node), *node))
    }

    /// Returns the nodes whose copies count towards [`IMAGE_REPLICAS`]: present or being fetched, on a node
    /// that stays. Stops when there are enough, because a widely used image has thousands.
    fn counted(&self) -> Vec<NodeId> {
        let held_up = self.image.holders().filter(|node| self.is_up(*node)).take(HELD_MIN).count();
        let counts = |node: &Node| match &node.liveness {
            Liveness::Up => !node.draining,
            Liveness::Down { since, .. } => {
                held_up >= HELD_MIN && !node.draining && self.round.view.now.since_ms(*since) < DOWN_GRACE_MS
            }
        };

        let good = self.image.replicas.iter().filter(|(_, status)| match status {
            ReplicaStatus::Held | ReplicaStatus::Assigned => true,
            ReplicaStatus::Failed { .. } => false,
        });
        let good = good.filter(|(node, _)| self.round.state.nodes.get(*node).is_some_and(counts));
        let good = good.map(|(node, _)| *node).filter(|node| self.may_be_on(*node));
        good.take(IMAGE_REPLICAS).collect()
    }

    /// Returns the best node for a copy in addition to `chosen`. Prefers the zone with the fewest copies,
    /// then nodes that run VMs (which may need the image), then the most free disk space.
    fn best_beside(&self, chosen: &[NodeId]) -> Option<NodeId> {
        let accepting = self.round.state.nodes.values().filter(|node| self.takes_copies(node));
        let untried = accepting
            .filter(|node| !chosen.contains(&node.id) && !self.image.replicas.contains_key(&node.id));

        let retried = self.round.state.nodes.values().filter(|node| {
            let failed = matches!(self.image.replicas.get(&node.id), Some(ReplicaStatus::Failed { .. }));
            let fit = self.takes_copies(node) && !chosen.contains(&node.id);
            fit && failed && self.may_request(node.id)
        });

        let best = untried.chain(retried).min_by_key(|node| {
            let runs_no_vms = !node.profile.compute.runs_vms() || !node.schedulable;
            let failed = self.image.replicas.contains_key(&node.id);
            let free = Reverse(self.round.state.free_on_system(node));
            (failed, self.zone_mates(node.id, chosen), runs_no_vms, free, node.id)
        });
        best.map(|node| node.id)
    }

    /// Whether a copy can be requested on the node: none was requested yet, or it failed long enough ago.
    fn may_request(&self, node: NodeId) -> bool {
        match self.image.replicas.get(&node) {
            None => true,
            Some(ReplicaStatus::Held | ReplicaStatus::Assigned) => false,
            Some(ReplicaStatus::Failed { at, .. }) => self.round.view.now.since_ms(*at) >= RETRY_MS,
        }
    }

    fn zone_mates(&self, node: NodeId, among: &[NodeId]) -> usize {
        among.iter().filter(|other| **other != node && self.zone(**other) == self.zone(node)).count()
    }

    fn zone(&self, node: NodeId) -> Option<&'a Name> {
        self.round.state.nodes.get(&node).map(|node| &node.profile.zone)
    }

    fn takes_copies(&self, node: &Node) -> bool {
        node.is_up() && !node.draining && !self.round.is_suspected(node.id) && self.may_be_on(node.id)
    }

    fn is_up(&self, node: NodeId) -> bool {
        self.round.state.nodes.get(&node).is_some_and(Node::is_up)
    }

    fn is_draining(&self, node: NodeId) -> bool {
        self.round.state.nodes.get(&node).is_some_and(|node| node.draining)
    }
}
