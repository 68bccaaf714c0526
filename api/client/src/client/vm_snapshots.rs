//! Snapshots of VMs, reverts and other actions, and the acceptance of damaged replicas.

use reqwest::Method;

use super::{Client, Result, send::Call};
use crate::v1::{
    self, List, OneQuery, ReplicaAccept, Resource, VmRevert, VmSnapshot, VmSnapshotCreate, Volume,
};

fn within(project: Option<&str>) -> OneQuery {
    OneQuery { project: project.map(Into::into), consistency: None }
}

impl Client {
    /// Creates a snapshot, which can take as long as copying the VM's disks.
    pub async fn create_vm_snapshot(
        &self,
        vm: &str,
        project: Option<&str>,
        create: &VmSnapshotCreate,
    ) -> Result<VmSnapshot> {
        self.operate(
            Call::new(Method::POST, &["v1", "vms", vm, "snapshots"]).query(&within(project)).body(create),
        )
        .await
    }

    pub async fn list_vm_snapshots(&self, vm: &str, project: Option<&str>) -> Result<List<VmSnapshot>> {
        self.json(Call::new(Method::GET, &["v1", "vms", vm, "snapshots"]).query(&within(project))).await
    }

    pub async fn control_vm(&self, vm: &str, project: Option<&str>, action: &v1::VmAction) -> Result<v1::Vm> {
        let path = ["v1", "vms", vm, "actions"];
        self.json(Call::new(Method::POST, &path).query(&within(project)).body(action)).await
    }

    pub async fn migrate_vm(
        &self,
        vm: &str,
        project: Option<&str>,
        migrate: &v1::VmMigrate,
    ) -> Result<v1::Vm> {
        let path = ["v1", "vms", vm, "migration"];
        self.json(Call::new(Method::POST, &path).query(&within(project)).body(migrate)).await
    }

    pub async fn cancel_migration(&self, vm: &str, project: Option<&str>) -> Result<v1::Vm> {
        self.json(Call::new(Method::DELETE, &["v1", "vms", vm, "migration"]).query(&within(project))).await
    }

    pub async fn delete_vm_snapshot(&self, vm: &str, project: Option<&str>, snapshot: &str) -> Result<()> {
        self.delete(&["v1", "vms", vm, "snapshots", snapshot], project).await
    }

    pub async fn revert_vm(&self, vm: &str, project: Option<&str>, revert: &VmRevert) -> Result<VmSnapshot> {
        self.json(Call::new(Method::POST, &["v1", "vms", vm, "revert"]).query(&within(project)).body(revert))
            .await
    }

    pub async fn revert_app(&self, app: &str, revert: &v1::AppRevert) -> Result<v1::Operation> {
        self.json(Call::new(Method::POST, &["v1", "apps", app, "revert"]).body(revert)).await
    }

    pub async fn accept_replica(
        &self,
        volume: &str,
        project: Option<&str>,
        node: &str,
    ) -> Result<Resource<Volume>> {
        let path = ["v1", "volumes", volume, "accept"];
        let accept = ReplicaAccept { node: node.into() };
        self.json(Call::new(Method::POST, &path).query(&within(project)).body(&accept)).await
    }

    /// Compares a part of a volume's in-sync replicas, from `offset` on.
    pub async fn compare_replicas(&self, id: &str, offset: u64) -> Result<v1::ReplicaDifferences> {
        let path = ["v1", "volumes", id, "compare"];
        let compare = v1::ReplicaCompare { offset };
        self.json(Call::new(Method::POST, &path).body(&compare)).await
    }

    /// Zeroes up to 256 blocks that are damaged on every replica. Call it repeatedly until it reports no more blocks.
    pub async fn zero_damaged_blocks(&self, volume: &str, project: Option<&str>) -> Result<v1::ZeroedBlocks> {
        let path = ["v1", "volumes", volume, "zero-damaged"];
        self.json(Call::new(Method::POST, &path).query(&within(project))).await
    }

    /// The CHAP user and password of an iSCSI export.
    pub async fn iscsi_credentials(
        &self,
        export: &str,
        project: Option<&str>,
    ) -> Result<v1::ChapCredentials> {
        let path = ["v1", "iscsi-exports", export, "credentials"];
        self.json(Call::new(Method::GET, &path).query(&within(project))).await
    }
}
