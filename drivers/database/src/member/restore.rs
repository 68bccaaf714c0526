//! Fills the first member of a database from backups.

use std::{io, time::Duration};

use scp_model::{
    database::{
        Restore,
        fetched::{RESTORE_AWAITS_LOG, RESTORE_REFUSED, RESTORE_REMEDY},
    },
    op::EnsureMember,
};

use super::RunningMember;
use crate::{
    backup::{self, Unrestorable},
    engine::{Site, engine_of},
    secrets::Secrets,
};

/// Delays between the attempts of a restore that belongs to an operation. The attempts are limited, because
/// an operation must end. Together the delays outlast a restart of the server that has the backup files.
const RETRY_AFTER_S: [u64; 4] = [2, 10, 50, 120];

impl RunningMember {
    pub(super) async fn restore(&self, order: &EnsureMember, from: &Restore) -> io::Result<()> {
        let mut delays = RETRY_AFTER_S.into_iter();
        loop {
            let error = match self.restore_once(order, from).await {
                Err(error) if order.is_restoring => error,
                outcome => return outcome,
            };

            // Remove the advice to delete the database, because the failed operation undoes the restore itself.
            let cause = match Unrestorable::of(&error) {
                Some(Unrestorable { cause, remedy }) => format!("{cause}{RESTORE_REMEDY}{remedy}"),
                None => error.to_string(),
            };
            if cause.starts_with(RESTORE_REFUSED) || cause == RESTORE_AWAITS_LOG {
                return Err(io::Error::other(cause));
            }

            // Do not retry an error that the user must fix, such as a disk that is too small.
            let delay_s = match delays.next() {
                Some(delay_s) if !cause.contains(RESTORE_REMEDY) => delay_s,
                _ => return Err(io::Error::other(format!("{RESTORE_REFUSED}: {cause}"))),
            };

            tracing::warn!(database = %order.database, %cause, "a restore has failed, and is repeated");
            tokio::time::sleep(Duration::from_secs(delay_s)).await;
        }
    }

    async fn restore_once(&self, order: &EnsureMember, from: &Restore) -> io::Result<()> {
        let site = self.current_site();
        let logs = site.data.join("restore");
        let password = site.password();
        let source = Secrets::of_source(&self.place.keys, order, from).map_err(io::Error::other)?;
        let engine =
            engine_of(order.engine, Site { secret: source.password, ..site }.with_default_settings());
        let backup_stores = backup::BackupStores { is_paced: false, ..self.place.backup_stores.clone() };
        backup::restore(&backup_stores, from, source.backups, &*engine, &password, &logs).await
    }
}
