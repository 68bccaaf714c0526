//! Validates and changes a VM's [hardware](scp_model::vm::hardware), and records its UEFI variables and TPM state.
//!
//! # Guarantees
//! - An image in a CD drive counts as used, and is replicated to the VM's node.
//! - A store is reset only while its guest is off, and a report about it from before the reset changes nothing.
//! - A boot volume that outlives its VM keeps the VM's TPM for the next VM that boots from it.
//! - Once a VM has a new placement, an earlier one cannot change its stores.

use std::sync::Arc;

use scp_model::{
    Epoch, EventKind, ImageId, Level, NodeId, ResourceId, Subject, Unit, VmId,
    compliance::holding::Holding,
    image::{Firmware, ImageFormat},
    message, texts,
    unit::sandbox::Power,
    vm::{
        Vm, VmPhase, VmSpec,
        control::VmEvent,
        hardware::{
            BootDevice, CdDrive, FirmwareStore, FirmwareStores, Hardware, HardwareChange, KeptFirmware,
            STORE_BYTES_MAX, StoreKind,
        },
    },
};

use crate::{
    State,
    apply::{
        Change, Verdict,
        check::{coded_bytes_within, invalid, unfit},
    },
    derived, feasibility,
};

/// Checks a VM's hardware settings. `before` is the image that is already in the CD drive, and is not checked
/// again.
pub(super) fn is_acceptable(state: &State, spec: &VmSpec, before: Option<ImageId>) -> Verdict {
    let hardware = spec.hardware;
    if hardware.has_secure_boot && hardware.firmware != Some(Firmware::Uefi) {
        return Err(invalid("secure_boot", "needs the firmware uefi"));
    }
    if hardware.boot == BootDevice::Cdrom && hardware.cd_drive == CdDrive::Absent {
        return Err(invalid("boot", "the VM has no CD drive to boot from"));
    }
    let Some(id) = hardware.cd_drive.image().filter(|id| Some(*id) != before) else { return Ok(()) };

    let image = state.usable_image(id, spec.project)?;
    if image.content.format == ImageFormat::Iso {
        Ok(())
    } else {
        Err(invalid("cdrom", format!("image {} is a disk, and no ISO image", image.name)))
    }
}

