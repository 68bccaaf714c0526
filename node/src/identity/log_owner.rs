//! Records which city the local Raft log belongs to, in a marker file beside the log.
//!
//! Raft relies on a node remembering its votes and its entries. A server that returns with the same
//! identity is the same node to Raft, so it must return with its log. With an empty log it could vote
//! twice and vouch for entries that it has lost. It could also replay the log from the start, find itself
//! a voter in an old membership and, in a city that it founded, form a majority
//! by itself: a second leader ([decision 14](../../../docs/decisions/0014-who-leaves-keeps-its-log.md)).
//!
//! ```text
//!   first entry ─▶ marker written      startup: marker but no log ─▶ refused, with instructions
//!   leave ─▶ the marker stays ─▶ identity deleted
//!   join  ─▶ the same city?  yes ─▶ continues with its log, which must exist
//!                            no  ─▶ marker and log removed
//! ```
//! A crash during a join or a city's creation leaves no marker: the node has promised nothing yet.

use std::{path::Path, time::Duration};

use anyhow::{Context, Result};
use scp_codec as codec;
use scp_model::CityId;
use scp_raft::FileDisk;
use tokio::time::Instant;

use crate::{audit, identity::init_city::write_file};

const FILE: &str = "city";
/// Format version of the file.
const VERSION: u16 = 1;
/// Maximum size of the file, which holds one framed ID.
const BYTES_MAX: usize = 256;
/// How long to wait for requests that were in progress when the server left to close its Raft log. It exceeds
/// the node's shutdown grace period.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);
const RELEASE_PAUSE: Duration = Duration::from_millis(50);

/// Records which city the local log belongs to, once the log is not empty.
pub fn note(data_dir: &Path, city: CityId) -> Result<()> {
    if is_of(data_dir, city) {
        return Ok(());
    }
    let bytes = codec::encode(VERSION, &city).context("the id of the city does not encode")?;
    write_file(&data_dir.join(FILE), &bytes)
}

/// Whether the local log belongs to `city`. An unreadable record matches no city.
pub fn is_of(data_dir: &Path, city: CityId) -> bool {
    let Ok(bytes) = std::fs::read(data_dir.join(FILE)) else { return false };
    codec::decode::<CityId>(VERSION, &bytes, BYTES_MAX).is_ok_and(|noted| noted == city)
}

/// Whether the marker file says that this server should have a Raft log.
pub fn is_noted(data_dir: &Path) -> bool {
    data_dir.join(FILE).exists()
}

/// The message for an operator whose server has lost its Raft log.
pub fn log_is_gone(data_dir: &Path, raft_dir: &Path, name: &str) -> String {
    let data = data_dir.display();
    let raft = raft_dir.display();
    format!(
        "this server is a member of its city, and {raft}, what it promised there, is gone. Without it this server \
         could vote twice and vouch for changes that it no longer has, and the city could lose what it has \
         confirmed; so scpd does not start. Put {raft} back if it was moved. Otherwise let the server join as a \
         new one: on another node\n  \
         scpctl node remove {name} --force\n  \
         scpctl token create\n\
         here, with scpd stopped (this erases the volumes, databases and backups on this server)\n  \
         rm -r {data}\n\
         and, with scpd started again\n  \
         scpctl join ADDRESS TOKEN"
    )
}

/// Waits until the Raft instance from before this server left its city has closed the log.
pub async fn released(raft_dir: &Path) -> Result<()> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match FileDisk::open(raft_dir) {
            Ok(_) => return Ok(()),
            Err(error) if Instant::now() > deadline => {
                return Err(error)
                    .context("the log of the city is still in use; restart scpd and join again");
            }
            Err(_) => tokio::time::sleep(RELEASE_PAUSE).await,
        }
    }
}

/// Removes the log of the previous city, and moves its audit log away.
pub fn wipe(data_dir: &Path, raft_dir: &Path) -> Result<()> {
    let removed = |path: &Path, result: std::io::Result<()>| match result {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("cannot remove {}", path.display()))
        }
        Ok(()) | Err(_) => Ok(()),
    };
    audit::put_aside(data_dir).context("the audit log of the city before cannot be put aside")?;

    let note = data_dir.join(FILE);
    // Remove the owner record first. If it outlived its log, the next log would be attributed to the old
    // city.
    removed(&note, std::fs::remove_file(&note))?;
    removed(raft_dir, std::fs::remove_dir_all(raft_dir))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_of_the_city_that_was_noted_until_it_is_wiped() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let raft = dir.path().join("raft");
        std::fs::create_dir(&raft).expect("writable");

        let (left, other) = (CityId::from_u128(1), CityId::from_u128(2));
        assert!(!is_of(dir.path(), left));
        assert!(!is_noted(dir.path()));

        note(dir.path(), left).expect("noted");
        assert!(is_noted(dir.path()));
        assert!(is_of(dir.path(), left) && !is_of(dir.path(), other));

        wipe(dir.path(), &raft).expect("wiped");
        assert!(!is_noted(dir.path()) && !raft.exists());
        wipe(dir.path(), &raft).expect("nothing to wipe is no error");
    }
}
