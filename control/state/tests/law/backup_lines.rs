//! Tests two cities that share a backup target.

use scp_model::{
    Timestamp,
    backup::target::{
        CatalogEntry, DAY_MS, HOUR_MS, RepositoryKey, RepositoryReport, RepositoryTask, SavedKind,
        TargetReport,
    },
};
use scp_state::{NewBeginning, State, backup_targets::RestoreQuery};

use crate::{
    backup_targets::{backups_of_scans, city, city_with_shop, find, must, nights, report, work},
    begin_again::beginning,
    support::{
        World,
        backup_targets::{nas, reported},
    },
};

/// Rebuilds the city, and ends its recovery.
fn rebuild(world: &mut World) {
    let access = world.state.backups.targets[&nas()].access.clone();
    world.state.expect_recovery(&nas(), access, None).expect("the target exists");
    let beginning = NewBeginning { now: world.now(), ..beginning() };
    world.state = world.state.begin_again(&beginning).expect("it is rebuilt");
    must(world, "target-reach\n target-recovered");
}

/// The same backup, as its city makes it again at another time.
fn repeated(entry: &CatalogEntry, id: u8, at: Timestamp) -> CatalogEntry {
    let mut entry = entry.clone();
    entry.snapshot.0 = [id; 32];
    entry.backup.at = at;
    entry
}

#[test]
fn a_rebuilt_city_only_reads_its_targets_until_the_original_is_declared_dead() {
    let mut world = city();
    nights(&mut world, 2);
    rebuild(&mut world);

    world.run(&format!("wait ms={}", 40 * DAY_MS));
    for key in world.state.repositories_of(&nas()) {
        assert_eq!(world.state.backup_tasks_due(&key, world.now()), [RepositoryTask::Index]);
    }
    assert!(work(&mut world).is_empty() && !world.state.may_write_to(&nas()));
    assert!(world.state.deletion_hold(&nas()).is_some() && find(&world, SavedKind::Volume, "scans").is_ok());
    for script in ["target-run", "target-undelete", "target-claim default"] {
        assert!(world.run(script).contains("take-over"), "{script}");
    }
    assert!(State::from_bytes(&world.state.to_bytes()).expect("it is read") == world.state);

    // The earlier listing has left the original's locks, so another one follows.
    must(&mut world, "target-take-over");
    assert!(world.state.is_inherited(&RepositoryKey { target: nas(), project: None }));
    assert_eq!(work(&mut world), [SavedKind::Project, SavedKind::City]);
}

#[test]
fn a_target_that_is_added_again_is_still_the_originals_and_a_new_one_is_not() {
    let mut world = city();
    rebuild(&mut world);

    must(&mut world, "target-remove\n target-add");
    assert!(!world.state.may_write_to(&nas()));
    must(&mut world, "target-remove\n target-add identity=second");
    assert!(world.state.may_write_to(&nas()));
}

#[test]
fn a_slow_clock_at_the_rebuild_hides_no_backup_of_the_original() {
    let mut world = city();
    let original = world.state.city.as_ref().expect("it is initialised").id;
    let access = world.state.backups.targets[&nas()].access.clone();
    world.state.expect_recovery(&nas(), access, None).expect("the target exists");
    let beginning = NewBeginning { now: world.now(), ..beginning() };
    world.state = world.state.begin_again(&beginning).expect("it is rebuilt");

    for (ahead_ms, is_own) in [(HOUR_MS, true), (2 * DAY_MS, false)] {
        let last_at = world.now().plus_ms(ahead_ms);
        let (command, actor) = reported(&world, TargetReport::OtherLines([(original, last_at)].into()));
        assert_eq!(world.apply(command, actor).0, Ok(()));
        assert_eq!(world.state.is_on_own_line(original, last_at.plus_ms(999)), is_own);
        assert_eq!(world.state.other_lines(&nas()).next().is_none(), is_own);
    }
}

#[test]
fn a_rehearsal_cannot_take_over() {
    let mut world = city();
    world.state.expect_rehearsal();
    rebuild(&mut world);
    assert!(world.run("target-take-over").contains("rehearsal"));
}

#[test]
fn nothing_expires_while_another_city_writes_to_the_target() {
    let mut world = city();
    must(&mut world, "update-node a protocol=5\n raise-level");
    nights(&mut world, 6);
    let retained = backups_of_scans(&world);

    must(&mut world, "target-other-line");
    nights(&mut world, 2);
    assert_eq!(backups_of_scans(&world), retained + 2);

    must(&mut world, "target-take-over");
    nights(&mut world, 1);
    assert_eq!(backups_of_scans(&world), retained);

    // The other city was only switched off.
    must(&mut world, "wait ms=1000\n target-other-line");
    assert!(world.state.deletion_hold(&nas()).is_some());
}

#[test]
fn no_restore_uses_what_the_original_wrote_after_the_rebuild_and_it_does_not_expire() {
    let mut world = city_with_shop();
    work(&mut world);
    let point = find(&world, SavedKind::App, "shop").expect("it is saved");
    let key = point.repository.clone();
    let saved: Vec<CatalogEntry> = point.entries().into_iter().cloned().collect();
    rebuild(&mut world);
    must(&mut world, &format!("wait ms={HOUR_MS}\n target-take-over"));

    let now = world.now();
    let later: Vec<_> = saved.iter().zip(0xe0..).map(|(entry, id)| repeated(entry, id, now)).collect();
    report(&mut world, &key, RepositoryReport::Adopted(later.clone()));

    let projects = [key.project.expect("it is a project's")];
    for to in [None, Some(now)] {
        let query = RestoreQuery { kind: SavedKind::App, name: "shop", projects: &projects, to, from: None };
        let point = world.state.restore_point(&query).expect("the earlier point remains");
        assert_eq!((point.entry, point.settings), (&saved[1], Some(&saved[2])));
        assert_eq!(point.at, saved[1].backup.at);
    }

    nights(&mut world, 8);
    let catalog = &world.state.backups.repositories[&key].catalog;
    assert!(later.iter().all(|entry| catalog.contains_key(&entry.snapshot)));
}
