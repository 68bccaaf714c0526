//! A running restic, with its messages and its temporary directory.

use std::{
    io,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

use scp_host::{
    lock,
    program::{self, Limit},
};
use tempfile::TempDir;
use tokio::{
    io::AsyncReadExt,
    process::{Child, ChildStderr, Command},
};
use tokio_util::task::AbortOnDropHandle;

use super::{Access, Error, Result, error::lost_pack};
use crate::restic;

/// Timeout for commands that transfer a few bytes. restic 0.18 would retry for 15 minutes.
pub(super) const QUICK_TIMEOUT: Duration = Duration::from_secs(90);
/// Only the end of standard error is retained: a check prints a line for each lost blob.
const MESSAGES_BYTES_MAX: usize = 256 << 10;
const MESSAGES_INTERVAL: Duration = Duration::from_millis(250);

/// A running restic process, which is killed on drop.
pub(super) struct Process {
    pub(super) child: Child,
    messages: Arc<Mutex<Vec<u8>>>,
    collector: AbortOnDropHandle<()>,
    directory: TempDir,
    _access: Access,
}

pub(super) struct Exit {
    pub(super) code: Option<i32>,
    pub(super) output: String,
    pub(super) messages: String,
}

impl Exit {
    pub(super) fn success(self) -> Result<Self> {
        if self.code == Some(0) { Ok(self) } else { Err(Error::from_messages(&self.messages)) }
    }
}

impl Process {
    pub(super) fn start(mut command: Command, access: &Access) -> Result<Self> {
        let directory = tempfile::tempdir_in(&access.workspace.temporary)?;
        command.current_dir(directory.path()).env("TMPDIR", directory.path());
        let mut child = restic::spawn(command)?;
        let messages = Arc::new(Mutex::new(Vec::new()));
        let pipe = child.stderr.take().expect("standard error is a pipe");
        let collector = AbortOnDropHandle::new(tokio::spawn(collect(pipe, messages.clone())));
        Ok(Self { child, messages, collector, directory, _access: access.clone() })
    }

    /// The initial working directory.
    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Waits for restic as long as it makes progress. Call it at most once.
    pub(super) async fn finish(&mut self) -> Result<Exit> {
        let pid = self.child.id();
        let exit = restic::watch(pid, self.wait()).await;
        Ok(exit.map_err(|_| self.give_up())??)
    }

    async fn wait(&mut self) -> io::Result<Exit> {
        let mut output = Vec::new();
        self.child.stdout.as_mut().expect("standard output is a pipe").read_to_end(&mut output).await?;
        let code = self.child.wait().await?.code();
        (&mut self.collector).await?;
        Ok(Exit { code, output: String::from_utf8_lossy(&output).into_owned(), messages: self.messages() })
    }

    pub(super) fn messages(&self) -> String {
        String::from_utf8_lossy(&lock(&self.messages)).into_owned()
    }

    /// Completes when restic reports a missing pack, which restic 0.14 would retry for minutes.
    pub(super) fn misses_pack(&self) -> impl Future<Output = String> + Send + use<> {
        self.reports(lost_pack)
    }

    /// Completes when `find` returns something from restic's messages.
    pub(super) fn reports(
        &self,
        find: fn(&str) -> Option<String>,
    ) -> impl Future<Output = String> + Send + use<> {
        let messages = self.messages.clone();
        async move {
            loop {
                tokio::time::sleep(MESSAGES_INTERVAL).await;
                let found = find(&String::from_utf8_lossy(&lock(&messages)));
                if let Some(why) = found {
                    return why;
                }
            }
        }
    }

    /// Kills a stalled restic. Returns the error that it was retrying, if there is one.
    pub(super) fn give_up(&mut self) -> Error {
        let _ = self.child.start_kill();
        Error::recognize(&self.messages())
            .unwrap_or_else(|| Error::Unreachable("restic made no progress, and was killed".into()))
    }
}

async fn collect(mut pipe: ChildStderr, messages: Arc<Mutex<Vec<u8>>>) {
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = pipe.read(&mut buffer).await {
        let mut messages = lock(&messages);
        messages.extend_from_slice(&buffer[..length]);
        if messages.len() > MESSAGES_BYTES_MAX {
            messages.drain(..MESSAGES_BYTES_MAX / 2);
        }
    }
}

/// Runs a short command of a Debian package other than restic, and returns its output.
pub(super) async fn run_tool(package: &'static str, command: &mut Command) -> Result<String> {
    command.env("LC_ALL", "C.UTF-8").kill_on_drop(true);
    let output = program::output(command, Limit::Deadline(QUICK_TIMEOUT)).await;
    let output = output.map_err(|error| Error::of_tool(package, error))?;
    if !output.status.success() {
        return Err(Error::from_messages(&String::from_utf8_lossy(&output.stderr)));
    }

    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
