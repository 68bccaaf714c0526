//! The codes of the causes in events, releases and tasks.

use scp_model::{
    Actor, Command, Level, Report, Text,
    app::{
        InstanceKey,
        order::{InstanceFact, InstanceRun},
    },
    fact::ReportBatch,
    message::Codes,
    texts,
};
use scp_state::{
    State,
    limits::{CAUSE_CODES_BYTES_MAX, RELEASES_KEPT},
};

use crate::{
    support::World,
    trash::{self, ok},
};

/// A city in which the first instance of `shop` is starting on `a`.
fn city(level: u16) -> World {
    let mut world = trash::city("");
    for level in 4..=level {
        let upgrade =
            format!("update-node a protocol={level}\n update-node b protocol={level}\n raise-level");
        ok(&mut world, &upgrade);
    }

    ok(&mut world, "report a runtimes\n upload v1\n create app shop\n place shop 1 web.0 a");
    world
}

fn report(world: &mut World, reports: Vec<Report>) {
    let node = world.node("a");
    let (result, _) = world.apply(Command::Report(ReportBatch { node, reports }), Actor::Node(node));
    result.expect("a node may report");
}

/// The report that the newest instance has failed.
fn failure(world: &World, why: &Text) -> Report {
    let (app, status) = world.state.apps.statuses.get_min().expect("an application");
    let key = InstanceKey { app: *app, epoch: *status.instances.keys().last().expect("an instance") };
    Report::Instance(InstanceFact { key, run: InstanceRun::Failed { why: why.clone(), exit_code: None } })
}

fn codes_of_app(world: &World) -> Codes {
    world.state.apps.codes.values().next().cloned().unwrap_or_default()
}

fn codes_of_last_cause(world: &World) -> Codes {
    let event = world.state.events.iter().rev().find(|event| event.kind.cause().is_some());
    event.expect("something has failed").codes.clone()
}

#[test]
fn a_reported_cause_keeps_its_codes_after_the_node_has_dropped_them() {
    let why = texts::process_exited(&3);
    let mut sent = why.codes();
    sent.merge(texts::vm_exited().codes());

    for is_in_same_batch in [true, false] {
        let mut world = city(5);
        let failed = failure(&world, &why);
        if is_in_same_batch {
            report(&mut world, vec![failed, Report::Codes(sent.clone())]);
        } else {
            report(&mut world, vec![Report::Codes(sent.clone())]);
            report(&mut world, vec![failed]);
        }
        report(&mut world, vec![Report::Codes(Codes::default())]);

        let expected = texts::did_not_start(&"web.0", &why).codes();
        assert_eq!(codes_of_app(&world), expected);
        assert_eq!(codes_of_last_cause(&world), expected);
    }
}

#[test]
fn codes_follow_from_the_log_and_survive_a_snapshot() {
    let mut world = city(5);
    ok(&mut world, "lose-instance shop 1 web.0");
    assert_eq!(codes_of_app(&world), texts::did_not_start(&"web.0", &texts::server_lost(&"a")).codes());

    let mut replayed = State::default();
    for (index, proposal) in &world.log {
        replayed.apply(*index, proposal);
    }
    assert_eq!(replayed.digest(), world.state.digest());

    let restored = State::from_bytes(&world.state.to_bytes()).expect("it is read");
    assert!(restored == world.state);
}

#[test]
fn level_4_stores_no_codes() {
    let mut world = city(4);
    let failed = failure(&world, &texts::process_exited(&3));
    report(&mut world, vec![failed]);

    assert!(codes_of_last_cause(&world).is_empty());
    assert!(world.state.apps.codes.is_empty());
    assert!(world.state.level_needed() <= Level::FOURTH);
}

#[test]
fn an_event_takes_no_oversized_code() {
    let mut world = city(5);
    let why = Text::from("short");
    let mut sent = Codes::default();
    sent.insert("short".into(), scp_model::message::node_is_up("n".repeat(CAUSE_CODES_BYTES_MAX)));

    let failed = failure(&world, &why);
    report(&mut world, vec![failed, Report::Codes(sent)]);
    assert_eq!(codes_of_last_cause(&world), texts::did_not_start(&"web.0", &why).codes());
}

#[test]
fn codes_end_with_their_release() {
    let mut world = city(5);
    ok(&mut world, "lose-instance shop 1 web.0");
    assert!(!world.state.apps.codes.is_empty());

    for number in 2..=RELEASES_KEPT + 1 {
        ok(&mut world, &format!("upload v{number}\n change app shop package=v{number}"));
    }
    assert!(world.state.apps.codes.is_empty());
}

#[test]
fn codes_end_with_their_application() {
    for end in ["delete app shop", "erase default"] {
        let mut world = city(5);
        ok(&mut world, "lose-instance shop 1 web.0");
        assert!(!world.state.apps.codes.is_empty());

        ok(&mut world, end);
        assert!(world.state.apps.codes.is_empty(), "{end}");
    }
}
