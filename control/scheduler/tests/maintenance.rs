//! Evacuation holds, maintenance, rebuild limits and memory overhead.

mod town;

use scp_model::{
    Command, Epoch, Report, ResourceId, Resources,
    command::{DrainNode, HoldEvacuation, MarkNodeUp, SettingsChange},
    node::Compute,
    resource::Spec,
    volume::Contents,
};
use scp_scheduler::explain;
use town::{NodeShape, Town, VmShape};

const MINUTE_MS: u64 = 60_000;

fn city(names: &[&str]) -> Town {
    let mut town = Town::of(names);
    town.image("cirros", names[0]);
    town
}

/// Advances the time by `ms`, then applies a few scheduler rounds.
fn run_after(town: &mut Town, ms: u64) {
    town.pass_ms(ms);
    for _ in 0..4 {
        let me = town.state.nodes_up().next().expect("a node is up").id;
        town.schedule(me);
    }
}

fn configure(town: &mut Town, change: SettingsChange) {
    town.lead(Command::ChangeSettings(change)).expect("the settings are valid");
}

/// Three nodes, of which n1 has the VM `web` and is down.
fn with_lost_vm() -> Town {
    let mut town = city(&["n1"]);
    town.create(&town::vm("web"));
    run_after(&mut town, 0);
    ["n2", "n3"].iter().for_each(|name| town.join(&town::node(name)));
    town.kill("n1");
    town
}

fn is_on_n1(town: &Town) -> bool {
    town.vm("web").node() == Some(town.node("n1"))
}

#[test]
fn each_hold_keeps_a_vm_in_place_until_it_expires_and_is_explained() {
    let (lost, none) = (with_lost_vm(), SettingsChange::default());
    let holds = [
        (Command::HoldEvacuation(HoldEvacuation { node: lost.node("n1"), duration_ms: MINUTE_MS }), "quorum"),
        (Command::ChangeSettings(SettingsChange { evacuation_delay_s: Some(60), ..none.clone() }), "delay"),
        (Command::ChangeSettings(SettingsChange { maintenance_s: Some(60), ..none }), "maintenance"),
    ];

    for (command, reason) in holds {
        let mut town = lost.clone();
        town.lead(command).expect("the hold is valid");
        run_after(&mut town, MINUTE_MS - 1_000);
        let summary = explain(&town.state, town.vm_id("web"), town.now).expect("the VM exists").summary;
        assert!(is_on_n1(&town) && summary.contains("another 1 s") && summary.contains(reason), "{summary}");
        run_after(&mut town, 1_000);
        assert!(!is_on_n1(&town), "{reason}");
    }
}

#[test]
fn a_node_that_returned_and_then_crashes_is_evacuated_immediately() {
    let mut town = with_lost_vm();
    let node = town.node("n1");
    town.lead(Command::HoldEvacuation(HoldEvacuation { node, duration_ms: MINUTE_MS })).expect("n1 is down");
    town.lead(Command::MarkNodeUp(MarkNodeUp { node })).expect("n1 is down");
    town.kill("n1");
    run_after(&mut town, 0);
    assert!(!is_on_n1(&town));
}

/// Eight volumes with data on n1 and n2, and an empty n3.
fn with_volumes(replicas: u8) -> Town {
    let mut town = city(&["n1", "n2"]);
    for number in 0..8 {
        let volume = serde_json::json!({ "size_mib": 1000, "replicas": replicas, "is_root": false });
        let spec = Spec::Volume(serde_json::from_value(volume).expect("the other fields have defaults"));
        let id = ResourceId::from_u128(number);
        town.add(id, &format!("data-{number}"), spec);
        run_after(&mut town, 0);
        town.state.storage.volumes.get_mut(&id).expect("the volume exists").contents = Contents::Equal;
    }

    town.join(&town::node("n3"));
    run_after(&mut town, 60 * MINUTE_MS);
    town
}

fn rebuilds(town: &Town) -> usize {
    town.state
        .storage
        .volumes
        .values()
        .flat_map(|it| it.replicas.values())
        .filter(|it| !it.is_in_sync)
        .count()
}

fn finish_rebuilds(town: &mut Town) {
    for (volume, status) in town.state.storage.volumes.clone() {
        let Some(head) = status.head else { continue };
        let (level, lost) = (status.replicas.keys().copied().collect(), Default::default());
        let synced = Report::VolumeSync { volume, epoch: head.epoch, revision: status.revision, lost, level };
        let gone = Report::UnitGone { unit: scp_model::Unit::Head(volume), epoch: Epoch(u64::MAX) };
        town.report_from(head.node, vec![synced, gone]);
    }
}

#[test]
fn a_restart_starts_no_rebuild_unless_the_server_stays_away() {
    let mut town = with_volumes(2);
    town.lead(Command::DrainNode(DrainNode { node: town.node("n1"), keeps_data: true })).expect("n1 exists");
    run_after(&mut town, MINUTE_MS);
    town.kill("n1");
    run_after(&mut town, 29 * MINUTE_MS);
    assert_eq!(rebuilds(&town), 0);

    run_after(&mut town, MINUTE_MS);
    assert!(rebuilds(&town) > 0);
}

#[test]
fn a_single_replica_leaves_before_a_restart() {
    let mut town = with_volumes(1);
    town.lead(Command::DrainNode(DrainNode { node: town.node("n1"), keeps_data: true })).expect("n1 exists");
    run_after(&mut town, 0);
    assert!(rebuilds(&town) > 0);
}

#[test]
fn maintenance_postpones_rebuilds_until_it_expires() {
    let mut town = with_volumes(2);
    configure(&mut town, SettingsChange { maintenance_s: Some(7200), ..Default::default() });
    town.lead(Command::DrainNode(DrainNode { node: town.node("n1"), keeps_data: false })).expect("n1 exists");
    run_after(&mut town, 0);
    town.kill("n1");
    run_after(&mut town, 119 * MINUTE_MS);
    assert_eq!(rebuilds(&town), 0);

    run_after(&mut town, MINUTE_MS);
    assert!(rebuilds(&town) > 0);
}

#[test]
fn a_server_rebuilds_three_volumes_at_a_time_and_stuck_ones_do_not_block_the_rest() {
    let mut town = with_volumes(2);
    configure(&mut town, SettingsChange { rebuild_delay_s: Some(0), ..Default::default() });
    town.kill("n1");

    let mut stuck = town.clone();
    for expected in [3, 3, 2, 0] {
        run_after(&mut town, 1_000);
        assert_eq!(rebuilds(&town), expected);
        finish_rebuilds(&mut town);
    }

    for expected in [3, 6, 8] {
        run_after(&mut stuck, 15 * MINUTE_MS);
        assert_eq!(rebuilds(&stuck), expected);
    }
}

#[test]
fn placement_counts_the_memory_overhead_of_each_vm() {
    let mut town = city(&["n1"]);
    let resources = Resources { vcpus: 1, memory_mib: 512, disk_mib: 1000 };
    for number in 0..8 {
        town.create(&VmShape { resources, ..town::vm(&format!("vm-{number}")) });
        run_after(&mut town, 0);
    }
    assert_eq!(town.state.vms_on(town.node("n1")).count(), 4096 / (512 + 128));
}

#[test]
fn vms_prefer_a_node_with_kvm() {
    let mut town = city(&["n1", "n2"]);
    town.join(&NodeShape { compute: Compute::Kvm, ..town::node("n3") });
    ["a", "b", "c"].iter().for_each(|name| town.create(&town::vm(name)));
    run_after(&mut town, 0);
    assert_eq!(town.state.vms_on(town.node("n3")).count(), 3);
}
