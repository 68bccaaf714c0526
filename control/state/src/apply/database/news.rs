//! Compares a database member's report with the state, so that an agent sends only what has changed.

use scp_model::{
    Level, NodeId,
    database::{Backup, MemberHealth, MemberPhase, upgrade::UpgradeOutcome},
    fact::{MemberFact, MemberRun},
};

use super::{known, successor};
use crate::{State, apply::check::clipped, limits::MESSAGE_BYTES_MAX};

/// Interval at which the progress of a database's continuous backups is reported.
const BACKUP_NEWS_MS: u64 = 5 * 60 * 1000;

impl State {
    /// Whether a member's report contains something relevant that the city does not know yet.
    pub fn is_news(&self, node: NodeId, fact: &MemberFact) -> bool {
        let Some((database, status)) = known(self, fact.database).ok() else { return false };
        if status.is_dormant {
            return false;
        }
        let Some(member) = status.members.get(&node) else { return false };

        let (phase, message) = phase_of(&fact.run);
        let message = message.map(|message| clipped(message, MESSAGE_BYTES_MAX));
        if member.phase != phase || member.message != message {
            return true;
        }
        if member.sequence < fact.sequence || member.health != health_of(fact) {
            return true;
        }

        if self.member_to_restart(fact.database, status) != status.restarting {
            return true;
        }
        if status.revision != fact.revision {
            return false;
        }

        match &fact.run {
            MemberRun::Serving { settled, level, lost, backup, .. } => {
                let told = |backup: &Backup| {
                    (backup.full_at, backup.checked_at, backup.aside.clone(), backup.holders.clone())
                };
                let has_backup = told(&status.backup) != told(backup)
                    || backup.size_mib != status.backup.size_mib
                    || backup.until.since_ms(status.backup.until) >= BACKUP_NEWS_MS;
                let is_new = |node: &NodeId| {
                    status.members.get(node).is_some_and(|member| !member.is_confirmed && !member.is_leaving)
                };

                let away = status.confirmed().filter(|node| lost.contains(node)).count();
                let is_enough = status.confirmed().count() > away || database.may_be_alone();
                status.generation != *settled
                    || has_backup && is_backup_reported(backup, self.level)
                    || level.iter().any(is_new)
                    || away > 0 && is_enough
            }
            MemberRun::Halted(position) => match status.primary {
                Some(primary) => primary == node && fact.health.is_unverified,
                // Resend an unchanged position if a new primary can be chosen, for example because a member
                // that was waited for has failed. The report triggers that choice.
                None => member.position != Some(*position) || successor(self, fact.database).is_some(),
            },
            MemberRun::Following(_) | MemberRun::Starting | MemberRun::Failing(_) => false,
        }
    }
}

/// Whether a primary's backup status has content. It is empty until the primary has archived its log once,
/// and the earlier status stays valid until then.
pub(super) fn is_backup_reported(backup: &Backup, city_level: Level) -> bool {
    city_level < Level::THIRD || *backup != Backup::default()
}

pub(super) fn health_of(fact: &MemberFact) -> MemberHealth {
    let write_error = fact.health.write_error.as_deref().map(|error| clipped(error, MESSAGE_BYTES_MAX));
    let mut health = MemberHealth { write_error, ..fact.health.clone() };
    if let Some(UpgradeOutcome::Failed(why)) = health.upgrade.as_mut().map(|upgrade| &mut upgrade.outcome) {
        *why = clipped(why, MESSAGE_BYTES_MAX);
    }
    health
}

pub(super) fn phase_of(run: &MemberRun) -> (MemberPhase, Option<&str>) {
    match run {
        MemberRun::Starting | MemberRun::Halted(_) => (MemberPhase::Starting, None),
        MemberRun::Serving { warning, .. } => (MemberPhase::Serving, warning.as_deref()),
        MemberRun::Following(_) => (MemberPhase::Following, None),
        MemberRun::Failing(why) => (MemberPhase::Failing, Some(why)),
    }
}
