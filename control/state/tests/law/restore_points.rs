//! Tests that an application's release, files and databases are saved and recovered together.

use std::sync::Arc;

use scp_model::{
    Digest, Kind, ResourceKey, Subject, Timestamp,
    app::status::ReleasePhase,
    backup::target::{RecoveryChoice, RepositoryKey, RepositoryReport, SavedChain, SavedKind, SavedRelease},
};
use scp_state::{
    NewBeginning, State,
    backup_targets::{ChosenBackup, RecoverySource},
};

use crate::{
    backup_targets::{city, must, report, work},
    support::{
        World,
        backup_targets::{entry, nas, project},
        resources,
    },
};

const SHOP: &str = "app shop share=files database=shop";

fn repository(world: &mut World) -> RepositoryKey {
    RepositoryKey { target: nas(), project: Some(project(world, "default")) }
}

/// A city at level 5 that has saved release 1 of `shop`, and the instant of that backup.
fn saved_shop() -> (World, Timestamp) {
    let mut world = city();
    must(
        &mut world,
        &format!(
            "update-node a protocol=5\n raise-level\n report a engines\n report a runtimes\n upload v1\n upload v2
            create database shop members=1\n member shop a\n report a member shop serving full=yes
            create volume files share=yes\n copy files a\n serve-share files a\n create {SHOP}"
        ),
    );
    roll_out(&mut world, 1);
    must(&mut world, "target-run");
    work(&mut world);
    let key = repository(&mut world);
    let entries = world.state.backups.repositories[&key].catalog.values();
    let files = entries.map(|entry| &entry.backup).find(|backup| backup.item.kind == SavedKind::Share);
    let at = files.expect("the share is saved").at;
    (world, at)
}

fn roll_out(world: &mut World, release: u64) {
    must(world, &format!("place shop {release} web.0 a\n report a instance shop {release} web.0 healthy"));
    must(world, "promote shop\n wait ms=5000");
}

fn push(world: &mut World) {
    must(world, &format!("wait ms=60000\n change {SHOP} package=v2"));
    roll_out(world, 2);
}

/// Sends the database's log since `from`.
fn ship_log(world: &mut World, from: Timestamp) {
    let key = repository(world);
    let database = ResourceKey { kind: Kind::Database, id: resources::id(world, Kind::Database, "shop") };
    let mut entry = entry(world, Subject::Resource(database));
    entry.backup.chain = Some(SavedChain { started_at: from, from, position: 1 });
    report(world, &key, RepositoryReport::Saved { ticket: None, entry });
}

/// Rebuilds the city from `saved`, with the backups that the lost city has made.
fn rebuild(world: &mut World, mut saved: State) {
    let key = repository(world);
    let entries = world.state.backups.repositories[&key].catalog.values();
    let found = entries.map(|entry| (**entry).clone()).collect();

    let access = saved.backups.targets[&nas()].access.clone();
    saved.expect_recovery(&nas(), access, None).expect("the target exists");
    let node = world.node("fresh");
    let public_key = world.key("fresh");
    let beginning = NewBeginning { node, public_key, now: world.now(), ..crate::begin_again::beginning() };
    world.state = saved.begin_again(&beginning).expect("it is rebuilt");
    must(world, "target-reach");
    report(world, &key, RepositoryReport::Adopted(found));
    work(world);
}

fn chosen(world: &World, title: &str, choice: &RecoveryChoice) -> ChosenBackup {
    let mut plan = world.state.recovery_plan(choice).into_iter();
    let lost = plan.find(|lost| world.state.title(lost.subject) == title).expect("it is lost");
    let RecoverySource::Backup(backup) = lost.source else { panic!("{title} has no backup") };
    backup
}

/// The instant and the release to which the share and the database both return.
fn recovered(world: &World) -> (Timestamp, Option<u64>) {
    let [files, rows] =
        ["volume files", "database shop"].map(|title| chosen(world, title, &RecoveryChoice::default()));
    assert_eq!((files.at, &files.releases), (rows.at, &rows.releases));
    (files.at, files.releases.into_values().next().expect("the application uses them"))
}

#[test]
fn a_release_creates_a_restore_point() {
    let (mut world, first_at) = saved_shop();
    push(&mut world);
    assert_eq!(
        work(&mut world),
        [SavedKind::Share, SavedKind::Database, SavedKind::Project, SavedKind::City]
    );
    assert!(work(&mut world).is_empty());

    let saved = world.state.clone();
    rebuild(&mut world, saved);
    let (at, release) = recovered(&world);
    assert!(at > first_at);
    assert_eq!(release, Some(2));
}

