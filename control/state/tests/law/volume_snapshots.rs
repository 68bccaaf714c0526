//! Snapshots in the replicas of a volume.

use scp_model::{
    Actor, Command, Epoch, ImageId, Kind, Name, ProjectId, Rejection, Report, ResourceId, ResourceKey,
    command::{ChangeResource, ImageChange, RegisterImage},
    fact::ReportBatch,
    image::{Pending, Visibility},
    resource::Spec,
    volume::{
        Volume,
        snapshot::{SnapshotOwner, SnapshotReport},
    },
};

use crate::{
    support::World,
    trash::{city, ok, refused},
};

const WEB: &str = "
    update-node a protocol=4
    update-node b protocol=4
    raise-level
    create-connected web replicas=2
    bind web a
    copy web b
    report a sync web level=b";

fn volume(world: &World) -> ResourceId {
    *world.state.storage.volumes.keys().next().expect("the city has a volume")
}

fn head(world: &World) -> Epoch {
    world.state.storage.volumes[&volume(world)].epoch
}

fn report(world: &mut World, report: SnapshotReport) {
    let reports = vec![Report::Snapshot { volume: volume(world), id: ImageId::from_u128(u128::MAX), report }];
    let node = world.node("a");
    world
        .apply(Command::Report(ReportBatch { node, reports }), Actor::Node(node))
        .0
        .expect("reports are accepted");
}

/// Takes the snapshot `monday` in the replica on node `a`.
fn take(world: &mut World, head: Epoch) -> Result<(), Rejection> {
    let node = world.node("a");
    report(world, SnapshotReport::Begin(SnapshotOwner::Unclaimed));
    report(world, SnapshotReport::Taken { head, holders: [node].into() });

    let register = RegisterImage {
        id: ImageId::from_u128(world.number("image", "monday")),
        project: ProjectId::from_u128(world.number("project", "default")),
        name: Name::new("monday").expect("a valid name"),
        visibility: Visibility::Private,
        pending: Pending::InReplicas,
        changes: vec![ImageChange::Snapshot { volume: volume(world), id: ImageId::from_u128(u128::MAX) }],
    };
    world.apply(Command::RegisterImage(Box::new(register)), Actor::Local(node)).0
}

fn with_snapshot() -> World {
    let mut world = city(WEB);
    let head = head(&world);
    take(&mut world, head).expect("the snapshot is accepted");
    world
}

fn revert(world: &mut World, image: &str) -> Result<(), Rejection> {
    let (id, node) = (volume(world), world.node("a"));
    let image = Some(ImageId::from_u128(world.number("image", image)));
    let spec = Spec::Volume(Volume {
        image,
        reverts: 1,
        ..*world.state.spec_of::<Volume>(id).expect("the volume exists")
    });
    let basis = world.state.resources[&ResourceKey { kind: Kind::Volume, id }].generation;
    world.apply(Command::ChangeResource(Box::new(ChangeResource { id, basis, spec })), Actor::Local(node)).0
}

#[test]
fn a_snapshot_under_a_replaced_head_does_not_count() {
    assert!(take(&mut city(WEB), Epoch(1)).is_err());
}

#[test]
fn from_level_5_on_a_project_whose_snapshots_crowd_a_disk_gets_no_further_one() {
    let mut world = with_snapshot();
    let project = ProjectId::from_u128(world.number("project", "default"));
    let check = |world: &mut World, saved_mib| {
        report(world, SnapshotReport::Sized { saved_mib });
        world.state.may_add_snapshot(project, volume(world))
    };
    assert_eq!(check(&mut world, 102_400), Ok(()));

    ok(&mut world, "update-node a protocol=5\n update-node b protocol=5\n raise-level");
    let refusal = check(&mut world, 102_400).unwrap_err().to_string();
    assert!(refusal.contains("take 102400 MiB of a disk of"), "{refusal}");
    assert_eq!(check(&mut world, 20_000), Ok(()), "the disk has room for them");
}

