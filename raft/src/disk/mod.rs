//! The disk interface: only the file operations that the log needs.
//!
//! # Contract
//! - [`DiskFile::sync`] returns once all earlier writes to that file are durable.
//!   Unsynced writes have no guarantee: any of their sectors may be lost.
//! - Creating, renaming or removing a file is durable only after [`Disk::sync_dir`].
//! - [`Disk::rename`] replaces its target atomically.
//! - [`Disk::create`] returns a file of the full size, zeroed and allocated: a later write inside it
//!   does not fail for lack of space. The call refuses an existing name.
//! - After `sync` fails, nothing may be assumed about unsynced writes, not even that they can be
//!   read back after a later, successful `sync`.
//!
//! Calls block. [`Disk::place`] determines where they run: production gives the writer a dedicated
//! thread, and a simulation runs the writer as a task that it can stall.

mod file;
pub mod suite;

use std::{fmt, future::Future, io, pin::Pin, sync::Arc};

pub use file::FileDisk;

/// A directory of flat files.
pub trait Disk: Send + Sync + 'static {
    fn create(&self, name: &str, size: u64) -> Result<Arc<dyn DiskFile>, DiskError>;
    fn open(&self, name: &str) -> Result<Arc<dyn DiskFile>, DiskError>;
    fn rename(&self, from: &str, to: &str) -> Result<(), DiskError>;
    /// Removes a file. A missing name is not an error.
    fn remove(&self, name: &str) -> Result<(), DiskError>;
    /// Lists all file names, sorted.
    fn list(&self) -> Result<Vec<String>, DiskError>;
    fn sync_dir(&self) -> Result<(), DiskError>;
    /// Where blocking calls to this disk run.
    fn place(&self) -> Executor;

    /// Writes a small file atomically. Afterwards the name holds the new bytes; if power is lost before it
    /// returns, the old or the new ones.
    fn replace(&self, name: &str, bytes: &[u8]) -> Result<(), DiskError> {
        let new = format!("{name}.new");
        self.remove(&new)?;
        let file = self.create(&new, bytes.len() as u64)?;
        file.write_at(0, bytes)?;
        file.sync()?;
        self.rename(&new, name)?;
        self.sync_dir()
    }
}

/// An open file. It stays readable after its name was removed.
pub trait DiskFile: Send + Sync + 'static {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), DiskError>;
    /// Fills the buffer; the end of the file is an error.
    fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), DiskError>;
    fn sync(&self) -> Result<(), DiskError>;
    fn size(&self) -> Result<u64, DiskError>;
}

/// Why a disk operation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskError {
    /// No space, quota or inodes are left. The disk works again once an operator has freed some.
    #[error("no space left on the disk")]
    Full,
    #[error("{0} does not exist")]
    NotFound(String),
    #[error("{0} exists already")]
    Exists(String),
    /// The device or the file system failed.
    #[error("disk error: {0}")]
    Failed(String),
}

impl From<DiskError> for io::Error {
    fn from(error: DiskError) -> Self {
        let kind = match &error {
            DiskError::Full => io::ErrorKind::StorageFull,
            DiskError::NotFound(_) => io::ErrorKind::NotFound,
            DiskError::Exists(_) => io::ErrorKind::AlreadyExists,
            DiskError::Failed(_) => io::ErrorKind::Other,
        };
        Self::new(kind, error)
    }
}

/// A hook that is awaited before each operation on a simulated disk, to inject latency and stalls.
pub type Gate = Arc<dyn Fn() -> Pin<Box<dyn Future<Output = ()> + Send>> + Send + Sync>;

/// Where blocking calls to a disk run, and other work that takes long.
#[derive(Clone)]
pub enum Executor {
    /// Calls run on a dedicated thread.
    Thread,
    /// Calls run inline in an async task, which awaits the `Gate` hook before each call.
    Task(Gate),
}

impl fmt::Debug for Executor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Thread => "Thread",
            Self::Task(_) => "Task",
        })
    }
}
