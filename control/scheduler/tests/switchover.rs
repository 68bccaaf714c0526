//! A switchover begins when replicas follow the primary, and becomes a failover only when it is stuck or very slow.

mod town;

use std::collections::BTreeSet;

use scp_model::{
    Command, Kind, NodeId, Report, ResourceId, ResourceKey,
    command::DrainNode,
    database::{Backup, MemberHealth, Position},
    fact::{MemberFact, MemberRun},
    op::Role,
    resource::Spec,
};
use town::Town;

const SHOP: ResourceId = ResourceId::from_u128(1);

/// Whether the primary is to be replaced, and if so, whether by a switchover.
fn replacement(town: &Town) -> Option<bool> {
    town.plan(town.node("n1")).into_iter().find_map(|command| match command {
        Command::ReplacePrimary(replace) => Some(replace.is_planned),
        _ => None,
    })
}

fn report(town: &mut Town, node: NodeId, run: MemberRun) {
    report_health(town, node, run, MemberHealth::default());
}

fn report_health(town: &mut Town, node: NodeId, run: MemberRun, health: MemberHealth) {
    let status = &town.state.storage.databases[&SHOP];
    let (epoch, revision) = (status.members[&node].epoch, status.revision);
    let fact = MemberFact { database: SHOP, epoch, generation: 1, revision, run, sequence: 0, health };
    town.report_from(node, vec![Report::Member(fact)]);
}

fn following() -> MemberRun {
    MemberRun::Following(Position::default())
}

fn failing() -> MemberRun {
    MemberRun::Failing("it does not answer".into())
}

/// A database whose primary's node has just begun to drain, with that node and those of its two confirmed replicas.
fn draining() -> (Town, NodeId, [NodeId; 2]) {
    let (mut town, node, replicas) = serving();
    town.lead(Command::DrainNode(DrainNode { node, keeps_data: false })).expect("it is a node");
    (town, node, replicas)
}

fn serving() -> (Town, NodeId, [NodeId; 2]) {
    let mut town = Town::with_postgres(&["n1", "n2", "n3"]);
    town.add(SHOP, "shop", Spec::Database(town::postgres(3, 256)));

    for _ in 0..10 {
        town.pass_ms(1_000);
        town.schedule(town.node("n1"));

        let nodes: Vec<NodeId> = town.state.storage.databases[&SHOP].members.keys().copied().collect();
        for node in nodes {
            let (lost, backup) = (BTreeSet::new(), Backup::default());
            let run = match town.state.role_of(SHOP, node) {
                Some(Role::Primary { others: level, .. }) => {
                    MemberRun::Serving { settled: 1, warning: None, level, lost, backup }
                }
                _ => following(),
            };
            report(&mut town, node, run);
        }
    }

    let status = town.state.storage.databases[&SHOP].clone();
    let (node, replicas) = (status.primary.expect("it has one"), status.confirmed().collect::<Vec<_>>());
    (town, node, replicas.try_into().expect("both are confirmed"))
}

#[test]
fn a_switchover_waits_until_the_replicas_follow() {
    let (mut town, _, [first, second]) = draining();
    report(&mut town, first, MemberRun::Starting);
    assert_eq!(replacement(&town), None, "commits may wait for the one that starts");

    report(&mut town, first, failing());
    report(&mut town, second, failing());
    assert_eq!(replacement(&town), None, "nobody would get the end of the log");

    report(&mut town, second, following());
    assert_eq!(replacement(&town), Some(true));
}

#[test]
fn a_slow_switchover_has_more_time_than_one_that_is_stuck() {
    let (mut town, former, replicas) = draining();
    town.schedule(town.node("n1"));
    town.pass_ms(11_000);
    assert_eq!(replacement(&town), None);

    let mut failed = town.clone();
    report(&mut failed, former, failing());
    assert_eq!(replacement(&failed), Some(false));

    let mut behind = town.clone();
    report(&mut behind, former, MemberRun::Halted(Position { timeline: 1, offset: 5 }));
    assert_eq!(replacement(&behind), None, "the replicas are still halting");
    for node in replicas {
        report(&mut behind, node, MemberRun::Halted(Position { timeline: 1, offset: 4 }));
    }
    assert_eq!(replacement(&behind), Some(false));

    town.pass_ms(10_000);
    assert_eq!(replacement(&town), Some(false));
}

