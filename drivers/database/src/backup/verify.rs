//! Reads every holder's files and checks their authentication tags. A damaged file is replaced by another holder's copy.
//!
//! A file without an intact copy is reported and never removed: a server that is down may have one.

use std::{collections::BTreeMap, io};

use scp_model::{Timestamp, database::endpoint::NodeAddress};

use super::{
    catalog::{Catalog, HOUR_MS, time_of},
    keep::{Keeping, now},
    remote::{Kept, union},
};

/// The result of the last verification of the backup files.
#[derive(Default)]
pub(super) struct Verification {
    /// Time of the newest full backup at the last verification of all files.
    covered: Option<Timestamp>,
    /// Files that could not be verified or repaired, and why.
    failed: BTreeMap<String, String>,
    tried_at: Timestamp,
}

impl Keeping {
    /// Verifies all files, unless that was done since the newest full backup.
    pub(super) async fn verify_all(&self, catalog: &Catalog, state: &mut Verification) {
        let newest = catalog.newest_full().map(time_of);
        if state.covered != newest
            && let Ok(holders) = self.holders().await
        {
            let names = union(&holders).with_content().map(str::to_owned).collect();
            state.covered = newest;
            self.verify(&holders, names, state).await;
        }
    }

    /// Forgets failed files that have expired, and tries the others again once an hour.
    pub(super) async fn verify_failed(&self, catalog: &Catalog, state: &mut Verification) {
        state.failed.retain(|name, _| catalog.names.contains(name));
        if !state.failed.is_empty()
            && now().since_ms(state.tried_at) >= HOUR_MS
            && let Ok(holders) = self.holders().await
        {
            let names = state.failed.keys().cloned().collect();
            self.verify(&holders, names, state).await;
        }

        self.report_verification(state);
    }

    async fn verify(&self, holders: &[Kept], names: Vec<String>, state: &mut Verification) {
        state.failed.clear();
        for name in names {
            if let Err(error) = self.verify_file(holders, &name).await {
                tracing::warn!(database = %self.site.database, name, %error, "a backup file failed its verification");
                state.failed.insert(name, error.to_string());
            }
        }

        state.tried_at = now();
        self.report_verification(state);
    }

    fn report_verification(&self, state: &Verification) {
        let error = state.failed.last_key_value().map(|(name, why)| {
            format!("{} of its files failed their verification, such as {name}: {why}", state.failed.len())
        });
        self.report.send_modify(|report| report.verification_error = error);
    }

    /// Verifies a file on each backup server. A read error counts as damage: that server's disk may cause it,
    /// and replacing an intact file does no harm.
    async fn verify_file(&self, holders: &[Kept], name: &str) -> io::Result<()> {
        let id = self.site.database;
        let mut intact = None;
        let mut damaged: Vec<(NodeAddress, io::Error)> = Vec::new();
        for holder in holders.iter().filter(|holder| holder.names.contains(name)) {
            match self
                .backup_stores
                .get(holder.place, id, self.site.backup_keys(), name, &mut tokio::io::sink())
                .await
            {
                Ok(()) => intact = Some(holder.place),
                Err(error) => damaged.push((holder.place, error)),
            }
        }

        for (place, error) in damaged {
            let from =
                intact.ok_or_else(|| io::Error::other(format!("no holder has an intact copy ({error})")))?;
            self.backup_stores.repeat(id, name, from, place).await?;
            tracing::warn!(database = %id, node = %place.node, name, %error, "a damaged backup file was replaced");
        }

        Ok(())
    }
}
