//! Tests that replicas leave removed or persistently failing disks, and that a lack of capacity is explained.

mod town;

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    Command, DiskId, Epoch, Kind, ProjectId, Rejection, Report, ResourceId, ResourceKey, Resources,
    app::settings::AppSupport,
    command::{AddDisk, ChangeResource, DrainNode, RemoveDisk},
    health::impact::Departure,
    node::disk::DiskSeen,
    resource::Spec,
    volume::{Contents, Share, Volume, VolumeStatus},
};
use scp_scheduler::{REBUILD_MS, explain, explain_copies};
use town::Town;

const DATA: ResourceId = ResourceId::from_u128(7);
const FIRST: DiskId = DiskId::from_u128(1);
const SECOND: DiskId = DiskId::from_u128(2);

fn seen(size_mib: u64, fault: Option<&str>) -> DiskSeen {
    DiskSeen { name: "ata-1".into(), size_mib, fault: fault.map(Into::into) }
}

/// A city whose servers each have an added disk, and a written volume with two replicas.
fn city(names: &[&str]) -> Town {
    let mut town = Town::of(names);
    for name in names {
        let add = AddDisk { node: town.node(name), disk: FIRST, seen: seen(200_000, None), san: None };
        town.lead(Command::AddDisk(Box::new(add))).expect("a disk");
    }
    town.add(DATA, "data", Spec::Volume(Volume::new(1000, 2)));
    settle(&mut town);

    // Mark the volume as written, so that new replicas need a resync.
    town.state.storage.volumes.get_mut(&DATA).expect("it is there").contents = Contents::Equal;
    town
}

fn status(town: &Town) -> &VolumeStatus {
    &town.state.storage.volumes[&DATA]
}

/// Maps each server's name to the disk that holds its replica.
fn copies(town: &Town) -> BTreeMap<String, Option<DiskId>> {
    let replicas = status(town).replicas.iter();
    replicas.map(|(node, replica)| (town.node_name(*node).to_owned(), replica.disk)).collect()
}

/// Runs one scheduler round. Resyncs and removals complete immediately.
fn round(town: &mut Town) -> bool {
    town.pass_ms(1_000);
    let is_done = town.schedule(town.leader()) == 0;
    let evictions: Vec<_> = town.state.evictions.values().copied().collect();
    for it in evictions {
        town.report_from(it.node, vec![Report::UnitGone { unit: it.unit, epoch: Epoch(u64::MAX) }]);
    }

    let status = status(town).clone();
    if let Some(head) = status.head {
        let level = status.replicas.keys().copied().collect();
        let (revision, lost) = (status.revision, BTreeSet::new());
        let sync = Report::VolumeSync { volume: DATA, epoch: head.epoch, revision, lost, level };
        town.report_from(head.node, vec![sync]);
    }

    is_done && town.state.evictions.is_empty()
}

fn settle(town: &mut Town) {
    assert!((0..50).any(|_| round(town)), "the city does not come to rest: {:?}", status(town));
}

fn remove(town: &mut Town, name: &str, disk: DiskId) -> Result<(), Rejection> {
    let node = town.node(name);
    town.lead(Command::RemoveDisk(RemoveDisk { node, disk }))
}

#[test]
fn new_copies_are_on_added_disks_and_go_elsewhere_before_one_is_removed() {
    let mut town = city(&["n1", "n2", "n3"]);
    let before = copies(&town);
    assert!(before.len() == 2 && before.values().all(|disk| *disk == Some(FIRST)), "{before:?}");

    let name = before.keys().next().expect("there are two").clone();
    remove(&mut town, &name, FIRST).expect("there is room elsewhere");

    for _ in 0..50 {
        round(&mut town);
        assert!(status(&town).in_sync().count() >= 2, "one is made before one goes: {:?}", status(&town));
    }

    let after = copies(&town);
    assert!(after.len() == 2 && !after.contains_key(&name), "{after:?}");
    assert_eq!(town.state.promised_on(town.node(&name), FIRST), 0);
}

#[test]
fn where_there_is_no_other_server_copies_move_to_another_disk_of_theirs() {
    let mut town = city(&["n1", "n2"]);
    add_second_disk(&mut town, "n1");
    remove(&mut town, "n1", FIRST).expect("n2 has another copy");
    settle(&mut town);
    assert_eq!(copies(&town), [("n1".into(), Some(SECOND)), ("n2".into(), Some(FIRST))].into());
    assert_eq!(status(&town).in_sync().count(), 2);
}

fn add_second_disk(town: &mut Town, name: &str) {
    let add = AddDisk { node: town.node(name), disk: SECOND, seen: seen(100_000, None), san: None };
    town.lead(Command::AddDisk(Box::new(add))).expect("another disk");
}

