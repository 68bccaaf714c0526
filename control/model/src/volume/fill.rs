//! Filling a volume from a backup. An [operation](crate::operation)'s runner writes through a head on its own node.
//!
//! ```text
//!  created under a fence that fills ─┐            ┌─ Finish ─▶ an ordinary volume
//!                                    ├─ Begin ─▶ filling ◀─ Advance; Begin by a later attempt
//!                              lost ─┘            └─ Abandon, the trash, or the operation's end ─▶ lost
//! ```

use serde::{Deserialize, Serialize};

use crate::{Digest, Epoch, NodeId, OperationId};

/// A restore that is being written into a volume. Meanwhile nothing else uses the volume, and its VM is not
/// placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fill {
    pub operation: OperationId,
    /// Whether the restore operation created the volume. If so, no existing service is down during the restore.
    pub is_new: bool,
    /// The node that runs the volume's head for the restore. `None` until the current attempt has started.
    pub node: Option<NodeId>,
    /// Digest that identifies the backup data being written. `None` until the first attempt has started.
    pub source: Option<Digest>,
    /// Offset up to which the backup has been durably written to the volume.
    pub cursor: u64,
}

/// A step in writing a backup into a volume. `head` is the epoch of the volume head through which the
/// operation's runner has written and flushed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FillStep {
    /// Starts an attempt, and places a new volume head on the runner's node. Writing resumes at the saved
    /// offset if the backup is the same and an up-to-date replica is reachable; otherwise the volume starts
    /// empty. `data_bytes` is the space that the data takes in one replica.
    Begin {
        source: Digest,
        data_bytes: u64,
    },
    Advance {
        head: Epoch,
        cursor: u64,
    },
    Finish {
        head: Epoch,
    },
    Abandon,
}
