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

/// Where `ip netns` keeps names.
pub const NAMES: &str = "/run/netns";

/// A network namespace, which lives at least as long as this.
#[derive(Debug)]
pub struct Namespace(File);

impl Namespace {
    /// The one of the calling thread.
    pub fn own() -> io::Result<Self> {
        File::open("/proc/thread-self/ns/net").map(Self)
    }

    /// One that has a name. Of a name that is left of a namespace that is gone, an error.
    pub fn open(name: &str) -> io::Result<Self> {
        let namespace = Self(File::open(Path::new(NAMES).join(name))?);
        namespace.run(|| ())?;
        Ok(namespace)
    }

    /// That of a process.
    pub fn of_process(pid: Pid) -> io::Result<Self> {
        File::open(format!("/proc/{}/ns/net", pid.as_raw_nonzero())).map(Self)
    }

    /// Does some work in it.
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

    /// Whether this path leads to it.
    pub fn is_at(&self, path: &Path) -> bool {
        let own = self.0.metadata().map(|meta| (meta.dev(), meta.ino()));
        let there = fs::metadata(path).map(|meta| (meta.dev(), meta.ino()));
        own.is_ok_and(|own| there.is_ok_and(|there| own == there))
    }

    /// A path by which any program can find it, while this lives.
    pub fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }
}
