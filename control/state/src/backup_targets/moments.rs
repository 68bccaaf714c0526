//! A database is restored to the requested moment, or not at all. Other objects have discrete restore points.

use scp_model::{ProjectId, Subject, Timestamp, backup::target::SavedKind};

use super::releases::second_before;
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
        let spans = self.spans_in_place(project, database);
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
                for (since, last) in &spans {
                    let first = start.max(*since);
                    if first > end.min(*last) {
                        continue;
                    }

                    if first > to {
                        later.push(first);
                    } else {
                        earlier = earlier.max(Some(end.min(*last).min(to)));
                    }
                }
            }
        }
        (earlier, later.into_iter().min())
    }

    /// The first and last moment of each time in which a database was not set aside. Its log also spans the times between.
    fn spans_in_place(&self, project: ProjectId, database: Subject) -> Vec<(Timestamp, Timestamp)> {
        let (Subject::Resource(key), Some(place)) = (database, self.switched_place(project, database)) else {
            return vec![(Timestamp(0), Timestamp(u64::MAX))];
        };
        let own = place.tenures().filter(|tenure| tenure.holder == key.id);
        own.map(|tenure| (tenure.since, second_before(tenure.until))).collect()
    }
}
