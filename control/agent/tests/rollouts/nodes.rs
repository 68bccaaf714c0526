//! Tests applications on nodes that are lost, drained, broken or in a forbidden country.

use scp_agent::{network::node_network, routing::routing};
use scp_model::{
    Actor, Command, NodeId, Rejection, ResourceId, Subject,
    app::{
        Scale,
        status::{Job, ReleasePhase, TaskPhase},
    },
    command::{DrainNode, SetDataClass, SetDataRules, SetNodeSchedulable, UpdateNode},
    compliance::residency::{DataClass, DataRules, Policy},
    health::impact::Departure,
    network::spec::ExternalNetwork,
    node::NodeProfile,
    resource::Spec,
    volume::{
        Share, Volume,
        iscsi::{ISCSI_PORT, IscsiExport},
    },
};

use crate::{
    city::{ControlPlane, KEY},
    releases::run_task,
    town::PROJECT,
};

fn name_of(city: &ControlPlane, node: Option<NodeId>) -> String {
    city.town.node_name(node.expect("it has a node")).to_owned()
}

fn node_of(city: &ControlPlane, job: Job) -> String {
    name_of(city, city.status().instances.values().find(|it| it.job == job).map(|it| it.node))
}

fn drain(city: &mut ControlPlane, name: &str) {
    city.ask(Command::DrainNode(DrainNode { node: city.town.node(name), keeps_data: false }));
    city.settle();
}

pub fn share() -> Volume {
    Volume { share: Some(Share::default()), ..Volume::new(64, 3) }
}

fn three() -> ControlPlane {
    ControlPlane::with_shop(|app| app.scale = Scale { min: 3, max: 3 })
}

#[test]
fn instances_of_a_lost_node_are_replaced_and_spread_again_when_it_returns() {
    let mut city = three();
    city.power_off("n2");
    city.settle();
    assert!(city.serving().len() == 3 && !city.serving().contains(&"n2"), "{:?}", city.serving());

    city.fewest = 3;
    city.power_on("n2");
    city.settle();
    assert_eq!((city.serving(), city.fewest, city.starts("web")), (vec!["n1", "n2", "n3"], 3, 5));
}

#[test]
fn rebalancing_ends_when_instances_fail_on_the_emptier_nodes() {
    let mut city = ControlPlane::of(&["n1", "n2", "n3"]);
    ["n2", "n3"].iter().for_each(|name| city.power_off(name));
    city.create(|_| {});
    city.bad = [city.town.node("n2"), city.town.node("n3")].into();
    ["n2", "n3"].iter().for_each(|name| city.power_on(name));
    city.run(200);
    assert_eq!((city.serving(), city.fewest, city.starts("web")), (vec!["n1", "n1"], 2, 3));
}

#[test]
fn a_node_on_which_instances_fail_does_not_keep_an_application_degraded() {
    let mut city = ControlPlane::with_shop(|_| {});
    let unused = ["n1", "n2", "n3"].into_iter().find(|name| !city.serving().contains(name));
    city.bad = [city.town.node(unused.expect("two of three have an instance"))].into();
    city.change(|app| app.scale = Scale { min: 3, max: 3 });
    city.run(60);
    city.settle();
    assert_eq!((city.serving().len(), city.status().instances.len()), (3, 3));
}

#[test]
fn a_drain_moves_an_instance_without_a_gap_and_leaves_the_last_one() {
    let mut city = ControlPlane::with_shop(|app| app.scale = Scale { min: 1, max: 1 });
    for is_last in [false, false, true] {
        let name = city.serving()[0].to_owned();
        drain(&mut city, &name);
        let stays = city.town.impact(&name, Departure::Drain).staying;
        assert_eq!((city.serving() == [name.as_str()], stays.len()), (is_last, usize::from(is_last)));
    }
    assert_eq!(city.fewest, 1);
}

