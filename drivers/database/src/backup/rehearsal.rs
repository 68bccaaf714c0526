//! Rehearses a major upgrade: restores the newest backup beside the primary, and converts it as the upgrade will.

use std::{io, time::Duration};

use scp_model::{
    Epoch,
    database::upgrade::{UpgradeOutcome, UpgradeReport},
};

use super::{
    keep::{Keeping, now},
    test_restore::{Purpose, TestRestore},
};
use crate::version::Programs;

/// How long an upgrade rehearsal waits for the backups to be up to date. It is long, because a gap in the
/// archived log requires a new full backup.
const ARCHIVED_WITHIN: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rehearsal {
    /// The upgrade's id.
    pub(crate) id: Epoch,
    pub(crate) target: Programs,
    pub(crate) locale: Option<String>,
}

impl Keeping {
    pub(super) async fn run_rehearsals(&self) {
        let mut wanted = self.wanted.subscribe();
        let mut last = None;
        loop {
            let is_new = |rehearsal: &Rehearsal| Some(rehearsal.id) != last;
            let due = wanted.wait_for(|wanted| wanted.rehearsal.as_ref().is_some_and(is_new)).await;
            let Some(rehearsal) = due.ok().and_then(|wanted| wanted.rehearsal.clone()) else { return };
            let id = *last.insert(rehearsal.id);
            let outcome = match self.rehearse(rehearsal).await {
                Ok(()) => UpgradeOutcome::Rehearsed,
                Err(error) => UpgradeOutcome::Failed(format!("the rehearsal failed: {error}")),
            };
            self.report.send_modify(|report| report.rehearsal = Some(UpgradeReport { id, outcome }));
        }
    }

    async fn rehearse(&self, rehearsal: Rehearsal) -> io::Result<()> {
        crate::conversion::check_space(&self.site)?;

        // Archive first, because the rehearsal must include a table that was created a moment ago.
        let requested_at = now();
        let mut report = self.report.subscribe();
        self.report.send_modify(|report| report.archive_error = None);
        self.archive_now.notify_one();

        let has_ended = |report: &super::keep::Report| {
            report.backup.until >= requested_at || report.archive_error.is_some()
        };
        let archived = tokio::time::timeout(ARCHIVED_WITHIN, report.wait_for(has_ended)).await;
        let error = archived.map(|report| report.ok().and_then(|report| report.archive_error.clone()));
        if let Some(why) = error.unwrap_or_else(|_| Some("its backups do not reach the present".into())) {
            return Err(io::Error::other(why));
        }

        let backup_stores = super::BackupStores { is_paced: false, ..self.backup_stores.clone() };
        let engine = self.kind;
        let site = self.site.clone();
        let purpose = Purpose::Rehearsal(rehearsal);
        // Run the rehearsal as its own task, so that it cleans up whatever happens to the local member.
        tokio::spawn(TestRestore { backup_stores, engine, site, purpose }.run()).await?
    }
}
