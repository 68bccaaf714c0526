//! A member's directories on its node, and the state that it persists there.

use std::{
    collections::BTreeSet,
    fs, io,
    path::{Path, PathBuf},
    sync::Mutex,
    time::UNIX_EPOCH,
};

use scp_host::{
    file::{ignore_missing, replace},
    lock,
};
use scp_model::{Epoch, NodeId, ResourceId, Timestamp};
use scp_sandbox::Sandboxes;
use serde::{Deserialize, Serialize};

use crate::{backup::Vaults, lease::Lease, paths::Paths};

/// What outlasts the server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Note {
    /// The first of its sandbox's user ids.
    pub(crate) first_id: u32,
    /// Its data is whole.
    pub(crate) is_made: bool,
    /// It took writes, and may have some that nobody else has.
    pub(crate) was_primary: bool,
    /// `pg_rewind` has started, and its changes are not synced. If it is interrupted, the data is inconsistent.
    pub(crate) is_rewinding: bool,
    pub(crate) timeline: u64,
    /// How often it was to be restarted when its engine started last.
    pub(crate) restarts: u64,
    /// The revision at which it told the city last, as a primary, whose word it does without.
    pub(crate) said_at: u64,
    /// The major version that its data is of.
    pub(crate) version: String,
    /// Out-of-memory kills in all of its sandboxes, and how many of them were in the last one.
    pub(crate) oom_kills: u64,
    pub(crate) oom_kills_in_sandbox: u64,
    /// The start of the period of backups that its data belongs to.
    pub(crate) period_since: Timestamp,
    /// A conversion that has changed its data, and that the state has not committed.
    pub(crate) conversion: Option<Conversion>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Conversion {
    /// The upgrade's id.
    pub(crate) id: Epoch,
    /// The backups have all of the data from before it, and end at this time.
    pub(crate) archived_until: Timestamp,
    pub(crate) is_done: bool,
}

impl Note {
    pub(crate) fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(dir.join("note")).ok()?).ok()
    }

    /// For a new member, with user ids that no member below `data` has.
    pub(crate) fn create(dir: &Path, data: &Path) -> io::Result<Self> {
        static TURN: Mutex<()> = Mutex::new(());
        let _turn = lock(&TURN);
        let note = Self { first_id: free_ids(data), ..Self::default() };
        note.write(dir).map(|()| note)
    }

    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        replace(&dir.join("note"), &serde_json::to_vec(self)?)
    }
}

/// Where a member is, and whom it tells.
#[derive(Clone)]
pub(crate) struct MemberHome {
    pub(crate) paths: Paths,
    pub(crate) sandboxes: Sandboxes,
    pub(crate) me: NodeId,
    pub(crate) database: ResourceId,
    pub(crate) epoch: Epoch,
    /// None: its data is on the system disk.
    pub(crate) disk: Option<scp_model::DiskId>,
    pub(crate) vaults: Vaults,
    pub(crate) probe: std::sync::Arc<crate::probe::Probe>,
    pub(crate) keys: scp_host::keys::Keyring,
}

impl MemberHome {
    pub(crate) fn dir(&self) -> PathBuf {
        self.paths.member(self.database, self.epoch)
    }

    /// The file that holds the member's file system.
    pub(crate) fn image(&self) -> PathBuf {
        self.data_dir().join("disk.img")
    }

    /// What only this member had waits there for a vault.
    pub(crate) fn aside(&self) -> PathBuf {
        self.dir().join("aside")
    }

    pub(crate) fn sandbox(&self) -> String {
        format!("{}-{}", self.database, self.epoch.0)
    }

    pub(crate) fn running(&self) -> PathBuf {
        self.paths.running(self.database)
    }

    pub(crate) fn lease(&self) -> Lease {
        Lease::of(&self.paths.run, self.database)
    }

    /// After an update of an engine, servers take turns to restart their members, a minute each. They begin in its first
    /// half, and have finished before the next one begins.
    pub(crate) fn is_turn_to_restart(&self) -> bool {
        let seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let nodes = self.vaults.nodes.borrow();
        let turn = (seconds / 60).checked_rem(nodes.up.len() as u64);
        seconds % 60 < 30 && turn.is_some_and(|turn| nodes.up[turn as usize].node == self.me)
    }

    /// Lets clients in, or replicas; or nobody.
    pub(crate) fn admit(&self, who: &str, is_admitted: bool) -> io::Result<()> {
        let mark = self.running().join(who);
        match is_admitted {
            true => scp_host::file::write_private(mark, ""),
            false => ignore_missing(fs::remove_file(mark)),
        }
    }
}

/// A range of user ids that no other member here has.
fn free_ids(data: &Path) -> u32 {
    /// Beyond those that people and their containers get.
    const FIRST: u32 = 0x4000_0000;
    let folders = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let members = folders(data).flat_map(|database| folders(&database).collect::<Vec<_>>());
    let taken: BTreeSet<u32> = members.filter_map(|dir| Some(Note::read(&dir)?.first_id)).collect();
    let mut free = (FIRST..).step_by(scp_sandbox::IDS as usize).filter(|first| !taken.contains(first));
    free.next().expect("there are more ranges than a node has members")
}
