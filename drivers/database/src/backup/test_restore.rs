//! Test restores. Once a week, and after a requested backup, the moment of a random marker is restored beside the primary. The
//! result must have that marker and pass the engine's own checks.
//!
//! A node runs one test restore at a time, and only if it has the memory and the space. Each has its own disk
//! and sandbox, which are removed afterwards.

use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};

use rand::seq::IteratorRandom;
use scp_host::{
    file::{ignore_missing, make_dir},
    keys::VolumeKey,
};
use scp_model::{
    NodeId, Timestamp,
    database::{self, Restore},
};
use scp_sandbox::{IDS, Sandbox, Sandboxes, USER};
use tokio::time::timeout;

use super::{
    BackupFolders, BackupStores, Rehearsal, backup_store,
    catalog::{Catalog, HOUR_MS, name, number_of, time_of},
    keep::{Keeping, now},
    restore,
    source::used_bytes,
    verify::Verification,
};
use crate::{
    conversion::convert,
    engine::{Site, engine_of},
    storage,
};

const NAME: &str = "trial";
const IMAGE: &str = "trial.img";
/// Name of the engine's log in a test restore. It is in the run directory, which is in memory, because error
/// messages quote tenants' rows.
const LOG: &str = "trial.out";
/// First id of the range for test restores, below the members' ranges.
const FIRST_ID: u32 = 0x4000_0000 - IDS;
const EVERY_MS: u64 = 7 * 24 * HOUR_MS;
/// Delay before a new database's first test restore, so that it does not compete with the owner's initial work.
const SETTLED_AFTER_MS: u64 = 15 * 60 * 1000;
/// Minimum time limit of a test restore, which gets another second for each MiB of its disk. A hung one would
/// block all others on its node.
const WITHIN_MIN: Duration = Duration::from_secs(12 * 3600);

/// If a test restore is due, picks a random marker file. Its name has the time to restore to, and the value
/// that the restored database must contain.
fn choose(catalog: &Catalog, requested_after: Timestamp, now: Timestamp) -> Option<&str> {
    let (_, first) = catalog.fulls().next()?;
    let (_, newest) = catalog.fulls().next_back()?;
    let checked_at = catalog.checked_at();
    let requested =
        catalog.fulls().find(|(full, _)| requested_after.0 > 0 && time_of(full) >= requested_after);

    // After a backup that a user requested, test a time after the newest full backup, because the user wants
    // to know that this backup can be restored.
    let is_requested = requested.is_some_and(|(_, done)| checked_at < done);
    let earliest = if is_requested {
        newest
    } else if now.since_ms(checked_at) > EVERY_MS && now.since_ms(first) > SETTLED_AFTER_MS {
        first
    } else {
        return None;
    };

    let is_restorable =
        |marker: &&str| time_of(marker) >= earliest && catalog.plan(Some(time_of(marker))).is_ok();
    catalog.markers().filter(is_restorable).choose(&mut rand::rng())
}

impl Keeping {
    pub(super) async fn run_test_restores(&self) {
        let mut archived = self.archived.subscribe();

        // The full backup that was the newest when a test restore failed.
        let mut failed_with = None;
        let mut verification = Verification::default();
        while archived.changed().await.is_ok() {
            let Some(current) = archived.borrow_and_update().clone() else { continue };
            self.verify_failed(&current.catalog, &mut verification).await;

            let newest = current.catalog.newest_full().map(time_of);
            let started_at = now();
            let requested_after = self.wanted.borrow().full_after;
            let marker = choose(&current.catalog, requested_after, started_at);

            if failed_with == newest {
                continue;
            }
            let Some(marker) = marker else { continue };
            self.verify_all(&current.catalog, &mut verification).await;

            let test_restore = TestRestore {
                backup_stores: self.backup_stores.clone(),
                engine: self.kind,
                site: self.site.clone(),
                purpose: Purpose::Check { moment: time_of(marker), marker: number_of(marker) },
            };

            // Run the test restore as its own task, so that it cleans up whatever happens to the member.
            let outcome = tokio::spawn(test_restore.run()).await.map_err(io::Error::other).flatten();
            let error = match outcome {
                Ok(()) => {
                    tracing::info!(database = %self.site.database, marker, "a test restore passed");
                    let recorded = self.record(&name("good", started_at, 0)).await;
                    // Skip the catalogs that were published meanwhile, because they lack the record of this
                    // test restore.
                    archived.mark_unchanged();
                    recorded.err().map(|error| format!("a test restore was not recorded: {error}"))
                }
                Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {
                    Some(format!("its test restore is postponed: {error}"))
                }
                Err(error) => {
                    tracing::error!(database = %self.site.database, marker, %error, "a backup cannot be restored");
                    failed_with = newest;
                    Some(format!("it cannot be restored: {error}"))
                }
            };
            self.report.send_modify(|report| report.test_restore_error = error);
        }
    }
}

