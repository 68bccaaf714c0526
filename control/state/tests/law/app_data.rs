//! An application's shares and databases after the application, or one of them, is deleted.

use scp_model::{Kind, ResourceId, ResourceKey, app::LastApp};

use crate::{
    support::World,
    trash::{self, ok, refused},
};

const HR: &str = "
    report a runtimes
    upload v1
    create database staff members=1
    create volume files share=private
    create app hr database=staff persistent=files staff=clerks min=1 max=1";

fn city(level: u16) -> World {
    let mut world = trash::city("");
    for level in 4..=level {
        ok(
            &mut world,
            &format!("update-node a protocol={level}\n update-node b protocol={level}\n raise-level"),
        );
    }

    ok(&mut world, &if level < 5 { HR.replace("private", "yes") } else { HR.to_owned() });
    world
}

fn id(world: &World, kind: Kind, name: &str) -> ResourceId {
    world.state.resources_of(kind).find(|it| it.name.as_str() == name).expect("it exists").id
}

fn last_apps(world: &World) -> [Option<LastApp>; 2] {
    [(Kind::Database, "staff"), (Kind::Volume, "files")].map(|(kind, name)| {
        world.state.last_app_of(&world.state.resources[&ResourceKey { kind, id: id(world, kind, name) }])
    })
}

#[test]
fn an_access_rule_stays_with_the_data() {
    let departures =
        [(4, "trash app hr"), (5, "trash app hr"), (5, "delete app hr"), (5, "change app hr min=1 max=1")];
    for (level, departure) in departures {
        let mut world = city(level);
        ok(&mut world, departure);
        for last_app in last_apps(&world) {
            let last_app = last_app.expect("the data has been used");
            assert!(last_app.name.as_str() == "hr" && !last_app.access.is_public(), "{departure}");
        }
    }
}

#[test]
fn an_application_returns_without_a_database_that_is_deleted_for_good() {
    let mut world = city(5);
    ok(&mut world, "trash app hr\n trash database staff");
    refused(&mut world, "restore app hr", "is in the trash too");

    ok(&mut world, "purge database staff\n restore app hr");
    let app = world.state.app(id(&world, Kind::App, "hr")).expect("it is restored");
    assert!(app.active_templates().all(|template| template.databases.is_empty()));

    let mut world = city(4);
    ok(&mut world, "trash app hr\n delete database staff");
    refused(&mut world, "restore app hr", "is deleted");
}

#[test]
fn an_application_returns_with_an_empty_share_if_its_own_is_deleted_for_good() {
    let mut world = city(5);
    ok(&mut world, "trash app hr\n trash volume files");
    refused(&mut world, "restore app hr", "is in the trash too");

    ok(&mut world, "purge volume files\n restore app hr");
    let share = id(&world, Kind::Volume, "hr-files");
    let app = world.state.app(id(&world, Kind::App, "hr")).expect("it is restored");
    let shares: Vec<ResourceId> = app.active_templates().flat_map(|template| template.shares()).collect();
    assert_eq!(shares, [share]);
    assert!(world.state.is_share_in_use(share));
}

#[test]
fn an_application_returns_with_the_rule_of_whoever_has_taken_its_data_meanwhile() {
    let is_public = |world: &World| {
        world.state.app(id(world, Kind::App, "site")).expect("it is restored").spec.site.access.is_public()
    };
    let mut world = city(5);
    ok(
        &mut world,
        "create app site database=staff min=1 max=1\n wait ms=1000\n trash app site\n restore app site",
    );
    assert!(is_public(&world), "it shared the database with hr before");

    ok(&mut world, "trash app site\n delete app hr\n create app pay database=staff staff=clerks min=1 max=1");
    ok(&mut world, "restore app site");
    assert!(!is_public(&world));
}