#[test]
fn a_task_waits_a_day_for_a_node() {
    let mut city = ControlPlane::with_shop(|_| {});
    for node in ["n1", "n2", "n3"].map(|name| city.town.node(name)) {
        city.ask(Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable: false }));
    }
    run_task(&mut city, "true");

    for (hours, has_ended) in [(23, false), (1, true)] {
        city.town.pass_ms(hours * 3_600_000);
        city.settle();
        assert_eq!((city.status().tasks[&1].has_ended(), city.starts("task")), (has_ended, 0));
    }
}

#[test]
fn a_task_on_a_lost_node_fails_and_does_not_run_again() {
    let mut city = ControlPlane::with_shop(|_| {});
    run_task(&mut city, "wait");
    city.settle();

    let name = node_of(&city, Job::Task(1));
    city.power_off(&name);
    city.settle();
    city.power_on(&name);
    city.settle();
    assert!(
        matches!(&city.status().tasks[&1].phase, TaskPhase::Failed { why, .. } if why.contains("was lost"))
    );
    assert_eq!(city.starts("task"), 1);
    assert!(city.town.state.evictions.is_empty());
}

#[test]
fn a_build_on_a_lost_node_is_repeated_and_a_release_command_is_not() {
    let mut city = ControlPlane::with_shop(|_| {});
    city.change(|app| {
        app.template.program.needs_build = true;
        app.template.program.release_command = Some("wait".into());
    });

    for (job, label) in [(Job::Build, "build"), (Job::Release, "release")] {
        city.run_until(|city| city.starts(label) == 1);
        let name = node_of(&city, job);
        city.power_off(&name);
        city.run(2);
        city.power_on(&name);
    }

    city.settle();
    assert!(
        matches!(city.phase(2), ReleasePhase::Failed(why) if why.contains("was lost")),
        "{:?}",
        city.phase(2)
    );
    assert_eq!((city.starts("build"), city.starts("release"), city.serving().len()), (2, 1, 2));
}

#[test]
fn another_node_takes_a_share_over_with_a_higher_epoch() {
    let (mut city, id) = (ControlPlane::of(&["n1", "n2", "n3"]), ResourceId::from_u128(9));
    city.add(id, "files", Spec::Volume(share()));
    city.settle();

    let head = |city: &ControlPlane| city.town.state.storage.volumes[&id].head.expect("it is served");
    let first = head(&city);
    let name = name_of(&city, Some(first.node));
    city.power_off(&name);
    city.settle();

    let second = head(&city);
    assert!(second.node != first.node && second.epoch > first.epoch);

    let pool = &routing(&city.town.state, second.node).pools[&format!("share-{id}")];
    assert_eq!(pool.backends.iter().map(|it| it.place.node).collect::<Vec<_>>(), [second.node]);

    city.power_on(&name);
    city.settle();
    assert_eq!(head(&city), second, "it does not move back");
}

#[test]
fn only_the_server_of_an_exported_volume_has_its_portal_and_another_node_takes_over() {
    let (mut city, id) = (ControlPlane::of(&["n1", "n2", "n3"]), ResourceId::from_u128(9));
    let external = ExternalNetwork::new("192.0.2.0/29".parse().expect("a range"));
    city.add(ResourceId::from_u128(8), "public", Spec::ExternalNetwork(external));

    let volume = Volume::new(64, 3);
    city.add(id, "archive", Spec::Volume(volume));

    let allow = ["198.51.100.7/32".parse().expect("a range")];
    city.add(id, "archive", Spec::IscsiExport(IscsiExport::new(id, allow.into())));
    city.settle();

    let served = |city: &ControlPlane| {
        let state = &city.town.state;
        let head = state.storage.volumes[&id].head.expect("it is served");
        for node in state.nodes.keys().copied() {
            let (routers, routing) = (node_network(state, node).routers, routing(state, node));
            let services = routers.values().flat_map(|it| it.segments.values()).flat_map(|it| &it.services);
            let portals =
                services.filter(|it| it.first_port == ISCSI_PORT && it.outside == allow.into()).count();
            let floating = routers.values().map(|it| it.floating.len()).sum();
            let backends = routing.pools.get(&format!("iscsi-{id}")).map_or(0, |pool| pool.backends.len());
            assert_eq!([portals, floating, backends], [usize::from(node == head.node); 3]);
        }

        head
    };

    let (first, before) = (served(&city), city.town.state.clone());
    city.power_off(&name_of(&city, Some(first.node)));
    city.settle();

    let second = served(&city);
    assert!(second.node != first.node && second.epoch > first.epoch);

    let mut moved = before.clone();
    moved.storage = city.town.state.storage.clone();
    assert!(!scp_agent::network::is_same(&before, &moved), "the networks follow the server");
}

