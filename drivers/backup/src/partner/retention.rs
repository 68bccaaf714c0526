//! Lock periods, and the removal of hidden files, abandoned uploads and idle repositories by the hosting city.

use std::{fs, io, path::Path};

use scp_host::file::{found, ignore_missing, names, parsed_names, sync_dir};
use scp_model::{Name, Timestamp};
use serde::{Deserialize, Serialize};

use super::store::{HIDDEN, RETENTION, STAGED, TARGET, USED, key_directories, modified, remove};
use crate::{
    rest::RepositoryName,
    vault::store::{Limits, Store},
};

/// An upload without a new part for this long is abandoned.
const STAGED_S: u64 = 3600;
/// Maximum number of earlier lock periods that are recorded, which bounds the file's size. Beyond that, the
/// newest earlier period also covers later files.
const EARLIER_PERIODS_MAX: usize = 32;
/// Name to which an idle repository is renamed before its removal, so that a crash leaves no partial
/// repository.
const EXPIRED: &str = "expired";

/// The lock periods of a backup target hosted for a partner city: how long its deleted files are retained.
/// **This is a stored format.**
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Retention {
    lock_s: u64,
    /// Earlier, longer lock periods in descending order, each with the latest upload time to which it
    /// applies.
    earlier: Vec<(u64, Timestamp)>,
    /// Retention limit that applies if the state no longer lists the vault.
    keep_s_max: u64,
}

impl Retention {
    pub(super) fn load(target: &Path) -> io::Result<Option<Self>> {
        let Some(json) = found(fs::read(target.join(RETENTION)))? else { return Ok(None) };
        Ok(Some(serde_json::from_slice(&json)?))
    }

    pub(super) fn with_lock_period(self, lock_s: u64, limits: Limits) -> Self {
        let mut earlier = self.earlier;
        earlier.push((self.lock_s, limits.now));
        earlier.retain(|(seconds, _)| *seconds > lock_s);

        if earlier.len() > EARLIER_PERIODS_MAX {
            earlier.truncate(EARLIER_PERIODS_MAX);
            let (_, ended_at) = &mut earlier[EARLIER_PERIODS_MAX - 1];
            *ended_at = limits.now;
        }

        Self { lock_s, earlier, keep_s_max: limits.keep_s_max }
    }

    /// Returns the lock period of a file. An older file never has a shorter period, so a pack outlasts the
    /// indexes that refer to it.
    fn lock_s_of(&self, stored_at: Timestamp) -> u64 {
        self.earlier.iter().find(|(_, last)| stored_at <= *last).map_or(self.lock_s, |(seconds, _)| *seconds)
    }
}

/// Removes the expired files of all cities. `keep_s_max` returns a vault's limit from the state.
pub fn remove_expired(
    store: &Store,
    now: Timestamp,
    keep_s_max: impl Fn(&Name) -> Option<u64>,
) -> io::Result<()> {
    let mut result = Ok(());
    for city in parsed_names::<Name>(&store.root)? {
        let root = store.root.join(city.as_str()).join(TARGET);
        // A failure in one vault does not stop the expiry of the others.
        result = result.and(Expiry { store, city: &city, root: &root, now }.run(keep_s_max(&city)));
    }
    result
}

struct Expiry<'a> {
    store: &'a Store,
    city: &'a Name,
    root: &'a Path,
    now: Timestamp,
}

impl Expiry<'_> {
    fn run(&self, keep_s_max: Option<u64>) -> io::Result<()> {
        if !self.root.is_dir() {
            return Ok(());
        }
        let Some(retention) = Retention::load(self.root)? else { return Ok(()) };
        // The oldest possible file has the longest lock period.
        let idle_s = keep_s_max.unwrap_or(retention.keep_s_max).max(retention.lock_s_of(Timestamp(0)));
        self.remove_renamed()?;

        // `None` stands for the target's root among the directories, and for the city among the projects.
        let mut has_city = false;
        for directory in key_directories(self.root)?.into_iter().map(Some).chain([None]) {
            let top = match directory {
                Some(name) => self.root.join(name.to_string()),
                None => self.root.to_owned(),
            };
            for project in parsed_names(&top.join("projects"))?.into_iter().map(Some).chain([None]) {
                let dir = self.root.join(RepositoryName::new(directory, project).to_string());
                self.remove_files(&dir, &retention)?;
                self.remove_idle(&dir, idle_s)?;
                has_city |= project.is_none() && dir.try_exists()?;
            }
        }

        // Keep the recovery repository as long as a city repository exists. It is rarely used and so
        // looks idle, but a city repository cannot be opened without it.
        let recovery = self.root.join(RepositoryName::Recovery.to_string());
        self.remove_files(&recovery, &retention)?;
        if has_city { Ok(()) } else { self.remove_idle(&recovery, idle_s) }
    }

    fn remove_idle(&self, dir: &Path, idle_s: u64) -> io::Result<()> {
        self.when_older(&dir.join(USED), idle_s, |_| {
            fs::rename(dir, self.root.join(EXPIRED))?;
            sync_dir(self.root)
        })?;
        self.remove_renamed()
    }

    fn remove_files(&self, dir: &Path, retention: &Retention) -> io::Result<()> {
        for name in names(&dir.join(STAGED))? {
            let path = dir.join(STAGED).join(name);
            self.when_older(&path, STAGED_S, |used| remove(&path, used))?;
        }

        // Reverse alphabetical order removes snapshots before indexes, and indexes before the packs that they
        // refer to.
        let mut markers = names(&dir.join(HIDDEN))?;
        markers.sort_unstable();

        for name in markers.iter().rev() {
            let marker = dir.join(HIDDEN).join(name);
            let file = dir.join(name.replace('-', "/"));
            let lock_s = modified_at(&file)?.map_or(retention.lock_s, |at| retention.lock_s_of(at));
            self.when_older(&marker, lock_s, |used| {
                remove(&file, used)?;
                ignore_missing(sync_dir(file.parent().unwrap_or(dir)))?;
                remove(&marker, used)
            })?;
        }

        Ok(())
    }

    /// Runs an expiry step if the file is old enough. The age is checked again under the store's mutex,
    /// because a request may have undeleted or used the file meanwhile.
    fn when_older(
        &self,
        path: &Path,
        seconds: u64,
        work: impl FnOnce(&mut u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let is_older =
            || modified_at(path).map(|at| at.is_some_and(|at| self.now.since_ms(at) / 1000 >= seconds));
        if !is_older()? {
            return Ok(());
        }
        self.store.change(self.city, |used| if is_older()? { work(used) } else { Ok(()) })
    }

    fn remove_renamed(&self) -> io::Result<()> {
        if found(fs::remove_dir_all(self.root.join(EXPIRED)))?.is_some() {
            self.store.used().remove(self.city);
        }
        Ok(())
    }
}

fn modified_at(path: &Path) -> io::Result<Option<Timestamp>> {
    found(fs::metadata(path))?.as_ref().map(modified).transpose()
}
