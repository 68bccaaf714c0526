//! Types common to every placed workload, whatever runs inside: VMs, database members and application instances.

use serde::{Deserialize, Serialize};

use crate::{Epoch, NodeId, Timestamp};

/// Where a sandbox runs, and the epoch that granted the placement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placement {
    pub node: NodeId,
    /// Index of the `Bind` that granted the placement.
    pub epoch: Epoch,
    pub since: Timestamp,
}

/// The power state that the owner requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Power {
    Running,
    Stopped,
}

/// What to do when the workload exits without having been asked to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub enum RestartPolicy {
    /// Restarts the workload however it exited.
    Always,
    /// Restarts the workload after a crash; a shutdown from inside is respected.
    #[default]
    OnFailure,
    /// The workload is never restarted.
    Never,
}
