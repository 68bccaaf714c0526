//! Restores from backup targets, and test restores.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Reference, Time};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupRestore {
    /// `app`, `vm`, `database`, `share`, `volume` or `project`.
    pub kind: String,
    /// The object's id, its name, or its name in a backup.
    pub name: String,
    pub project: Option<String>,
    /// The target. Default: the one with the newest backup.
    pub from: Option<String>,
    /// The last restore point up to this time is used. A database gets exactly this moment, or is refused. Default: the newest.
    pub to: Option<Time>,
    /// Creates a copy with this name. By default, a lost or deleted object is restored in place.
    #[serde(rename = "as")]
    pub new_name: Option<String>,
    /// Lets an object that exists go back in place, to `to` or to `from_trash`. Its present state enters the trash.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
    /// The id of a trash entry that such a restore has set aside. The object returns to that state instead of a backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from_trash: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupProve {
    /// `app`, `vm`, `database`, `share` or `volume`.
    pub kind: String,
    /// The object's name or id.
    pub name: String,
    pub project: Option<String>,
    /// The target. Default: the one with the newest backup.
    pub from: Option<String>,
}

/// The result of a restore's or a proof's operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct BackupRestored {
    pub kind: String,
    /// The restored object. For a proof: the original.
    pub id: String,
    pub name: String,
    pub project: Reference,
    /// The instant of the oldest restored data.
    pub at: Time,
    /// The instant of the newest restored data, if it differs from `at`. The notes of the operation have the instant of each part.
    pub latest_at: Option<Time>,
    pub target: String,
    pub duration_ms: u64,
}
