//! What a server's departure does to a database, and which of its members a removal gives up. The simulator
//! compares the predictions with what really happens.

mod town;

use std::collections::BTreeSet;

use scp_model::{
    Command, NodeId, Report, ResourceId, Unit,
    command::SetNodeSchedulable,
    database::{Backup, Database, Durability, MemberHealth, Position},
    fact::{MemberFact, MemberRun},
    impact::{Cause, Departure, Effect, Impact, Pause, Remedy, Stop},
    op::Role,
    resource::Spec,
};
use town::Town;

const SHOP: ResourceId = ResourceId::from_u128(1);

/// Schedules, and lets all members report that they work.
fn settle(town: &mut Town) {
    for _ in 0..5 {
        town.pass_ms(1_000);
        while town.schedule(town.node("n1")) > 0 {}
        for (database, status) in town.state.storage.databases.clone() {
            for (node, member) in status.members {
                let run = match town.state.role_of(database, node) {
                    Some(Role::Primary { others: level, .. }) => MemberRun::Serving {
                        settled: 1,
                        warning: None,
                        level,
                        lost: BTreeSet::new(),
                        backup: Backup::default(),
                    },
                    _ => MemberRun::Following(Position::default()),
                };
                let revision = town.state.storage.databases[&database].revision;
                let health = MemberHealth::default();
                let fact = MemberFact {
                    database,
                    epoch: member.epoch,
                    generation: 1,
                    revision,
                    run,
                    sequence: 0,
                    health,
                };
                town.report_from(node, vec![Report::Member(fact)]);
            }
        }
    }
}

fn with_shop(mut town: Town, durability: Durability) -> Town {
    town.add(SHOP, "shop", Spec::Database(Database { durability, ..town::postgres(3, 256) }));
    settle(&mut town);
    town
}

fn set_schedulable(town: &mut Town, node: NodeId, schedulable: bool) {
    town.lead(Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable })).expect("it is a node");
}

fn effect(impact: &Impact) -> Option<Effect> {
    impact.effects.get(&Unit::Member(SHOP).subject()).cloned()
}

fn lacks_replica(remedy: Remedy) -> Option<Effect> {
    Some(Effect::Stops(Stop { cause: Cause::NoReplica, remedies: vec![remedy] }))
}

#[test]
fn two_members_beside_a_cordoned_witness_survive_no_loss() {
    let mut town = Town::with_postgres(&["n1", "n2", "n3"]);
    let witness = town.node("n3");
    set_schedulable(&mut town, witness, false);
    let mut town = with_shop(town, Durability::Replicated);
    for node in ["n1", "n2"] {
        assert_eq!(effect(&town.impact(node, Departure::Loss)), lacks_replica(Remedy::Uncordon(witness)));
    }

    set_schedulable(&mut town, witness, true);
    settle(&mut town);
    let effects = ["n1", "n2", "n3"].map(|node| effect(&town.impact(node, Departure::Loss)));
    assert_eq!(effects.into_iter().flatten().collect::<Vec<_>>(), [Effect::Pauses(Pause::NewPrimary)]);
}

#[test]
fn a_removal_gives_up_only_a_member_that_commits_do_not_need() {
    let removal = |nodes: &[&str], durability| {
        with_shop(Town::with_postgres(nodes), durability).impact("n2", Departure::Removal)
    };
    assert!(removal(&["n1", "n2", "n3"], Durability::Replicated).copies[0].is_surplus());
    assert!(removal(&["n1", "n2"], Durability::Degrading).copies[0].is_surplus());

    let needed = removal(&["n1", "n2"], Durability::Replicated);
    assert_eq!(effect(&needed), lacks_replica(Remedy::SetMembers(SHOP, 1)));
    assert_eq!(needed.copies[0].remedies, [Remedy::SetMembers(SHOP, 1)]);
}

#[test]
fn a_member_that_a_cordoned_server_could_take_is_not_given_up() {
    let mut town = Town::with_postgres(&["n1", "n2", "n3", "n4"]);
    let spare = town.node("n4");
    set_schedulable(&mut town, spare, false);
    let town = with_shop(town, Durability::Replicated);
    assert_eq!(town.impact("n2", Departure::Removal).copies[0].remedies, [Remedy::Uncordon(spare)]);
}

#[test]
fn large() {
    let capacity = scp_model::Resources { vcpus: 256, memory_mib: 1 << 20, disk_mib: 1 << 24 };
    let names: Vec<String> = (1..=50).map(|number| format!("n{number}")).collect();
    let mut town = Town::new(&town::NodeShape { capacity, ..town::node("n1") });
    names[1..].iter().for_each(|name| town.join(&town::NodeShape { capacity, ..town::node(name) }));
    (2..=5).for_each(|level| town.rise_to(level));
    for name in &names {
        town.report(
            name,
            vec![Report::Engines([(scp_model::database::Engine::Postgres, "15".into())].into())],
        );
    }
    town.image("cirros", "n1");
    (0..2000).for_each(|number| town.create(&town::vm(&format!("vm{number}"))));
    let quota = town.state.tenancy.projects[&town::PROJECT].quota;
    for number in 0..1000u128 {
        let project = scp_model::ProjectId::from_u128(100 + number / 50);
        let name = town::name(&format!("db{number}"));
        if number % 50 == 0 {
            let department = scp_model::DepartmentId::from_u128(1);
            town.lead(Command::CreateProject(scp_model::command::CreateProject {
                id: project,
                department,
                name: name.clone(),
                quota,
            }))
            .unwrap();
        }
        let (id, spec) = (ResourceId::from_u128((number + 5) << 40), Spec::Database(town::postgres(3, 256)));
        town.lead(Command::CreateResource(Box::new(scp_model::command::CreateResource {
            id,
            name,
            project: Some(project),
            spec,
        })))
        .unwrap();
    }
    settle(&mut town);
    let clock = || std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let before = clock();
    let effects: usize = names.iter().map(|name| town.impact(name, Departure::Loss).effects.len()).sum();
    let between = clock();
    town.plan(town.node("n1"));
    panic!("MEASURED {effects} effects: {before} {between} {}", clock());
}
