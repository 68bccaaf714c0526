//! Hyper-V enlightenments, with which Windows uses paravirtual timers and interrupts and relaxes its watchdogs.

use std::io;

use scp_model::{node::processor::GuestCpu, op::EnsureVm, vm::hardware::Clock};

use super::{Xml, leaf, node};

/// The features that work on both Intel and AMD, and do not prevent live migration.
const FEATURES: [&str; 8] = ["relaxed", "vapic", "vpindex", "runtime", "synic", "stimer", "tlbflush", "ipi"];

/// Whether the guest gets Hyper-V enlightenments. They are for Windows guests, recognised by their local-time
/// clock. A guest that release 0.3 started gets none, because a migration must not change its hardware.
pub(super) fn is_wanted(order: &EnsureVm) -> bool {
    order.devices.hardware.clock != Clock::Utc
        && matches!(order.devices.cpu, Some(GuestCpu::Pinned { is_emulated: false, .. }))
}

pub(super) fn features(xml: &mut Xml) -> io::Result<()> {
    node(xml, "hyperv", &[("mode", "custom")], |xml| {
        FEATURES.into_iter().try_for_each(|name| leaf(xml, name, &[("state", "on")]))?;
        leaf(xml, "spinlocks", &[("state", "on"), ("retries", "8191")])
    })
}
