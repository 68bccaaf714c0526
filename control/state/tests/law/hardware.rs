//! A VM's hardware, its CD, and its UEFI variables and TPM state.

use std::sync::Arc;

use scp_model::{
    Actor, Command, Epoch, Proposal, Report, RequestId, VmId,
    command::ControlVm,
    fact::ReportBatch,
    vm::{
        Vm,
        control::VmAction,
        hardware::{FirmwareStore, FirmwareStores, StoreContents, StoreKind},
    },
};

use crate::{
    support::World,
    trash::{city, ok, refused},
};

const WEB: &str = "
    create-connected web replicas=2
    hardware web tpm=on
    bind web a
    copy web b
    report a sync web level=b
    report a running web";

fn web(world: &mut World) -> Vm {
    let id = VmId::from_u128(world.number("vm", "web"));
    world.state.compute.vms[&id].clone()
}

/// Builds a TPM store with these contents, for the VM's current placement.
fn written(world: &mut World, contents: &[u8]) -> FirmwareStore {
    let vm = web(world);
    let epoch = vm.placement.map_or(Epoch(0), |placement| placement.epoch);
    FirmwareStore { epoch, contents: StoreContents(Arc::new(contents.to_vec())), ..vm.control.stores.tpm }
}

fn report(world: &mut World, node: &str, store: FirmwareStore) -> (Actor, Command) {
    let (node, vm) = (world.node(node), web(world).id);
    let reports = vec![Report::Firmware { vm, kind: StoreKind::Tpm, store }];
    (Actor::Node(node), Command::Report(ReportBatch { node, reports }))
}

/// Reports `store` from `node`, and returns the TPM contents that the state then holds.
fn after(world: &mut World, node: &str, store: FirmwareStore) -> Vec<u8> {
    let (actor, command) = report(world, node, store);
    assert_eq!(world.apply(command, actor).0, Ok(()));
    web(world).control.stores.tpm.contents.0.to_vec()
}

#[test]
fn only_the_latest_placement_of_a_vm_changes_its_tpm_state() {
    let world = &mut city(WEB);
    let [first, at_shutdown, late] = [b"1", b"2", b"3"].map(|contents| written(world, contents));
    assert_eq!(after(world, "b", first.clone()), b"");
    assert_eq!(after(world, "a", first), b"1");
    ok(world, "drain a\n evacuate web");
    assert_eq!(after(world, "a", at_shutdown), b"2");

    ok(world, "report a gone web\n bind web b");
    assert_eq!(after(world, "a", late), b"2");
}

#[test]
fn a_tpm_is_replaced_only_while_its_guest_is_off_and_its_old_state_never_returns() {
    let world = &mut city(WEB);
    let old = written(world, b"old");
    assert_eq!(after(world, "a", old.clone()), b"old");
    refused(world, "hardware web tpm=off", "scpctl vm stop web");
    ok(world, "stop web\n report a stopped web\n hardware web tpm=off\n hardware web tpm=on");
    assert_eq!(after(world, "a", old), b"");
}

#[test]
fn the_trash_keeps_a_tpms_state_and_no_cd() {
    let world = &mut city(WEB);
    let store = written(world, b"keys");
    after(world, "a", store);
    ok(world, "create-image rescue iso=yes\n hardware web cd=rescue");
    refused(world, "hardware web cd=debian", "no ISO image");
    refused(world, "delete-image rescue", "1 VM");
    ok(world, "trash vm web\n report a gone web\n delete-image rescue\n restore vm web");
    assert_eq!(*web(world).control.stores.tpm.contents.0, b"keys");
}

#[test]
fn the_audit_log_holds_no_tpm_state() {
    let world = &mut city(WEB);
    let store = written(world, &[0xa7; 60]);
    let (actor, command) = report(world, "a", store);
    let proposal = Proposal { request: RequestId::from_u128(u128::MAX), actor, time: world.now(), command };
    let applied = world.state.apply(world.state.index + 1, &proposal);
    let kept = applied.audit.and_then(|audited| audited.redacted).expect("the command has a secret");
    assert!(!kept.windows(8).any(|bytes| bytes == [0xa7; 8]));
}

#[test]
fn a_tpm_is_restored_only_while_its_guest_is_off_and_a_late_report_does_not_undo_that() {
    let world = &mut city(WEB);
    let late = written(world, b"late");
    let stores = FirmwareStores { tpm: written(world, b"saved"), ..Default::default() };
    let restore = ControlVm { vm: web(world).id, action: VmAction::RestoreFirmware(Box::new(stores)) };
    let (restore, root) = (Command::ControlVm(Box::new(restore)), Actor::Local(world.node("a")));
    ok(world, "update-node a protocol=4\n update-node b protocol=4\n raise-level");
    assert!(world.apply(restore.clone(), root).0.is_err());

    ok(world, "stop web\n report a stopped web");
    assert_eq!(world.apply(restore, root).0, Ok(()));
    assert_eq!(after(world, "a", late), b"saved");
}

#[test]
fn a_generation_id_follows_a_vm_to_another_server_and_changes_with_a_rebuild() {
    let world = &mut city(WEB);
    ok(world, "update-node a protocol=4\n update-node b protocol=4\n raise-level");
    ok(world, "update-node a protocol=5\n update-node b protocol=5\n raise-level");
    let generation_id = |world: &mut World| {
        let vm = web(world);
        world.state.generation_id(&vm).expect("level 5 has IDs")
    };

    let first = generation_id(world);
    ok(world, "drain a\n evacuate web\n report a gone web\n bind web b");
    assert_eq!(generation_id(world), first);

    ok(world, "report b running web\n control web rebuild debian");
    assert_ne!(generation_id(world), first);
}

/// A city at level 5 whose VM `web` boots from the existing volume `system`, and has written to its TPM.
fn booted_from(volume: &str) -> World {
    let levels = "update-node a protocol=4\n update-node b protocol=4\n raise-level
        update-node a protocol=5\n update-node b protocol=5\n raise-level";
    let mut world = city(levels);
    ok(&mut world, "create volume system size=2048 image=debian replicas=1");
    ok(&mut world, &format!("create-connected web boot={volume}\n hardware web tpm=on"));
    ok(&mut world, "bind web a\n report a running web");

    let store = written(&mut world, b"keys");
    assert_eq!(after(&mut world, "a", store), b"keys");
    world
}

#[test]
fn a_vm_whose_boot_volume_is_deleted_with_it_returns_from_the_trash() {
    let world = &mut booted_from("system!");
    let id = web(world).id;
    let root = world.state.boot_volume_of(id);

    ok(world, "trash vm web\n report a gone web\n restore vm web");

    let restored = web(world);
    assert_eq!(*restored.control.stores.tpm.contents.0, b"keys");
    assert_eq!(world.state.boot_volume_of(restored.id), root);
}

#[test]
fn a_boot_volume_passes_its_tpm_on_to_the_next_vm_that_has_one() {
    let world = &mut booted_from("system");
    let key = web(world).key_name();

    ok(world, "trash vm web\n report a gone web");
    ok(world, "create-connected rescue boot=system\n trash vm rescue");
    ok(world, "create-connected heir boot=system\n hardware heir tpm=on");

    let id = VmId::from_u128(world.number("vm", "heir"));
    let heir = &world.state.compute.vms[&id];
    assert_eq!(*heir.control.stores.tpm.contents.0, b"keys");
    assert_eq!(heir.key_name(), key);

    ok(world, "hardware heir tpm=off\n hardware heir tpm=on");
    let heir = &world.state.compute.vms[&id];
    assert!(heir.control.stores.tpm.contents.0.is_empty() && heir.key_name() != key);
}
