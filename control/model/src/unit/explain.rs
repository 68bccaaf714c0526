//! Placement explanations: why a VM, volume or database is on its node, or unplaced. One line per node.

use serde::{Deserialize, Serialize};

use crate::{Country, Name, NodeId, Unit, VmId, compliance::residency::Forbidden, texts};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    pub vm: VmId,
    /// One sentence: placed where and since when, or what it waits for.
    pub summary: String,
    pub nodes: Vec<NodeVerdict>,
    /// The simplest fix available to an operator, as a sentence that includes the command to run.
    pub remedy: Option<String>,
}

/// Explains the placement of a volume's replicas or a database's members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopiesExplanation {
    pub summary: String,
    pub nodes: Vec<NodeVerdict>,
    pub remedy: Option<String>,
}

/// A workload that cannot be moved off its node, and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staying {
    pub unit: Unit,
    /// The reason, as the end of a sentence: `no other node has room: n2 has …`.
    pub why: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeVerdict {
    pub node: NodeId,
    pub name: Name,
    /// The first check that failed; `None` if the node is feasible.
    pub obstacle: Option<Obstacle>,
}

/// Why a node cannot host a workload: the placement check that failed, with the amounts involved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Obstacle {
    #[error("{}", texts::down_text())]
    Down,
    #[error("{}", texts::cordoned())]
    Cordoned,
    #[error("{}", texts::draining())]
    Draining,
    #[error("{}", texts::runs_no_vms(reason))]
    NoCompute { reason: String },
    #[error("{}", texts::in_zone_vm_asks_for(has, wants))]
    Zone { wants: Name, has: Name },
    #[error("{}", texts::holds_same_anti_affinity_group(vm, group))]
    AntiAffinity { group: Name, vm: Name },
    #[error("{}", texts::has_vcpus_free_needed(free, total, needs))]
    Vcpus { needs: u64, free: u64, total: u64 },
    #[error("{}", texts::has_mib_memory_free_needed(free, total, needs))]
    Memory { needs: u64, free: u64, total: u64 },
    #[error("{}", texts::has_mib_disk_free_needed(free, total, needs))]
    Disk { needs: u64, free: u64, total: u64 },
    /// All disks together have enough space, but no single one does.
    #[error("{}", texts::has_mib_free_on_one(free, needs))]
    OneDisk { needs: u64, free: u64 },
    /// The system disk, which holds everything except volumes, is too full.
    #[error("{}", texts::has_mib_free_on_system(free, needs))]
    SystemDisk { needs: u64, free: u64 },
    #[error("{}", texts::has_no(engine))]
    NoEngine { engine: String },
    #[error("has {engine} {has}, {needs} needed")]
    OtherVersion { engine: String, has: String, needs: String },
    /// The node's installed packages lack the required runtime version, and the city has not yet built the
    /// root file system that provides it.
    #[error("has no {root} until the city has built that runtime")]
    NoRoot { root: String },
    #[error("{}", texts::in_where_data_may_not(country, forbidden))]
    Residency { country: Country, forbidden: Forbidden },
    #[error("does not hold {vm} of the same affinity group {group}")]
    Affinity { group: Name, vm: Name },
    /// The project's builds and tasks hold their [share](crate::fair) of the node's memory.
    #[error("{}", texts::keeps_last_memory_for_others(free))]
    ShareUsed { free: u64 },
}

impl Obstacle {
    /// Whether more capacity would remove the obstacle.
    pub fn is_shortage(&self) -> bool {
        matches!(
            self,
            Self::Vcpus { .. }
                | Self::Memory { .. }
                | Self::Disk { .. }
                | Self::OneDisk { .. }
                | Self::SystemDisk { .. }
        )
    }
}