#[test]
fn an_outdated_primary_hands_over_after_its_replicas_have_restarted() {
    let (mut town, primary, [replica, _]) = serving();

    let outdated = MemberHealth { is_outdated: true, ..MemberHealth::default() };
    let (level, lost, backup) = Default::default();
    let run = MemberRun::Serving { settled: 1, warning: None, level, lost, backup };
    report_health(&mut town, primary, run, outdated.clone());
    report_health(&mut town, replica, following(), outdated);
    assert_eq!(replacement(&town), None);

    report(&mut town, replica, following());
    assert_eq!(replacement(&town), Some(true));
}

#[test]
fn a_primary_with_unlogged_tables_hands_over_only_after_their_conversion() {
    let (mut town, primary, _) = serving();
    let (level, lost, backup) = Default::default();
    let run = MemberRun::Serving { settled: 1, warning: None, level, lost, backup };
    let outdated = MemberHealth { is_outdated: true, ..MemberHealth::default() };

    let unlogged = MemberHealth { has_unlogged_tables: true, ..outdated.clone() };
    report_health(&mut town, primary, run.clone(), unlogged);
    assert_eq!(replacement(&town), None);

    report_health(&mut town, primary, run, outdated);
    assert_eq!(replacement(&town), Some(true));
}

#[test]
fn explain_does_not_count_a_failing_member() {
    let (mut town, _, [replica, _]) = serving();
    report(&mut town, replica, failing());
    let key = ResourceKey { kind: Kind::Database, id: SHOP };
    let summary = scp_scheduler::explain_copies(&town.state, key).expect("it exists").summary;
    assert!(summary.contains("2 of 3 members") && summary.contains("it does not answer"), "{summary}");
}

fn halted(offset: u64) -> MemberRun {
    MemberRun::Halted(Position { timeline: 1, offset })
}

fn unverified() -> MemberHealth {
    MemberHealth { is_unverified: true, ..MemberHealth::default() }
}

#[test]
fn a_primary_that_may_be_restored_continues_only_if_no_replica_is_ahead() {
    let (mut town, former, [first, second]) = serving();

    // Report twice. The first report starts the choice of a new primary, and with it a new revision; only the
    // second report is valid for that revision.
    report_health(&mut town, former, halted(5), unverified());
    report_health(&mut town, former, halted(5), unverified());
    report(&mut town, first, halted(5));
    assert_eq!(town.state.storage.databases[&SHOP].primary, None);

    for (node, run, chosen) in
        [(second, halted(6), second), (second, halted(5), former), (former, halted(5), first)]
    {
        let mut town = town.clone();
        report(&mut town, node, run);
        assert_eq!(town.state.storage.databases[&SHOP].primary, Some(chosen));
    }

    report(&mut town, second, failing());
    report(&mut town, first, halted(5));
    assert_eq!(town.state.storage.databases[&SHOP].primary, Some(former), "a broken member is not awaited");
}

#[test]
fn replicas_that_may_be_restored_wait_for_a_former_primary_that_is_up() {
    let (mut town, former, replicas) = serving();
    report_health(&mut town, former, halted(6), unverified());
    report(&mut town, former, MemberRun::Starting);

    for node in replicas {
        report_health(&mut town, node, halted(5), unverified());
    }
    assert_eq!(town.state.storage.databases[&SHOP].primary, None);

    report(&mut town, former, halted(6));
    assert_eq!(town.state.storage.databases[&SHOP].primary, Some(former));
}

#[test]
fn replicas_stay_confirmed_if_their_primary_continues_ahead_of_all() {
    let (mut town, former, [first, second]) = serving();
    report_health(&mut town, former, halted(6), unverified());
    report_health(&mut town, former, halted(6), unverified());
    report(&mut town, first, halted(5));

    for (offset, confirmed) in [(5, 2), (6, 1)] {
        let mut town = town.clone();
        report(&mut town, second, halted(offset));
        let status = &town.state.storage.databases[&SHOP];
        assert_eq!((status.primary, status.confirmed().count()), (Some(former), confirmed));
    }
}
