//! An update of a persistent application, from its restore point on. See
//! [decision 82](../../../../docs/decisions/0082-a-failed-update-returns.md).
//!
//! ```text
//!   Running ─the release goes live─▶ no record
//!      ├─▶ Returning ─▶ Returned
//!      │       ▼
//!      └────▶ Kept ─the live release is healthy─▶ Resumed
//! ```

use serde::{Deserialize, Serialize};

use crate::{ImageId, ResourceId, Timestamp};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppUpdate {
    /// The release that has got the data.
    pub release: u64,
    /// The restore point: a snapshot of this share, and the databases at the time `at`.
    pub share: ResourceId,
    pub snapshot: ImageId,
    pub at: Timestamp,
    /// False if the point lacks some data, or if anything but the release could write since.
    pub may_return: bool,
    pub phase: AppUpdatePhase,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppUpdatePhase {
    /// The release is being rolled out, and may have written.
    Running,
    /// The release has failed or was cancelled. Nothing starts until an operation has restored the point.
    Returning,
    Returned,
    /// The data stays as the release left it, and the live release has not been healthy on it.
    Kept,
    /// The live release has been healthy on the kept data.
    Resumed,
}

impl AppUpdate {
    /// Whether the data has the writes of a release that never went live.
    pub const fn has_kept_data(self) -> bool {
        matches!(self.phase, AppUpdatePhase::Kept | AppUpdatePhase::Resumed)
    }
}
