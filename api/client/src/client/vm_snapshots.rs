//! Client methods for snapshots of VMs, and for damaged replicas.

use super::{Client, Result};
use crate::{
    routes,
    v1::{self, ReplicaAccept, Resource, VmSnapshot, VmSnapshotCreate, Volume},
};

impl Client {
    /// Creates a snapshot, which can take as long as copying the VM's disks.
    pub async fn create_vm_snapshot(
        &self,
        vm: &str,
        project: Option<&str>,
        create: &VmSnapshotCreate,
    ) -> Result<VmSnapshot> {
        self.operate(routes::create_vm_snapshot::call(vm).within(project).body(create)).await
    }

    pub async fn delete_vm_snapshot(&self, vm: &str, project: Option<&str>, snapshot: &str) -> Result<()> {
        self.bytes(routes::delete_vm_snapshot::call(vm, snapshot).within(project)).await.map(drop)
    }

    pub async fn accept_replica(
        &self,
        volume: &str,
        project: Option<&str>,
        node: &str,
    ) -> Result<Resource<Volume>> {
        let accept = ReplicaAccept { node: node.into() };
        self.json(routes::accept_replica::call(volume).within(project).body(&accept)).await
    }

    /// Compares a part of a volume's in-sync replicas, from `offset` on.
    pub async fn compare_replicas(&self, id: &str, offset: u64) -> Result<v1::ReplicaDifferences> {
        let compare = v1::ReplicaCompare { offset };
        self.json(routes::compare_replicas::call(id).body(&compare)).await
    }
}
