//! How a unit's reservation on its node differs from its nominal size, from level 4 on.
//!
//! - Each unit has a fixed memory allowance for the processes around it. Memory that grows with a unit's size, such as page
//!   tables and checksum caches, comes from the server's reserve.
//! - Replicas and the heads of shares are counted, but never refused for lack of memory: redundancy comes first.
//! - The first vCPU of a database member is a limit and not a reservation, as are the vCPUs of an application's instance.
//!
//! `apply` decides with these numbers, so changing one requires a new level.

use scp_model::{Level, NodeId, Resources, Unit, vm::Vm};

use crate::State;

/// Memory overhead of a VM: QEMU, its device buffers and video memory.
const VM_MIB: u64 = 128;
/// Memory overhead of a head: its buffers, and the NFS server of a share.
const HEAD_MIB: u64 = 64;
const REPLICA_MIB: u64 = 8;
/// Memory overhead of an instance or a database member: its supervisor or proxy.
const SANDBOX_MIB: u64 = 16;

pub(crate) fn overhead_mib(unit: Unit) -> u64 {
    match unit {
        Unit::Vm(_) => VM_MIB,
        Unit::Head(_) => HEAD_MIB,
        Unit::Replica(_) => REPLICA_MIB,
        Unit::Member(_) | Unit::Instance(_) => SANDBOX_MIB,
    }
}

impl State {
    fn overhead(&self, mib: impl FnOnce() -> u64) -> Resources {
        Resources { memory_mib: if self.level >= Level::FOURTH { mib() } else { 0 }, ..Resources::default() }
    }

    /// The overhead of all units on a node.
    pub fn overhead_on(&self, node: NodeId) -> Resources {
        self.overhead(|| self.derived.overhead_mib.get(&node).copied().unwrap_or(0))
    }

    /// The overhead of a VM and of its volumes' heads.
    pub fn vm_overhead(&self, vm: &Vm) -> Resources {
        self.overhead(|| VM_MIB + HEAD_MIB * self.volumes_of(vm.id).count() as u64)
    }

    /// The overhead of one instance or database member.
    pub fn sandbox_overhead(&self) -> Resources {
        self.overhead(|| SANDBOX_MIB)
    }

    /// The resources to reserve for `members` database members whose sizes add up to `total`. From level 4
    /// on, one vCPU of each member is shared, and not reserved.
    pub fn without_shared_vcpus(&self, total: Resources, members: u64) -> Resources {
        let vcpus = if self.level >= Level::FOURTH { members } else { 0 };
        total.minus(Resources { vcpus, ..Resources::default() })
    }
}
