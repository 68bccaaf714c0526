//! The slow part of a database's backups: syncing the backup servers, full backups, markers for test restores, and expiry.

use std::{collections::BTreeSet, io, time::Duration};

use scp_model::{NodeId, Timestamp, backoff::Backoff, database::endpoint::NodeAddress};
use tokio::{
    net::UnixStream,
    time::{sleep, timeout},
};

use super::{
    catalog::{Catalog, HOUR_MS, MARKER, name, time_of},
    keep::{Keeping, RETRY_AFTER, now},
    remote::{Kept, union},
    source::used_bytes,
};
use crate::engine::blocking_stdio;

const FULL_EVERY_MS: u64 = 24 * HOUR_MS;
/// How often files expire while nothing is archived. Holders without room accept no log until then.
const EXPIRY_EVERY: Duration = Duration::from_secs(15 * 60);
/// Backoff for full backups, so that one that keeps failing does not keep the primary busy.
const RETRY_BACKOFF: Backoff = Backoff { first: RETRY_AFTER, longest: Duration::from_secs(15 * 60) };
/// Number of retries of failed backup maintenance before the backoff starts. They cover brief failures, as
/// when transactions wait for a replica or a server restarts.
const QUICK_RETRIES: u32 = 6;

/// The time when all servers were last queried for their backup files, and which servers held the backups
/// then.
#[derive(Default)]
struct Survey {
    at: Timestamp,
    holders: BTreeSet<NodeId>,
}

/// A file that one server lacks and another has.
#[derive(Debug, PartialEq, Eq)]
struct Transfer<'a> {
    name: &'a str,
    from: NodeAddress,
    to: NodeAddress,
}

/// The transfers that give each backup server every unexpired file. The newest files go first, as they matter most.
fn transfers<'a>(holders: &'a [Kept], others: &'a [Kept], expired: &BTreeSet<&str>) -> Vec<Transfer<'a>> {
    let mut transfers = Vec::new();
    for holder in holders {
        let mut seen = BTreeSet::new();
        for source in holders.iter().chain(others) {
            let lacking = source.names.difference(&holder.names).map(String::as_str);
            let wanted = lacking.filter(|name| !expired.contains(name) && seen.insert(*name));
            transfers.extend(wanted.map(|name| Transfer { name, from: source.place, to: holder.place }));
        }
    }

    transfers.sort_by_key(|transfer| std::cmp::Reverse(time_of(transfer.name)));
    transfers
}

impl Keeping {
    pub(super) async fn run_maintenance(&self) {
        let mut archived = self.archived.subscribe();
        let mut survey = Survey::default();
        let mut failures = 0_u32;
        archived.mark_changed();

        loop {
            match timeout(EXPIRY_EVERY, archived.changed()).await {
                Ok(Ok(())) => {}
                Ok(Err(_)) => return,
                Err(_) => {
                    if let Err(error) = self.sync(&mut survey).await {
                        tracing::warn!(database = %self.site.database, %error, "backups were not synced");
                    }
                    continue;
                }
            }

            let Some(end) = archived.borrow_and_update().as_ref().map(|current| current.end) else {
                continue;
            };
            let error = self.maintain(end, &mut survey).await.err().map(|error| error.to_string());
            self.report.send_modify(|report| report.maintenance_error.clone_from(&error));

            let Some(error) = error else {
                failures = 0;
                continue;
            };

            tracing::warn!(database = %self.site.database, error, "backups need attention");
            failures += 1;
            sleep(RETRY_BACKOFF.pause(failures.saturating_sub(QUICK_RETRIES))).await;
            archived.mark_changed();
        }
    }

    async fn maintain(&self, end: u64, survey: &mut Survey) -> io::Result<()> {
        let context = |what: &str, error: io::Error| io::Error::other(format!("{what}: {error}"));
        // If a gap in the archived log makes new writes unrestorable, take a full backup first. Syncing the
        // backup servers can take hours if a new one needs all files.
        let holders = self.holders().await?;
        let mut gap_closed = Ok(());
        if union(&holders).within(self.site.period).has_open_gap(end) {
            gap_closed = self.full(&holders).await;
        }

        // Continue after a sync error: a server that rejects files must not prevent a full backup on the
        // other server.
        let mut synced = self.sync(survey).await;
        gap_closed.map_err(|error| context("a full backup failed", error))?;

        let holders = self.holders().await?;
        let catalog = union(&holders).within(self.site.period);
        let full_after = self.wanted.borrow().full_after;
        let is_due = catalog.newest_full().is_none_or(|full| {
            time_of(full) < full_after
                || now().since_ms(time_of(full)) >= FULL_EVERY_MS
                || catalog.has_open_gap(end)
        });

        if is_due {
            self.full(&holders).await.map_err(|error| context("a full backup failed", error))?;
            synced = self.sync(survey).await;
        }

        // Write the marker for test restores only if the primary can commit, because without a replica the write would block.
        if (is_due || is_marker_due(&catalog)) && self.engine.is_ready_for_commits().await? {
            self.mark().await.map_err(|error| context("no marker for test restores was written", error))?;
        }

        synced.map_err(|error| context("some files are on one server only", error))
    }

