//! Remembers that KVM does not work on this machine, so that later cities skip a probe that can take a minute.

use std::{fs, path::Path};

use serde_json::Value;

/// The result of `scpd`'s probe, on a server's disks.
const PROBE: &str = "var/lib/scp/compute/probe.json";
/// Exists if a probe has failed since this machine booted.
const FAILED: &str = "/run/scp-servers-kvm-failed";

/// Notes a server's failed probe. An error is harmless: later servers then probe again.
pub(crate) fn note_failure(disks: &Path) {
    let Ok(bytes) = fs::read(disks.join(PROBE)) else { return };
    let probe: Value = serde_json::from_slice(&bytes).unwrap_or_default();

    // Without the device, the probe is quick.
    if probe["kvm_device"] == true && probe["accelerator"] == "tcg" {
        let _ = fs::write(FAILED, "");
    }
}

pub(crate) fn has_failed() -> bool {
    Path::new(FAILED).exists()
}
