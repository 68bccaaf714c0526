//! The trash. `World` checks the invariants after each command, and that a rejection leaves no trace.

use proptest::prelude::*;
use scp_model::{Kind, ProjectId, Resources, Subject, VmId, resource::Spec};
use scp_state::{State, Usage, limits::TRASH_OF_PROJECT_MAX};

use crate::support::World;

const CITY: &str = "
    init
    token t
    admit b token=t country=US
    update-node a protocol=2
    update-node b protocol=2
    raise-level
    update-node a protocol=3
    update-node b protocol=3
    raise-level
    report a engines
    report b engines
    create-image debian
    create external_network public range=192.0.2.0/29";

/// Script that creates a VM whose disk is written and has two replicas.
const WEB: &str = "
    create-connected web replicas=2 allow=tcp:22 public=any
    bind web a
    copy web b
    report a sync web level=b";
const TRASH_WEB: &str = "trash vm web\n report a gone web";

pub fn city(script: &str) -> World {
    let mut world = World::new();
    ok(&mut world, CITY);
    ok(&mut world, script);
    world
}

#[track_caller]
pub fn ok(world: &mut World, script: &str) -> String {
    let answers = world.run(script);
    assert!(!answers.contains("rejected"), "{answers}");
    answers
}

#[track_caller]
pub fn refused(world: &mut World, line: &str, why: &str) {
    let answer = world.run(line);
    assert!(answer.starts_with("rejected") && answer.contains(why), "{line}: {answer}");
}

fn project(world: &mut World) -> ProjectId {
    ProjectId::from_u128(world.number("project", "default"))
}

fn usage(world: &mut World) -> Usage {
    let project = project(world);
    world.state.usage_of(project)
}

fn specs(state: &State) -> Vec<(String, Spec)> {
    state.resources.values().map(|it| (it.name.to_string(), it.spec.clone())).collect()
}

fn allocated(world: &mut World, node: &str) -> Resources {
    let node = world.node(node);
    world.state.derived.allocated[&node]
}

#[test]
fn a_restored_vm_has_its_replicas_addresses_volumes_and_labels() {
    let mut world = city(WEB);
    ok(&mut world, "create volume data vm=web\n create port second vm=web\n label vm web labels=team:water");
    ok(&mut world, "create floating_ip spare external=public port=second");

    let (before, used) = (world.state.clone(), usage(&mut world));
    for _ in 0..2 {
        let volumes = world.state.storage.volumes.clone();
        ok(&mut world, TRASH_WEB);
        assert_eq!((usage(&mut world).vms, usage(&mut world).resources.disk_mib), (0, 1024));
        assert_eq!(world.state.derived.resources.floating.len(), 1, "its own floating IP is free");

        ok(&mut world, "restore vm web");
        assert_eq!(specs(&world.state), specs(&before));
        assert_eq!((usage(&mut world), &world.state.tenancy.labels), (used, &before.tenancy.labels));

        for (id, was) in &volumes {
            let is = &world.state.storage.volumes[id];
            assert_eq!((&is.replicas, is.mark), (&was.replicas, was.mark));
        }
        ok(&mut world, "bind web a");
    }
}

#[test]
fn a_restore_takes_nothing_from_those_who_came_later() {
    let mut world = city(WEB);
    ok(&mut world, TRASH_WEB);
    ok(&mut world, "create-connected other name=web replicas=1 public=any\n quota default vms:1");
    refused(&mut world, "restore vm web", "the name web is taken");
    refused(&mut world, "restore vm web name=old", "may have 1 VMs");
    refused(&mut world, "create-connected web name=again replicas=1", "exists already");

    let before = specs(&world.state);
    ok(&mut world, "quota default vms:2\n restore vm web name=old");

    let after = specs(&world.state);
    assert!(before.iter().filter(|(_, spec)| spec.kind() != Kind::Volume).all(|it| after.contains(it)));
    assert_eq!(
        after.iter().filter(|(name, _)| name == "old").count(),
        4,
        "disk, group, port and floating IP"
    );
}

