//! The parts of a domain that decide whether its guest can be migrated.

use std::io;

use scp_model::{node::processor::GuestCpu, op::EnsureVm};

use super::{Xml, leaf, node, text};
use crate::probe::Accelerator;

pub(super) fn model(xml: &mut Xml, order: &EnsureVm, accelerator: Accelerator) -> io::Result<()> {
    let common = match &order.devices.cpu {
        Some(GuestCpu::Model { name, features } | GuestCpu::Pinned { name, features, .. }) => {
            Some((name, features))
        }
        Some(GuestCpu::Host(_)) | None => None,
    };

    let mode: &[(&str, &str)] = match (accelerator, common) {
        (_, Some(_)) => &[("mode", "custom"), ("match", "exact"), ("check", "none")],
        (Accelerator::Kvm, None) => &[("mode", "host-passthrough"), ("check", "none"), ("migratable", "on")],
        (Accelerator::Tcg, None) => &[("mode", "maximum"), ("check", "none")],
    };

    let cores = order.resources.vcpus.to_string();
    node(xml, "cpu", mode, |xml| {
        if let Some((name, _)) = common {
            text(xml, "model", &[("fallback", "forbid")], name)?;
        }
        leaf(xml, "topology", &[("sockets", "1"), ("dies", "1"), ("cores", &cores), ("threads", "1")])?;

        for name in common.into_iter().flat_map(|(_, features)| features) {
            leaf(xml, "feature", &[("policy", "require"), ("name", name)])?;
        }

        let is_hidden = accelerator == Accelerator::Kvm && !order.nested_virtualisation;
        let hidden = if is_hidden { ["vmx", "svm"].as_slice() } else { &[] };
        hidden.iter().try_for_each(|name| leaf(xml, "feature", &[("policy", "disable"), ("name", name)]))
    })
}

/// Gives an emulated guest 8 KiB of extra memory, which libvirt would round away.
///
/// Before version 9.0, QEMU's emulation misses writes during a migration if the memory size is a multiple of
/// 256 KiB, and the guest would continue with outdated pages. The price is a pause at the start of a
/// migration, which grows with the memory.
pub(super) fn odd_memory(xml: &mut Xml, order: &EnsureVm) -> io::Result<()> {
    let size = format!("{}k", (order.resources.memory_mib << 10) + 8);
    let backend = format!("memory-backend-ram,id=odd,size={size}");
    let arguments = ["-object", &backend, "-machine", "memory-backend=odd", "-m", &size];
    node(xml, "qemu:commandline", &[], |xml| {
        arguments.into_iter().try_for_each(|value| leaf(xml, "qemu:arg", &[("value", value)]))
    })
}
