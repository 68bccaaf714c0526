//! Tests that the file-backed disk of a VM created at the first level becomes a volume with the same contents.

mod town;

use scp_model::{
    Command, Epoch, Level, NodeId, Report, ResourceId,
    command::{BindVm, EvacuateVm, SetVmPower},
    unit::sandbox::Power,
    vm::VmPhase,
    volume::{Contents, FileDisk},
};
use town::Town;

/// A city with a VM on `n1` that was created before the upgrade.
fn city() -> (Town, NodeId) {
    let mut town = Town::before_upgrade(&["n1", "n2"], Level::FIRST);
    town.image("cirros", "n1");
    town.create(&town::vm("web"));

    let (vm, node) = (town.vm_id("web"), town.node("n1"));
    bind(&mut town, node);
    seen(&mut town, VmPhase::Running);
    town.rise_to(Level::KNOWN);
    assert_eq!(town.state.root_of(vm), None, "it runs, and goes on as it is");

    (town, node)
}

fn bind(town: &mut Town, node: NodeId) {
    let bind = BindVm { vm: town.vm_id("web"), node, basis: town.vm("web").generation };
    town.lead(Command::BindVm(bind)).expect("there is room");
}

fn epoch(town: &Town) -> Epoch {
    town.vm("web").placement.expect("it is placed").epoch
}

fn seen(town: &mut Town, phase: VmPhase) {
    let (vm, epoch, observed_generation) = (town.vm_id("web"), epoch(town), town.vm("web").generation);
    town.report("n1", vec![Report::Vm { vm, epoch, observed_generation, phase, message: None, failures: 0 }]);
}

fn power(town: &mut Town, power: Power) {
    let vm = town.vm_id("web");
    town.lead(Command::SetVmPower(SetVmPower { vm, power })).expect("it is its owner's");
}

fn root(town: &Town) -> Option<ResourceId> {
    town.state.root_of(town.vm_id("web"))
}

#[test]
fn a_vm_that_starts_where_it_was_off_keeps_its_disk_as_a_volume_of_two_copies() {
    let (mut town, node) = city();
    let before = epoch(&town);
    power(&mut town, Power::Stopped);
    power(&mut town, Power::Running);
    assert_eq!(root(&town), None, "nobody has said that the guest is off: it may still write");
    power(&mut town, Power::Stopped);
    seen(&mut town, VmPhase::Stopped);
    power(&mut town, Power::Running);

    let volume = root(&town).expect("its disk is a volume");
    let status = &town.state.storage.volumes[&volume];
    let copy = status.replicas[&node];
    let file = FileDisk { vm: town.vm_id("web"), epoch: before, replica: copy.epoch };
    assert_eq!((status.began_as, copy.is_in_sync), (Some(file), true));
    assert!(status.contents != Contents::Untouched, "a second copy has to be resynced");
    assert_eq!(epoch(&town), before, "its files are found by this grant");
    assert!(town.state.compute.file_disks.is_empty());
    let plan = town.plan(node);
    let n2 = town.node("n2");
    let is_copy =
        |command: &Command| matches!(command, Command::AssignReplica(it) if it.node == n2 && it.wanted);
    assert!(plan.iter().any(is_copy), "{plan:?}");
}

#[test]
fn a_vm_that_begins_anew_elsewhere_has_a_volume_from_then_on() {
    let (mut town, node) = city();
    town.kill("n1");

    let evacuate = EvacuateVm { vm: town.vm_id("web"), epoch: epoch(&town) };
    town.lead(Command::EvacuateVm(evacuate)).expect("its server is down");

    let n2 = town.node("n2");
    bind(&mut town, n2);

    let status = &town.state.storage.volumes[&root(&town).expect("its disk is a volume")];
    assert!(status.began_as.is_none() && !status.replicas.contains_key(&node), "{status:?}");
}
