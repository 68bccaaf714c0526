//! Units: the workloads placed on nodes. Each has a desired state, uses capacity of its node, and is granted with an epoch.
//!
//! ```text
//!            grant (index e)                 placement ends                     the node confirms
//!  nothing ─────────────────▶ on node N ─────────────────────▶ evicted from N ───────────────────▶ nothing
//!                              epoch e                           up to epoch e
//! ```
//! When a placement ends while the node may still hold the unit, an [`Eviction`] remains, which instructs the node to remove
//! the unit. The unit's capacity stays allocated until the node confirms the removal.

pub mod explain;
pub mod root;
pub mod sandbox;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    DiskId, Epoch, Kind, NodeId, ResourceId, ResourceKey, Resources, Subject, Timestamp, VmId,
    app::InstanceKey, texts,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Unit {
    Vm(VmId),
    /// A replica of a volume's data.
    Replica(ResourceId),
    /// The process that writes to a volume. There is never more than one.
    Head(ResourceId),
    /// A member of a database.
    Member(ResourceId),
    /// A sandbox of an application.
    Instance(InstanceKey),
}

impl Unit {
    /// The subject of this unit's events and problems.
    pub fn subject(self) -> Subject {
        match self {
            Self::Vm(vm) => Subject::Vm(vm),
            Self::Replica(id) | Self::Head(id) => Subject::Resource(ResourceKey { kind: Kind::Volume, id }),
            Self::Member(id) => Subject::Resource(ResourceKey { kind: Kind::Database, id }),
            Self::Instance(key) => Subject::Resource(ResourceKey { kind: Kind::App, id: key.app }),
        }
    }
}

impl fmt::Display for Unit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vm(vm) => write!(f, "{}", texts::named_vm(vm)),
            Self::Replica(volume) => write!(f, "a copy of volume {volume}"),
            Self::Head(volume) => write!(f, "the head of volume {volume}"),
            Self::Member(database) => write!(f, "a member of database {database}"),
            Self::Instance(key) => write!(f, "instance {} of app {}", key.epoch.0, key.app),
        }
    }
}

/// A record that requires a node to remove a unit that it no longer owns. It remains until the node confirms the removal.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Eviction {
    pub unit: Unit,
    pub node: NodeId,
    /// Everything up to and including this epoch must be removed.
    pub epoch: Epoch,
    /// Resources that stay allocated on the node until it confirms the removal.
    pub takes: Resources,
    /// The added disk that holds the unit; `None` for the node's system disk.
    pub disk: Option<DiskId>,
    pub since: Timestamp,
    /// The unit is a leftover of a live migration. It cannot run, so nothing waits for its removal.
    #[serde(default, with = "crate::Since::<3>")]
    pub is_inert: bool,
}

impl From<VmId> for Unit {
    fn from(vm: VmId) -> Self {
        Self::Vm(vm)
    }
}

impl Eviction {
    /// The evicted VM, if the unit is a VM.
    pub fn vm(&self) -> Option<VmId> {
        match self.unit {
            Unit::Vm(vm) => Some(vm),
            Unit::Replica(_) | Unit::Head(_) | Unit::Member(_) | Unit::Instance(_) => None,
        }
    }
}
