//! Gets a database's requested moment into the target, or refuses the restore.

use std::time::Duration;

use scp_api_core::call::Call;
use scp_backend::Consistency;
use scp_client::{
    problem::Code,
    v1::{BackupRestore, Problem, Time},
};
use scp_model::{
    Actor, Command, Level, Proposal, RequestId, Subject, Text, Timestamp,
    backup::target::{ReportTarget, RepositoryReport, TargetReport},
    database::{BACKUP_RETENTION_MS, Database},
};
use scp_state::backup_targets::misses_moment;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use super::Request;
use crate::{POLL_INTERVAL, texts};

/// How long a request waits for the log to reach the target. It is below the client's timeout for slow requests.
const SHIPPED_WITHIN: Duration = Duration::from_secs(25);

impl Request {
    /// Whether this is the restore of a database that would give another moment than `to`.
    pub fn misses(&self, to: Timestamp) -> bool {
        misses_moment(self.object.kind, self.point.at, to)
    }

    /// Whether the database exists, and the moment is within the retention of its backups on the city's servers.
    fn is_in_archive(&self, call: &Call, to: Timestamp) -> bool {
        let subject = self.object.subject;
        let Subject::Resource(key) = subject else { return false };
        let state = &call.state;
        let Some(resource) = state.resources.get(&key) else { return false };
        let Some(database) = state.spec_of::<Database>(key.id) else { return false };

        let now = call.cluster().now();
        let oldest = Timestamp(now.0.saturating_sub(BACKUP_RETENTION_MS));
        let start = oldest.max(resource.created_at).max(database.restored_at);
        !resource.is_trashed() && !state.lacks_data(subject) && (start..=now).contains(&to)
    }

    /// Whether only the living database has the moment, and its log can be sent to the target.
    fn can_ship_log(&self, call: &Call, to: Timestamp) -> bool {
        let state = &call.state;
        let key = self.repository();
        let now = call.cluster().now();
        let (_, later) = state.nearest_moments(self.project, self.object.subject, to);
        let can_send = state.level >= Level::FIFTH
            && state.sending_hold(&key, now).is_none()
            && state.backup_writer(&key, now).is_some();
        later.is_none() && can_send && self.is_in_archive(call, to)
    }

    /// A dry run sends no log, so it takes the moment that the real request would get.
    pub fn assume_shipped_log(&mut self, call: &Call, to: Timestamp) {
        if call.is_dry_run() && self.misses(to) && self.can_ship_log(call, to) {
            self.point.at = to;
        }
    }

    /// Sends the log to the target if only the living database has the moment. Returns when that has ended, or has
    /// taken too long.
    pub async fn ship_log(&self, call: &mut Call, to: Timestamp) -> Result<(), Problem> {
        if call.is_dry_run() || !self.can_ship_log(call, to) {
            return Ok(());
        }

        let state = call.state.clone();
        let key = self.repository();
        let item = self.object.subject;
        let now = call.cluster().now();
        let node = call.cluster().node();
        let identity = call.made(state.backups.targets.get(&self.target))?.access.identity.clone();
        let report = TargetReport::Repository(key.project, RepositoryReport::Wanted(item));
        let report = ReportTarget { node, target: self.target.clone(), identity, report };
        let command = Command::ReportTarget(Box::new(report));
        let proposal =
            Proposal { request: RequestId(Uuid::new_v4()), actor: Actor::Node(node), time: now, command };
        call.cluster().propose(proposal).await?.result?;

        let deadline = Instant::now() + SHIPPED_WITHIN;
        loop {
            let newer = call.cluster().read(Consistency::Linearizable).await?.state;
            call.state = newer;
            let repository = call.state.backups.repositories.get(&key);
            let status = repository.and_then(|repository| repository.objects.get(&item));
            let is_awaited = status.is_some_and(|status| status.due_from > 0 && status.failure.is_none());
            if !is_awaited || Instant::now() >= deadline {
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Refuses a moment that the backups lack, with a command for each nearest one.
    pub fn refuse_moment(&self, call: &Call, body: &BackupRestore, to: Timestamp) -> Problem {
        let id = self.object.subject.id();
        let copy = body.new_name.as_ref().map(|name| format!(" --as {name}")).unwrap_or_default();
        let restore = |at: Timestamp| format!("scpctl restore db {id} --to {}{copy}", Time(at));

        let (earlier, later) = call.state.nearest_moments(self.project, self.object.subject, to);
        let mut remedies = Vec::new();
        remedies.extend(earlier.map(|at| texts::restore_nearest_earlier_moment().colon(&restore(at))));
        remedies.extend(later.map(|at| texts::restore_nearest_later_moment().colon(&restore(at))));
        if self.is_in_archive(call, to) {
            let command = format!("scpctl db restore {id} --to {}{copy}", Time(to));
            remedies.push(texts::restore_moment_from_servers().colon(&command));
        }

        let detail = texts::backups_of_database_lack_moment(&self.object.name, &Time(to));
        Problem::new(Code::NotFound, detail).remedy(Text::sentences(&remedies))
    }
}
