//! Tests the decisions about backup targets, with a worker that only executes them.

use scp_model::{
    Kind, Timestamp,
    backup::target::{
        DAY_MS, HOUR_MS, RecoveryChoice, RepositoryKey, RepositoryReport, RepositoryTask, SavedChain,
        SavedKind, TargetProtection, TargetReport,
    },
};
use scp_state::{
    State,
    backup_targets::{RecoverySource, RestorePoint, RestoreQuery, Unresolved},
};

use crate::support::{
    World,
    backup_targets::{entry, nas, reported, volume},
    resources,
};

#[track_caller]
pub fn must(world: &mut World, script: &str) {
    let output = world.run(script);
    assert!(!output.contains("rejected"), "{output}");
}

/// A city with a volume, and a backup target with a retention of three days.
pub fn city() -> World {
    let mut world = World::new();
    must(&mut world, "wait ms=900000000\n init protocol=4\n raise-level\n recovery-key x\n deal 1 holders=a");
    must(&mut world, "create volume scans\n copy scans a\n target-add");
    world
}

/// Like `city`, plus an application with a share and a database.
pub fn city_with_shop() -> World {
    let mut world = city();
    must(
        &mut world,
        "report a engines\n report a runtimes\n upload v1\n create database shop members=1\n member shop a
        report a member shop serving full=yes\n create volume files share=yes\n copy files a
        create app shop share=files database=shop\n target-run",
    );
    world
}

pub fn report(world: &mut World, key: &RepositoryKey, report: RepositoryReport) {
    let (command, actor) = reported(world, TargetReport::Repository(key.project, report));
    assert_eq!(world.apply(command, actor), (Ok(()), Vec::new()));
}

/// Runs all due backup work, and returns the kinds of item that were saved. Each database backup covers one hour.
pub fn work(world: &mut World) -> Vec<SavedKind> {
    let mut saved = Vec::new();
    for key in world.state.repositories_of(&nas()) {
        for due in world.state.backups_due_in(&key, world.now()) {
            report(world, &key, RepositoryReport::Claim);
            let mut entry = entry(world, due.item);
            let (kind, from) = (entry.backup.item.kind, Timestamp(world.now().0 - HOUR_MS));
            entry.backup.chain =
                (kind == SavedKind::Database).then_some(SavedChain { started_at: from, from, position: 0 });
            report(world, &key, RepositoryReport::Saved { ticket: Some(due.ticket), entry });
            saved.push(kind);
        }

        report(world, &key, RepositoryReport::Maintained { task: RepositoryTask::Index, failure: None });
        let expiring = world.state.expiring_backups(&key, world.now());
        if !expiring.is_empty() {
            report(world, &key, RepositoryReport::Expired(expiring.clone()));
            report(world, &key, RepositoryReport::Gone(expiring));
        }
    }
    saved
}

pub fn nights(world: &mut World, count: usize) {
    for _ in 0..count {
        world.run(&format!("wait ms={DAY_MS}"));
        work(world);
    }
}

pub fn find<'a>(world: &'a World, kind: SavedKind, name: &str) -> Result<RestorePoint<'a>, Unresolved<'a>> {
    let projects: Vec<_> = world.state.tenancy.projects.keys().copied().collect();
    world.state.restore_point(&RestoreQuery { kind, name, projects: &projects, to: None, from: None })
}

pub fn backups_of_scans(world: &World) -> usize {
    let entries = world.state.backups.repositories.values().flat_map(|it| it.catalog.values());
    entries.filter(|it| it.backup.item.name.as_str() == "scans").count()
}

#[test]
fn an_application_keeps_the_chain_and_the_settings_of_its_files() {
    use SavedKind::{App, City, Database, Project, Share, Volume};

    let mut world = city_with_shop();
    let own = RepositoryKey { target: nas(), project: None };
    assert!(world.state.backups_due_in(&own, world.now()).is_empty(), "the city is the last");
    assert_eq!(work(&mut world), [Share, Database, Volume, Project, City]);
    assert!(work(&mut world).is_empty());

    must(&mut world, "delete app shop");
    nights(&mut world, 3);

    let point = find(&world, App, "shop").expect("a deleted application is found");
    assert_eq!(
        point.entries().iter().map(|it| it.backup.item.kind).collect::<Vec<_>>(),
        [Database, Share, Project]
    );
    assert!(point.entries().iter().all(|it| it.backup.at.since_ms(point.at) < HOUR_MS));
    assert!(State::from_bytes(&world.state.to_bytes()).expect("it is read") == world.state);
}