#[test]
fn the_routers_address_leaves_a_lost_or_drained_node_and_does_not_move_back() {
    let mut city = ControlPlane::with_shop(|_| {});
    assert_eq!(city.town.state.apps.router_node, None);
    let external = ExternalNetwork::new("192.0.2.0/29".parse().expect("a range"));
    city.add(ResourceId::from_u128(9), "public", Spec::ExternalNetwork(external));
    city.settle();
    let place = |city: &ControlPlane| name_of(city, city.town.state.apps.router_node);
    let first = place(&city);
    city.power_off(&first);
    city.run(1);
    let second = place(&city);
    city.power_on(&first);
    city.settle();
    assert!(second != first && place(&city) == second);
    drain(&mut city, &second);
    assert_ne!(place(&city), second);

    use scp_model::{Report, network::uplink::UplinkState};
    let third = place(&city);
    let mut report = |node: &str, state| {
        city.town.report(node, vec![Report::Uplinks([(ResourceId::from_u128(9), state)].into())]);
        city.settle();
        place(&city)
    };
    assert_eq!(report(&third, UplinkState::NoCarrier), third, "no uplink is known to be better");
    assert_ne!(report(&second, UplinkState::Working), third);
}

/// Moves n3 to another country.
fn move_abroad(city: &mut ControlPlane) -> NodeId {
    let node = city.town.node("n3");
    let country = "GB".parse().expect("a country");
    let profile = NodeProfile { country, ..city.town.state.nodes[&node].profile.clone() };
    city.town
        .propose(Actor::Node(node), Command::UpdateNode(Box::new(UpdateNode { node, profile })))
        .expect("it moves");
    node
}

#[test]
fn a_public_application_runs_where_its_projects_other_data_may_not_be() {
    let mut city = ControlPlane::of(&["n1", "n2", "n3"]);
    move_abroad(&mut city);
    let clauses = vec!["personal:home".parse().expect("a clause")];
    let rules =
        DataRules { classes: [DataClass::Public, DataClass::Personal].into(), policy: Policy { clauses } };
    city.ask(Command::SetDataRules(Box::new(SetDataRules { project: PROJECT, rules, moves_data: true })));
    city.create(|app| {
        app.scale = Scale { min: 3, max: 3 };
        app.template.program.needs_build = true;
    });
    assert!(!city.serving().contains(&"n3"));

    let classify = |class| Command::SetDataClass(SetDataClass { subject: Subject::Resource(KEY), class });
    city.ask(classify(Some(DataClass::Public)));
    city.settle();
    city.push(&[]);
    city.settle();
    assert!(city.status().live == Some(2) && city.serving().contains(&"n3"), "{:?}", city.serving());
    assert!(city.town.state.misplaced(city.town.now).is_empty());

    assert!(matches!(city.town.lead(classify(None)), Err(Rejection::DataMisplaced { .. })));
}

#[test]
fn instances_packages_and_routes_leave_a_country_that_a_rule_excludes() {
    let mut city = three();
    let node = move_abroad(&mut city);

    let clauses = vec!["internal:home".parse().expect("a clause")];
    let rules =
        DataRules { classes: ["internal".parse().expect("a class")].into(), policy: Policy { clauses } };
    city.ask(Command::SetDataRules(Box::new(SetDataRules { project: PROJECT, rules, moves_data: true })));
    city.settle();

    let state = &city.town.state;
    assert!(city.fewest == 3 && !city.serving().contains(&"n3"), "{:?}", city.serving());
    assert!(state.compute.images.values().all(|image| !image.replicas.contains_key(&node)));
    assert!(
        routing(state, node).routes.is_empty() && !routing(state, city.town.node("n1")).routes.is_empty()
    );
}
