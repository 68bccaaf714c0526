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

use crate::{backup::BackupStores, lease::Lease, paths::Paths};

/// A member's persistent record, which survives a reboot of the server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Note {
    /// The first user id of the member's sandbox.
    pub(crate) first_id: u32,
    /// The member's data is complete.
    pub(crate) is_made: bool,
    /// The member accepted writes, and may have some that no other member has.
    pub(crate) was_primary: bool,
    /// `pg_rewind` has started, and its changes are not synced. If it is interrupted, the data is inconsistent.
    pub(crate) is_rewinding: bool,
    /// Whether the member started from the files of a running engine, so that its log may lack acknowledged
    /// commits. See [`scp_model::database::MemberHealth::is_unverified`].
    pub(crate) is_unverified: bool,
    pub(crate) timeline: u64,
    /// The requested restart count when the engine last started.
    pub(crate) restarts: u64,
    /// The revision at which this member, as primary, last reported to the city which replicas'
    /// acknowledgements it no longer requires.
    pub(crate) said_at: u64,
    /// The major version of the member's data.
    pub(crate) version: String,
    /// Out-of-memory kills in all of the member's sandboxes. The next field counts those in the last one.
    pub(crate) oom_kills: u64,
    pub(crate) oom_kills_in_sandbox: u64,
    /// Start time of the backup period that the member's data belongs to. A major upgrade or a restore starts a new period.
    pub(crate) period_since: Timestamp,
    /// A version conversion that has changed the member's data, but that the replicated state has not
    /// committed.
    pub(crate) conversion: Option<Conversion>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Conversion {
    /// The upgrade's id.
    pub(crate) id: Epoch,
    /// The time at which the backups of the pre-conversion data end. They contain all of that data.
    pub(crate) archived_until: Timestamp,
    pub(crate) is_done: bool,
}

impl Note {
    pub(crate) fn read(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(dir.join("note")).ok()?).ok()
    }

    /// Creates a new member's persistent record, with a range of user ids that no member below the directory `data` has.
    pub(crate) fn create(dir: &Path, data: &Path) -> io::Result<Self> {
        static TURN: Mutex<()> = Mutex::new(());
        let _turn = lock(&TURN);
        let note = Self { first_id: free_ids(data), ..Self::default() };
        note.write(dir)?;
        Ok(note)
    }

    pub(crate) fn write(&self, dir: &Path) -> io::Result<()> {
        replace(&dir.join("note"), &serde_json::to_vec(self)?)
    }
}

/// A member's location, and the recipients of its reports.
#[derive(Clone)]
pub(crate) struct MemberHome {
    pub(crate) paths: Paths,
    pub(crate) sandboxes: Sandboxes,
    pub(crate) me: NodeId,
    pub(crate) database: ResourceId,
    pub(crate) epoch: Epoch,
    /// `None` if the member's data is on the system disk.
    pub(crate) disk: Option<scp_model::DiskId>,
    pub(crate) backup_stores: BackupStores,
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

    /// Directory that holds diverged transactions until they are uploaded to a backup server.
    pub(crate) fn aside(&self) -> PathBuf {
        self.dir().join("diverged")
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

    /// Whether this server may restart members now, after an engine update. Servers have rotating time slots
    /// of one minute, and start restarts only in the first half, so that they finish before the next slot.
    pub(crate) fn is_turn_to_restart(&self) -> bool {
        let seconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let nodes = self.backup_stores.nodes.borrow();
        let turn = (seconds / 60).checked_rem(nodes.up.len() as u64);
        seconds % 60 < 30 && turn.is_some_and(|turn| nodes.up[turn as usize].node == self.me)
    }

    /// Admits or refuses clients or replicas.
    pub(crate) fn admit(&self, who: &str, is_admitted: bool) -> io::Result<()> {
        let mark = self.running().join(who);
        if is_admitted {
            scp_host::file::write_private(mark, "")
        } else {
            ignore_missing(fs::remove_file(mark))
        }
    }
}

/// A range of user ids that no other member here has.
fn free_ids(data: &Path) -> u32 {
    /// First user ID of members, above those that users and their containers get.
    const FIRST: u32 = 0x4000_0000;
    let folders = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let members = folders(data).flat_map(|database| folders(&database).collect::<Vec<_>>());
    let taken: BTreeSet<u32> = members.filter_map(|dir| Some(Note::read(&dir)?.first_id)).collect();
    let mut free = (FIRST..).step_by(scp_sandbox::IDS as usize).filter(|first| !taken.contains(first));
    free.next().expect("there are more ranges than a node has members")
}
