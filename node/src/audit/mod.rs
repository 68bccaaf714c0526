//! The audit log of this node: every command that was applied here, in tamper-evident files.
//!
//! ```text
//!  apply ─▶ Archive::keep ─▶ queue ─▶ writer (a thread) ─▶ DATA_DIR/audit/INDEX.log, a new one every 16 MiB
//!    │                                                          │
//!    └─▶ State::audit_head ◀──────── compared by ──────── check, which recomputes the hash chain
//! ```
//! # Guarantees
//! - An entry is on disk before Raft discards it: the files are synced before a snapshot is written. Entries lost in a power
//!   cut are rewritten from the Raft log at the next start.
//! - User writes never wait for these files.
//! - A modified file is never truncated or overwritten: it is retained for inspection, and new entries go to a new file.
//!
//! # Failure paths
//! - The disk is full or fails: entries are skipped until there is space again, the city continues, and [`check`] reports it.
//! - A node that installed a snapshot lacks the earlier entries, and the next file records the gap. The entries are fetched from
//!   other nodes ([`missed`]).
//!
//! # Caveats
//! - An attacker with write access to all of a server's files can delete the oldest ones, which looks like normal expiry. Other
//!   nodes have them too.

mod check;
mod file;
pub mod missed;
mod search;
mod writer;

use std::{
    io,
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, PoisonError,
        mpsc::{self, Receiver, SyncSender},
    },
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use scp_api::audit::{AuditCheck, AuditFound, AuditSearch};
use scp_model::Digest;
use scp_state::{State, audit::Audited};

use self::{
    file::Record,
    missed::{Gap, Page},
    writer::Writer,
};

/// Entries on their way to the disk. Room for many batches at full load; when it is full, applying waits.
const QUEUE_MAX: usize = 1 << 14;
/// A disk that takes longer than this for what is on its way holds nobody up any more.
const WRITTEN_WITHIN: Duration = Duration::from_secs(10);

/// An entry as a file has it, with the chain's head before and after it.
struct Encoded {
    index: u64,
    before: Digest,
    head: Digest,
    frame: Vec<u8>,
}

/// What the writer is asked for.
enum Order {
    Keep(Encoded),
    /// A snapshot took the place of the state.
    Restored {
        index: u64,
        head: Digest,
    },
    /// Answers when all that came before is in the files; or on the disk itself.
    Write {
        to_disk: bool,
        done: SyncSender<()>,
    },
}

/// Why nothing is written at the moment.
type Trouble = Arc<Mutex<Option<String>>>;

/// The files, and the way to their writer. It ends with the archive.
#[derive(Debug)]
pub struct Archive {
    dir: PathBuf,
    orders: SyncSender<Order>,
    /// Index of the last entry that was here at the start: those up to it are applied again, and are kept already.
    last: u64,
    trouble: Trouble,
}

impl Archive {
    pub fn open(dir: PathBuf) -> io::Result<Self> {
        let trouble = Trouble::default();
        let writer = Writer::open(dir.clone(), trouble.clone())?;
        let (orders, taken): (_, Receiver<Order>) = mpsc::sync_channel(QUEUE_MAX);
        let last = writer.last();
        thread::Builder::new().name("audit".into()).spawn(move || writer.run(&taken))?;
        Ok(Self { dir, orders, last, trouble })
    }

    /// Keeps what was applied at `index`.
    pub fn keep(&self, index: u64, proposal: &[u8], audited: Audited) {
        if index <= self.last {
            return;
        }
        let Audited { note, redacted, before, head } = audited;
        let (proposal, note) =
            (redacted.map_or_else(|| Bytes::copy_from_slice(proposal), Bytes::from), note.into());
        let record = Record { index, proposal, note, covers_notes: before.covers_notes, head };
        let entry = Encoded { index, before: before.head, head, frame: file::encode(&record) };
        // A writer that is gone has said why.
        let _ = self.orders.send(Order::Keep(entry));
    }

    /// Goes on behind the state that a snapshot brought.
    pub fn restored(&self, state: &State) {
        let _ = self.orders.send(Order::Restored { index: state.index, head: state.audit_head });
    }

    /// Waits until what was kept so far can be read; blocks.
    fn written(&self) {
        self.wait(false);
    }

    /// Waits until what was kept so far survives a power cut; blocks.
    pub fn synced(&self) {
        self.wait(true);
    }

    fn wait(&self, to_disk: bool) {
        let (done, is_done) = mpsc::sync_channel(1);
        if self.orders.send(Order::Write { to_disk, done }).is_ok() {
            let _ = is_done.recv_timeout(WRITTEN_WITHIN);
        }
    }

    fn trouble(&self) -> Option<String> {
        self.trouble.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Whether all files are what was applied up to a state; blocks.
    pub fn check(&self, state: &State) -> io::Result<AuditCheck> {
        self.written();
        check::check(&self.dir, state, self.trouble())
    }

    /// Looks for entries; blocks.
    pub fn search(&self, search: &AuditSearch) -> io::Result<AuditFound> {
        self.written();
        search::search(&self.dir, search)
    }
}

/// What is here of another node's gap.
pub async fn page(archive: Option<Arc<Archive>>, gap: Gap) -> io::Result<Option<Page>> {
    let archive = archive.ok_or_else(no_archive)?;
    tokio::task::spawn_blocking(move || missed::page(&archive.dir, &gap)).await.map_err(io::Error::other)?
}

/// Puts the audit log of a city aside that this server no longer belongs to.
pub fn put_aside(data_dir: &Path) -> io::Result<()> {
    let seconds = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    match std::fs::rename(data_dir.join("audit"), data_dir.join(format!("audit-before-{seconds}"))) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// The same for who must not block.
pub async fn check(archive: Option<Arc<Archive>>, state: Arc<State>) -> io::Result<AuditCheck> {
    let archive = archive.ok_or_else(no_archive)?;
    tokio::task::spawn_blocking(move || archive.check(&state)).await.map_err(io::Error::other)?
}

/// The same for who must not block.
pub async fn search(archive: Option<Arc<Archive>>, search: AuditSearch) -> io::Result<AuditFound> {
    let archive = archive.ok_or_else(no_archive)?;
    tokio::task::spawn_blocking(move || archive.search(&search)).await.map_err(io::Error::other)?
}

fn no_archive() -> io::Error {
    io::Error::new(
        io::ErrorKind::NotFound,
        "the audit log could not be opened when scpd started; its log says why",
    )
}