#[test]
fn the_trash_keeps_no_network_image_or_project_from_being_deleted() {
    let mut world = city("create network lan\n create subnet lan4 network=lan range=10.1.0.0/24");
    ok(&mut world, "create-connected web replicas=1 networks=lan public=any\n trash vm web");
    ok(&mut world, "delete network lan\n delete external_network public\n delete-image debian");
    refused(&mut world, "create-vm second", "does not exist");
    ok(&mut world, "restore vm web\n bind web a");
    let web = VmId::from_u128(world.number("vm", "web"));
    assert_eq!((world.state.ports_of(web).count(), world.state.compute.images.len()), (1, 1));

    ok(&mut world, "trash vm web\n report a gone web\n create database shop\n trash database shop");
    let answers = ok(&mut world, "delete-project default");
    assert_eq!(answers.matches("reason: ProjectDeleted").count(), 2, "{answers}");
    assert!(world.state.resources.is_empty() && world.state.compute.images.is_empty());
    ok(&mut world, "create-project default");
    refused(&mut world, "restore vm web", "does not exist");
}

#[test]
fn a_database_in_the_trash_takes_only_its_disk_and_returns_as_it_was() {
    let mut world = city("create database shop members=2\n member shop a\n member shop b");
    ok(&mut world, "report a member shop serving level=b");
    let (before, all) = (world.state.clone(), allocated(&mut world, "a"));
    ok(&mut world, "trash database shop");
    assert_eq!(allocated(&mut world, "a"), Resources { disk_mib: all.disk_mib, ..Resources::default() });
    assert_eq!(usage(&mut world).resources, Resources::default());

    let a = world.node("a");
    let free = world.state.free(&world.state.nodes[&a]).memory_mib;
    ok(&mut world, &format!("create-vm large size=1/{free}/2048\n bind large a"));
    refused(&mut world, "restore database shop", "has room nowhere");
    refused(&mut world, "wake shop", "stale");
    ok(&mut world, "delete-vm large\n report a gone large\n restore database shop");
    assert_eq!((specs(&world.state), allocated(&mut world, "a")), (specs(&before), all));
    let roles = |state: &State| {
        let statuses = state.storage.databases.values();
        statuses.map(|it| (it.primary, it.confirmed().collect::<Vec<_>>())).collect::<Vec<_>>()
    };
    assert_eq!(roles(&world.state), roles(&before));
}

#[test]
fn policies_apply_to_the_trash_with_the_class_that_it_had() {
    let policy = "data-rules default classes=public,personal policy=personal:home";
    let mut world = city(WEB);
    ok(&mut world, TRASH_WEB);
    refused(&mut world, policy, "copy of volume web in the trash on b");

    let mut world = city(WEB);
    ok(
        &mut world,
        "data-rules default classes=public,personal\n data-class vm web public\n data-class image debian public",
    );
    ok(&mut world, TRASH_WEB);
    ok(&mut world, policy);
    ok(&mut world, "purge vm web");
    assert_eq!(world.state.residency.data_classes.len(), 1, "only the image's is left");
}

#[test]
fn a_volume_without_a_vm_leaves_a_node_that_a_new_policy_forbids() {
    let mut world =
        city("create-connected web replicas=1\n create volume data replicas=1 vm=web\n bind web b");
    ok(&mut world, "delete-vm web\n report b gone web\n report b head-closed data\n report b head-gone data");
    ok(
        &mut world,
        "trash volume data\n data-rules default move classes=public,personal policy=personal:home",
    );

    let answer = ok(&mut world, "copy data a");
    assert!(answer.contains("VolumeOpened { node: NodeId(a)"), "{answer}");
}

#[test]
fn what_is_final_does_not_enter_the_trash() {
    for script in [
        "create-connected web\n trash vm web",
        "create-connected web replicas=1\n bind web a\n trash vm web\n delete-vm web\n report a gone web",
        "retention default s=0\n create-connected web replicas=1\n trash vm web\n create volume v\n trash volume v",
    ] {
        let world = city(script);
        assert!(world.state.storage.volumes.is_empty() && world.state.compute.vms.is_empty(), "{script}");
    }
}

