//! Tests that the trash is purged only for endangered live data, oldest first and only as needed, and that it leaves a drained node.
//! Each node has 100,000 MiB of disk and 4 GiB of memory.

mod town;

use std::collections::BTreeSet;

use scp_model::{
    Command, DiskId, Epoch, Kind, Rejection, Report, ResourceId, ResourceKey, Subject,
    command::{AddDisk, ChangeImage, ChangeResource, DrainNode, ImageChange, MoveToTrash, RemoveDisk},
    database::{Backup, Database, DatabaseStatus, Position},
    fact::{MemberFact, MemberRun},
    image::UPLOAD_LABEL,
    message,
    node::disk::DiskSeen,
    op::{Acks, Role},
    resource::{Spec, label::LabelValue, trash::RETENTION_S},
    volume::Volume,
};
use scp_scheduler::{explain_copies, purges_for_full_disks};
use town::{PROJECT, Town};

fn volume(size_mib: u64) -> Spec {
    Spec::Volume(Volume::new(size_mib, 1))
}

fn database(memory_mib: u64) -> Spec {
    Spec::Database(town::postgres(1, memory_mib))
}

fn create(town: &mut Town, number: u128, spec: Spec) -> ResourceKey {
    let key = ResourceKey { kind: spec.kind(), id: ResourceId::from_u128(number) };
    town.add(key.id, &format!("r{number}"), spec);
    settle(town);
    key
}

fn create_and_delete(town: &mut Town, number: u128, spec: Spec) -> ResourceKey {
    let key = create(town, number, spec);
    let is_placed = match key.kind {
        Kind::Volume => !town.state.storage.volumes[&key.id].replicas.is_empty(),
        _ => !town.state.storage.databases[&key.id].members.is_empty(),
    };
    assert!(is_placed, "{key} found no room");

    town.lead(Command::MoveToTrash(MoveToTrash::new(Subject::Resource(key)))).expect("it is unused");
    key
}

fn trash(town: &Town) -> Vec<u128> {
    town.state.trash_of(PROJECT).map(|entry| entry.id.0.as_u128()).collect()
}

/// Runs one scheduler round, and simulates the nodes' removals and the database members' role changes.
fn round(town: &mut Town) -> bool {
    town.pass_ms(1_000);
    let evictions: Vec<_> = town.state.evictions.values().copied().collect();
    let is_done = town.schedule(town.leader()) == 0 && evictions.is_empty();

    // Confirm removals one round late, so that a plan sees space that is still being freed.
    for it in evictions {
        town.report_from(it.node, vec![Report::UnitGone { unit: it.unit, epoch: Epoch(u64::MAX) }]);
    }

    for (database, status) in town.state.storage.databases.clone() {
        for (node, member) in &status.members {
            let run = match town.state.role_of(database, *node).expect("a member has a role") {
                Role::Primary { others: level, acks, confirmed, .. } => MemberRun::Serving {
                    settled: 1,
                    warning: None,
                    level,
                    // A primary reports the members whose acknowledgements it has stopped counting.
                    lost: if let Acks::AnyOf(counted) = acks {
                        &confirmed - &counted
                    } else {
                        BTreeSet::new()
                    },
                    backup: Backup::default(),
                },
                Role::Replica { .. } => MemberRun::Following(Position::default()),
                Role::Halted => MemberRun::Halted(Position::default()),
                Role::Dormant => continue,
            };

            // Read the revision again, because the previous member's report may have raised it.
            let revision = town.state.storage.databases[&database].revision;
            let (epoch, health) = (member.epoch, Default::default());
            let fact = MemberFact { database, epoch, generation: 1, revision, run, sequence: 0, health };
            town.report_from(*node, vec![Report::Member(fact)]);
        }
    }
    is_done
}

fn settle(town: &mut Town) {
    let mut quiet = 0;
    for _ in 0..100 {
        quiet = if round(town) { quiet + 1 } else { 0 };
        if quiet == 3 {
            return;
        }
    }

    panic!("the city does not come to rest");
}

#[test]
fn a_new_object_waits_for_the_trash() {
    let mut town = Town::with_postgres(&["n1"]);
    (1..=3).for_each(|number| _ = create_and_delete(&mut town, number, volume(30_000)));
    (4..=7).for_each(|number| _ = create_and_delete(&mut town, number, database(1500)));
    let waiting = create(&mut town, 8, volume(30_000));
    let too_large = create(&mut town, 9, volume(200_000));
    assert_eq!(trash(&town), [1, 2, 3, 4, 5, 6, 7]);

    let remedy = |key| explain_copies(&town.state, key).and_then(|it| it.remedy).expect("it has no node");
    assert!(remedy(waiting).contains("scpctl trash purge"));
    assert!(!remedy(too_large).contains("trash"));
}

