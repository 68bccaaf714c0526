//! Tests restoring a city on a new server: no data of the old servers is assumed to exist.

use scp_model::{
    Actor, CityId, Command, Country, Kind, Level, PROTOCOL, PublicKey, Report, Resources, Timestamp,
    fact::ReportBatch,
    node::{Compute, NodeProfile},
    tenancy::City,
    unit::sandbox::Power,
    vm::VmPhase,
};
use scp_state::{NewBeginning, State, invariants, node_id_of};

use crate::trash::ok;

pub fn beginning() -> NewBeginning {
    let public_key = PublicKey([77; 32]);
    let country: Country = "PT".parse().expect("a country");
    let name = |text: &str| text.parse().expect("a name");
    let address = "10.0.0.9:1".parse().expect("an address");

    let capacity = Resources { vcpus: 64, memory_mib: 1 << 20, disk_mib: 1 << 30 };
    let profile = NodeProfile {
        name: name("a"),
        zone: name("new"),
        country,
        mesh_address: address,
        api_address: address,
        software: "0.1.0".into(),
        protocol: PROTOCOL,
        capacity,
        reserved: Resources::default(),
        compute: Compute::Kvm,
    };

    let city = City {
        id: CityId::from_u128(9),
        name: name("agueda"),
        country,
        ca_certificate: "another".into(),
        ca_key_sealed: vec![1],
        created_at: Timestamp(1),
        requires_join_approval: None,
        database_extensions: Default::default(),
        tunnel_encryption: Default::default(),
        former_authorities: Vec::new(),
        had_clear_secrets_until: None,
        providers: Default::default(),
        region: Default::default(),
    };

    NewBeginning { city, node: node_id_of(&public_key), public_key, profile, now: Timestamp(1) }
}

fn check(backup: &State) {
    let new = beginning();
    let state = backup.begin_again(&new).expect("it begins again");
    assert_eq!(invariants::check(&state), Ok(()));
    assert_eq!(State::from_bytes(&state.to_bytes()).as_ref(), Ok(&state), "it is a snapshot like any other");

    assert_eq!(state.nodes.keys().collect::<Vec<_>>(), [&new.node], "no old server is a member");
    assert!(state.join_tokens.is_empty() && state.evictions.is_empty());
    assert_eq!((state.level, state.audit_head), (Level::KNOWN, backup.audit_head));
    assert!(state.time >= backup.time && state.index > backup.index);
    assert_eq!(state.tenancy.users, backup.tenancy.users);
    assert!(state.tenancy.projects.keys().eq(backup.tenancy.projects.keys()));
    for (id, project) in &backup.tenancy.projects {
        // The rise of the level adds the project's files to its disk quota.
        let mut raised = project.clone();
        raised.quota.disk_mib += state.stored_mib(*id);
        assert_eq!(state.tenancy.projects[id], raised);
    }
    assert_eq!(
        (&state.tenancy.keypairs, &state.compute.flavors),
        (&backup.tenancy.keypairs, &backup.compute.flavors)
    );
    assert!(state.resources.keys().eq(backup.resources.keys()), "networks, volumes and databases are known");

    assert!(state.storage.volumes.values().all(|volume| volume.is_lost()));
    assert!(state.storage.databases.values().all(|database| database.is_lost()));
    assert!(state.compute.images.values().all(|image| image.replicas.is_empty()));
    assert!(state.derived.volumes_to_adjust.is_empty(), "nobody makes empty copies of what is lost");
    // VMs created at level 1 have file disks, which become volumes at their next start.
    if backup.level == Level::FIRST {
        assert!(state.compute.vms.keys().eq(&state.compute.file_disks));
    }
    for vm in state.compute.vms.values() {
        assert_eq!((vm.placement, vm.status.phase), (None, VmPhase::Pending));
        assert!(vm.status.message.is_some(), "{} says what is the matter", vm.spec.name);
        match state.root_of(vm.id) {
            Some(_) => assert!(!state.may_bind(vm), "{} has no disk to start with", vm.spec.name),
            None => assert_eq!(vm.spec.power, Power::Stopped, "{} would start over", vm.spec.name),
        }
    }
}

#[test]
fn what_was_on_the_old_servers_is_lost_and_everything_else_is_there() {
    let of_today = State::from_bytes(include_bytes!("../formats/snapshot-v2.bin")).expect("it is read");
    assert!(!of_today.compute.vms.is_empty() && !of_today.compute.images.is_empty());
    for kind in [Kind::Volume, Kind::Database, Kind::Network] {
        assert!(of_today.resources_of(kind).next().is_some(), "there is a {}", kind.word());
    }
    check(&of_today);
    check(&State::from_bytes(include_bytes!("../formats/snapshot-v1.bin")).expect("it is read"));
}

