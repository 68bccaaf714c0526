//! Updates that are interrupted while their snapshot is being taken.

use scp_model::{
    ImageId, NodeId, Report,
    app::{InstanceKey, status::ReleasePhase, update::AppUpdatePhase},
    volume::snapshot::{SnapshotOwner, SnapshotReport},
};

use crate::{
    city::{ControlPlane, SHOP},
    failed_updates::{BROKEN, update},
    persistent::{FILES, make_persistent, wiki, with_share},
};

const FIRST: ImageId = ImageId::from_u128(101);
const SECOND: ImageId = ImageId::from_u128(102);

/// The instance of release 2 that is to get the data, and its node.
fn first_instance(city: &ControlPlane) -> Option<(InstanceKey, NodeId)> {
    let mut instances = city.status().instances.iter();
    let (epoch, instance) = instances.find(|(_, instance)| instance.release == 2 && instance.job.merges())?;
    Some((InstanceKey { app: SHOP, epoch: *epoch }, instance.node))
}

fn report(city: &mut ControlPlane, node: NodeId, id: ImageId, report: SnapshotReport) {
    city.town.report_from(node, vec![Report::Snapshot { volume: FILES, id, report }]);
}

/// Waits for that instance, and lets its node begin the snapshot.
fn begin(city: &mut ControlPlane, id: ImageId) -> (InstanceKey, NodeId) {
    city.run_until(|city| first_instance(city).is_some());
    let (key, node) = first_instance(city).expect("it is placed");
    report(city, node, id, SnapshotReport::Begin(SnapshotOwner::Release { app: SHOP, live: 1, next: 2 }));
    (key, node)
}

fn finish(city: &mut ControlPlane, node: NodeId, id: ImageId) {
    let share = &city.town.state.storage.volumes[&FILES];
    let taken =
        SnapshotReport::Taken { head: share.epoch, holders: share.replicas.keys().copied().collect() };
    report(city, node, id, taken);
}

fn lose(city: &mut ControlPlane, node: NodeId) {
    let name = city.town.node_name(node).to_owned();
    city.power_off(&name);
}

#[test]
fn the_old_release_serves_again_if_the_server_is_lost_during_the_snapshot() {
    let mut city = wiki();
    city.push(&[]);
    let (_, node) = begin(&mut city, FIRST);
    assert!(!update(&city).is_admitted);

    lose(&mut city, node);
    city.run(60);
    assert!(matches!(city.phase(2), ReleasePhase::Failed(_)));
    assert_eq!((city.status().update, city.status().live, city.serving().len()), (None, Some(1), 1));
    assert!(city.town.state.storage.volumes[&FILES].snapshots.is_empty());
}

#[test]
fn an_update_without_a_migration_takes_its_point_again_on_another_server() {
    let mut city = with_share(&["n1", "n2", "n3"]);
    city.create(make_persistent);
    city.push(BROKEN);
    let (_, lost) = begin(&mut city, FIRST);

    lose(&mut city, lost);
    city.run_until(|city| first_instance(city).is_some_and(|(_, node)| node != lost));
    assert!(!update(&city).is_admitted);
    let (_, node) = begin(&mut city, SECOND);
    finish(&mut city, node, SECOND);

    city.settle();
    assert_eq!((update(&city).phase, update(&city).snapshot), (AppUpdatePhase::Returning, SECOND));
}

#[test]
fn a_migration_that_is_cancelled_during_the_snapshot_never_starts() {
    let mut city = wiki();
    let before = city.app().template.clone();
    city.started.clear();
    city.push(&[]);
    let (_, node) = begin(&mut city, FIRST);

    city.change(|app| app.template = before);
    finish(&mut city, node, FIRST);
    city.run(60);
    assert_eq!((city.status().update, city.starts("release"), city.serving().len()), (None, 0, 1));
}

#[test]
fn the_data_is_kept_if_the_release_was_admitted_after_a_failed_snapshot() {
    let mut city = wiki();
    city.push(&[]);
    let (key, node) = begin(&mut city, FIRST);
    city.town.report_from(node, vec![Report::UpdateBegun(key)]);

    lose(&mut city, node);
    city.run(60);
    assert_eq!((update(&city).phase, city.serving().len()), (AppUpdatePhase::Kept, 0));
}

#[test]
fn a_late_attempt_does_not_replace_the_point_of_an_admitted_release() {
    let mut city = wiki();
    city.push(&[]);
    let (_, node) = begin(&mut city, FIRST);
    finish(&mut city, node, FIRST);

    begin(&mut city, SECOND);
    assert_eq!((update(&city).snapshot, update(&city).is_admitted), (FIRST, true));
}