#[test]
fn a_replica_stays_on_its_removed_disk_while_the_other_one_is_unreachable_or_damaged() {
    let faults: [fn(&mut Town); 3] = [
        |town| town.kill("n1"),
        |town| town.report("n1", vec![Report::Disks([(FIRST, seen(200_000, Some("it is missing")))].into())]),
        |town| {
            let n1 = town.node("n1");
            let replicas = &mut town.state.storage.volumes.get_mut(&DATA).unwrap().replicas;
            replicas.get_mut(&n1).unwrap().storage.damaged_blocks = 1;
        },
    ];

    for (number, fault) in faults.into_iter().enumerate() {
        let mut town = city(&["n1", "n2"]);
        assert_eq!(town.leader(), town.node("n2"), "a killed leader would mark itself up");
        add_second_disk(&mut town, "n2");
        fault(&mut town);
        remove(&mut town, "n2", FIRST).expect("n1 has another copy");
        for _ in 0..10 {
            round(&mut town);
            assert_eq!(copies(&town).get("n2"), Some(&Some(FIRST)), "fault {number}");
        }
    }
}

#[test]
fn replicas_move_in_turn_if_both_disks_are_removed() {
    let mut town = city(&["n1", "n2"]);
    for name in ["n1", "n2"] {
        add_second_disk(&mut town, name);
        remove(&mut town, name, FIRST).expect("there is another copy");
    }

    for _ in 0..50 {
        round(&mut town);
        assert!(status(&town).in_sync().count() >= 1, "{:?}", status(&town));
    }
    assert_eq!(copies(&town), [("n1".into(), Some(SECOND)), ("n2".into(), Some(SECOND))].into());
}

#[test]
fn copies_on_a_missing_disk_are_made_anew_when_that_lasts() {
    let mut town = city(&["n1", "n2"]);
    let missing = BTreeMap::from([(FIRST, seen(200_000, Some("it is missing")))]);
    town.report("n1", vec![Report::Disks(missing.clone())]);

    let n2 = town.node("n2");
    assert!(town.state.openable(status(&town)).eq([n2]), "what is on it cannot be read");

    settle(&mut town);
    assert_eq!(copies(&town)["n1"], Some(FIRST), "it may be back soon");

    town.pass_ms(REBUILD_MS);
    settle(&mut town);
    assert_eq!(copies(&town)["n1"], None, "it is on the system disk, as there is no other");

    // The only current replica stays, even if its disk is missing.
    town.report("n2", vec![Report::Disks(missing)]);

    let n1 = town.node("n1");
    let replicas = &mut town.state.storage.volumes.get_mut(&DATA).expect("it is there").replicas;
    replicas.get_mut(&n1).expect("it is there").is_in_sync = false;

    let refused = remove(&mut town, "n2", FIRST);
    assert!(matches!(refused, Err(Rejection::DiskNeeded { is_faulty: true, .. })), "{refused:?}");
}

#[test]
fn a_volume_gets_more_copies_and_fewer_as_its_owner_says() {
    let mut town = city(&["n1", "n2", "n3"]);
    for replicas in [3, 1, 2] {
        let (resource, volume) = town.state.each::<Volume>().next().expect("it is there");
        let change = ChangeResource {
            id: DATA,
            basis: resource.generation,
            spec: Spec::Volume(Volume { replicas, ..*volume }),
        };
        town.lead(Command::ChangeResource(Box::new(change))).expect("there is room");
        settle(&mut town);
        assert_eq!([copies(&town).len(), status(&town).in_sync().count()], [usize::from(replicas); 2]);
    }
}

#[test]
fn a_copy_that_cannot_be_replaced_is_explained_and_the_remedy_helps() {
    let explain = |town: &Town| {
        explain_copies(&town.state, ResourceKey { kind: Kind::Volume, id: DATA }).expect("a volume")
    };
    let mut town = city(&["n1", "n2"]);
    assert_eq!(explain(&town).remedy, None);

    town.lead(Command::DrainNode(DrainNode { node: town.node("n2"), keeps_data: false })).expect("it drains");
    settle(&mut town);

    let stuck = explain(&town);
    assert!(stuck.summary.contains("n2 (which is draining)"), "{stuck:?}");
    assert!(stuck.remedy.is_some_and(|it| it.starts_with("Add a node with 1000 MiB of disk")));

    town.join(&town::node("n3"));
    assert!(explain(&town).summary.ends_with("feasible: 1."));

    settle(&mut town);
    assert!(copies(&town).keys().eq(["n1", "n3"]));
    assert!(explain(&town).summary.ends_with("2 of 2 copies."));

    let (state, n3) = (town.state.clone(), town.node("n3"));
    let replicas = &mut town.state.storage.volumes.get_mut(&DATA).expect("a volume").replicas;
    replicas.get_mut(&n3).expect("a replica").is_in_sync = false;

    let stale = explain(&town).summary;
    assert!(stale.contains("n3 (which is not in sync)") && stale.ends_with("1 of 2 copies."), "{stale}");

    town.state = state;
    town.kill("n3");
    assert!(explain(&town).remedy.is_some_and(|it| it.starts_with("Bring n3 back")));
}