#[test]
fn a_new_volume_takes_no_space_from_the_trash_for_its_further_replicas() {
    let mut town = Town::with_postgres(&["n1", "n2"]);
    create_and_delete(&mut town, 1, volume(60_000));
    let id = create(&mut town, 2, Spec::Volume(Volume::new(60_000, 2))).id;
    assert_eq!((town.state.storage.volumes[&id].replicas.len(), trash(&town)), (1, vec![1]));
}

#[test]
fn a_lost_replica_takes_space_from_the_trash() {
    let mut town = Town::with_postgres(&["n1", "n2", "n3"]);
    let id = create(&mut town, 1, Spec::Volume(Volume::new(60_000, 2))).id;
    (2..=3).for_each(|number| _ = create_and_delete(&mut town, number, volume(25_000)));
    let holders: Vec<_> = town.state.storage.volumes[&id].replicas.keys().copied().collect();
    let lost = holders.iter().find(|node| **node != town.leader()).expect("it has two replicas");
    let lost = town.node_name(*lost).to_owned();

    town.kill(&lost);
    town.pass_ms(u64::from(town.state.settings.rebuild_delay_s) * 1000);
    settle(&mut town);
    assert_eq!(trash(&town), [3], "the oldest goes, and no more than needed");
    assert!(town.state.storage.volumes[&id].replicas.keys().any(|node| !holders.contains(node)));
}

#[test]
fn a_volume_does_not_grow_into_the_trash() {
    let mut town = Town::of(&["n1"]);
    (1..=2).for_each(|number| _ = create_and_delete(&mut town, number, volume(30_000)));

    let id = create(&mut town, 3, volume(30_000)).id;
    let mut grow = |size_mib| {
        town.lead(Command::ChangeResource(Box::new(ChangeResource { id, basis: 1, spec: volume(size_mib) })))
    };
    assert!(matches!(grow(101_000), Err(Rejection::NoRoom { .. })));
    assert_eq!(grow(60_000), Err(message::trash_holds_space().limit_reached()));
}

#[test]
fn entries_go_when_they_expire_or_their_disk_is_full() {
    let mut town = Town::with_postgres(&["n1"]);
    (1..=3).for_each(|number| _ = create_and_delete(&mut town, number, volume(10)));

    let full = [(town.node("n1"), None)];
    for left in [&[2, 3], &[2, 3]] {
        for command in purges_for_full_disks(&town.state, &full, town.now) {
            town.lead(command).expect("it is in the trash");
        }
        assert_eq!(trash(&town), left, "the next one waits until the first is removed");
    }

    town.pass_ms(RETENTION_S * 1000 - 60_000);
    settle(&mut town);
    assert_eq!(trash(&town), [2, 3]);

    town.pass_ms(60_000);
    settle(&mut town);
    assert!(town.state.storage.volumes.is_empty());
}

#[test]
fn a_dormant_database_wakes_to_leave_a_drained_node_and_sleeps_again() {
    let mut town = Town::with_postgres(&["n1", "n2"]);
    let id = create_and_delete(&mut town, 1, database(512)).id;
    let status = |town: &Town| -> DatabaseStatus { town.state.storage.databases[&id].clone() };
    settle(&mut town);
    assert!(status(&town).is_dormant);

    let node = status(&town).primary.expect("it has a member");
    town.lead(Command::DrainNode(DrainNode { node, keeps_data: false })).expect("it is a node");
    settle(&mut town);
    town.pass_ms(120_000);
    settle(&mut town);

    let moved = status(&town);
    assert!(moved.is_dormant && moved.members.len() == 1 && !moved.members.contains_key(&node), "{moved:?}");
}

#[test]
fn a_database_that_cannot_move_does_not_keep_the_others_dormant() {
    let mut town = Town::with_postgres(&["n1"]);
    (1..=2).for_each(|number| _ = create_and_delete(&mut town, number, database(256)));

    // No member reports any more, so no primary is ever chosen.
    for id in [1, 2].map(ResourceId::from_u128) {
        let status = town.state.storage.databases.get_mut(&id).expect("it is in the trash");
        status.former = status.primary.take();
    }

    for (pause_ms, awake) in [(1_000, 1), (120_000, 1), (600_000, 2)] {
        town.pass_ms(pause_ms);
        town.schedule(town.leader());
        assert_eq!(town.state.storage.databases.values().filter(|it| !it.is_dormant).count(), awake);
    }
}

