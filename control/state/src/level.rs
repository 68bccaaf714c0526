//! Raises the city's [`Level`] (format version) after an upgrade.
//!
//! ```text
//!   server upgraded ─▶ UpdateNode: its new protocol ─▶ ... ─▶ no node is behind
//!                                                                      │
//!        level + 1 ◀─ applied, and still true ◀─ the leader's own UpdateNode, with an unchanged profile
//! ```
//!
//! # The command that raises the level
//! The previous release must be able to read the command: a server of that release may join or return after the
//! leader proposes the command and before it is applied. The level then stays, and the entry must be a no-op
//! on that server too. The command is therefore the leader's own profile, resubmitted in its role as leader
//! ([`State::raise_level`]), which is nothing new to any release.
//!
//! # Guarantees
//! - No node that is up is below the level: an outdated node is neither admitted nor declared up.
//! - A node that is down does not hold the level back for longer than [`ABSENCE_MS_MIN`].
//! - The level does not rise while `scpctl upgrade` may still put a server's previous packages back.

use scp_model::{
    Actor, Command, Level, NodeId, PROTOCOL_DISTANCE_MAX, Timestamp,
    command::UpdateNode,
    node::{Liveness, Node},
    operation::{OperationKind, OperationPhase},
};

use crate::State;

/// How long a node must be down, in milliseconds, before the format level may rise without it. Until then it
/// may just be restarting with its old release: a large server tests its memory for minutes.
pub const ABSENCE_MS_MIN: u64 = 10 * 60 * 1000;

/// How long a server can take to finish installing packages and roll them back, after the upgrade operation has failed.
pub const ROLLBACK_MS_MAX: u64 = 90 * 60 * 1000;

/// Whether a node can read what is written at a level. All nodes can read the first level.
pub fn knows(node: &Node, level: Level) -> bool {
    level == Level::FIRST || node.profile.protocol >= level.0
}

/// Whether the node's release limits the city's format level. A node that has been down for long does not.
fn is_present(node: &Node, now: Timestamp) -> bool {
    match &node.liveness {
        Liveness::Up => true,
        Liveness::Down { since, .. } => {
            now.since_ms(*since) < ABSENCE_MS_MIN && !scp_mutant::on("level-raised-early")
        }
    }
}

impl State {
    /// The level to which the city can rise now, if it can.
    pub fn level_within_reach(&self, now: Timestamp) -> Option<Level> {
        let present = self.nodes.values().filter(|node| is_present(node, now));
        let lowest = present.map(|node| Level(node.profile.protocol)).min()?;
        if lowest > self.level && !self.may_roll_back(now) { Some(lowest) } else { None }
    }

    /// Whether the latest upgrade operation may still return a server to its previous release.
    fn may_roll_back(&self, now: Timestamp) -> bool {
        let upgrades =
            self.operations.all().filter(|operation| operation.work.is(OperationKind::CityUpgrade));
        // Ignore an upgrade that ended before it installed packages, because it would hide an earlier upgrade
        // that may still roll back.
        let relevant = upgrades.filter(|operation| {
            operation.is_published
                || matches!(operation.phase, OperationPhase::Running | OperationPhase::Succeeded)
        });

        let Some(upgrade) = relevant.max_by_key(|operation| operation.epoch) else { return false };
        if upgrade.phase == OperationPhase::Succeeded {
            return false;
        }

        // A server that was down when the upgrade failed stays drained, and rolls its packages back when it returns.
        let absent = upgrade.drained.as_ref().and_then(|drained| self.nodes.get(&drained.node));
        let is_recent = upgrade.ended_at.is_none_or(|at| now.since_ms(at) < ROLLBACK_MS_MAX);
        is_recent || absent.is_some_and(|node| node.draining)
    }

    /// The highest protocol version that a node can announce now. The city refuses a version that is two
    /// ahead, so servers that skipped a release announce the versions one after the other.
    pub fn protocol_max(&self) -> u32 {
        let lowest = self.nodes.values().map(|node| node.profile.protocol).min().unwrap_or_default();
        lowest.max(self.level.0).saturating_add(PROTOCOL_DISTANCE_MAX)
    }

    /// Raises the level, so that its new formats may be written from now on.
    pub fn rise_to(&mut self, level: Level) {
        let has_holdings = self.level >= Level::RESOURCES;
        if self.level == Level::FIRST && level >= Level::THIRD {
            self.require_join_approval_if_new();
            self.offer_tunnel_encryption_if_new();
        }
        if self.level < Level::THIRD && level >= Level::THIRD {
            self.anchor_audit();
        }

        let has_full_audit_entries = self.level == Level::RESOURCES && level >= Level::THIRD;
        let starts_sharing_vcpus = self.level < Level::FOURTH && level >= Level::FOURTH;
        let starts_counting_files = self.level < Level::FIFTH && level >= Level::FIFTH;
        self.level = level;

        if has_full_audit_entries {
            for node in self.nodes.keys().copied().collect::<Vec<_>>() {
                self.list_old_audit_files(node, self.index.saturating_sub(1));
            }
        }

        if !has_holdings && level >= Level::RESOURCES {
            self.begin_holdings();
            self.compute.file_disks = self.compute.vms.keys().copied().collect();
        }

        if starts_sharing_vcpus {
            crate::derived::rebuild(self).expect("the tables are consistent at any level");
        }
        if starts_counting_files {
            self.raise_quotas_by_files();
        }
    }

    /// The nodes that keep the city from rising to `level`.
    pub fn held_back_by(&self, level: Level, now: Timestamp) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(move |node| is_present(node, now) && !knows(node, level))
    }

    /// The command with which the leader raises the level, if it can be raised.
    pub fn raise_level(&self, leader: NodeId, now: Timestamp) -> Option<Command> {
        self.level_within_reach(now)?;
        let profile = self.nodes.get(&leader)?.profile.clone();
        Some(Command::UpdateNode(Box::new(UpdateNode { node: leader, profile })))
    }
}

/// Whether this is the kind of `UpdateNode` that may raise the level.
pub(crate) fn is_raise(actor: Actor, update: &UpdateNode) -> bool {
    actor == Actor::Leader(update.node)
}
