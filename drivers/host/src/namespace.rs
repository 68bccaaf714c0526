//! Network namespaces: a dedicated thread enters one, and the processes that it starts inherit it.

use std::{
    fs::{self, File},
    io,
    os::{
        fd::{AsFd, AsRawFd},
        unix::fs::MetadataExt,
    },
    path::Path,
};

use rustix::{
    process::Pid,
    thread::{LinkNameSpaceType, move_into_link_name_space},
};

/// The directory in which `ip netns` keeps names.
pub const NAMES: &str = "/run/netns";

/// A network namespace, which lives at least as long as this handle.
#[derive(Debug)]
pub struct Namespace(File);

impl Namespace {
    /// Opens the namespace of the calling thread.
    pub fn own() -> io::Result<Self> {
        File::open("/proc/thread-self/ns/net").map(Self)
    }

    /// Opens a named namespace. A name left behind by a namespace that is gone is an error.
    pub fn open(name: &str) -> io::Result<Self> {
        let namespace = Self(File::open(Path::new(NAMES).join(name))?);
        namespace.run(|| ())?;
        Ok(namespace)
    }

    /// The namespace of a process.
    pub fn of_process(pid: Pid) -> io::Result<Self> {
        File::open(format!("/proc/{}/ns/net", pid.as_raw_nonzero())).map(Self)
    }

    /// Runs `work` inside the namespace.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> io::Result<T> {
        let inside = || {
            move_into_link_name_space(self.0.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok(work())
        };

        std::thread::scope(|scope| match scope.spawn(inside).join() {
            Ok(done) => done,
            Err(panic) => std::panic::resume_unwind(panic),
        })
    }

    /// Whether the path refers to this namespace.
    pub fn is_at(&self, path: &Path) -> bool {
        let own = self.0.metadata().map(|meta| (meta.dev(), meta.ino()));
        let there = fs::metadata(path).map(|meta| (meta.dev(), meta.ino()));
        own.is_ok_and(|own| there.is_ok_and(|there| own == there))
    }

    /// A path by which any program can open the namespace while this handle lives.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}
