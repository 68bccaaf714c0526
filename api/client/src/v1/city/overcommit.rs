//! Overcommit ratios: how far VM allocations may exceed capacity.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// In percent of what a node has after its reserve: 100 promises what is there and no more. From 100 to
/// 3200. One setting for all nodes of the city.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Overcommit {
    pub vcpus_percent: u32,
    /// Memory overcommit. A guest that is short of real memory is killed, so leave this at 100 unless the
    /// nodes have swap for it.
    pub memory_percent: u32,
    /// Disk overcommit. A root disk uses space as the guest writes; a node's full disk stops all its guests.
    pub disk_percent: u32,
}

/// Changes to the overcommit ratios. Absent fields keep their values.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OvercommitSet {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vcpus_percent: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_percent: Option<u32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_percent: Option<u32>,
}
