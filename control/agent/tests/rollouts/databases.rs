//! Updates of an application that has a database.

use std::sync::Arc;

use scp_model::{
    Command, OperationId, Report, ResourceId, Subject,
    app::{Binding, status::ReleasePhase},
    database::{BACKUP_FAULT, Database, DatabaseStatus, Engine, LOG_NOT_ARCHIVED},
    operation::{ChangeOperation, OperationChange, OperationKind, Work, Workflow},
    resource::Spec,
};

use crate::{
    city::{ControlPlane, KEY, SHOP},
    town::{self, PROJECT, Town},
};

pub const LEDGER: ResourceId = ResourceId::from_u128(11);

/// The live application `shop` with a migration, whose database has no backup yet.
pub fn with_ledger() -> ControlPlane {
    let mut city = ControlPlane::of_town(Town::with_postgres(&["n1", "n2", "n3"]));
    let database = town::postgres(1, 512);
    city.add(LEDGER, "ledger", Spec::Database(database));

    let binding = Binding {
        database: LEDGER,
        user: town::name("shop"),
        password: "secret".into(),
        schema: town::name("shop"),
        accepts_any_login: false,
        scheme: None,
        former_hosts: Vec::new(),
        logins: None,
    };
    city.create(|app| {
        app.template.program.release_command = Some("true".into());
        app.template.databases = [(Engine::Postgres, binding)].into();
    });
    city
}

pub fn ledger(city: &mut ControlPlane) -> &mut DatabaseStatus {
    city.town.state.storage.databases.get_mut(&LEDGER).expect("it has a status")
}

fn awaited(city: &ControlPlane) -> Option<ResourceId> {
    let state = &city.town.state;
    state.awaited_backup(state.app(SHOP).expect("it exists"), city.town.now)
}

#[test]
fn the_old_release_serves_until_its_database_has_a_full_backup() {
    let mut city = with_ledger();
    city.push(&[]);
    city.run(60);
    assert_eq!((awaited(&city), city.starts("release"), city.fewest), (Some(LEDGER), 1, 2));

    let now = city.town.now;
    ledger(&mut city).backup.full_at = now;
    city.run(60);
    assert_eq!((awaited(&city), city.status().live), (None, Some(2)));
}

#[test]
fn the_wait_for_a_backup_is_bounded() {
    let mut city = with_ledger();
    city.push(&[]);
    city.run(4 * 60);
    assert_eq!(city.status().live, Some(1));
    city.run(2 * 60);
    assert_eq!(city.status().live, Some(2));
}

#[test]
fn an_update_does_not_wait_for_backups_that_fail() {
    let mut city = with_ledger();
    // These agents find no engine and report that, so the database has no member yet.
    city.town.report("n1", vec![Report::Engines([(Engine::Postgres, "15".into())].into())]);
    city.schedule();
    city.push(&[]);
    assert_eq!(awaited(&city), Some(LEDGER));

    let status = ledger(&mut city);
    let primary = status.members.get_mut(&status.primary.expect("it has a primary")).expect("a member");
    primary.message = Some(format!("{BACKUP_FAULT}: the disk is full"));
    assert_eq!(awaited(&city), None);
}

/// Like [`with_ledger`], but the database has a full backup.
fn with_saved_ledger() -> ControlPlane {
    let mut city = with_ledger();
    let now = city.town.now;
    ledger(&mut city).backup.full_at = now;
    city
}

/// Sets the fault of the ledger's backups. It gets a member first if it has none.
fn report_backups(city: &mut ControlPlane, fault: Option<&str>) {
    city.town.report("n1", vec![Report::Engines([(Engine::Postgres, "15".into())].into())]);
    city.schedule();

    let status = ledger(city);
    let primary = status.members.get_mut(&status.primary.expect("it has a primary")).expect("a member");
    primary.message = fault.map(|fault| format!("{BACKUP_FAULT}: {fault}: the disk is full"));
}

#[test]
fn an_update_fails_before_the_old_release_stops_if_the_log_is_not_archived() {
    for mut city in [with_ledger(), with_saved_ledger()] {
        report_backups(&mut city, Some(LOG_NOT_ARCHIVED));
        city.push(&[]);
        city.run(60);

        let ReleasePhase::Failed(why) = city.phase(2) else { panic!("it is {:?}", city.phase(2)) };
        assert!(why.contains("its log is not archived: the disk is full"), "{why}");
        assert!(why.contains(&format!("scpctl db show {LEDGER}")), "{why}");
        assert_eq!((city.status().update, city.starts("release"), city.fewest), (None, 1, 2));
    }
}

#[test]
fn an_update_outwaits_a_brief_fault_of_the_archive_and_ignores_other_faults() {
    let mut city = with_saved_ledger();
    report_backups(&mut city, Some(LOG_NOT_ARCHIVED));
    city.push(&[]);
    city.run(30);
    assert_eq!((city.status().next, city.starts("release"), city.fewest), (Some(2), 1, 2));

    report_backups(&mut city, Some("some files are on one server only"));
    city.run(60);
    assert_eq!(city.status().live, Some(2));
}

#[test]
fn a_rollback_needs_no_archived_log() {
    let mut city = with_saved_ledger();
    let first = city.app().template.package;
    city.push(&[]);
    city.run(60);

    report_backups(&mut city, Some(LOG_NOT_ARCHIVED));
    city.change(|app| app.template.package = first);
    city.run(60);
    assert_eq!(city.status().live, Some(3));
}

#[test]
fn a_changed_variable_waits_for_no_backup() {
    let mut city = with_ledger();
    city.change(|app| app.template.env = [("A".into(), "b".into())].into());
    city.run(60);
    assert_eq!(city.status().live, Some(2));
}

#[test]
fn a_rehearsal_waits_for_no_backup_and_its_build_reaches_no_database() {
    let mut city = with_ledger();
    let id = OperationId::from_u128(5);
    let subject = Subject::Resource(KEY);
    let work = Work::Workflow(Workflow {
        kind: OperationKind::RehearsedPush,
        project: Some(PROJECT),
        subject,
        name: town::name("original"),
        lock: None,
        parameters: "{}".into(),
        files: Vec::new(),
        wait_s: 0,
        target: None,
    });
    let change = OperationChange::Start { work, runner: city.town.node("n1") };
    city.ask(Command::ChangeOperation(Box::new(ChangeOperation { id, subject, change })));

    city.change(|app| app.template.program.needs_build = true);
    city.push(&[]);
    let operation = city.town.state.operations.running.get_mut(&id).expect("it has started");
    Arc::make_mut(operation).created.push(subject);
    city.run(60);
    assert_eq!(city.starts("release"), 2);

    let addresses = &city.town.state.spec_of::<Database>(LEDGER).expect("it exists").addresses;
    let build = city.started.iter().find(|order| order.label == "build").expect("it was built");
    assert!(!addresses.is_empty() && build.barred_addresses.iter().eq(addresses));
}
