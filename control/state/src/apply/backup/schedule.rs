//! Tracks which servers hold a volume's data because they wrote its backups.

use std::{collections::BTreeSet, sync::Arc};

use scp_model::{
    Level, NodeId, ResourceId, backup::schedule::BackupSchedule, compliance::holding::Holding,
    encryption::keys::folder_id,
};

use crate::apply::Change;

impl Change<'_> {
    /// Updates the backup holdings after a schedule changed from `before` to `now`, which is `None` if it was deleted.
    /// Backups that the schedule no longer lists have expired, or remain in its folder as outside copies.
    pub(in crate::apply) fn settle_backups(&mut self, before: &BackupSchedule, now: Option<&BackupSchedule>) {
        if now.is_none() {
            self.state.leave_folder(before);
            if self.state.level >= Level::FOURTH {
                Arc::make_mut(&mut self.state.keys).left_folders.insert(folder_id(before.repository));
            }
        }

        for (volume, known) in now.into_iter().flat_map(|now| &now.volumes) {
            // The server that wrote the backup may have been removed since.
            if let Some(last) = known.last.filter(|last| self.state.nodes.contains_key(&last.node)) {
                self.state.begin_holding(Holding::VolumeBackup(*volume), last.node);
            }
        }

        let is_told_of = |volume: &ResourceId| {
            self.state.each::<BackupSchedule>().any(|(_, schedule)| schedule.volumes.contains_key(volume))
        };
        let gone: BTreeSet<ResourceId> =
            before.volumes.keys().copied().filter(|volume| !is_told_of(volume)).collect();
        for volume in gone {
            let nodes: Vec<NodeId> = self.state.nodes.keys().copied().collect();
            nodes.into_iter().for_each(|node| self.state.end_holding(Holding::VolumeBackup(volume), node));
        }
    }
}