    /// Copies the union of all stored files to every backup server, then removes files that have expired or
    /// are on a server that may not hold them.
    async fn sync(&self, survey: &mut Survey) -> io::Result<()> {
        let id = self.site.database;
        let uploading = self.uploads.lock().await;
        let holders = self.holders().await?;
        drop(uploading);

        let nodes: BTreeSet<NodeId> = holders.iter().map(|holder| holder.place.node).collect();
        let barred = self.backup_stores.barred(id).await?;
        let mut others = barred.clone();
        let is_survey_due = survey.holders != nodes || now().since_ms(survey.at) >= HOUR_MS;
        if is_survey_due {
            self.announce_size(&holders).await;
            // Query all servers: former backup servers may have files that were written while the current
            // ones were down.
            let is_listed =
                |kept: &Kept| holders.iter().chain(&barred).any(|holder| holder.place == kept.place);
            others.extend(self.backup_stores.found(id).await.into_iter().filter(|kept| !is_listed(kept)));
        }

        let catalog = union(holders.iter().chain(&others));
        let expired = catalog.expired(now(), self.site.period, &self.wanted.borrow().kept_moments);
        let mut outcome = Ok(());
        let mut failed = BTreeSet::new();
        for Transfer { name, from, to } in transfers(&holders, &others, &expired) {
            if !failed.contains(&(from.node, to.node))
                && let Err(error) = self.backup_stores.repeat(id, name, from, to).await
            {
                failed.insert((from.node, to.node));
                outcome = Err(error);
            }
        }

        // Remove files even if a copy failed, because the cause may be a full disk.
        for kept in holders.iter().chain(&others) {
            let is_evicted =
                outcome.is_ok() && barred.iter().any(|backup_store| backup_store.place == kept.place);
            for name in kept.names.iter().filter(|name| is_evicted || expired.contains(name.as_str())) {
                self.backup_stores.remove(kept.place, id, name).await?;
            }
        }

        outcome?;
        if is_survey_due {
            *survey = Survey { at: now(), holders: nodes };
        }
        if !barred.is_empty() {
            tracing::info!(database = %id, "backups were moved to where they may be");
            self.archive_now.notify_one();
        }

        Ok(())
    }

    /// Announces a full backup's expected size to the backup servers, because they must choose a disk before
    /// they receive the file.
    async fn announce_size(&self, holders: &[Kept]) {
        let bytes = used_bytes(&self.site).unwrap_or(0);
        for holder in holders {
            self.backup_stores.announce_size(holder.place, self.site.database, bytes).await;
        }
    }

    /// Takes a full backup, and stores it on the first backup server that accepts it.
    async fn full(&self, holders: &[Kept]) -> io::Result<()> {
        self.announce_size(holders).await;
        let mut outcome = Err(io::Error::other("no server is up"));
        for holder in holders {
            outcome = self.full_to(holder.place).await;
            let Err(error) = &outcome else { break };
            tracing::warn!(database = %self.site.database, node = %holder.place.node, %error, "a full backup failed");
        }

        outcome
    }

    async fn full_to(&self, place: NodeAddress) -> io::Result<()> {
        let id = self.site.database;
        let started_at = now();
        let full = name("full", started_at, self.engine.close_logs().await?.end);
        let (mut reader, writer) = UnixStream::pair()?;

        let engine = self.engine.clone();
        let backup = tokio::spawn(async move { engine.full(blocking_stdio(writer.into_std()?)?).await });
        let ended = async { backup.await.map_err(io::Error::other)? };
        self.backup_stores.put(place, id, self.site.backup_keys(), &full, &mut reader, ended).await?;

        self.put_name(place, &name("done", now(), started_at.0)).await?;
        tracing::info!(database = %id, node = %place.node, "a full backup is stored");
        self.archive_now.notify_one();
        Ok(())
    }

    /// Writes a marker value that is valid at one moment only, so that a test restore that stops too early or
    /// too late finds a different value.
    async fn mark(&self) -> io::Result<()> {
        const OVERWRITTEN: u32 = 1;

        let value = rand::random_range(OVERWRITTEN + 1..i32::MAX.cast_unsigned());
        self.engine.write_marker(value).await?;

        // Round up to a whole second, because MariaDB restores only to whole seconds.
        let moment = Timestamp((now().0 / 1000 + 1) * 1000);
        sleep(Duration::from_millis(moment.since_ms(now()) + 10)).await;
        self.engine.write_marker(OVERWRITTEN).await?;
        self.record(&(name("done", moment, value.into()) + MARKER)).await
    }
}

/// Whether to write a new marker, the value by which a test restore checks its point in time. One is due
/// after each full backup, and once an hour.
fn is_marker_due(catalog: &Catalog) -> bool {
    let last = catalog.markers().next_back().map(time_of).unwrap_or_default();
    now().since_ms(last) >= HOUR_MS || catalog.fulls().next_back().is_some_and(|(_, done)| last < done)
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn a_holder_with_a_newer_full_backup_does_not_displace_the_history() {
        let kept = |node, names: &[&str]| Kept {
            place: NodeAddress { node: NodeId(node), address: Ipv4Addr::LOCALHOST.into() },
            names: names.iter().map(|name| (*name).to_owned()).collect(),
        };

        let holders = [kept(1, &["full-9-9"]), kept(2, &["full-1-1", "full-2-2", "log-3-3-a"])];
        let former = [kept(3, &["log-3-3-a", "log-4-4-b"])];
        let all = transfers(&holders, &former, &["full-1-1"].into());
        let all: Vec<_> = all.iter().map(|it| (it.name, it.from.node.0, it.to.node.0)).collect();

        let expected = [
            ("full-9-9", 1, 2),
            ("log-4-4-b", 3, 1),
            ("log-4-4-b", 3, 2),
            ("log-3-3-a", 2, 1),
            ("full-2-2", 2, 1),
        ];
        assert_eq!(all, expected);
    }
}