pub(super) struct TestRestore {
    pub(super) backup_stores: BackupStores,
    pub(super) engine: database::Engine,
    /// The primary's location and settings.
    pub(super) site: Site,
    pub(super) purpose: Purpose,
}

pub(super) enum Purpose {
    /// Checks that the restored database contains the marker value that was written for its point in time.
    Check {
        moment: Timestamp,
        marker: u64,
    },
    Rehearsal(Rehearsal),
}

impl TestRestore {
    fn data(&self) -> PathBuf {
        self.site.run.join(NAME)
    }

    pub(super) async fn run(self) -> io::Result<()> {
        let _turn = self.backup_stores.test_restores.lock().await;
        self.clean().await?;

        let used = used_bytes(&self.site)?;
        let folders = BackupFolders::new(&self.backup_stores.local_dir, NAME);
        let dir = folders.choose(used)?.unwrap_or_else(|| self.backup_stores.local_dir.clone());
        self.check_capacity(folders.room(&dir)?.spare_bytes(), used)?;
        ignore_missing(fs::remove_file(self.site.run.join(LOG)))?;

        let within = WITHIN_MIN + Duration::from_secs(self.site.resources.disk_mib);
        let tried = tokio::select! {
            tried = timeout(within, self.restore_and_check(&dir)) => {
                tried.unwrap_or_else(|_| Err(io::Error::other("the test restore takes too long")))
            }
            () = backup_store::nearly_full(&folders, &dir) => Err(postponed("the disk of the primary's server is nearly full")),
        };
        tried.and(self.clean().await)
    }

    /// Checks the free capacity. Placement reserves some for a test restore, but overcommit and growing
    /// databases can use it up.
    fn check_capacity(&self, spare_bytes: u64, used: u64) -> io::Result<()> {
        if spare_bytes < used {
            return Err(postponed("the primary's server has too little free disk space for a second copy"));
        }

        let memory = fs::read_to_string("/proc/meminfo")?;
        let available = memory.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
        let available_kib = available.and_then(|text| text.split_whitespace().next()?.parse::<u64>().ok());
        if available_kib.is_some_and(|kib| kib >> 10 < self.site.resources.memory_mib) {
            return Err(postponed("the primary's server has too little free memory for a second engine"));
        }
        Ok(())
    }

    async fn clean(&self) -> io::Result<()> {
        remove_disk(&self.site.sandboxes, self.site.me, &self.site.run, &self.backup_stores.local_dir).await
    }