#[test]
fn a_revert_keeps_the_replicas_and_only_its_own_head_ends_it() {
    let mut world = with_snapshot();
    let (id, old) = (volume(&world), head(&world));
    assert!(revert(&mut world, "monday").is_err(), "the VM runs");
    ok(&mut world, "report a running web\n stop web\n report a stopped web");

    revert(&mut world, "monday").unwrap();
    ok(&mut world, "report a head-gone web\n instant monday web full");
    assert!(!world.state.is_reverting(id), "nothing was written");
    revert(&mut world, "monday").unwrap();
    ok(&mut world, "report a head-gone web\n instant monday web checked\n instant monday web full");
    report(&mut world, SnapshotReport::Reverted { head: old });
    assert!(world.state.is_reverting(id));
    let head = head(&world);
    report(&mut world, SnapshotReport::Reverted { head });
    assert!(!world.state.is_reverting(id) && world.state.dependent_image(id).is_some());
    assert_eq!(world.state.storage.volumes[&id].replicas.len(), 2);
}

#[test]
fn a_generation_id_changes_with_each_completed_revert() {
    let mut world = with_snapshot();
    let generation_id = |world: &World| {
        let vm = world.state.compute.vms.values().next().expect("the city has a VM");
        world.state.generation_id(vm)
    };
    assert_eq!(generation_id(&world), None);

    ok(&mut world, "update-node a protocol=5\n update-node b protocol=5\n raise-level");
    let first = generation_id(&world).expect("level 5 has IDs");
    ok(&mut world, "report a running web\n stop web\n report a stopped web");
    revert(&mut world, "monday").unwrap();
    ok(&mut world, "report a head-gone web\n instant monday web full");
    assert_eq!(generation_id(&world), Some(first), "a cancelled revert writes nothing");

    let mut seen = std::collections::BTreeSet::from([first]);
    for _ in 0..2 {
        ok(&mut world, "report a head-gone web");
        revert(&mut world, "monday").unwrap();
        ok(&mut world, "report a head-gone web\n instant monday web checked");
        let head = head(&world);
        report(&mut world, SnapshotReport::Reverted { head });
        assert!(seen.insert(generation_id(&world).unwrap()));
    }
}

#[test]
fn a_deleted_volume_stays_hidden_until_its_last_snapshot_is_deleted() {
    for deletion in ["trash vm web\n report a gone web\n purge vm web", "delete-vm web\n report a gone web"] {
        let mut world = with_snapshot();
        ok(&mut world, deletion);
        assert_eq!((world.state.trash().count(), world.state.storage.volumes.len()), (0, 1));
        refused(&mut world, "purge vm web", "");
        ok(&mut world, "delete-image monday");
        assert!(world.state.storage.volumes.is_empty());
    }
}

#[test]
fn another_image_is_written_over_replicas_with_snapshots() {
    let mut world = with_snapshot();
    let id = volume(&world);
    let base = world.state.base_image_of(id);
    ok(&mut world, "report a running web\n stop web\n report a stopped web\n create-image other");
    revert(&mut world, "other").unwrap();
    assert!(world.state.is_reverting(id));

    ok(&mut world, "report a head-gone web\n instant other web reverted");
    assert!(!world.state.is_reverting(id) && world.state.dependent_image(id).is_some());
    assert_eq!(world.state.base_image_of(id), base);
}

#[test]
fn a_deleted_snapshot_stays_until_a_new_volume_has_its_data() {
    let mut world = with_snapshot();
    let id = volume(&world);
    let size = world.state.spec_of::<Volume>(id).unwrap().size_mib;
    ok(
        &mut world,
        &format!("create volume heir size={size} image=monday\n copy heir b\n delete-image monday"),
    );

    let status = &world.state.storage.volumes[&id];
    assert_eq!(world.state.snapshot_copier(status, &status.snapshots[0]), None);

    ok(&mut world, "instant monday heir reverted");
    assert!(world.state.storage.volumes[&id].snapshots.is_empty());
}
