//! Persistent applications: one release at a time, on the server of their share.

use scp_agent::routing::routing;
use scp_model::{
    Command, ResourceId,
    app::{
        App, Scale,
        persistence::{Conflicts, FileAccess, Persistence},
        status::{Job, ReleasePhase},
    },
    command::{CancelTask, DrainNode},
    resource::Spec,
    site::routing::pool_name,
};

use crate::{
    city::{ControlPlane, KEY, SHOP},
    nodes::share,
    releases::run_task,
};

pub const FILES: ResourceId = ResourceId::from_u128(9);
const ONE: Scale = Scale { min: 1, max: 1 };

pub fn make_persistent(app: &mut App) {
    let (access, conflicts, inherited) = (FileAccess::Local, Conflicts::Refuse, [].into());
    app.template.persistence =
        Some(Persistence { share: FILES, access, conflicts, inherited, choices: Default::default() });
    app.scale = ONE;
}

pub fn with_share(names: &[&str]) -> ControlPlane {
    let mut city = ControlPlane::of(names);
    city.add(FILES, "files", Spec::Volume(share()));
    city
}

pub fn wiki() -> ControlPlane {
    let mut city = with_share(&["n1", "n2", "n3"]);
    city.create(|app| {
        make_persistent(app);
        app.template.program.release_command = Some("true".into());
    });
    city
}

fn server(city: &ControlPlane) -> String {
    city.town.node_name(city.town.state.server_of(FILES).expect("the share is served")).to_owned()
}

/// Runs for a minute. Checks each second that all sandboxes using the persistent files belong to the same
/// release and run on the share's server.
fn run_checked(city: &mut ControlPlane) {
    for _ in 0..60 {
        city.run(1);
        let state = &city.town.state;
        let all = state
            .nodes
            .keys()
            .flat_map(|node| city.sandboxes.on(*node).into_iter().map(move |it| (*node, it.0)));
        let users: Vec<_> = all.filter(|(_, order)| order.persistence.is_some()).collect();
        let mut merging = users.iter().filter(|(_, it)| it.merge.is_some() && it.label != "stage");
        let first = merging.next().map(|(_, it)| it.release);
        assert!(merging.all(|(_, it)| Some(it.release) == first), "{users:#?}");
        assert!(
            users
                .iter()
                .all(|(node, it)| it.local_share().is_none() || state.server_of(FILES) == Some(*node))
        );
    }
}

fn labels(city: &mut ControlPlane) -> Vec<String> {
    city.started.drain(..).map(|it| format!("{} {}", it.release, it.label)).collect()
}

#[test]
fn a_push_stages_beside_the_old_instance_and_then_replaces_it_in_place() {
    let mut city = wiki();
    assert_eq!(labels(&mut city), ["1 release", "1 web.0"]);

    let home = server(&city);
    city.push(&[]);
    run_checked(&mut city);
    assert_eq!(labels(&mut city), ["2 stage", "2 release", "2 web.0"]);
    assert_eq!((city.serving(), city.phase(2)), (vec![&*home], &ReleasePhase::Live));
    assert!(routing(&city.town.state, city.town.node("n1")).pools[&pool_name(KEY)].holds_requests);

    city.change(|app| app.template.restarts += 1);
    run_checked(&mut city);
    assert_eq!(labels(&mut city), ["3 web.0"]);
}

#[test]
fn a_conflict_stops_nothing_and_the_live_release_returns_after_a_failed_start() {
    let mut city = wiki();
    city.started.clear();
    city.push(&[("BROKEN", "stage")]);
    run_checked(&mut city);
    assert_eq!((labels(&mut city), city.fewest), (vec!["2 stage".to_owned()], 1));

    city.push(&[("BROKEN", "web")]);
    run_checked(&mut city);
    assert_eq!(city.started.last().and_then(|it| it.merge), Some(Conflicts::Keep));
    assert_eq!(labels(&mut city), ["3 stage", "3 release", "3 web.0", "1 web.0"]);
    assert_eq!((city.serving().len(), city.status().live), (1, Some(1)));
}

