//! Publishes what each project's database backups and queued mail must leave free on each disk.

use std::{collections::BTreeMap, io, sync::Arc, time::Duration};

use anyhow::Context;
use scp_host::{
    file::parsed_names,
    fscrypt::free_bytes,
    space::{Accounts, COPIES, Held, Reserves, raised_reserve_bytes},
};
use scp_model::{
    DiskId, Kind, ProjectId, ResourceId,
    compliance::{holding::Holding, outside::CopyContent},
};
use scp_state::State;
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::{DiskAccounts, added::AddedDisk, written_bytes};
use crate::startup::services::Service;

const INTERVAL: Duration = Duration::from_secs(5);
/// A database has thousands of backup files. They are counted again only when the free space has changed by this part of the
/// disk, or after [`COUNT_LIFETIME`].
const STEPS_OF_DISK: u64 = 256;
const COUNT_LIFETIME: Duration = Duration::from_secs(300);

/// When the files were counted, and the free space at that time.
#[derive(Clone)]
struct Count {
    at: Instant,
    free_bytes: u64,
    free_bytes_on_added: BTreeMap<DiskId, u64>,
}

pub(crate) struct DiskReserves {
    accounts: Arc<DiskAccounts>,
    last: Option<Count>,
}

impl DiskReserves {
    pub(crate) fn new(accounts: Arc<DiskAccounts>) -> Self {
        Self { accounts, last: None }
    }
}

/// The project of each database and application, also of purged databases whose backups remain.
fn owners(state: &State) -> BTreeMap<ResourceId, ProjectId> {
    let purged = state.outside_copies().filter_map(|(_, copy)| {
        let CopyContent::Holding(Holding::Backup(database)) = copy.content else { return None };
        Some((database, copy.project.as_ref()?.0))
    });
    let existing =
        [Kind::Database, Kind::App].into_iter().flat_map(|kind| state.resources_and_trash_of(kind));
    purged.chain(existing.filter_map(|resource| Some((resource.id, resource.project?)))).collect()
}

impl DiskAccounts {
    fn reserves(&self, size_bytes: u64, added: &[AddedDisk]) -> io::Result<Reserves> {
        let state = self.published.state();
        let owners = owners(&state);

        let mut backups_and_mail: BTreeMap<ProjectId, u64> = BTreeMap::new();
        let backup_store = scp_database::paths::backup_store(&self.data_dir.join("databases"));
        for dir in [backup_store, self.data_dir.join("apps/mail")] {
            for id in parsed_names::<ResourceId>(&dir)? {
                let Some(project) = owners.get(&id) else { continue };
                *backups_and_mail.entry(*project).or_default() += written_bytes(&dir.join(id.to_string()));
            }
        }

        let mut raised = BTreeMap::new();
        for (project, backups_and_mail_bytes) in backups_and_mail {
            let files_bytes = state.stored_bytes_on(project, self.me).saturating_mul(COPIES);
            let promised_to_others = || {
                let others =
                    state.units_on(self.me).filter(|unit| state.project_of(unit.subject()) != Some(project));
                others.filter_map(|unit| self.unwritten_bytes(&state, unit)).sum::<u64>()
            };

            let held = Held { files_bytes, backups_and_mail_bytes };
            if let Some(bytes) = raised_reserve_bytes(size_bytes, held, promised_to_others) {
                let own = owners.iter().filter(|(_, owner)| **owner == project);
                raised.extend(own.map(|(id, _)| (*id, bytes)));
            }
        }

        let mut raised_on_added = BTreeMap::new();
        for disk in added {
            // A disk that cannot be read takes no backups, and has its own warning.
            let projects = self.raised_on(disk, &state, &owners).unwrap_or_default();
            for (id, project) in &owners {
                if let Some(bytes) = projects.get(project) {
                    raised_on_added.insert((disk.id, *id), *bytes);
                }
            }
        }
        Ok(Reserves { size_bytes, raised, raised_on_added })
    }

    /// Publishes the reserves unless the `last` count is still good, and returns the count that now applies.
    fn publish_reserves(&self, last: Option<Count>) -> io::Result<Option<Count>> {
        let size_bytes = self.size_bytes();
        let added = self.added_disks(&self.published.state());
        let measured = added.iter().filter_map(|disk| Some((disk.id, free_bytes(&disk.copies).ok()?)));
        let now = Count {
            at: Instant::now(),
            free_bytes: free_bytes(&self.data_dir)?,
            free_bytes_on_added: measured.collect(),
        };

        let is_good = last.as_ref().is_some_and(|last| {
            let is_steady = |disk: &AddedDisk| {
                let free_at = |count: &Count| count.free_bytes_on_added.get(&disk.id).copied().unwrap_or(0);
                free_at(last).abs_diff(free_at(&now)) < disk.size_bytes / STEPS_OF_DISK
            };
            last.at.elapsed() < COUNT_LIFETIME
                && last.free_bytes.abs_diff(now.free_bytes) < size_bytes / STEPS_OF_DISK
                && added.iter().all(is_steady)
        });
        // The size is 0 until the state has this server.
        if is_good || size_bytes == 0 {
            return Ok(last);
        }

        match self.reserves(size_bytes, &added)?.publish(&self.data_dir) {
            // A full disk stops every writer, and has its own warning.
            Err(error) if error.kind() == io::ErrorKind::StorageFull => Ok(Some(now)),
            published => published.map(|()| Some(now)),
        }
    }
}

impl Service for DiskReserves {
    const NAME: &str = "disk-reserves";

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        let accounts = self.accounts.clone();
        let last = self.last.clone();
        let published = spawn_blocking(move || accounts.publish_reserves(last)).await?;
        self.last = published.context("cannot publish the projects' shares of the disks")?;
        Ok(())
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }
}
