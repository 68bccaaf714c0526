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