#[test]
fn a_rollout_that_never_ends_delays_the_backup_of_the_files_by_an_hour() {
    let (mut world, _) = saved_shop();
    must(
        &mut world,
        &format!("wait ms=60000\n change {SHOP} package=v2\n place shop 2 web.0 a\n target-run"),
    );
    assert!(!work(&mut world).contains(&SavedKind::Share));

    must(&mut world, "wait ms=3600000");
    let saved = work(&mut world);
    assert!(saved.contains(&SavedKind::Share) && saved.contains(&SavedKind::City), "{saved:?}");
    assert!(work(&mut world).is_empty());
}

#[test]
fn files_are_not_saved_between_a_release_command_and_the_first_instance() {
    let (mut world, _) = saved_shop();
    must(
        &mut world,
        &format!(
            "wait ms=60000\n change {SHOP} package=v2 migrate=yes\n place shop 2 release a
            report a instance shop 2 release succeeded\n target-run"
        ),
    );
    assert!(!work(&mut world).contains(&SavedKind::Share));
}

#[test]
fn a_state_that_is_ahead_of_the_data_returns_to_the_release_of_the_data() {
    let (mut world, first_at) = saved_shop();
    push(&mut world);
    let saved = world.state.clone();
    rebuild(&mut world, saved);
    assert_eq!(recovered(&world), (first_at, Some(1)));

    // A repeated step changes nothing more.
    for step in ["start", "return shop", "return shop"] {
        must(&mut world, &format!("operation recovery {step} runner=fresh"));
    }
    let id = resources::id(&mut world, Kind::App, "shop");
    let app = world.state.app(id).expect("it exists");
    assert_eq!((app.status.live, app.status.next), (Some(3), None));
    assert_eq!(app.spec.template, app.status.releases[&1].template);
    assert_eq!(app.status.releases[&2].phase, ReleasePhase::Cancelled);
    assert_eq!(recovered(&world), (first_at, Some(1)));
}

#[test]
fn data_of_a_release_that_the_state_lacks_is_not_chosen() {
    let (mut world, first_at) = saved_shop();
    let saved = world.state.clone();
    push(&mut world);
    work(&mut world);
    ship_log(&mut world, first_at);

    rebuild(&mut world, saved);
    assert_eq!(recovered(&world), (first_at, Some(1)));
}

#[test]
fn the_latest_rows_are_a_choice_and_end_before_the_next_package() {
    let (mut world, first_at) = saved_shop();
    let saved = world.state.clone();
    push(&mut world);
    let id = resources::id(&mut world, Kind::App, "shop");
    let pushed_at = world.state.app(id).expect("it exists").status.releases[&2].created_at;
    ship_log(&mut world, first_at);

    rebuild(&mut world, saved);
    assert_eq!(recovered(&world), (first_at, Some(1)));

    let latest = RecoveryChoice { latest_databases: Some(true), ..RecoveryChoice::default() };
    let rows = chosen(&world, "database shop", &latest);
    assert!(rows.at < pushed_at && pushed_at.since_ms(rows.at) <= 1000, "{rows:?}");
    assert_eq!((rows.files_at, rows.releases[&id]), (Some(first_at), Some(1)));
    assert_eq!(chosen(&world, "volume files", &latest).at, first_at);

    world.state.expect_choice(&latest);
    assert_eq!(chosen(&world, "database shop", &RecoveryChoice::default()), rows);
}

#[test]
fn the_latest_rows_of_an_earlier_city_end_before_its_own_next_package() {
    let (mut world, first_at) = saved_shop();
    let saved = world.state.clone();
    push(&mut world);
    let app = resources::id(&mut world, Kind::App, "shop");
    let unknown = world.state.app(app).expect("it exists").status.releases[&2].clone();
    ship_log(&mut world, first_at);
    rebuild(&mut world, saved);

    // The only log of the next city begins with another release, so the choice falls back to the first city's.
    let id = resources::id(&mut world, Kind::Database, "shop");
    let mut later = entry(&world, Subject::Resource(ResourceKey { kind: Kind::Database, id }));
    let from = world.now().plus_ms(60_000);
    later.snapshot = Digest([0xee; 32]);
    later.backup.at = from.plus_ms(60_000);
    later.backup.chain = Some(SavedChain { started_at: from, from, position: 1 });
    let release = SavedRelease { created_at: from, live_at: Some(from), package: unknown.template.package };
    later.backup.releases.get_mut(&app).expect("the application uses it").push(release);

    let key = repository(&mut world);
    let catalog = &mut world.state.backups.repositories.get_mut(&key).expect("it exists").catalog;
    catalog.insert(later.snapshot, Arc::new(later));

    let latest = RecoveryChoice { latest_databases: Some(true), ..RecoveryChoice::default() };
    let rows = chosen(&world, "database shop", &latest);
    assert!(first_at < rows.at && rows.at < unknown.created_at, "{rows:?}");
}
