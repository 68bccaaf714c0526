//! Workflows: work that takes several requests to `/v1`, such as a push with its database and its dump.
//!
//! ```text
//! scpctl, console ─ upload, POST /v1/operations ─▶ runner ─▶ Request::run(Host) ─▶ /v1, as the user
//!                                                                       └─▶ job: psql in a sandbox
//! ```
//! A workflow's [`Host`] is the runner of an operation. Where a city cannot run the operation, as during an upgrade from 0.3,
//! `scpctl` is the host of the same steps.
//!
//! # Rules for steps
//! - A new attempt starts at the first step, so each step skips what exists. What the state does not show needs a checkpoint.
//! - A workflow has no undo of its own: the state deletes what it has created, until it is published.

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
pub mod upgrade;
pub mod wait;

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
            Self::Push(it) => {
                it.databases.iter_mut().filter_map(|it| Some(&mut it.dump.as_mut()?.file)).collect()
            }
            Self::DumpImport(it) => vec![&mut it.dump.file],
            Self::DumpExport(_) | Self::ProjectExport(_) => Vec::new(),
            Self::ProjectImport(it) => it.files.values_mut().collect(),
        }
    }

    /// Executes the steps, and returns the operation's result.
    pub async fn run(&self, host: &dyn Host) -> Result<Value> {
        Ok(match self {
            Self::NodeRestart(it) => restart::run(it, host).await.map(|()| Value::Null)?,
            Self::Push(it) => json!(push::run(it, host).await?),
            Self::DumpImport(it) => json!(dump::import(it, host).await?),
            Self::DumpExport(it) => json!(dump::export(it, host).await?),
            Self::ProjectImport(it) => json!(project::import::run(it, host).await?),
            Self::ProjectExport(it) => json!(project::export::run(it, host).await?),
        })
    }
}
