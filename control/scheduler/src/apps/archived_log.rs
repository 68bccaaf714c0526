//! Holds an update back while the log of one of its databases is not archived, because it could then not return to its
//! restore point. The live release keeps serving, and the new one fails if the fault lasts.
//!
//! A rollback is never held back: it may be the only remedy, and its data may have returned already.

use scp_model::{
    Kind, Level, ResourceId, ResourceKey, Subject,
    app::{status::ReleasePhase, update::AppUpdatePhase},
    command::AppStep,
    database::{DatabaseStatus, LOG_NOT_ARCHIVED},
};

use super::Plan;
use crate::texts;

/// How long an update waits for the archive. A primary tries again every ten seconds.
const ARCHIVE_WAIT_MS: u64 = 45_000;
/// A release's message is clipped, and must have room for the command after the cause.
const CAUSE_CHARS_MAX: usize = 250;

/// A database whose primary cannot archive its log.
pub(super) struct Unarchived<'a> {
    id: ResourceId,
    status: &'a DatabaseStatus,
    cause: &'a str,
}

impl<'a> Plan<'_, 'a> {
    /// The database that keeps the next release from taking over the data.
    pub(super) fn unarchived_database(&self) -> Option<Unarchived<'a>> {
        let state = self.round.state;
        let live = self.template(self.app.status.live?)?;
        let unarchived = live.databases.values().find_map(|binding| {
            let id = binding.database;
            let status = state.storage.databases.get(&id)?;
            let message = status.members.get(&status.primary?)?.message.as_deref()?;
            Some(Unarchived { id, status, cause: &message[message.find(LOG_NOT_ARCHIVED)?..] })
        })?;

        if self.needs_restore_point() { Some(unarchived) } else { None }
    }

    /// Whether the next release has a package that was never live, and has yet to record its restore point.
    fn needs_restore_point(&self) -> bool {
        let state = self.round.state;
        let status = self.app.status;
        let Some((live, next)) = status.live.zip(status.newest()) else { return false };

        let mut were_live = status.releases.values().filter(|release| release.phase.was_live());
        state.level >= Level::FIFTH
            && (next.phase == ReleasePhase::Preparing || self.is_persistent(live))
            && were_live.all(|release| release.template.package != next.template.package)
            && status.update.is_none_or(|update| update.phase == AppUpdatePhase::Returned)
            && state.rehearsal_of(Subject::Resource(self.app.resource.key())).is_none()
    }

    /// Fails the next release once it has waited too long for the archive. A new leader or primary begins the wait again.
    pub(super) fn fail_if_unarchived(&self) -> Option<AppStep> {
        let Unarchived { id, status, cause } = self.unarchived_database()?;
        let since = self.app.status.newest()?.waiting_since.max(self.round.view.leader_since);
        if self.age_ms(since.max(status.since)) < ARCHIVE_WAIT_MS {
            return None;
        }

        let name = self.round.state.name_of(Subject::Resource(ResourceKey { kind: Kind::Database, id }))?;
        let cause: String = cause.chars().take(CAUSE_CHARS_MAX).collect();
        let remedy = texts::see_command(&format!("scpctl db show {id}"));
        let why = texts::update_could_not_return(&name).colon(&cause).then(&remedy);
        Some(AppStep::FailRollout { why: why.into() })
    }
}
