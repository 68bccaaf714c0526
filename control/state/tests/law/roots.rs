//! Tests which root file system a service gets, and when its update counts as failed.

use scp_model::{ImageId, database::Database};
use scp_state::roots::UpdateObstacle;

use crate::support::World;

fn run(world: &mut World, script: &str) {
    let output = world.run(script);
    assert!(!output.contains("rejected"), "{output}");
}

fn city(script: &str) -> World {
    let mut world = World::new();
    world.run("init");
    for level in 2..=4 {
        world.run(&format!("update-node a protocol={level}\nraise-level"));
    }
    run(&mut world, script);
    world
}

const SHOP: &str =
    "report a runtimes php=8.2.1\nupload v1\ncreate app shop package=v1 runtime=php min=1 max=1";
const GO_LIVE: &str = "place shop 1 web.0 a\nreport a instance shop 1 web.0 healthy\npromote shop";

fn root_after_restart(world: &mut World) -> Option<ImageId> {
    run(world, "report a instance shop 1 web.0 failed\nremove-instance shop 1 web.0\nplace shop 1 web.0 a");
    let app = world.state.apps().next().expect("the application exists");
    app.status.instances.values().next().expect("the instance is placed").root()
}

#[test]
fn a_live_release_stays_on_the_servers_packages_while_they_serve() {
    let mut world = city(&format!("{SHOP}\n{GO_LIVE}\nreport a root php8.2 archive=first"));
    assert_eq!(root_after_restart(&mut world), None);
    run(&mut world, "report a runtimes");
    assert!(root_after_restart(&mut world).is_some());
}

#[test]
fn a_release_keeps_the_root_in_which_it_first_started() {
    let mut world = city(&format!("{SHOP}\nreport a root php8.2 archive=first\n{GO_LIVE}"));
    run(&mut world, "report a root php8.2 archive=second");
    let first = ImageId::from_u128(world.number("image", "first"));
    assert_eq!(root_after_restart(&mut world), Some(first));
}

fn obstacle_after(world: &World, ms: u64) -> Option<UpdateObstacle> {
    let state = &world.state;
    let (resource, database) = state.each::<Database>().next().expect("the database exists");
    let status = state.storage.databases.get(&resource.id).expect("a database has a status");
    state.update_obstacle(database, status, state.time.plus_ms(ms))
}

#[test]
fn an_update_fails_when_a_member_refuses_the_root_or_keeps_failing() {
    let mut world = city("report a engines\ncreate database shop members=1\nmember shop a");
    run(&mut world, "report a root postgres15 archive=first\nreport a member shop serving refused=yes");
    assert_eq!(obstacle_after(&world, 0), Some(UpdateObstacle::Refused));

    run(&mut world, "report a member shop failing");
    assert_eq!(obstacle_after(&world, 0), None);

    world.state.settings.update_requested_at = Some(world.state.time);
    assert_eq!(obstacle_after(&world, 10_000), Some(UpdateObstacle::Restarting));
    assert_eq!(obstacle_after(&world, 200_000), Some(UpdateObstacle::Failing));
}