impl Change<'_> {
    pub(super) fn change_hardware(&mut self, id: VmId, change: HardwareChange) -> Verdict {
        let vm = self.state.known_vm(id)?.clone();
        let before = vm.spec.hardware;
        let hardware = vm.spec.hardware.with(change);
        if hardware == before {
            return Ok(());
        }

        let spec = VmSpec { hardware, ..(*vm.spec).clone() };
        is_acceptable(self.state, &spec, before.cd_drive.image())?;
        self.may_read_cd(&vm, hardware)?;

        let resets_variables = self.state.firmware_of(&spec) != self.state.firmware_of(&vm.spec)
            || hardware.has_secure_boot != before.has_secure_boot;
        let resets_tpm = hardware.has_tpm != before.has_tpm;
        let needs_stop = resets_variables || resets_tpm || hardware.disk_bus != before.disk_bus;

        let is_stopped = vm.spec.power == Power::Stopped && vm.status.phase == VmPhase::Stopped;
        if needs_stop && vm.placement.is_some() && !is_stopped {
            let name = &spec.name;
            let why = texts::firmware_secure_boot_tpm_disk().colon(&format!("scpctl vm stop {name} --wait"));
            return Err(invalid("hardware", why));
        }

        self.replace_spec(&vm, spec);
        let changed = self.state.compute.vms.get_mut(&id).expect("the VM was found above");
        changed.generation += 1;
        changed.control.hardware_generation = changed.generation;

        if resets_variables {
            self.reset_store(id, StoreKind::Variables);
        }
        if resets_tpm {
            self.reset_store(id, StoreKind::Tpm);
            self.inherit_firmware(id);
        }

        self.event(Subject::Vm(id), Some(vm.spec.project), EventKind::Vm(VmEvent::HardwareChanged));
        Ok(())
    }

    /// Checks that a newly inserted CD image may be stored on the VM's node, because the VM stays there.
    fn may_read_cd(&self, vm: &Vm, hardware: Hardware) -> Verdict {
        if hardware.cd_drive == vm.spec.hardware.cd_drive {
            return Ok(());
        }
        let Some(image) = hardware.cd_drive.image() else { return Ok(()) };
        let Some(node) = vm.node().and_then(|node| self.state.nodes.get(&node)) else { return Ok(()) };

        match feasibility::ban(self.state, Holding::Image(image), node) {
            Some(obstacle) => Err(unfit(format!("the CD of vm {}", vm.spec.name), node, obstacle)),
            None => Ok(()),
        }
    }

    /// Replaces the VM's spec with one that uses other images, and updates the images' usage counts.
    pub(super) fn replace_spec(&mut self, vm: &Vm, spec: VmSpec) {
        let unit = Unit::Vm(vm.id);
        let node = self.state.compute.vms.get(&vm.id).and_then(Vm::node);
        node.into_iter().for_each(|node| derived::unseat(self.state, unit, node));
        derived::use_images(self.state, &spec);
        derived::release_images(self.state, &vm.spec);
        self.state.compute.vms.get_mut(&vm.id).expect("a VM that changes is known").spec = Arc::new(spec);
        node.into_iter().for_each(|node| derived::seat(self.state, unit, node));
        vm.spec.images().for_each(|image| self.release_image(image));
    }

    pub(in crate::apply) fn reset_store(&mut self, id: VmId, kind: StoreKind) {
        let serial = self.index;
        let can_encrypt = self.state.keys.is_enabled();
        let vm = self.state.compute.vms.get_mut(&id).expect("a VM whose store is reset is known");
        let is_encrypted = kind == StoreKind::Tpm && vm.spec.hardware.has_tpm && can_encrypt;
        *vm.control.stores.get_mut(kind) = FirmwareStore { serial, is_encrypted, ..Default::default() };
    }

    /// Leaves the TPM of a VM that is being deleted with its boot volume.
    pub(super) fn keep_firmware(&mut self, id: VmId) {
        let Some(vm) = self.state.compute.vms.get(&id) else { return };
        let Some(root) = self.state.boot_volume_of(id) else { return };
        if self.state.level < Level::FIFTH || vm.control.stores.tpm.contents.0.is_empty() {
            return;
        }

        self.leave_firmware(id, root);
    }

    fn leave_firmware(&mut self, id: VmId, root: ResourceId) {
        let Some(vm) = self.state.compute.vms.get(&id) else { return };
        let mut stores = vm.control.stores.clone();
        stores.tpm.inherited_from.get_or_insert(id);
        let kept = KeptFirmware { stores, has_secure_boot: vm.spec.hardware.has_secure_boot };
        if let Some(status) = self.state.storage.volumes.get_mut(&root) {
            status.kept_firmware = Some(Box::new(kept));
        }
    }

    /// Replaces a VM's new TPM with the one that its boot volume has kept, if any.
    pub(super) fn inherit_firmware(&mut self, id: VmId) {
        let Some(spec) = self.state.compute.vms.get(&id).map(|vm| vm.spec.clone()) else { return };
        let Some(root) = self.state.boot_volume_of(id) else { return };
        if !spec.hardware.has_tpm {
            return;
        }
        let status = self.state.storage.volumes.get_mut(&root);
        let Some(kept) = status.and_then(|status| status.kept_firmware.take()) else { return };
        self.install_firmware(id, &spec, &kept);
    }

    /// Leaves a stopped VM's firmware with its former root disk, and installs `saved` or else what the new root disk has
    /// kept. Without either, nothing changes. After a rejection the caller must roll the state back.
    pub(in crate::apply) fn exchange_firmware(
        &mut self,
        id: VmId,
        former: ResourceId,
        saved: Option<&FirmwareStores>,
    ) -> Verdict {
        let vm = self.state.known_vm(id)?.clone();
        let status = self.state.root_of(id).and_then(|root| self.state.storage.volumes.get_mut(&root));
        let kept = status.and_then(|status| status.kept_firmware.take());

        if let Some(saved) = saved {
            self.leave_firmware(id, former);
            self.restore_stores(&vm, saved)?;
        } else if let Some(kept) = kept {
            self.leave_firmware(id, former);
            self.install_firmware(id, &vm.spec, &kept);
        }
        Ok(())
    }

    fn install_firmware(&mut self, id: VmId, spec: &VmSpec, kept: &KeptFirmware) {
        let serial = self.index;
        let renewed = |store: &FirmwareStore| FirmwareStore { serial, epoch: Epoch(0), ..store.clone() };
        let suits_variables = self.state.firmware_of(spec) == Firmware::Uefi
            && spec.hardware.has_secure_boot == kept.has_secure_boot;
        let stores = &mut self.vm_mut(id).control.stores;
        stores.tpm = renewed(&kept.stores.tpm);
        if suits_variables {
            stores.variables = renewed(&kept.stores.variables);
        }
    }

    /// Replaces the VM's UEFI variables and TPM state. Their serial numbers change, so that the node replaces
    /// its files at the VM's next start. After a rejection the caller must roll the state back.
    pub(super) fn restore_stores(&mut self, vm: &Vm, stores: &FirmwareStores) -> Verdict {
        let is_off =
            vm.spec.power == Power::Stopped && matches!(vm.status.phase, VmPhase::Bound | VmPhase::Stopped);
        if vm.placement.is_some() && !is_off {
            return Err(message::firmware_needs_stop(&vm.spec.name).invalid("firmware"));
        }

        for kind in [StoreKind::Variables, StoreKind::Tpm] {
            // The passphrase was wrapped with the key that the VM has now.
            let inherited_from = vm.control.stores.get(kind).inherited_from;
            let store = FirmwareStore {
                serial: self.index,
                epoch: Epoch(0),
                inherited_from,
                ..stores.get(kind).clone()
            };

            let bytes =
                store.contents.0.len() + store.passphrase.as_ref().map_or(0, |passphrase| passphrase.0.len());
            if store.contents.0.is_empty() {
                self.reset_store(vm.id, kind);
            } else {
                coded_bytes_within("firmware", bytes, STORE_BYTES_MAX)?;
                *self.vm_mut(vm.id).control.stores.get_mut(kind) = store;
            }
        }

        // The restored TPM expects the CAs that the restored variables have.
        if vm.spec.hardware.updates_cas {
            Arc::make_mut(&mut self.vm_mut(vm.id).spec).hardware.updates_cas = false;
        }

        self.vm_event(vm, VmEvent::HardwareChanged);
        Ok(())
    }

    pub(in crate::apply) fn store_seen(
        &mut self,
        node: NodeId,
        id: VmId,
        kind: StoreKind,
        seen: &FirmwareStore,
    ) {
        let is_granted = self.state.firmware_epoch(id, node) == Some(seen.epoch);
        if !is_granted {
            return;
        }
        let Some(vm) = self.state.compute.vms.get_mut(&id) else { return };

        let store = vm.control.stores.get_mut(kind);
        let fits = (1..=STORE_BYTES_MAX).contains(&seen.contents.0.len());
        if fits && store.serial == seen.serial && store.epoch <= seen.epoch {
            store.epoch = seen.epoch;
            store.contents = seen.contents.clone();
            store.lacks_2023_cas = seen.lacks_2023_cas;
            if kind == StoreKind::Variables {
                store.is_encrypted = seen.is_encrypted;
            }
        }
    }
}
