//! Filling a volume from a backup. An [operation](crate::operation)'s runner writes through a head on its own node.
//!
//! ```text
//!  created under a fence that fills ─┐            ┌─ Finish ─▶ an ordinary volume
//!                                    ├─ Begin ─▶ filling ◀─ Advance; Begin by a later attempt
//!                              lost ─┘            └─ Abandon, the trash, or the operation's end ─▶ lost
//! ```

use serde::{Deserialize, Serialize};

use crate::{Digest, Epoch, NodeId, OperationId};

/// While a volume has one, nothing else uses the volume, and its VM is not placed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fill {
    pub operation: OperationId,
    /// The operation has created the volume, so no service is missing meanwhile.
    pub is_new: bool,
    /// The node of the head. None until the current attempt has begun.
    pub node: Option<NodeId>,
    /// Identifies the bytes that are written. None until the first attempt has begun.
    pub source: Option<Digest>,
    /// The source's bytes below this offset are durable.
    pub cursor: u64,
}

/// `head` is the epoch of the head through which the runner has written and flushed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FillStep {
    /// Grants the runner a new head. The cursor stays if the source is the same and a current replica is reachable; otherwise
    /// the volume starts empty. `data_bytes` is the space that the data takes in one replica.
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