#[test]
fn the_instance_is_not_stopped_for_a_release_that_fits_nowhere() {
    let mut city = wiki();
    city.change(|app| app.template.memory_mib = 60_000);
    city.run(11 * 60);
    assert!(matches!(city.phase(2), ReleasePhase::Failed(_)));
    assert_eq!((city.fewest, city.starts("web")), (1, 1));
}

#[test]
fn an_application_that_fills_its_only_server_can_be_pushed() {
    let mut city = with_share(&["n1"]);
    let state = &city.town.state;
    let node = state.nodes.values().next().expect("there is one");
    let memory_mib = state.free(node).memory_mib - 2 * state.sandbox_overhead().memory_mib - 256;
    city.create(|app| {
        make_persistent(app);
        app.template.memory_mib = memory_mib;
    });
    city.push(&[]);
    run_checked(&mut city);
    assert_eq!((city.serving(), city.status().live), (vec!["n1"], Some(2)));
}

#[test]
fn the_instance_follows_its_share_from_a_lost_or_drained_server_and_stays_on_the_last() {
    let mut city = wiki();
    let lost = server(&city);
    city.power_off(&lost);
    run_checked(&mut city);
    assert!(city.serving() == [&server(&city)] && server(&city) != lost);

    for is_last in [false, true] {
        let (name, starts) = (server(&city), city.starts("web"));
        city.ask(Command::DrainNode(DrainNode { node: city.town.node(&name), keeps_data: true }));
        run_checked(&mut city);
        assert_eq!(city.serving(), [&server(&city)]);
        assert_eq!((server(&city) == name, city.starts("web") == starts), (is_last, is_last));
    }
}

#[test]
fn a_task_runs_beside_the_instance_and_a_drain_waits_for_it() {
    let mut city = wiki();
    let home = server(&city);
    run_task(&mut city, "wait");
    run_checked(&mut city);
    assert!(city.started.last().is_some_and(|it| it.label == "task.1" && it.merge.is_none()));

    city.ask(Command::DrainNode(DrainNode { node: city.town.node(&home), keeps_data: true }));
    run_checked(&mut city);
    assert_eq!((city.serving(), city.fewest), (vec![&*home], 1));

    city.ask(Command::CancelTask(CancelTask { app: SHOP, task: 1 }));
    run_checked(&mut city);
    assert!(city.serving() == [&server(&city)] && server(&city) != home);
}

#[test]
fn scaling_moves_the_files_to_the_network_and_back_and_a_failure_restores_the_scale() {
    let mut city = wiki();
    city.change(|app| {
        app.scale = Scale { min: 3, max: 3 };
        app.template.env.insert("BROKEN".into(), "web".into());
    });
    run_checked(&mut city);
    assert_eq!((city.app().scale, city.serving().len()), (ONE, 1));

    city.change(|app| app.scale = Scale { min: 3, max: 3 });
    run_checked(&mut city);
    assert_eq!(city.serving(), ["n1", "n2", "n3"]);

    city.push(&[]);
    run_checked(&mut city);
    assert_eq!((city.serving().len(), city.status().next), (3, None));

    city.change(|app| app.scale = ONE);
    run_checked(&mut city);
    assert_eq!(city.serving(), [&server(&city)]);
}

#[test]
fn an_application_is_converted_in_both_directions_without_a_gap() {
    let mut city = with_share(&["n1", "n2", "n3"]);
    city.create(|_| {});
    city.change(make_persistent);
    run_checked(&mut city);
    assert_eq!((city.serving(), city.fewest), (vec![&*server(&city)], 1));
    assert!(city.status().instances.values().all(|it| it.job == Job::Web(0)));

    city.change(|app| app.template.persistence = None);
    run_checked(&mut city);
    assert_eq!((city.status().live, city.fewest), (Some(3), 1));
}