#[test]
fn members_leave_removed_disks_one_at_a_time_also_without_another_node() {
    let (names, disk) = (["n1", "n2", "n3"], DiskId::from_u128(1));
    let mut town = Town::with_postgres(&names);
    for name in names {
        let seen = DiskSeen { name: "ata-1".into(), size_mib: 20_000, fault: None };
        town.lead(Command::AddDisk(Box::new(AddDisk { node: town.node(name), disk, seen, san: None })))
            .expect("a disk");
    }

    let Spec::Database(spec) = database(256) else { unreachable!("it is a database") };
    let key = create(&mut town, 1, Spec::Database(Database { members: 3, ..spec }));
    let disks = |town: &Town| {
        town.state.storage.databases[&key.id].members.values().map(|it| it.disk).collect::<Vec<_>>()
    };
    assert_eq!(disks(&town), [Some(disk); 3]);

    for name in names {
        town.lead(Command::RemoveDisk(RemoveDisk { node: town.node(name), disk }))
            .expect("it has other members");
    }

    for _ in 0..100 {
        round(&mut town);
        assert!(disks(&town).len() >= 2, "{:?}", town.state.storage.databases[&key.id]);
    }
    assert_eq!(disks(&town), [None; 3]);
    assert!(names.iter().all(|name| town.state.promised_on(town.node(name), disk) == 0));
}

#[test]
fn the_only_replica_of_a_database_is_replaced_after_its_disk_has_failed() {
    let (mut town, disk) = (Town::with_postgres(&["n1", "n2"]), DiskId::from_u128(1));

    let seen = DiskSeen { name: "ata-1".into(), size_mib: 20_000, fault: None };
    for node in [town.node("n1"), town.node("n2")] {
        town.lead(Command::AddDisk(Box::new(AddDisk { node, disk, seen: seen.clone(), san: None }))).unwrap();
    }

    let key = create(&mut town, 1, Spec::Database(town::postgres(2, 256)));
    let replica = town.state.storage.databases[&key.id].confirmed().next().expect("it is in sync");
    let failed = DiskSeen { fault: Some("it is missing".into()), ..seen };
    town.report_from(replica, vec![Report::Disks([(disk, failed)].into())]);
    town.lead(Command::RemoveDisk(RemoveDisk { node: replica, disk })).expect("the primary has the data");
    settle(&mut town);

    let member = &town.state.storage.databases[&key.id].members[&replica];
    assert_eq!((member.disk, member.is_confirmed), (None, true));
}

#[test]
fn the_unused_disks_of_an_import_expire_a_day_after_its_last_upload() {
    let mut town = Town::of(&["n1"]);
    let left = |town: &mut Town, hours: u64| {
        town.pass_ms(hours * 3_600_000);
        town.schedule(town.leader());
        town.state.compute.images.values().map(|it| it.name.to_string()).collect::<Vec<_>>().join(" ")
    };

    let upload = |town: &mut Town, name: &str| {
        town.image(name, "n1");
        let (subject, value) =
            (Subject::Image(town.image_id(name)), LabelValue::try_from(UPLOAD_LABEL.1.to_owned()));
        town.state
            .tenancy
            .labels
            .insert(subject, std::sync::Arc::new([(town::name(UPLOAD_LABEL.0), value.unwrap())].into()));
    };

    town.image("import-0123456789abcdef", "n1");
    upload(&mut town, "used");
    town.create(&town::VmShape { image: "used", ..town::vm("web") });

    let lasting = left(&mut town, 0);
    upload(&mut town, "first");
    assert_eq!(left(&mut town, 23), format!("{lasting} first"));

    upload(&mut town, "second");
    assert_eq!(left(&mut town, 23), format!("{lasting} first second"));
    assert_eq!(left(&mut town, 1), lasting);
}

#[test]
fn an_image_that_expires_is_deleted_then_unless_it_is_protected() {
    let mut town = Town::of(&["n1"]);
    for (name, is_protected) in [("former", false), ("wanted", true)] {
        town.image(name, "n1");
        let changes =
            vec![ImageChange::ExpiresAt(town.now.plus_ms(60_000)), ImageChange::Protected(is_protected)];
        town.lead(Command::ChangeImage(ChangeImage { id: town.image_id(name), changes })).expect("it exists");
    }

    for (pause_ms, left) in [(59_000, [true, true]), (1_000, [false, true])] {
        town.pass_ms(pause_ms);
        town.schedule(town.leader());
        let exists = |name: &str| town.state.compute.images.values().any(|image| image.name.as_str() == name);
        assert_eq!(["former", "wanted"].map(exists), left);
    }
}
