//! Runs what is placed on this node: VMs, images, networks, volumes and databases.

pub mod agent_loop;
pub mod apps;
pub mod chunks;
pub(crate) mod database_certificates;
pub mod databases;
pub(crate) mod disks;
pub(crate) mod firmware;
pub(crate) mod image_encryption;
pub(crate) mod jobs;
pub(crate) mod leftovers;
pub mod metadata;
pub mod networks;
pub mod probes;
pub mod reboot;
pub mod scrub;
pub mod shutdown;
pub(crate) mod snapshots;
pub(crate) mod system_disk;
pub(crate) mod upgrade;
pub mod vm_capture;
pub mod volume_capture;
pub(crate) mod volume_checks;
pub(crate) mod volumes;

use scp_state::limits::MESSAGE_BYTES_MAX;

/// Truncates an error message to the length that the state accepts.
pub(crate) fn clipped(why: &str) -> String {
    let end = why.char_indices().map(|(at, c)| at + c.len_utf8()).take_while(|end| *end <= MESSAGE_BYTES_MAX);
    why[..end.last().unwrap_or(0)].to_owned()
}
