//! Tests which root a service gets, and when its update counts as failed.

use scp_model::ImageId;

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
