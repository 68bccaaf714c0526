//! Types for project exports, in addition to those of the exported resources.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::v1::{Consistency, Operation, ProjectRole, Reference, Time};

/// The parts of a project that no other route shows to its manager.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProjectExport {
    pub city: Reference,
    /// The city's CA certificate, in PEM.
    pub authority: String,
    /// Roles, keyed by user name.
    pub roles: BTreeMap<String, ProjectRole>,
    /// Data classes, keyed by the id of each object that has its own class.
    pub data_classes: BTreeMap<String, String>,
    /// User data, keyed by the name of each VM that has any.
    pub user_data_base64: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ExportSignQuery {
    /// The SHA-256 of the export's list of checksums, in hex.
    pub checksums: String,
}

/// A city's statement that a project's manager presented a list of checksums as an export of the project.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExportStatement {
    pub city: Reference,
    /// The city's country.
    pub country: String,
    /// The city's data controller, if set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<String>,
    pub project: Reference,
    pub exported_by: String,
    /// The SHA-256 of the list, in hex.
    pub checksums: String,
    pub answered_at: Time,
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExportDownloadStart {
    /// Ids or names of the volumes that need a new snapshot. The disks of one VM share theirs.
    pub volumes: Vec<String>,
    /// Ids of the snapshots to take over from an interrupted download.
    #[serde(default)]
    pub resumes: Vec<String>,
    /// A database to copy as it was at an earlier download's `instant`. The copy has the operation's id, and is deleted when that ends.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<ExportCopy>,
}

#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExportCopy {
    /// The database's id or name.
    pub database: String,
    pub at: Time,
}

impl ExportCopy {
    /// The name of the copy that has this id.
    pub fn name(id: &str) -> String {
        format!("exported-{}", id.rsplit('-').next().unwrap_or(id))
    }
}

#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ExportDownload {
    pub operation: Operation,
    /// Whether all snapshots have been taken, and the copy has its data.
    pub is_ready: bool,
    /// A whole second. The new snapshots have everything that was written before it. Absent while a server runs release 0.4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instant: Option<Time>,
    /// Volumes that were never used or have qcow2 replicas get none.
    pub snapshots: Vec<ExportSnapshot>,
}

/// Volumes at one instant, for downloads that resume.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct ExportSnapshot {
    pub id: String,
    /// The ids of the volumes that have the snapshot.
    pub volumes: Vec<String>,
    pub taken_at: Time,
}

#[derive(Debug, Default, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct VolumeContentQuery {
    /// Project in which the name is looked up; needed only where several projects have that name.
    pub project: Option<String>,
    /// Read consistency: `linearizable` (default) or `stale`.
    #[param(inline)]
    pub consistency: Option<Consistency>,
    /// Reads this snapshot of a project's export.
    pub snapshot: Option<String>,
    /// Continues the download of a snapshot at this byte.
    pub offset: Option<u64>,
}
