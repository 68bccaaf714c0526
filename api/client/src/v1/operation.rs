//! Operations: long work that outlasts its client and its server.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Problem, Reference, Time};

/// The header of RFC 7240.
pub const PREFER: &str = "prefer";
/// With this preference, a route that starts an operation answers 202 instead of waiting for it.
pub const RESPOND_ASYNC: &str = "respond-async";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OperationPhase {
    Running,
    Succeeded,
    Failed,
    Cancelled,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Operation {
    pub id: String,
    /// `volume_snapshot`, `volume_restore`, `vm_snapshot`, `vm_restore` or `image_pull`. Later releases add kinds.
    pub kind: String,
    /// The name of the result.
    pub name: String,
    pub project: Reference,
    pub started_by: String,
    pub phase: OperationPhase,
    /// The node that runs the operation, or ran it last.
    pub runner: Reference,
    /// More than 1 after an interruption.
    pub attempts: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub progress: Option<OperationProgress>,
    /// Why a running operation cannot commit at the moment. Only its runner knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Problem>,
    /// Present if the operation has failed or was cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<Problem>,
    /// The objects that the operation has created. After an error: those that remain because they were in use.
    pub created: Vec<OperationObject>,
    pub started_at: Time,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_at: Option<Time>,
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
