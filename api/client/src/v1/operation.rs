//! Operations: long-running tasks that continue if the client disconnects or the server fails.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Problem, Reference, Time};

/// The `Prefer` header (RFC 7240).
pub const PREFER: &str = "prefer";
/// With this preference, a route that starts an operation answers 202 instead of waiting for it.
pub const RESPOND_ASYNC: &str = "respond-async";
/// The kind of the operation with which the city returns the data of a failed update.
pub const AUTOMATIC_ROLLBACK: &str = "automatic_rollback";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationPhase {
    Running,
    Succeeded,
    Failed,
    Cancelled,
    /// A push has created its release, but this server cannot tell whether that went live.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Operation {
    pub id: String,
    /// The kind of operation, such as `vm_snapshot`, `push` or `dump_import`. Later releases add kinds.
    pub kind: String,
    /// The name of the result.
    pub name: String,
    /// The id of the object that the operation reads or changes. A later object of the same name has another id.
    #[serde(default)]
    pub subject: String,
    /// Absent for work on a server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Reference>,
    pub started_by: String,
    /// A push runs until its release is live, has failed or is cancelled.
    pub phase: OperationPhase,
    /// The node that runs the operation, or ran it last.
    pub runner: Reference,
    /// Number of attempts; more than 1 after an interruption.
    pub attempts: u32,
    /// False once the result may be in use.
    pub may_cancel: bool,
    pub report: OperationReport,
    /// The file in the result, for `/v1/files`. Absent once it is deleted or has expired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stored_file: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<OperationProgress>,
    /// Why a running operation cannot commit at the moment. Only its runner knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Problem>,
    /// Present if the operation has failed, was cancelled, or has an unknown outcome.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
    /// The objects that the operation has created. After an error: those that remain because they were in use.
    pub created: Vec<OperationObject>,
    pub started_at: Time,
    /// Absent while it runs. For a push, this is when its rollout began.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<Time>,
}

impl Operation {
    /// The phase of the release that a push has created.
    pub fn release_phase(&self) -> Option<&str> {
        self.report.result["release_phase"].as_str()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperationProgress {
    pub done_bytes: u64,
    pub total_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OperationObject {
    pub kind: String,
    pub id: String,
    pub name: String,
}

/// What the runner reports. Only the user who started the operation sees the notes and the result, except that
/// everyone who sees a push sees `app`, `release` and `release_phase` in its result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct OperationReport {
    /// Finished steps and warnings, the oldest first.
    pub notes: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
    /// The result. Its fields depend on the operation's kind.
    #[serde(skip_serializing_if = "serde_json::Value::is_null")]
    #[schema(value_type = Object)]
    pub result: serde_json::Value,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct OperationQuery {
    /// Only check that the operation could start. Its files need not be uploaded yet.
    pub dry_run: Option<bool>,
    /// For a dry run: the total size of those files.
    pub size_bytes: Option<u64>,
    /// Let each step wait at least this many seconds, for example for its database. The default is 900.
    pub wait_s: Option<u32>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct FileQuery {
    /// Continues an interrupted download at this byte.
    pub offset: Option<u64>,
}

/// An upgrade of all servers. Only root on a server chooses where packages come from.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct CityUpgrade {
    /// Download the updates and report them, but install nothing.
    pub check: bool,
    /// Use only the files in each server's `/var/lib/scp-upgrade/packages`, and no mirror.
    pub offline: bool,
    /// Let each step wait at least this many seconds. By default the services get 300 to work again.
    pub wait_s: u32,
}
