//! Client methods for the server disks that store volumes.

use super::{Client, Result, send::SLOW_ATTEMPT_TIMEOUT};
use crate::{
    routes,
    v1::{Disk, DiskAdd},
};

impl Client {
    /// Formats an unused disk for volumes. Set a deadline that allows for that.
    pub async fn add_disk(&self, node: &str, request: &DiskAdd) -> Result<Disk> {
        let mut call = routes::add_disk::call(node).body(request);
        call.attempt_timeout = SLOW_ATTEMPT_TIMEOUT;
        self.json(call).await
    }
}