#[test]
fn applications_keep_their_releases_and_what_was_in_progress_fails() {
    let mut world = crate::support::World::new();
    world.run(
        "init\n update-node a protocol=2\n raise-level\n update-node a protocol=3\n raise-level
        report a runtimes\n upload v1\n create app shop\n place shop 1 web.0 a
        report a instance shop 1 web.0 healthy\n promote shop\n run-task shop once
        change app shop migrate=yes\n place shop 2 release a",
    );
    assert_eq!(world.state.derived.instance_ports.len(), 2);

    let state = world.state.begin_again(&beginning()).expect("it begins again");
    let status = state.apps().next().expect("the application is there").status;
    assert_eq!((status.live, status.next, status.instances.len()), (Some(1), None, 0));
    assert!(status.tasks[&1].has_ended() && state.resources_of(Kind::Port).next().is_none());
}

/// Uses the final states of all golden scripts, which together contain every kind of object.
#[test]
fn any_project_can_be_left_out_of_the_state_for_a_vault() {
    let mut left_out = 0;
    for file in std::fs::read_dir("tests/golden").expect("the scripts are there") {
        let path = file.expect("it is listed").path();
        let (text, mut world) =
            (std::fs::read_to_string(&path).expect("it is read"), crate::support::World::new());
        for script in text.split("\nrun\n").skip(1) {
            world.run(script.split("\n----").next().expect("a split has a first part"));
        }

        let state = &world.state;
        let Some(node) =
            state.nodes_up().find(|it| it.profile.protocol == state.level.0 && state.level >= Level::THIRD)
        else {
            continue;
        };

        for project in state.tenancy.projects.keys() {
            let sent =
                state.without_projects(&[*project], node.id).unwrap_or_else(|why| panic!("{path:?}: {why}"));
            let sent = State::from_bytes(&sent.to_bytes()).expect("it is a snapshot like any other");
            let restored = sent.begin_again(&beginning()).expect("it begins again");

            let kept = |id: &scp_model::ProjectId| id != project && !state.is_being_erased(*id);
            assert!(
                state
                    .tenancy
                    .projects
                    .keys()
                    .filter(|it| kept(it))
                    .all(|it| restored.tenancy.projects.contains_key(it))
            );

            // The excluded project's id must not appear in the state, except as the owner of an image from
            // which another project's disk was created.
            let has_image = sent.compute.images.values().any(|it| it.project == *project && it.is_deleted);
            assert!(has_image || !format!("{sent:?}").contains(&format!("{project:?}")), "{path:?}");
            left_out += 1;
        }
    }
    assert!(left_out > 20, "only {left_out} projects were left out");
}

#[test]
fn a_vault_restores_what_is_lost_once_and_in_place() {
    let mut world = crate::support::World::new();
    world.run(
        "init protocol=3\n raise-level\n create treaty valladolid questions=backups\n vault-set valladolid
        create-image debian\n create volume scans\n create database shop",
    );

    let node = world.state.nodes.values().next().expect("the city has a node").id;
    world.state = world.state.without_projects(&[], node).expect("it begins again");

    for object in ["volume scans", "database shop"] {
        let [first, second] = [(); 2].map(|()| world.run(&format!("vault-restored valladolid {object}")));
        assert!(first.starts_with("ok") && second.contains("is not lost"), "{first}{second}");
    }
    assert!(world.state.storage.volumes.values().all(|it| !it.is_lost()));
    assert!(world.state.storage.databases.values().all(|it| !it.is_lost()));
    assert_eq!(invariants::check(&world.state), Ok(()));
}

#[test]
fn a_lost_share_is_restored_although_its_application_has_an_instance() {
    let mut world = crate::support::World::new();
    world.run(
        "init protocol=3\n raise-level\n create treaty valladolid questions=backups\n vault-set valladolid
        report a runtimes\n upload v1\n create volume files share=yes\n create app shop share=files
        place shop 1 web.0 a\n report a instance shop 1 web.0 healthy\n promote shop",
    );

    let node = world.state.nodes.values().next().expect("the city has a node").id;
    world.state = world.state.without_projects(&[], node).expect("it begins again");
    world.run("report a runtimes\n place shop 1 web.0 a");
    assert_eq!(world.state.apps().next().expect("the application is there").status.instances.len(), 1);

    let restored = world.run("vault-restored valladolid volume files");
    assert!(restored.starts_with("ok"), "{restored}");
}

const SHOP: &str = "init protocol=4\n raise-level\n create treaty valladolid questions=backups
    vault-set valladolid\n report a runtimes\n upload v1\n upload unused\n create-image debian
    register-image queued\n create volume files share=yes\n create app shop share=files cron=daily
    place shop 1 web.0 a\n report a instance shop 1 web.0 healthy\n promote shop";

#[test]
fn a_late_rebuild_keeps_all_settings_and_undoes_running_operations() {
    let mut world = crate::support::World::new();
    ok(&mut world, SHOP);

    let mut settled = world.state.resources.clone();
    // Leave out the application instance's port, which is deleted together with the instance.
    settled.remove(&world.state.resources_of(Kind::Port).next().expect("the instance has a port").key());
    ok(&mut world, "operation import start\n create database half step-of=import");

    let now = world.state.time.plus_ms(40 * 86_400_000);
    let state = world.state.begin_again(&NewBeginning { now, ..beginning() }).expect("it begins again");
    assert_eq!(state.resources, settled);
    assert_eq!(state.archives_in_use(), world.state.archives_in_use());
}

