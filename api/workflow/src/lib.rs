//! Workflows: work that takes several requests to `/v1`, such as a push with its database and its dump.
//!
//! ```text
//! scpctl, console ─ upload, POST /v1/operations ─▶ runner ─▶ Request::run(Host) ─▶ /v1, as the user
//!                                                                       └─▶ job: psql in a sandbox
//! ```
//! A workflow's [`Host`] is the runner of an operation. Where a city cannot run the operation, as with a full disk,
//! `scpctl` is the host of the same steps.
//!
//! # Rules for steps
//! - A new attempt starts at the first step, so each step skips what exists. What the state does not show needs a checkpoint.
//! - A workflow has no undo of its own: the state deletes what it has created, until its point of no return.
//!
//! # Other code that the server and `scpctl` share
//! - [`job`]: the sandboxed process that runs the database engines' clients.
//! - [`backup_files`]: reads single files from the ext4 and NTFS disks of a backup, and saves them on the client. It uses the types
//!   of `/v1`, which drivers such as `scp-backup` may not.
//! - [`error`]: errors with their remedies, and the exit codes of `scpctl`.

pub mod backup_files;
pub mod dump;
pub mod error;
pub mod flavor;
mod host;
pub mod job;
pub mod logs;
pub mod problem;
pub mod project;
pub mod push;
pub mod restart;
pub mod text;
pub mod texts;
pub mod upgrade;
pub mod wait;

use futures::{TryFutureExt, future::BoxFuture};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

pub use self::{
    error::{Error, Exit, Result},
    host::{Attempt, Host},
};

/// A workflow with its parameters.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = OperationStart)]
pub enum Request {
    NodeRestart(restart::NodeRestart),
    Push(push::AppPush),
    DumpImport(dump::DumpImport),
    DumpExport(dump::DumpExport),
    ProjectImport(project::import::ProjectImport),
    ProjectExport(project::export::ProjectDump),
}

impl Request {
    /// The files that the steps read: ids from `PUT /v1/files`, or paths if `scpctl` is the host.
    pub fn files(&mut self) -> Vec<&mut String> {
        match self {
            Self::NodeRestart(_) => Vec::new(),
            Self::Push(request) => request
                .databases
                .iter_mut()
                .filter_map(|database| Some(&mut database.dump.as_mut()?.file))
                .collect(),
            Self::DumpImport(request) => vec![&mut request.dump.file],
            Self::DumpExport(_) | Self::ProjectExport(_) => Vec::new(),
            Self::ProjectImport(request) => request.files.values_mut().collect(),
        }
    }

    /// Executes the steps, and returns the operation's result.
    pub fn run<'a>(&'a self, host: &'a dyn Host) -> BoxFuture<'a, Result<Value>> {
        match self {
            Self::NodeRestart(request) => boxed(restart::run(request, host)),
            Self::Push(request) => boxed(push::run(request, host)),
            Self::DumpImport(request) => boxed(dump::import(request, host)),
            Self::DumpExport(request) => boxed(dump::export(request, host)),
            Self::ProjectImport(request) => boxed(project::import::run(request, host)),
            Self::ProjectExport(request) => boxed(project::export::run(request, host)),
        }
    }
}

/// Boxes the steps' future, which is large, so that not every caller's stack frame holds a copy.
fn boxed<'a, T: Serialize>(
    steps: impl Future<Output = Result<T>> + Send + 'a,
) -> BoxFuture<'a, Result<Value>> {
    Box::pin(Box::pin(steps).map_ok(|result| json!(result)))
}
