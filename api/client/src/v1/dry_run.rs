//! Dry runs: what requests would do, without their being executed.

use scp_model::Text;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::{Problem, Reference};

/// Maximum number of requests in one dry run.
pub const DRY_RUN_REQUESTS_MAX: usize = 200;

/// Requests to try in order. Each sees what the earlier ones would have changed.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DryRun {
    /// The requests, 1 to 200.
    pub requests: Vec<DryRunRequest>,
}

/// A request as it would be sent.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DryRunRequest {
    /// POST, PUT, PATCH or DELETE.
    pub method: String,
    /// Request path, including the query: `/v1/vms/web?purge=true`.
    pub path: String,
    /// The value of its `If-Match` header.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_match: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub body: Option<Box<RawValue>>,
}

/// What the requests of a dry run would do to the city as it is now.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DryRunResult {
    /// The consequences of the requests before the first refused one, the gravest first. Empty if nothing would change.
    /// If that request lacks only an approval, what it would do once approved is included.
    pub consequences: Vec<Consequence>,
    /// The error that the first refused request would get.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refusal: Option<Problem>,
}

/// One thing that a change does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Consequence {
    pub effect: ConsequenceEffect,
    /// The object that it concerns. Absent for the city itself, and for an object that the caller may not see.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<AffectedObject>,
    /// The consequence as a sentence that names the object.
    #[schema(value_type = String)]
    pub text: Text,
}

/// The kinds of consequences, the gravest first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ConsequenceEffect {
    /// The object is deleted, and cannot be restored from the trash.
    Deletes,
    /// Data is overwritten or lost, or the object is converted for good.
    Replaces,
    /// The object goes to the trash.
    Trashes,
    /// Something stops or pauses, or somebody loses access.
    Interrupts,
    /// Something becomes reachable, or stays reachable although the change closes something else.
    LeavesOpen,
    /// No data is lost, but the change is weighty: a disk grows for good, or another package goes live.
    Alters,
    /// The object's settings change.
    Changes,
    /// The object is created, or returns from the trash.
    Creates,
    /// The object stays, although one that it belongs with does not.
    Keeps,
}

impl ConsequenceEffect {
    /// Whether a person should confirm the change after reading this.
    pub fn needs_confirmation(self) -> bool {
        match self {
            Self::Deletes
            | Self::Replaces
            | Self::Trashes
            | Self::Interrupts
            | Self::LeavesOpen
            | Self::Alters => true,
            Self::Changes | Self::Creates | Self::Keeps => false,
        }
    }
}

/// An object that a change concerns.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AffectedObject {
    /// As in events, such as `vm` or `database`.
    pub kind: String,
    pub id: String,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Reference>,
}
