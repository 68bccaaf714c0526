//! An update of a persistent application, or one with a migration, from its restore point on. See
//! [decision 82](../../../../docs/decisions/0082-a-failed-update-returns.md).
//!
//! ```text
//!   Running ─the release goes live, or ends before it is admitted─▶ no record
//!      ├─▶ Returning ─▶ Returned
//!      │       ▼
//!      └────▶ Kept ─any release goes live─▶ no record
//! ```

use serde::{Deserialize, Serialize};

use super::status::AppStatus;
use crate::{Epoch, ImageId, ResourceId, Timestamp, message::Codes};

/// Number of [trials](AppTrial) that an application remembers. Servers act on them within seconds.
const TRIALS_KEPT: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppUpdate {
    /// The release that gets the data.
    pub release: u64,
    /// The restore point: a snapshot of this share, and the databases at the time `at`. Without a share, `snapshot` only
    /// identifies the point.
    pub share: Option<ResourceId>,
    pub snapshot: ImageId,
    pub at: Timestamp,
    /// Whether every database had a backup at that time.
    pub has_backups: bool,
    /// False if the point lacks some data, or if anything but the release could write since.
    pub may_return: bool,
    /// The same for the files alone. They can return without the databases, if those prove to be unchanged.
    pub may_return_files: bool,
    pub phase: AppUpdatePhase,
    /// When the rollout ended; 0 while it runs.
    pub ended_at: Timestamp,
    /// Whether the release may have the data. False while the snapshot is being taken: no node starts the release until the
    /// state has recorded the snapshot's success or failure.
    pub is_admitted: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppUpdatePhase {
    /// The release is being rolled out, and may have written if it is admitted.
    Running,
    /// The release has failed or was cancelled. Nothing starts until an operation has restored the point.
    Returning,
    Returned,
    /// The data stays as the release left it, and the live release does not start on it. A new release may.
    Kept,
}

impl AppUpdate {
    /// Whether the data has the writes of a release that never went live.
    pub const fn has_kept_data(self) -> bool {
        matches!(self.phase, AppUpdatePhase::Kept)
    }
}

/// Whether the cause of a release's failure is its release command.
pub fn is_failed_migration(cause: &Codes) -> bool {
    cause.messages().any(|message| message.code.as_str() == "release_command_failed")
}

/// An instance of a release that was to replace the live one. The record outlasts both, as the instance's queued mail does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppTrial {
    pub release: u64,
    /// The data has returned to the point before the release.
    pub is_undone: bool,
}

/// What becomes of a queued mail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MailFate {
    Send,
    Hold,
    /// The mail tells of changes that were taken back.
    Drop {
        release: u64,
    },
}

impl AppStatus {
    /// Records a new instance, if its release is to replace the live one.
    pub fn note_trial(&mut self, epoch: Epoch, release: u64) {
        if self.live.is_some() && self.next == Some(release) {
            self.add_trial(epoch, release);
        }
    }

    pub fn add_trial(&mut self, epoch: Epoch, release: u64) {
        self.trials.insert(epoch, AppTrial { release, is_undone: false });
        if self.trials.len() > TRIALS_KEPT {
            self.trials.pop_first();
        }
    }

    /// The fate of a mail from the instance `sender`. A failed release's mail is sent if its data stays, because that data
    /// may record the mail as sent.
    pub fn mail_fate(&self, sender: Epoch) -> MailFate {
        let Some(&AppTrial { release, is_undone }) = self.trials.get(&sender) else { return MailFate::Send };
        let is_returning =
            self.update_in(AppUpdatePhase::Returning).is_some_and(|update| update.release == release);
        if is_undone {
            MailFate::Drop { release }
        } else if is_returning || self.next == Some(release) {
            MailFate::Hold
        } else {
            MailFate::Send
        }
    }
}

#[cfg(test)]
mod tests {
    use super::is_failed_migration;
    use crate::texts;

    #[test]
    fn a_failed_migration_is_recognised_by_its_code_and_not_by_its_words() {
        let migration = texts::release_command_failed(&"1");
        let start = texts::did_not_start(&"web.0", &"the release command failed: 2");
        assert!(is_failed_migration(&migration.codes()));
        assert!(!is_failed_migration(&start.codes()));
    }
}