    async fn restore_and_check(&self, dir: &Path) -> io::Result<()> {
        let Self { backup_stores, site, .. } = self;
        make_dir(&backup_stores.local_dir)?;

        let data = self.data();
        let owner = FIRST_ID + USER;

        // Add space for the log to apply, beside the data.
        let image = dir.join(IMAGE);
        let size_mib = site.resources.disk_mib * 3 / 2;

        // A random encryption key suffices, because the test restore's disk is never read after this process exits.
        let key = site.secrets.borrow().disk.is_some().then(|| VolumeKey::from_bytes(rand::random()));
        storage::ensure(&storage::Disk { image: &image, size_mib, at: &data, owner, key: key.as_ref() })
            .await?;

        let sandbox = Sandbox {
            root: site.programs.root.clone(),
            name: sandbox_name(site.me),
            first_id: FIRST_ID,
            memory_mib: site.resources.memory_mib,
            vcpus: 1,
            data: data.clone(),
        };
        site.sandboxes.ensure(&sandbox).await?;

        let logs = data.join("restore");
        let password = site.password();
        let to = if let Purpose::Check { moment, .. } = self.purpose { Some(moment) } else { None };
        let from = Restore {
            of: site.database,
            secret: site.secret,
            to,
            aside: None,
            encryption: database::Encryption::default(),
            period: site.period,
            at_least: Timestamp(0),
        };

        let pid = site.run.join("trial.pid");
        let log = site.run.join(LOG);
        let site = Site { name: sandbox.name.clone(), data, owner, pid, log, ..site.clone() }
            .with_default_settings();
        let engine = engine_of(self.engine, site.clone());
        restore(backup_stores, &from, site.backup_keys(), &*engine, &password, &logs).await?;

        match &self.purpose {
            Purpose::Rehearsal(rehearsal) => {
                convert(self.engine, &site, &sandbox, &rehearsal.target, rehearsal.locale.as_deref()).await
            }
            Purpose::Check { marker, .. } => {
                let restored_marker = engine.check().await?.map(u64::from);
                if restored_marker != Some(*marker) {
                    return Err(io::Error::other(
                        "a test restore gave the data of another moment than the requested one",
                    ));
                }
                Ok(())
            }
        }
    }
}

/// Returns a sandbox name that is unique on the machine, which several servers may share in tests.
fn sandbox_name(me: NodeId) -> String {
    format!("{NAME}-{me}")
}

async fn remove_disk(sandboxes: &Sandboxes, me: NodeId, run: &Path, backup_store: &Path) -> io::Result<()> {
    // Also remove the sandbox name without a node id, which release 0.2 may have left behind.
    sandboxes.remove(NAME).await?;
    sandboxes.remove(&sandbox_name(me)).await?;
    storage::release(&run.join(NAME)).await?;

    let folders = BackupFolders::new(backup_store, NAME);
    if !folders.on_added().is_empty() {
        folders.remove()?;
    }

    ignore_missing(fs::remove_file(backup_store.join(IMAGE)))
}

/// Removes the disk that an interrupted test restore has left, and the log of the last one. Returns false if
/// one is running.
pub(crate) async fn remove_remains(
    backup_stores: &BackupStores,
    sandboxes: &Sandboxes,
    me: NodeId,
    run: &Path,
) -> io::Result<bool> {
    let Ok(_turn) = backup_stores.test_restores.try_lock() else { return Ok(false) };
    if backup_stores.local_dir.join(IMAGE).try_exists()?
        || !BackupFolders::new(&backup_stores.local_dir, NAME).on_added().is_empty()
    {
        remove_disk(sandboxes, me, run, &backup_stores.local_dir).await?;
    }

    // Delete the log files that release 0.3 wrote to the disk.
    ignore_missing(fs::remove_file(backup_stores.local_dir.join("trial.log")))?;
    ignore_missing(fs::remove_file(run.join(LOG))).map(|()| true)
}

fn postponed(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::ResourceBusy, why)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::backup::catalog::{CHECKPOINT, MARKER};

    #[test]
    fn the_weekly_test_restores_any_moment_and_a_requested_one_the_new_backup() {
        let hour = |count: u64| Timestamp(count * HOUR_MS);
        let fulls = [200, 224].map(|at| [name("full", hour(at), 5), name("done", hour(at + 1), hour(at).0)]);
        let markers = [199, 202, 210, 226, 240].map(|at| name("done", hour(at), at) + MARKER);
        let names =
            fulls.concat().into_iter().chain(markers).chain([name("done", hour(230), 5) + CHECKPOINT]);
        let mut catalog = Catalog { names: names.collect() };
        let chosen = |catalog: &Catalog, requested: u64| -> BTreeSet<u64> {
            (0..200).filter_map(|_| choose(catalog, hour(requested), hour(241))).map(number_of).collect()
        };
        assert_eq!(chosen(&catalog, 0), [202, 210, 226].into());

        catalog.names.insert(name("good", hour(220), 0));
        assert_eq!(chosen(&catalog, 0), [].into());
        assert_eq!(chosen(&catalog, 201), [226].into());

        catalog.names.insert(name("good", hour(227), 0));
        assert_eq!(chosen(&catalog, 201), [].into());
    }
}
