//! Tests how many applications of the default size fit on small servers.

use scp_model::{
    Command, Digest, Report, ResourceId, Resources,
    app::{DATABASE_MEMORY_MIB, MEMORY_MIB},
    command::{SetNodeSchedulable, SetQuota, UpdateNode},
    database::{Database, Engine},
    node::{NodeProfile, default_reserved_memory_mib},
    resource::Spec,
    tenancy::Quota,
};
use scp_state::apps::BUILD_MEMORY_MIB;

use crate::{city::ControlPlane, releases::run_task, town::PROJECT};

fn database() -> Spec {
    let resources = Resources { vcpus: 1, memory_mib: DATABASE_MEMORY_MIB, disk_mib: 2048 };
    Spec::Database(Database::new(Engine::Mysql, 3, resources, Digest([7; 32])))
}

#[test]
fn thirty_applications_with_databases_fit_on_three_servers_of_two_cores_and_24_gib() {
    let mut city = ControlPlane::with_shop(|app| app.template.memory_mib = MEMORY_MIB);
    city.ask(Command::SetQuota(SetQuota { project: PROJECT, quota: Quota::default().into() }));
    // A server with 24 GiB of memory, of which the kernel reports slightly less.
    let capacity = Resources { vcpus: 2, memory_mib: 23_500, disk_mib: 200_000 };
    let reserved =
        Resources { memory_mib: default_reserved_memory_mib(capacity.memory_mib), ..Resources::default() };
    for (node, known) in city.town.state.nodes.clone() {
        city.town.report(
            known.profile.name.as_str(),
            vec![Report::Engines([(Engine::Mysql, "10.11".into())].into())],
        );
        let profile = NodeProfile { capacity, reserved, ..known.profile };
        city.ask(Command::UpdateNode(Box::new(UpdateNode { node, profile })));
    }
    for number in 0..30 {
        let (id, name) = (ResourceId::from_u128(100 + number), format!("shop-{number}"));
        city.add(id, &name, database());
        if number > 0 {
            let app = scp_model::app::App { site: Default::default(), ..city.app().clone() };
            city.add(id, &name, Spec::App(app));
        }
    }
    (0..4).for_each(|_| city.schedule());

    let state = &city.town.state;
    assert_eq!(state.storage.databases.values().map(|it| it.members.len()).sum::<usize>(), 90);
    assert_eq!(state.apps().map(|it| it.status.instances.len()).sum::<usize>(), 60);
    assert!(
        state.nodes.values().all(|node| state.free(node).memory_mib > 2 * BUILD_MEMORY_MIB),
        "shares and a build fit too"
    );
}

#[test]
fn a_projects_tasks_leave_a_quarter_of_the_spare_memory_and_wait_for_a_free_server() {
    let mut city = ControlPlane::with_shop(|_| {});
    // Each server has room for four tasks of 512 MiB.
    for (node, known) in city.town.state.nodes.clone() {
        let mut profile = known.profile.clone();
        profile.capacity.memory_mib =
            profile.capacity.memory_mib + 2200 - city.town.state.free(&known).memory_mib;
        city.ask(Command::UpdateNode(Box::new(UpdateNode { node, profile })));
    }
    let allow = |city: &mut ControlPlane, name: &str, schedulable| {
        let node = city.town.node(name);
        city.ask(Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable }));
    };
    allow(&mut city, "n2", false);
    allow(&mut city, "n3", false);

    (0..5).for_each(|_| run_task(&mut city, "wait"));
    city.settle();
    assert_eq!(city.starts("task"), 3);

    allow(&mut city, "n2", true);
    city.settle();
    assert_eq!(city.starts("task"), 5);
}