#[test]
fn an_application_awaits_its_share_and_its_package_until_they_are_restored() {
    let mut world = crate::support::World::new();
    ok(&mut world, SHOP);
    let (node, project) = (world.node("a"), world.state.tenancy.projects.keys().next().copied());
    let awaited = |state: &State| Some(state.awaited_data(state.apps().next()?.status.newest()?)?.code);
    let saved: Vec<_> = world.state.images_to_back_up(project).map(|it| it.id).collect();
    assert_eq!((saved.len(), awaited(&world.state)), (2, None), "the package in use, and debian");

    world.state = world.state.without_projects(&[], node).expect("it begins again");
    assert_eq!(world.state.lost_images(project).map(|it| it.id).collect::<Vec<_>>(), saved);
    assert_eq!(awaited(&world.state).as_deref(), Some("app_awaits_data"));
    ok(&mut world, "vault-restored valladolid volume files");
    assert_eq!(awaited(&world.state).as_deref(), Some("app_awaits_archive"));
    let reports = saved.into_iter().map(|image| Report::ImageHeld { image }).collect();
    assert_eq!(world.apply(Command::Report(ReportBatch { node, reports }), Actor::Node(node)).0, Ok(()));
    assert_eq!((world.state.lost_images(project).count(), awaited(&world.state)), (0, None));
}

#[test]
fn a_lost_disk_is_filled_in_place_where_its_data_fits_and_is_usable_only_when_complete() {
    let mut world = crate::support::World::new();
    ok(
        &mut world,
        "init\n update-node a protocol=2\n raise-level\n create-image debian\n create-connected web replicas=1",
    );
    ok(&mut world, "create volume thin size=200000");
    let mut new = NewBeginning { node: world.node("a"), public_key: world.key("a"), ..beginning() };
    new.profile.capacity.disk_mib = 50_000;
    world.state = world.state.begin_again(&new).expect("it begins again");
    let vm = world.state.compute.vms.values().next().expect("the VM is there").clone();
    let (root, resources) =
        (world.state.root_of(vm.id).expect("it has a volume"), world.state.resources.clone());

    ok(&mut world, "operation one start\n operation one fill web begin\n copy web a");
    assert!(!world.state.may_bind(&vm) && !world.state.is_written(root));
    ok(&mut world, "operation one fail\n report a head-gone web\n report a copy-gone web");
    assert!(world.state.storage.volumes[&root].is_lost());
    ok(
        &mut world,
        "operation two start\n operation two fill web begin\n copy web a\n operation two fill web finish",
    );
    assert!(world.state.may_bind(&vm) && world.state.base_image_of(root).is_none());
    assert_eq!(world.state.resources, resources);

    assert!(world.run("operation two fill thin begin data=30000").contains("can reserve"));
    world.state.overcommit.disk_percent = 3200;
    ok(&mut world, "add-disk a sdb size=20000");
    assert!(world.run("operation two fill thin begin data=60000").contains("more than 50000 MiB"));
    ok(&mut world, "operation two fill thin begin data=30000\n copy thin a");
    assert!(
        world.state.derived.on_disks.is_empty(),
        "the added disk could reserve the size, but not hold the data"
    );
}

#[test]
fn the_bridged_vm_of_a_rehearsal_yields_the_lan_to_its_original() {
    let world = crate::trash::city(
        "create external_network office range=192.168.1.0/24 gateway=192.168.1.1
        create network office external=office
        create subnet office network=office range=192.168.1.0/24 pools=192.168.1.3-192.168.1.29
        create-connected web replicas=2 networks=office
        bind web a",
    );

    let claim = |state: &State| {
        let lan = state.resources_of(Kind::Network).find_map(|it| state.lan_of(it.id));
        lan.expect("office is bridged").epochs.into_values().next().expect("web is placed").0
    };

    let mut rehearsal = world.state.clone();
    rehearsal.expect_rehearsal();
    assert_eq!(claim(&rehearsal), 0);
    assert!(claim(&world.state) > 0);

    let node = *world.state.nodes.keys().next().expect("a server");
    assert!(rehearsal.surroundings_of(node).defers_addresses);
    assert!(!world.state.surroundings_of(node).defers_addresses);

    let mut rebuilt = world.state.clone();
    rebuilt.backups = crate::backup_targets::city().state.backups.clone();
    let identities = rebuilt.backups.targets.values().map(|target| target.access.identity.clone()).collect();
    std::sync::Arc::make_mut(&mut rebuilt.backups.lineage).borrowed_targets = identities;
    assert!(rebuilt.awaits_any_takeover() && rebuilt.surroundings_of(node).defers_addresses);
    assert_eq!(claim(&rebuilt), claim(&world.state), "a city that was really rebuilt fences its VMs");
}
