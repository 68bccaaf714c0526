//! Reconciles the disks that were added to this node for volumes: reports their status, and releases them once empty.

use std::collections::BTreeMap;

use scp_model::{DiskId, Op, Report, node::disk::DiskSeen};

use crate::round::Round;

/// Number of complete observations that must miss a disk before it is reported as gone. A single observation
/// is not enough, because it may have begun before the disk was added.
const MISSED_BY: u64 = 2;

impl Round<'_> {
    pub(crate) fn disks(&mut self) {
        if !self.world.complete {
            return;
        }

        let state = self.state;
        let me = self.me;
        let mut seen: BTreeMap<DiskId, DiskSeen> = BTreeMap::new();
        let mut is_news = false;
        self.memory.missing_disks.retain(|disk, _| !self.world.disks.contains_key(disk));

        for (id, disk) in state.disks_on(me) {
            match self.world.disks.get(&id) {
                Some(found) => {
                    let found = crate::report::disk(found.clone());
                    is_news |= found != disk.seen;
                    seen.insert(id, found);
                }
                None if disk.is_leaving && state.promised_on(me, id) == 0 => is_news = true,
                None => {
                    let since = *self.memory.missing_disks.entry(id).or_insert(self.world.observations);
                    if self.world.observations >= since + MISSED_BY {
                        is_news |= disk.faulty_since.is_none();
                    } else {
                        seen.insert(id, disk.seen.clone());
                    }
                }
            }

            let is_empty = disk.is_leaving && state.promised_on(me, id) == 0;
            if is_empty && self.world.disks.contains_key(&id) {
                self.ask(Op::RemoveDisk { disk: id });
            }
        }

        if is_news {
            self.queue_report(Report::Disks(seen));
        }
    }
}
