//! Other machines on the servers' network, such as clients, and running code inside a network namespace.

use std::{
    fs::File,
    os::fd::AsFd,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::{run::Run, servers::connect};

/// A client or neighbour on the servers' network. It is removed when the run ends.
#[derive(Debug, Clone)]
pub struct Outsider {
    namespace: String,
}

impl Outsider {
    pub(crate) fn new(run: &Run, name: &str, address: &str) -> Result<Self> {
        connect(run, name, address)?;
        Ok(Self { namespace: run.namespace(name) })
    }

    /// Builds a command that runs in the outsider's network namespace, with the host's files.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.namespace, program]);
        command
    }

    /// Path of the outsider's network namespace, for [`inside`].
    pub fn path(&self) -> PathBuf {
        Path::new("/run/netns").join(&self.namespace)
    }

    /// Runs `work` in the outsider's network namespace.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        inside(&self.path(), work)
    }
}

/// Runs `work` on a thread in the network namespace at this path.
pub fn inside<T: Send>(namespace: &Path, work: impl FnOnce() -> T + Send) -> Result<T> {
    let file = File::open(namespace).with_context(|| format!("{} cannot be opened", namespace.display()))?;
    std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
            Ok(work())
        });
        match thread.join() {
            Ok(done) => done,
            Err(panic) => std::panic::resume_unwind(panic),
        }
    })
}
