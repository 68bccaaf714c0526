//! Detects whether the data directory is a copy or the original, even when no other server is up.
//!
//! A marker file records the machine and its own inode. Restoring the directory from a backup, or copying
//! it to another disk, creates a file with another inode. The file is rewritten periodically, so that
//! incremental copy tools copy it, too.
//!
//! # Caveats
//! A block-level restore of the whole disk is not detected here; the other nodes detect it
//! ([`scp_raft::Raft::takes_part`]).

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use anyhow::{Context, Result};
use scp_codec as codec;
use scp_host::file::{Readers, replace_with};
use scp_raft::Raft;
use serde::{Deserialize, Serialize};

use crate::startup::services::Service;

const FILE: &str = "birthplace";
const VERSION: u16 = 1;
const BYTES_MAX: usize = 4096;
const MACHINE_ID: &str = "/etc/machine-id";
const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Birthplace {
    machine: Option<String>,
    inode: u64,
    /// The inode's creation time, if the file system reports it.
    made_at_ns: Option<u64>,
}

impl Birthplace {
    fn of(file: &File) -> io::Result<Self> {
        let about = file.metadata()?;
        let made_at = about.created().ok().and_then(|at| at.duration_since(UNIX_EPOCH).ok());
        Ok(Self {
            machine: fs::read_to_string(MACHINE_ID).ok().map(|id| id.trim().to_owned()),
            inode: about.ino(),
            made_at_ns: made_at.and_then(|at| u64::try_from(at.as_nanos()).ok()),
        })
    }
}

/// Whether the directory was copied from another place. A directory that does not record where it was created
/// counts as not copied.
pub fn is_copy(data_dir: &Path) -> Result<bool> {
    let path = data_dir.join(FILE);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
    };

    let here = File::open(&path).and_then(|file| Birthplace::of(&file));
    let here = here.with_context(|| format!("cannot read {}", path.display()))?;
    Ok(codec::decode::<Birthplace>(VERSION, &bytes, BYTES_MAX).ok() != Some(here))
}

/// Records that the data directory belongs to this server.
fn renew(data_dir: &Path) -> Result<()> {
    let path = data_dir.join(FILE);
    let written = replace_with(&path, Readers::Owner, |file| {
        file.write_all(&codec::encode(VERSION, &Birthplace::of(file)?).map_err(io::Error::other)?)
    });
    written.with_context(|| format!("cannot write {}", path.display()))
}

/// Service that records that the data directory belongs to this server: as soon as its log is known to be
/// complete, and then periodically.
pub struct DirectoryMark {
    pub data_dir: PathBuf,
    pub raft: Raft,
}

impl Service for DirectoryMark {
    const NAME: &str = "directory-mark";

    async fn wait_until_ready(&mut self) {
        self.raft.takes_part().await;
    }

    async fn reconcile(&mut self) -> Result<()> {
        renew(&self.data_dir)
    }

    async fn wait(&mut self) {
        tokio::time::sleep(RENEWAL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Copies like `cp -a`, into a new or an existing directory.
    fn copy(from: &Path, to: &Path) {
        fs::create_dir_all(to).expect("a directory");
        fs::copy(from.join(FILE), to.join(FILE)).expect("it is copied");
    }

    #[test]
    fn a_directory_that_was_copied_or_put_back_is_told_from_one_that_was_moved() {
        let root = tempfile::tempdir().expect("a temporary directory");
        let (original, backup) = (root.path().join("scp"), root.path().join("backup"));
        fs::create_dir(&original).expect("a directory");
        assert!(!is_copy(&original).expect("it is read"), "it does not say");
        renew(&original).expect("it is written");
        assert!(!is_copy(&original).expect("it is read"));

        copy(&original, &backup);
        assert!(is_copy(&backup).expect("it is read"));
        // Restore the copy over an original whose marker has since been rewritten.
        renew(&original).expect("it is written");
        copy(&backup, &original);
        assert!(is_copy(&original).expect("it is read"));

        renew(&original).expect("it is written");
        let moved = root.path().join("moved");
        fs::rename(&original, &moved).expect("it is moved");
        assert!(!is_copy(&moved).expect("it is read"));
    }
}