#[test]
fn a_remedy_names_no_vm_of_another_project() {
    let mut town = city(&["n1"]);
    town.image("cirros", "n1");

    let resources = Resources { vcpus: 1, memory_mib: 2500, disk_mib: 1000 };
    for name in ["first", "second"] {
        town.create(&town::VmShape { resources, ..town::vm(name) });
        settle(&mut town);
    }

    let remedy = |town: &Town| explain(&town.state, town.vm_id("second"), town.now).and_then(|it| it.remedy);
    assert!(remedy(&town).is_some_and(|it| it.contains("vm delete first")));

    let mut foreign = town.vm("first").clone();
    std::sync::Arc::make_mut(&mut foreign.spec).project = ProjectId::from_u128(2);
    town.state.compute.vms.insert(foreign.id, foreign);
    assert!(remedy(&town).is_some_and(|it| it.starts_with("Add a node")));
}

fn put_on_san(town: &mut Town, name: &str, san: &str) {
    let add =
        AddDisk { node: town.node(name), disk: FIRST, seen: seen(200_000, None), san: Some(town::name(san)) };
    town.lead(Command::AddDisk(Box::new(add))).expect("a known disk");
}

fn set_replicas(town: &mut Town, replicas: u8) {
    let (resource, volume) = town.state.each::<Volume>().next().expect("it is there");
    let change = ChangeResource {
        id: DATA,
        basis: resource.generation,
        spec: Spec::Volume(Volume { replicas, ..*volume }),
    };
    town.lead(Command::ChangeResource(Box::new(change))).expect("there is room");
    settle(town);
}

#[test]
fn replicas_on_one_san_are_one_failure_domain() {
    let mut town = city(&["n1", "n2", "n3"]);
    let first: Vec<String> = copies(&town).into_keys().collect();
    first.iter().for_each(|name| put_on_san(&mut town, name, "netapp"));
    assert_eq!(town.state.on_one_san().count(), 1);

    // Do what the warning about replicas on one SAN advises: add a third replica, then return to two. The
    // replica that is removed must be one of the two on the SAN.
    set_replicas(&mut town, 3);
    set_replicas(&mut town, 2);
    assert_eq!(town.state.on_one_san().count(), 0);
    assert_eq!(copies(&town).keys().filter(|name| first.contains(name)).count(), 1);
}

#[test]
fn a_replica_goes_to_a_node_with_room_outside_the_san_of_the_first() {
    for apart in ["n1", "n2", "n3"] {
        let mut town = city(&["n1", "n2", "n3"]);
        set_replicas(&mut town, 1);

        for name in ["n1", "n2", "n3"] {
            put_on_san(&mut town, name, if name == apart { "dell" } else { "netapp" });
        }

        // Grow the volume so that it no longer fits on a system disk.
        let (resource, volume) = town.state.each::<Volume>().next().expect("it is there");
        let spec = Spec::Volume(Volume { size_mib: 150_000, ..*volume });
        let change = ChangeResource { id: DATA, basis: resource.generation, spec };
        town.lead(Command::ChangeResource(Box::new(change))).expect("there is room");
        set_replicas(&mut town, 2);
        assert!(copies(&town).len() == 2 && copies(&town).contains_key(apart), "{:?}", copies(&town));
    }
}

#[test]
fn a_share_leaves_a_server_that_cannot_start_it_unless_none_can() {
    let (mut town, id) = (city(&["n1", "n2"]), ResourceId::from_u128(8));

    let support = |unserved| {
        vec![Report::AppSupport(AppSupport { serves_shares: true, unserved, ..Default::default() })]
    };
    for name in ["n1", "n2"] {
        town.report(name, support([].into()));
    }

    let share = Some(Share::default());
    town.add(id, "files", Spec::Volume(Volume { share, ..Volume::new(1000, 2) }));

    let [first, second, third] = [(); 3].map(|()| {
        settle(&mut town);
        let server = town.state.server_of(id).expect("it has a server");
        town.report_from(server, support([id].into()));
        server
    });
    assert!(first != second && second == third);
}

#[test]
fn a_share_blocks_a_drain_until_another_node_can_serve_it() {
    let (mut town, id) = (city(&["n1", "n2"]), ResourceId::from_u128(8));

    let support = || vec![Report::AppSupport(AppSupport { serves_shares: true, ..Default::default() })];
    town.report("n1", support());

    let share = Some(Share::default());
    town.add(id, "files", Spec::Volume(Volume { share, ..Volume::new(1000, 2) }));
    settle(&mut town);

    let staying = town.impact("n1", Departure::Drain).staying;
    assert!(matches!(&staying[..], [it] if it.why.contains("NFS server")), "{staying:?}");

    town.report("n2", support());
    assert!(town.impact("n1", Departure::Drain).staying.is_empty());
}