#[test]
fn a_claim_keeps_other_servers_from_all_schedules_of_its_folder() {
    let mut world = World::new();
    must(
        &mut world,
        "init
        token t1
        admit b token=t1
        update-node a protocol=2
        update-node b protocol=2
        raise-level
        create volume archive
        copy archive a
        create backup_schedule nightly volume=archive
        create backup_schedule other volume=archive",
    );

    let nodes = [world.node("a"), world.node("b")];
    let tomorrow = world.state.time.plus_ms(24 * 3_600_000);
    let runs = |world: &World| nodes.map(|node| world.state.schedules_to_run(node, tomorrow).count());
    assert_eq!(runs(&world), [2, 2]);

    must(&mut world, "change backup_schedule nightly volume=archive run=a");
    assert_eq!(runs(&world), [2, 0]);
}

#[test]
fn each_scheduled_run_lists_the_repository() {
    let mut world = city();
    must(&mut world, "target-add every=3600");
    work(&mut world);
    let key = RepositoryKey { target: nas(), project: None };
    let is_listing_due =
        |world: &World| world.state.backup_tasks_due(&key, world.now()).contains(&RepositoryTask::Index);
    assert!(!is_listing_due(&world));

    world.run(&format!("wait ms={HOUR_MS}"));
    assert!(is_listing_due(&world));
    work(&mut world);
    assert!(!is_listing_due(&world));
}

#[test]
fn a_new_package_is_saved_before_the_city_and_its_last_copy_stays_while_it_is_lost() {
    let mut world = city();
    nights(&mut world, 1);
    must(&mut world, "report a runtimes\n upload v1\n create app shop");
    assert_eq!(work(&mut world), [SavedKind::Project, SavedKind::City]);

    let saved = find(&world, SavedKind::Project, "default").expect("it is saved");
    let (key, snapshot) = (saved.repository.clone(), saved.entry.snapshot);
    let beginning = scp_state::NewBeginning { now: world.now(), ..crate::begin_again::beginning() };
    world.state = world.state.begin_again(&beginning).expect("it is rebuilt");
    must(&mut world, "target-take-over\n target-reach");
    nights(&mut world, 8);
    assert!(world.state.backups.repositories[&key].catalog.contains_key(&snapshot));
}

#[test]
fn retention_starts_at_a_deletion_and_neither_a_pause_nor_damage_shortens_it() {
    let mut world = city();
    nights(&mut world, 6);
    must(&mut world, &format!("delete volume scans\n wait ms={}", 400 * DAY_MS));
    nights(&mut world, 3);
    assert_eq!(backups_of_scans(&world), 4);

    must(&mut world, "target-damage default why=pack");
    nights(&mut world, 3);
    assert_eq!(backups_of_scans(&world), 4);

    must(&mut world, "target-damage default");
    work(&mut world);
    assert_eq!(backups_of_scans(&world), 0);
}

#[test]
fn the_backups_of_a_lost_volume_stay_after_its_deletion_until_they_are_forgotten() {
    let mut world = city();
    nights(&mut world, 2);

    let access = world.state.backups.targets[&nas()].access.clone();
    world.state.expect_recovery(&nas(), access, None).expect("the target exists");

    let beginning = scp_state::NewBeginning { now: world.now(), ..crate::begin_again::beginning() };
    world.state = world.state.begin_again(&beginning).expect("it is rebuilt");
    must(&mut world, &format!("wait ms={}\n target-take-over\n target-reach", 40 * DAY_MS));
    assert!(work(&mut world).is_empty(), "the recovery is pending");

    must(&mut world, "target-recovered");
    assert_eq!(work(&mut world), [SavedKind::Project, SavedKind::City]);

    let scans = volume(&mut world, "scans");
    assert!(world.state.skipped_by_backups(&nas(), world.now()).contains(&scans));

    must(&mut world, "delete volume scans");
    nights(&mut world, 8);

    let point = find(&world, SavedKind::Volume, "scans").expect("the backup stays");
    assert!(point.settings.is_some_and(|it| it.backup.at.since_ms(point.at) < HOUR_MS));
    assert_eq!(backups_of_scans(&world), 2);

    must(&mut world, "target-forget scans");
    assert_eq!(find(&world, SavedKind::Volume, "scans"), Err(Unresolved::NoBackup));
}

