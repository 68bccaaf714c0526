//! Fills the first member of a database from backups.

use std::{io, time::Duration};

use scp_model::{
    database::{Restore, fetched::RESTORE_REFUSED},
    op::EnsureMember,
};

use super::Member;
use crate::{
    backup,
    engine::{Site, engine_of},
    secrets::Secrets,
};

/// Maximum number of attempts at a restore from fetched files. An operation waits for it, and needs a final
/// outcome.
const ATTEMPTS: u32 = 4;
/// Delay between attempts, which together outlast a restart of the server that has the files.
const RETRY_AFTER: Duration = Duration::from_secs(60);

impl Member {
    pub(super) async fn restore(&self, order: &EnsureMember, from: &Restore) -> io::Result<()> {
        let mut attempt = 1;
        loop {
            let error = match self.restore_once(order, from).await {
                Err(error) if order.is_restoring => error.to_string(),
                outcome => return outcome,
            };
            // Strip the usual advice from the error: it refers to the source database, and fetched files have
            // none.
            let cause = error.split(". Delete this database").next().unwrap_or_default();
            if cause.starts_with(RESTORE_REFUSED) {
                return Err(io::Error::other(cause));
            }
            if attempt == ATTEMPTS {
                return Err(io::Error::other(format!("{RESTORE_REFUSED}: {cause}")));
            }
            tracing::warn!(database = %order.database, attempt, cause, "a restore has failed, and is repeated");
            tokio::time::sleep(RETRY_AFTER).await;
            attempt += 1;
        }
    }

    async fn restore_once(&self, order: &EnsureMember, from: &Restore) -> io::Result<()> {
        let site = self.current_site();
        let (logs, password) = (site.data.join("restore"), site.password());
        let source = Secrets::of_source(&self.place.keys, order, from).map_err(io::Error::other)?;
        let engine =
            engine_of(order.engine, Site { secret: source.password, ..site }.with_default_settings());
        let vaults = backup::Vaults { is_paced: false, ..self.place.vaults.clone() };
        backup::restore(&vaults, from, source.backups, &*engine, &password, &logs).await
    }
}
