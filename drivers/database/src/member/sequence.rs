//! The sequence number by which a member proves that its data was not replaced by an older copy.
//!
//! ```text
//!   the member's log grows ─▶ raise the number in its file system, sync ─┬▶ the other members store it    every second
//!                                                                        └▶ the state stores it           every 5 minutes
//!   before the engine starts:  number on the disk < the highest stored one ─▶ the data is stale
//! ```
//! The number is in the same file system as the data, so whatever restores or deletes the data does the same to it.
//! [`Proof`] has the rules; this module does the I/O.
//!
//! # Caveats
//! - A copy is recognized only if a later number has reached the state, or a member that answers now.

use std::{
    fs::File,
    io,
    os::unix::fs::FileExt,
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use futures::FutureExt;
use rustix::fs::{Mode, OFlags};
use scp_model::{NodeId, database::Position};
use tokio::{
    task::{JoinHandle, spawn_blocking},
    time::{Instant, sleep},
};

use crate::{
    proof::{Proof, next_number},
    witness::Witnesses,
};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

pub(super) struct Sequence {
    file: PathBuf,
    proof: Proof,
    writing: Option<JoinHandle<io::Result<u64>>>,
}

impl Sequence {
    /// Tracks the sequence number in the member's file system, which is mounted at `data`.
    pub(super) fn new(data: &Path) -> Self {
        Self { file: data.join("sequence"), proof: Proof::default(), writing: None }
    }

    pub(super) fn reported(&self) -> u64 {
        self.proof.reported()
    }

    /// Queries the other members for the highest sequence number that they have stored for this member. Waits
    /// for those whose nodes are up.
    pub(super) async fn recall(
        &mut self,
        witnesses: &Witnesses,
        is_up: impl Fn(NodeId) -> bool,
    ) -> io::Result<()> {
        let began = Instant::now();
        loop {
            let answers = witnesses.exchange(0).await;
            if self.proof.recall(&answers, &is_up, began.elapsed())? {
                return Ok(());
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Whether the disk has a lower sequence number than it once had. `in_state` is the number in the
    /// replicated state.
    pub(super) fn is_stale(&mut self, in_state: u64) -> io::Result<bool> {
        Ok(self.proof.is_stale(read(&self.file)?, in_state))
    }

    /// Waits until no write of the sequence number is in progress.
    pub(super) async fn finish_writing(&mut self) {
        let Some(writing) = &mut self.writing else { return };
        if let Ok(Ok(number)) = writing.await {
            self.proof.record(number);
        }
        self.writing = None;
    }

    /// Declares the data on the disk current: it was just created or copied, or an administrator accepted it.
    pub(super) async fn reset(&mut self) -> io::Result<()> {
        if let Some(writing) = self.writing.take() {
            drop(writing.await);
        }
        self.proof.reset();
        let number = raise(self.file.clone(), self.proof.durable()).await?;
        self.proof.record(number);
        Ok(())
    }

    /// Raises the sequence number in the background if the member's log has grown. Must not be called for
    /// stale data.
    pub(super) fn advance(&mut self, position: Position, witnesses: Witnesses) {
        if let Some(writing) = &mut self.writing {
            let Some(written) = writing.now_or_never() else { return };
            self.writing = None;
            match written.map_err(io::Error::other).and_then(|written| written) {
                Ok(number) => self.proof.record(number),
                Err(error) => tracing::warn!(file = %self.file.display(), %error, "cannot write the file"),
            }
            self.proof.update_report();
        }

        if self.proof.begin_raise(position) {
            let raised = raise(self.file.clone(), self.proof.durable());
            self.writing = Some(tokio::spawn(async move {
                let number = raised.await?;
                // Send in the background, so that a member that is down does not delay the next sequence
                // number.
                tokio::spawn(async move { witnesses.exchange(number).await });
                Ok(number)
            }));
        }
    }
}

async fn raise(path: PathBuf, durable: u64) -> io::Result<u64> {
    let written = spawn_blocking(move || {
        let now_ms = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or_default();
        let number = next_number(read(&path)?, durable, now_ms);
        // Write in place, so that it works on a full disk. A write within one sector is atomic.
        let file = open(&path, OFlags::WRONLY | OFlags::CREATE)?;
        file.write_all_at(&number.to_be_bytes(), 0)?;
        file.sync_all()?;
        Ok(number)
    });
    written.await?
}

/// Opens the file defensively, because the engine owns the directory and could put a link or a pipe there.
fn open(path: &Path, access: OFlags) -> io::Result<File> {
    let flags = access | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
    Ok(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?.into())
}

fn read(path: &Path) -> io::Result<u64> {
    let mut bytes = [0; 8];
    match open(path, OFlags::RDONLY).and_then(|file| file.read_exact_at(&mut bytes, 0)) {
        Ok(()) => Ok(u64::from_be_bytes(bytes)),
        Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof) => Ok(0),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[tokio::test]
    async fn an_older_copy_is_stale_until_it_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let mut sequence = Sequence::new(dir.path());
        assert!(!sequence.is_stale(0).unwrap(), "a member of an earlier release has no number");

        sequence.reset().await.unwrap();
        let copy = fs::read(&sequence.file).unwrap();
        sequence.reset().await.unwrap();

        let (mut restarted, stored) = (Sequence::new(dir.path()), sequence.proof.durable());
        assert!(!restarted.is_stale(stored).unwrap());

        for older in [&copy[..], &[]] {
            fs::write(&sequence.file, older).unwrap();
            assert!(restarted.is_stale(stored).unwrap());
        }
        restarted.reset().await.unwrap();
        assert!(!restarted.is_stale(stored).unwrap());
    }
}