#[test]
fn a_recovery_waits_for_the_listing_and_returns_a_database_to_the_instant_of_its_files() {
    let mut world = city_with_shop();
    work(&mut world);
    let files_at = find(&world, SavedKind::Share, "files").expect("it is saved").at;
    let saved = find(&world, SavedKind::Database, "shop").expect("it is saved");
    let (key, mut shipped) = (saved.repository.clone(), saved.entry.clone());
    (shipped.snapshot.0, shipped.backup.at) = ([0xee; 32], files_at.plus_ms(HOUR_MS));
    must(&mut world, &format!("create volume blank\n wait ms={DAY_MS}"));

    // Recover from a state without the old servers, as it is saved to a backup target that excludes a project.
    let node = world.state.find_node("a").expect("the city has this node").id;
    let mut state = world.state.without_projects(&[], node).expect("it is consistent");
    let access = state.backups.targets[&nas()].access.clone();
    state.expect_recovery(&nas(), access, None).expect("the target exists");
    let beginning = scp_state::NewBeginning { now: world.now(), ..crate::begin_again::beginning() };
    world.state = state.begin_again(&beginning).expect("it is rebuilt");
    let source = |world: &World, title: &str| {
        let mut plan = world.state.recovery_plan(&RecoveryChoice::default()).into_iter();
        plan.find(|it| world.state.title(it.subject) == title).expect("it is lost").source
    };
    assert_eq!(source(&world, "volume blank"), RecoverySource::Unlisted(key.clone()));
    assert!(world.state.is_inherited(&key) && world.state.servers_awaited() == 1);

    must(&mut world, "target-reach");
    report(&mut world, &key, RepositoryReport::Adopted(vec![shipped]));
    work(&mut world);
    assert!(matches!(source(&world, "volume blank"), RecoverySource::Empty(_)));
    let RecoverySource::Backup(chosen) = source(&world, "database shop") else { panic!("no backup") };
    assert_eq!((chosen.at, chosen.later), (files_at, Some(files_at.plus_ms(HOUR_MS))));
    let RecoverySource::Backup(chosen) = source(&world, "volume files") else { panic!("no backup") };
    assert_eq!((chosen.at, chosen.later), (files_at, None));
}

#[test]
fn a_broken_backup_is_not_offered_and_is_given_up_a_week_later_if_it_has_a_successor() {
    let mut world = city();
    nights(&mut world, 2);

    let newest = find(&world, SavedKind::Volume, "scans").expect("it has backups");
    let (key, broken) = (newest.repository.clone(), newest.entry.snapshot);
    must(&mut world, "target-damage default why=pack");
    report(&mut world, &key, RepositoryReport::Broken(vec![broken]));
    assert!(find(&world, SavedKind::Volume, "scans").is_ok_and(|it| it.entry.snapshot != broken));
    assert!(world.state.expiring_backups(&key, world.now().plus_ms(8 * DAY_MS)).is_empty());
    assert!(work(&mut world).contains(&SavedKind::Volume), "a new backup is due immediately");

    nights(&mut world, 6);
    assert_eq!(backups_of_scans(&world), 9);
    nights(&mut world, 1);

    let repository = &world.state.backups.repositories[&key];
    assert!(!repository.knows(&broken) && repository.status.broken.is_empty());
    assert_eq!(backups_of_scans(&world), 9);
}

#[test]
fn an_undelete_stays_due_and_holds_expiry_until_the_files_are_revived() {
    let mut world = city();
    nights(&mut world, 1);
    assert!(world.run("target-undelete").contains("does not retain"));

    let (command, actor) =
        reported(&world, TargetReport::Protection(TargetProtection::Locked { lock_s: 60 }));
    assert_eq!(world.apply(command, actor).0, Ok(()));

    let saved = find(&world, SavedKind::Volume, "scans").expect("it is saved");
    let (key, entry) = (saved.repository.clone(), saved.entry.clone());
    report(&mut world, &key, RepositoryReport::Gone(vec![entry.snapshot]));
    must(&mut world, "target-undelete");

    // Report an index task that started before the undelete was requested. It must not count as the
    // maintenance that the undelete needs.
    report(&mut world, &key, RepositoryReport::Maintained { task: RepositoryTask::Index, failure: None });
    assert!(world.state.awaits_maintenance(&key, world.now()) && !world.state.may_expire(&key));

    report(&mut world, &key, RepositoryReport::Revived);
    assert!(world.state.awaits_maintenance(&key, world.now()) && !world.state.awaits_revival(&key));

    report(&mut world, &key, RepositoryReport::Adopted(vec![entry]));
    assert_eq!(backups_of_scans(&world), 1);
}

