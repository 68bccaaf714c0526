//! The interface between a workflow and the program that runs it.

use std::time::Duration;

use async_trait::async_trait;
use scp_client::{client::Client, v1::Node};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::{
    Error, Result,
    job::{Job, Outcome},
    restart::NodeRestart,
};

/// One attempt at an operation.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Attempt {
    pub operation: Uuid,
    /// The attempt's number, starting at 1.
    pub number: u32,
}

/// The environment that runs a workflow: an operation's runner, or `scpctl`. The default methods suit a host
/// that runs the steps only once and stores no progress.
#[async_trait]
pub trait Host: Sync {
    async fn client(&self) -> Result<&Client>;
    /// Tells the user of a finished step, or warns them.
    fn say(&self, text: String);
    /// Shows what the work is waiting for. `None` means that the wait is over.
    fn waiting(&self, text: Option<String>);
    /// How long each wait may take.
    fn wait_limit(&self) -> Duration;
    /// Extends the wait limit for work that is known to be slow.
    fn extend_wait(&self, seconds: u64);
    /// Reboots a server once, however many attempts call this, and waits until it is back. The reboot is the
    /// operation's point of no return.
    async fn reboot(&self, _server: &Node, _restart: &NodeRestart) -> Result<()> {
        Err(Error::failed("only an operation can reboot a server"))
    }

    /// Runs a job with `file` as its input. For a job with output, `file` is the path that `scpctl` writes
    /// to; an operation's runner ignores it.
    async fn run_job(&self, job: Job, file: &str) -> Result<Outcome>;

    fn attempt(&self) -> Option<Attempt> {
        None
    }

    /// Returns the checkpoint that an earlier attempt of the operation saved under this name.
    fn checkpoint(&self, _name: &str) -> Option<String> {
        None
    }

    /// Saves a checkpoint for later attempts. The value must be short and not secret. Fails if the operation
    /// was cancelled or has another runner.
    async fn save(&self, _name: &str, _value: &str) -> Result<()> {
        Ok(())
    }

    /// Marks the point of no return: from now on, the operation can be neither cancelled nor undone.
    async fn publish(&self) -> Result<()> {
        Ok(())
    }

    /// A client whose changes also mark the operation's point of no return, in the same commit.
    async fn publishing_client(&self) -> Result<&Client> {
        self.client().await
    }

    /// Whether an earlier attempt has created this object, and a failure would still delete it.
    fn has_created(&self, _id: &str) -> bool {
        false
    }

    /// Whether an earlier attempt has passed the operation's point of no return.
    fn was_published(&self) -> bool {
        false
    }
}
