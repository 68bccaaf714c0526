//! What a server's departure does to a database, and which of its members a removal gives up. The simulator
//! compares the predictions with what really happens.

mod town;

use std::collections::BTreeSet;

use scp_model::{
    Command, NodeId, Report, ResourceId, Unit,
    command::SetNodeSchedulable,
    database::{Backup, Database, Durability, MemberHealth, Position},
    fact::{MemberFact, MemberRun},
    health::impact::{Cause, Departure, Effect, Impact, Pause, Remedy, Stop},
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