#[test]
fn at_level_4_after_a_new_recovery_code_an_old_target_gets_only_one_more_state() {
    let mut world = city();
    nights(&mut world, 1);
    must(&mut world, "recovery-key y replaces=x\n deal 2 holders=a code=y");
    assert_eq!(work(&mut world), [SavedKind::City]);

    world.run(&format!("wait ms={DAY_MS}"));
    assert!(work(&mut world).is_empty() && find(&world, SavedKind::Volume, "scans").is_ok());
    assert!(world.run("target-run").contains("have stopped"));
    assert_eq!(world.state.deletion_hold(&nas()), None);

    must(&mut world, "target-add old-key=yes");
    assert!(work(&mut world).contains(&SavedKind::Volume));

    must(&mut world, "recovery-key z replaces=y\n deal 3 holders=a code=z former=2");
    assert!(world.run("target-claim default").contains("have stopped"));
    must(&mut world, "target-remove\n target-add");

    for key in world.state.repositories_of(&nas()) {
        assert_eq!(world.state.backup_tasks_due(&key, world.now()), [RepositoryTask::Index]);
    }
    must(&mut world, "target-remove\n target-add rotation=3");
    assert!(work(&mut world).contains(&SavedKind::Volume));
}

#[test]
fn after_a_new_recovery_code_backups_continue_in_a_new_directory_and_the_old_ones_expire() {
    let mut world = city();
    must(&mut world, "update-node a protocol=5\n raise-level");
    nights(&mut world, 2);

    must(&mut world, "recovery-key y replaces=x\n deal 2 holders=a code=y");
    assert_eq!(work(&mut world), [SavedKind::City]);
    assert!(work(&mut world).is_empty());
    assert_eq!(find(&world, SavedKind::Volume, "scans").map(|point| point.entry.directory), Ok(None));

    // The second replacement falls into a run, which does not delay the state.
    must(&mut world, "target-run\n recovery-key z replaces=y\n deal 3 holders=a code=z former=2");
    let city = RepositoryKey { target: nas(), project: None };
    assert_eq!(world.state.backups_due_in(&city, world.now()).len(), 1);
    assert_eq!(work(&mut world), [SavedKind::Volume, SavedKind::Project, SavedKind::City]);
    let newest = find(&world, SavedKind::Volume, "scans").expect("it is saved").entry.directory;
    assert_eq!(newest.map(|directory| directory.rotation), Some(3));
    assert_eq!(world.state.key_directories(&nas()).len(), 3);
    assert!(State::from_bytes(&world.state.to_bytes()).expect("it is read") == world.state);

    nights(&mut world, 3);
    assert!(world.state.has_backups_with_old_key(&nas()));
    nights(&mut world, 1);
    assert!(!world.state.has_backups_with_old_key(&nas()));
}

#[test]
fn a_target_that_level_4_left_with_an_old_key_gets_a_new_one_at_level_5() {
    for choice in ["", "target-add old-key=yes"] {
        let mut world = city();
        nights(&mut world, 1);
        must(&mut world, &format!("recovery-key y replaces=x\n deal 2 holders=a code=y\n {choice}"));
        nights(&mut world, 1);
        assert_eq!(world.state.sending_directory(&nas()), None);

        must(&mut world, "update-node a protocol=5\n raise-level");
        assert_eq!(world.state.run_hold(&nas(), world.now()), None);
        assert!(work(&mut world).contains(&SavedKind::City));
        nights(&mut world, 1);
        assert!(find(&world, SavedKind::Volume, "scans").is_ok_and(|point| point.entry.directory.is_some()));
    }
}

#[test]
fn a_rotation_changes_only_the_keys_of_later_objects() {
    let mut world = city();
    must(
        &mut world,
        "create volume first encrypted=yes\n recovery-key y replaces=x\n deal 2 holders=a code=y
        create volume second encrypted=yes\n deal 3 holders=a code=y former=2
        recovery-key z replaces=y\n deal 4 holders=a code=z former=2\n create volume third encrypted=yes",
    );
    assert!(world.run("deal 5 holders=a code=z former=4").contains("lacks a secret"));

    let ids = ["first", "second", "third", "scans"].map(|it| resources::id(&mut world, Kind::Volume, it));
    assert_eq!(ids.map(|it| world.state.keys.rotation_of(it)), [0, 2, 4, 4]);
    assert!(State::from_bytes(&world.state.to_bytes()).expect("it is read") == world.state);
}

#[test]
fn a_rotation_also_marks_the_folder_of_a_deleted_schedule() {
    let (mut world, folder) = (city(), scp_model::Digest([8; 32]));
    must(
        &mut world,
        "create backup_schedule nightly volume=scans wrapped=yes\n delete backup_schedule nightly",
    );
    assert!(!world.state.keys.is_old_folder(folder));
    assert!(State::from_bytes(&world.state.to_bytes()).expect("it is read") == world.state);

    must(&mut world, "recovery-key y replaces=x\n deal 2 holders=a code=y");
    assert!(world.state.keys.is_old_folder(folder));
}
