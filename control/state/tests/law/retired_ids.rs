//! No new object gets the id of a deleted one.

use scp_model::{Command, Kind, Rejection};

use crate::{
    support::World,
    trash::{city, ok},
};

/// Pairs of script lines that create and delete an object.
const LIVES: [(&str, &str); 19] = [
    ("create-user ana", "delete-user ana"),
    ("create-project water", "delete-project water"),
    ("create-department works", "delete-department works"),
    ("create-flavor big", "delete-flavor big"),
    ("create-keypair mine", "delete-keypair mine"),
    ("create-image atlas", "delete-image atlas"),
    ("create-vm web", "delete-vm web"),
    ("create-api-token ci user=root", "revoke-api-token ci"),
    ("create app shop", "delete app shop"),
    ("create load_balancer front", "delete load_balancer front"),
    ("create certificate site host=shop.example.org chain=PEM", "delete certificate site"),
    ("create volume data", "delete volume data"),
    ("create database register members=1", "delete database register"),
    ("create network inner", "delete network inner"),
    ("create router gate", "delete router gate"),
    ("create floating_ip spare external=public", "delete floating_ip spare"),
    ("create server_group apart", "delete server_group apart"),
    ("create alert ops", "delete alert ops"),
    ("create treaty leon questions=status", "delete treaty leon"),
];

fn at_level_4() -> World {
    city("update-node a protocol=4\n update-node b protocol=4\n raise-level\n upload v1")
}

/// Runs a line, and returns its command.
fn command_of(world: &mut World, line: &str) -> Command {
    ok(world, line);
    world.log.last().expect("the line was logged").1.command.clone()
}

fn is_taken(world: &mut World, command: Command) -> bool {
    let actor = world.log.last().expect("a command was logged").1.actor;
    matches!(world.apply(command, actor).0, Err(Rejection::IdTaken { .. }))
}

#[test]
fn the_id_of_a_deleted_object_of_any_kind_stays_taken() {
    for (create, delete) in LIVES {
        let mut world = at_level_4();
        let create = command_of(&mut world, create);
        ok(&mut world, delete);
        assert!(is_taken(&mut world, create), "after {delete}");
    }
}

#[test]
fn a_load_balancer_does_not_get_the_id_and_so_the_logs_of_an_application() {
    let mut world = at_level_4();
    let Command::CreateResource(mut front) = command_of(&mut world, "create load_balancer front") else {
        panic!("it creates a resource");
    };

    ok(&mut world, "delete load_balancer front\n create app shop");
    front.id = world.state.resources_of(Kind::App).next().expect("the application").id;
    ok(&mut world, "delete app shop");
    assert!(is_taken(&mut world, Command::CreateResource(front)));
}

#[test]
fn the_state_can_be_loaded_after_an_undo_has_granted_and_ended_a_head() {
    let mut world = at_level_4();
    ok(
        &mut world,
        "operation import1 start
        create volume scans size=2048 replicas=1 step-of=import1
        copy scans a
        create-vm guest step-of=import1
        change volume scans size=2048 replicas=1 vm=guest
        report a blocks scans unsettled=yes
        operation import1 fail",
    );
    assert!(world.state.evictions.values().any(|it| it.epoch.0 == world.state.index));
    assert_eq!(scp_state::invariants::check(&world.state), Ok(()));
}

#[test]
fn a_failed_import_starts_no_vm_and_leaves_its_ids_to_the_next_import() {
    let mut world = at_level_4();
    ok(&mut world, "operation import1 start\n create-vm guest step-of=import1");

    let vm = world.state.compute.vms.values().find(|it| it.spec.name.as_str() == "guest");
    assert!(!world.state.may_bind(vm.expect("it was created")));

    let Command::Amend(mut create) = command_of(&mut world, "create volume data step-of=import1") else {
        panic!("it is a step");
    };

    ok(&mut world, "operation import1 fail");
    for (name, is_refused) in [("copy", true), ("import2", false)] {
        ok(&mut world, &format!("operation {name} start"));
        let next = world.state.operations.running.values().max_by_key(|it| it.epoch).expect("it runs");
        create.fence.iter_mut().for_each(|it| (it.operation, it.epoch) = (next.id, next.epoch));
        assert_eq!(is_taken(&mut world, Command::Amend(create.clone())), is_refused, "{name}");
    }

    assert!(world.state.name_of(create.subject).is_some());
}
