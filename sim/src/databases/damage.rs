//! A member loses data while its server is off: its directory is deleted, its disk image is truncated, or an older copy is
//! restored. A database has at most one damaged member at a time.

use std::time::Duration;

use scp_model::{NodeId, ResourceId};
use scp_state::State;

use super::{Databases, Disk, Key, Things};
use crate::{entropy::SplitMix, stalls::Process};

/// How long a starting member waits for all other running members to report its last sequence number (decision 38).
const WITNESSES_AWAITED_FOR: Duration = Duration::from_secs(10);

impl Databases {
    /// Backs up all members of a server.
    pub fn back_up(&self, me: NodeId) {
        let mut things = self.things();
        let here = things.members.iter_mut().filter(|((node, _), it)| *node == me && it.undamaged.is_none());
        here.for_each(|(_, member)| member.backup = member.disk.clone());
    }

    /// Requires the platform to detect every restore from now on. The caller must restore only backups that
    /// the platform guarantees to detect as outdated.
    pub fn expect_detection(&self) {
        self.things().expects_detection = true;
    }

    /// Whether every damaged member of a database that is in use has been copied again.
    pub fn is_repaired(&self) -> bool {
        let things = self.things();
        things.members.iter().all(|((_, id), member)| member.undamaged.is_none() || !things.is_in_use(*id))
    }

    /// The databases whose member on this server can safely be damaged, because another member has every acknowledged row.
    pub fn redundant_on(&self, me: NodeId) -> Vec<ResourceId> {
        let things = self.things();
        let redundant = things.statuses.iter().filter(|(id, status)| {
            let has_peer = status.confirmed().chain(status.primary).any(|node| node != me);
            let is_damaged = things.members.iter().any(|((_, of), it)| of == *id && it.undamaged.is_some());
            things.members.contains_key(&(me, **id)) && has_peer && !is_damaged
        });
        redundant.map(|(id, _)| *id).collect()
    }

    /// Damages a member whose server is off. Returns a description.
    pub fn damage(&self, me: NodeId, database: ResourceId, rng: &mut SplitMix) -> String {
        let mut things = self.things();
        let member = things.member((me, database));
        let (disk, what) = match rng.below(4) {
            0 => (Disk::default(), "is deleted"),
            // The other members' sequence numbers survive a truncation, because they are stored outside the disk image.
            1 => (Disk { witnessed: member.disk.witnessed.clone(), ..Disk::default() }, "is truncated"),
            _ => (Disk { is_primary: false, ..member.backup.clone() }, "is restored from a backup"),
        };
        member.undamaged = Some(std::mem::replace(&mut member.disk, disk));
        format!("its member of database {database} {what}")
    }

    /// Updates the simulated databases from the newest state. If a damaged member has become the primary and has no confirmed
    /// replica, the database needs an administrator. This simulates one, by restoring the member's undamaged data.
    pub fn follow(&self, state: &State) {
        let things = &mut *self.things();
        if !things.stalls.is_enabled() {
            return;
        }

        things.down = state.nodes.values().filter(|node| !node.is_up()).map(|node| node.id).collect();
        things.statuses = state.storage.databases.iter().map(|(id, status)| (*id, status.clone())).collect();

        for ((node, id), member) in &mut things.members {
            let status = things.statuses.get(id);
            let is_alone =
                status.is_some_and(|it| it.primary == Some(*node) && it.confirmed().next().is_none());
            if let Some(disk) = member.undamaged.take_if(|_| is_alone && !things.expects_detection) {
                member.disk = disk;
            }
        }
    }
}

impl Things {
    pub(super) fn is_in_use(&self, database: ResourceId) -> bool {
        self.statuses.get(&database).is_some_and(|status| !status.is_dormant)
    }

    /// Undoes a restore that the platform cannot detect, before the member uses the data. Detection is guaranteed only
    /// if the state or a reachable member has a higher sequence number than the restored disk.
    pub(super) fn undo_undetectable_restore(&mut self, key: Key, waited: Duration) {
        let member = &self.members[&key];
        let is_awaited = |peer: NodeId| !self.down.contains(&peer) && waited <= WITNESSES_AWAITED_FOR;
        let is_detectable = member.order.sequence > member.disk.sequence
            || member.order.peers.iter().any(|peer| {
                self.witnessed(peer.node, key) > member.disk.sequence
                    && (self.stalls.answers(peer.node, Process::Gateway) || is_awaited(peer.node))
            });

        let is_undone = member.disk.is_made && !is_detectable && !self.expects_detection;
        let member = self.member(key);
        if let Some(disk) = member.undamaged.take_if(|_| is_undone) {
            member.disk = disk;
        }
    }
}
