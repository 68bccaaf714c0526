//! A database is restored to the requested moment, or not at all. Other objects have discrete restore points.

use scp_model::{ProjectId, Subject, Timestamp, backup::target::SavedKind};

use crate::State;

/// Whether a restore point of the time `at` has to be refused to a user who has asked for `to`.
pub fn misses_moment(kind: SavedKind, at: Timestamp, to: Timestamp) -> bool {
    kind == SavedKind::Database && at != to
}

impl State {
    /// The last moment before `to` and the first after it to which the targets can restore a database.
    pub fn nearest_moments(
        &self,
        project: ProjectId,
        database: Subject,
        to: Timestamp,
    ) -> (Option<Timestamp>, Option<Timestamp>) {
        let mut earlier = None;
        let mut later = Vec::new();
        for history in self.backup_histories(project) {
            for entry in history.intact(database) {
                let backup = &entry.backup;
                let start = backup.earliest();
                if !self.is_on_own_line(backup.city, start) {
                    continue;
                }

                let end =
                    self.parting_from(backup.city).map_or(backup.at, |parted_at| parted_at.min(backup.at));
                if start > to {
                    later.push(start);
                } else {
                    earlier = earlier.max(Some(end.min(to)));
                }
            }
        }
        (earlier, later.into_iter().min())
    }
}