#[test]
fn a_protected_disk_protects_its_vm() {
    let mut world = city(WEB);
    for kind in ["vm", "volume"] {
        ok(&mut world, &format!("protect {kind} web"));
        ["trash vm web", "delete-vm web"].into_iter().for_each(|line| refused(&mut world, line, "protected"));
        ok(&mut world, &format!("unprotect {kind} web"));
    }

    ok(&mut world, "trash vm web");
    refused(&mut world, "protect volume web", "being deleted");
}

#[test]
fn a_server_that_is_given_up_takes_only_the_entries_that_it_alone_had() {
    let mut world = city(WEB);
    ok(&mut world, TRASH_WEB);
    ok(&mut world, "create database shop members=1\n member shop b\n trash database shop");
    refused(&mut world, "remove-node b", "the trash has 2 of its copies");
    let answers = ok(&mut world, "down b observers=\n remove-node b force");
    assert!(answers.contains(r#"Purged { name: Name("shop"), reason: StorageRemoved }"#), "{answers}");
    ok(&mut world, "restore vm web");
}

#[test]
fn a_projects_trash_is_bounded() {
    let mut world = World::unchecked();
    world.run(CITY);

    for at in 0..=TRASH_OF_PROJECT_MAX {
        ok(&mut world, &format!("create volume v{at} size=1\n trash volume v{at}"));
    }

    let project = project(&mut world);
    let names: Vec<_> = world.state.trash_of(project).map(|it| it.name.as_str()).collect();
    assert_eq!((names.len(), names[0]), (TRASH_OF_PROJECT_MAX, "v1"));
}

#[test]
fn a_full_trash_refuses_new_objects_and_loses_no_entry() {
    let mut world = World::unchecked();
    world.run(CITY);

    for level in 4..=5 {
        ok(
            &mut world,
            &format!("update-node a protocol={level}\n update-node b protocol={level}\n raise-level"),
        );
    }

    ok(&mut world, "create volume last size=1");
    for at in 0..TRASH_OF_PROJECT_MAX {
        ok(&mut world, &format!("create volume v{at} size=1\n trash volume v{at}"));
    }
    ok(&mut world, "trash volume last");
    assert_eq!(world.state.trash().count(), TRASH_OF_PROJECT_MAX + 1);

    refused(&mut world, "create volume more size=1", "trash");
    ok(&mut world, "restore volume v0\n purge volume last\n create volume more size=1");
}

fn line() -> impl Strategy<Value = String> {
    let one_of = |words: &'static [&'static str]| prop::sample::select(words);
    let subject = one_of(&["vm web", "vm web", "volume data", "volume web", "database shop"]);
    let verb = one_of(&[
        "trash",
        "trash",
        "trash",
        "restore",
        "restore",
        "purge",
        "protect",
        "unprotect",
        "unprotect",
    ]);

    let other = one_of(&[
        "create-connected web replicas=2 allow=tcp:22 public=any",
        "create-connected other name=web replicas=1 public=any",
        "bind web a",
        "report a gone web",
        "report a gone web",
        "delete-vm web",
        "restore vm web name=old",
        "create volume data vm=web image=debian",
        "create volume data",
        "create database shop members=2",
        "member shop a",
        "member shop b",
        "wake shop",
        "sleep shop",
        "delete-image debian",
        "delete external_network public",
        "down b observers=",
        "remove-node b force",
        "delete-project default",
        "clock-back ms=60000\n correct-time",
    ]);
    prop_oneof![(verb, subject).prop_map(|(verb, it)| format!("{verb} {it}")), other.prop_map(str::to_owned)]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    #[test]
    fn any_use_of_the_trash_keeps_the_invariants_and_survives_a_snapshot(lines in prop::collection::vec(line(), 1..50)) {
        let mut world = city(&format!("wait ms=9000000\n{WEB}\n create database shop members=2\n member shop b"));
        for line in &lines {
            world.run(line);
            let is_in_both = |id: &VmId| world.state.trashed(Subject::Vm(*id)).is_some();
            prop_assert!(!world.state.compute.vms.keys().any(is_in_both));
        }
        prop_assert!(State::from_bytes(&world.state.to_bytes()).expect("a snapshot can be read") == world.state);
    }
}
