//! Chooses the weekly sample of test restores.

use std::collections::BTreeSet;

use scp_model::{
    ProjectId, Subject, Timestamp,
    backup::target::{DAY_MS, SavedKind, WEEK_MS},
};

use super::RestorePoint;
use crate::State;

/// Test restores sample enough services to cover every service in each target within this many weeks, a
/// quarter of a year.
const ROTATION_WEEKS: usize = 13;
const SAMPLE_MIN: usize = 3;

struct Candidate<'a> {
    point: RestorePoint<'a>,
    proven_at: Option<Timestamp>,
    failed_at: Option<Timestamp>,
}

impl State {
    /// The test restores (*proofs*) that are due: first those that failed at least a day ago, then the services that
    /// were tested longest ago. None runs on a target's first day, which is reserved for its first backups.
    pub fn proofs_due(&self, now: Timestamp) -> Vec<RestorePoint<'_>> {
        let all = self.tenancy.projects.keys().flat_map(|project| self.proof_candidates(*project, now));
        let (mut failed, mut others): (Vec<_>, Vec<_>) =
            all.partition(|candidate| candidate.failed_at.is_some());
        failed.retain(|candidate| candidate.failed_at.is_some_and(|at| now.since_ms(at) >= DAY_MS));

        let count = others.len();
        others.retain(|candidate| candidate.proven_at.is_none_or(|at| now.since_ms(at) >= WEEK_MS));
        others.sort_by_key(|candidate| candidate.proven_at);

        let proven = count - others.len();
        others.truncate(count.div_ceil(ROTATION_WEEKS).max(SAMPLE_MIN).saturating_sub(proven));
        failed.into_iter().chain(others).map(|candidate| candidate.point).collect()
    }

    /// The services of a project that can be test-restored. An application's test also covers its shares and
    /// databases.
    fn proof_candidates(&self, project: ProjectId, now: Timestamp) -> Vec<Candidate<'_>> {
        let services = self.backup_services(project);
        let apps = services.iter().filter(|service| service.kind == SavedKind::App);
        let covered: BTreeSet<Subject> = apps.flat_map(|app| self.stores_of(app.subject)).collect();
        let mut candidates = Vec::new();
        for history in self.backup_histories(project) {
            let target = &history.key.target;
            let is_settled = self
                .backups
                .targets
                .get(target)
                .is_some_and(|target| now.since_ms(target.added_at) >= DAY_MS);
            if !is_settled
                || self.backup_hold(target).is_some()
                || self.backup_worker(history.key, now).is_none()
            {
                continue;
            }

            for subject in
                services.iter().map(|service| service.subject).filter(|subject| !covered.contains(subject))
            {
                let status = history.repository.objects.get(&subject);
                candidates.extend(history.point(subject, None).map(|point| Candidate {
                    point,
                    proven_at: status.and_then(|status| status.proof).map(|proof| proof.at),
                    failed_at:
                        status.and_then(|status| status.proof_failure.as_ref()).map(|failure| failure.at),
                }));
            }
        }

        candidates
    }
}
