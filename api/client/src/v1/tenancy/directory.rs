//! Entries that administrators registered through OpenStack's identity service.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Directory {
    pub entries: Vec<DirectoryEntry>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DirectoryEntry {
    /// `domain`, `region`, `service`, `endpoint`, `role`, `group`, `membership`, `assignment`, `policy` or `credential`.
    pub kind: String,
    pub id: String,
    /// Human-readable summary in one line. It never contains the blob of a policy or credential.
    pub summary: String,
}
