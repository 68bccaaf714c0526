//! Reads a backup of release 0.3 or earlier with `restic dump`.
//!
//! A reader takes no lock, so that a read-only or full folder can be restored from, and a long restore delays no backup. A
//! `prune` can therefore move the data that a reader has yet to read. The reader then starts over, and skips what it has delivered.

use std::{collections::BTreeSet, ffi::OsString, io};

use bytes::{Bytes, BytesMut};
use futures::{Stream, stream};
use scp_host::program::{self, Limit};
use tokio::{io::AsyncReadExt, process::Child};

use super::Repository;
use crate::restic::{self, Priority};

const PIECE_BYTES: usize = 1 << 20;
/// Maximum length of the program output that is quoted.
const WORDS_MAX: usize = 400;
/// Maximum number of times a dump restarts after a concurrent prune. Every scheduled run prunes once, but few
/// prunes move a given backup's data.
const RESTARTS_MAX: u32 = 3;

/// Reads the volume image of one snapshot with `restic dump`.
pub(super) struct Dump {
    pub(super) repository: Repository,
    pub(super) snapshot: String,
    pub(super) path: String,
}

/// One `restic dump` process.
struct Attempt {
    child: Child,
    /// The repository's index files when the process started.
    index: BTreeSet<OsString>,
    position: u64,
}

struct Reader {
    dump: Dump,
    attempt: Option<Attempt>,
    delivered: u64,
    restarts: u32,
}

impl Dump {
    /// The file's bytes. The stream ends with an error unless restic has verified all of them.
    pub(super) fn into_stream(self) -> impl Stream<Item = io::Result<Bytes>> + Send {
        let reader = Reader { dump: self, attempt: None, delivered: 0, restarts: 0 };
        stream::try_unfold(reader, |mut reader| async move {
            let piece = reader.next().await?;
            Ok(piece.map(|piece| (piece, reader)))
        })
    }

    async fn start(&self) -> io::Result<Attempt> {
        let index = restic::watch(None, self.index()).await.map_err(io::Error::other)?;
        let arguments = ["dump", "--no-lock", self.snapshot.as_str(), self.path.as_str()];
        let child = restic::spawn(self.repository.uncached().command(Priority::Normal, &[], &arguments))?;
        Ok(Attempt { child, index, position: 0 })
    }

    /// Lists the index files. Empty if the directory is unreadable, which restic reports.
    async fn index(&self) -> BTreeSet<OsString> {
        let mut names = BTreeSet::new();
        if let Ok(mut entries) = tokio::fs::read_dir(self.repository.place.join("index")).await {
            while let Ok(Some(entry)) = entries.next_entry().await {
                names.insert(entry.file_name());
            }
        }
        names
    }
}

impl Reader {
    async fn next(&mut self) -> io::Result<Option<Bytes>> {
        loop {
            let mut attempt = match self.attempt.take() {
                Some(attempt) => attempt,
                None => self.dump.start().await?,
            };

            let read = restic::watch(attempt.child.id(), attempt.read_from(self.delivered));
            if let Some(piece) = read.await.map_err(io::Error::other)?? {
                self.delivered = attempt.position;
                self.attempt = Some(attempt);
                return Ok(Some(piece));
            }

            let output = program::wait(attempt.child, Limit::PROGRESS).await?;
            if output.status.success() {
                return Ok(None);
            }

            let index = restic::watch(None, self.dump.index()).await;
            // A missing index file shows that a prune has run, because only a prune removes them.
            let was_pruned = !attempt.index.is_subset(&index.map_err(io::Error::other)?);
            if !was_pruned || self.restarts == RESTARTS_MAX {
                return Err(io::Error::other(last_words(&String::from_utf8_lossy(&output.stderr))));
            }

            self.restarts += 1;
        }
    }
}

impl Attempt {
    /// The next bytes at or after `offset`, or `None` at the end of the output.
    async fn read_from(&mut self, offset: u64) -> io::Result<Option<Bytes>> {
        let output = self.child.stdout.as_mut().expect("its output is a pipe");
        let skipped = offset.saturating_sub(self.position);
        if skipped > 0 {
            self.position +=
                tokio::io::copy(&mut (&mut *output).take(skipped), &mut tokio::io::sink()).await?;
        }

        let mut piece = BytesMut::with_capacity(PIECE_BYTES);
        while piece.len() < PIECE_BYTES && output.read_buf(&mut piece).await? > 0 {}
        self.position += piece.len() as u64;
        Ok((!piece.is_empty()).then(|| piece.freeze()))
    }
}

/// A program's last message, which is the error that stopped it.
fn last_words(why: &str) -> String {
    let mut lines = why.lines().map(str::trim).filter(|line| !line.is_empty());
    let words = lines.next_back().unwrap_or("restic failed without a word");
    words.chars().take(WORDS_MAX).collect()
}
