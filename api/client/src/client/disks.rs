//! Client methods for the server disks that store volumes.

use reqwest::Method;

use super::{
    Client, Result,
    send::{Call, SLOW_ATTEMPT_TIMEOUT},
};
use crate::v1::{Device, Disk, DiskAdd, List};

impl Client {
    /// All disks that hold volumes.
    pub async fn list_disks(&self) -> Result<List<Disk>> {
        self.get(&["v1", "disks"]).await
    }

    /// Lists a server's disks and their contents.
    pub async fn list_devices(&self, node: &str) -> Result<List<Device>> {
        self.get(&["v1", "nodes", node, "devices"]).await
    }

    /// Formats an unused disk for volumes. Set a deadline that allows for that.
    pub async fn add_disk(&self, node: &str, request: &DiskAdd) -> Result<Disk> {
        let path = ["v1", "nodes", node, "disks"];
        let mut call = Call::new(Method::POST, &path).body(request);
        call.attempt_timeout = SLOW_ATTEMPT_TIMEOUT;
        self.json(call).await
    }

    /// Moves all replicas off a disk, then releases it.
    pub async fn remove_disk(&self, node: &str, disk: &str) -> Result<Disk> {
        self.json(Call::new(Method::DELETE, &["v1", "nodes", node, "disks", disk])).await
    }
}
