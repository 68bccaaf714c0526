//! Tests that data moves off nodes that may no longer store it.

mod town;

use std::collections::BTreeSet;

use scp_model::{
    Actor, Command, Epoch, ImageId, NodeId, Report, ResourceId, Timestamp, Unit,
    command::{CreateImage, SetDataRules, UpdateNode},
    compliance::{
        holding::Holding,
        residency::{DataRules, Day, Policy},
    },
    image::{ReplicaStatus, Visibility},
    node::NodeProfile,
    resource::Spec,
    volume::Volume,
};
use town::{PROJECT, Town, VmShape};

/// Four servers, of which two are in the United Kingdom.
fn city() -> Town {
    let names = ["porto1", "porto2", "leeds1", "leeds2"];
    let mut town = Town::of(&names);
    for name in names {
        let node = town.node(name);
        let country = if name.starts_with("leeds") { "GB" } else { "PT" };
        let country = country.parse().expect("a country");
        let profile = NodeProfile { country, ..town.state.nodes[&node].profile.clone() };
        let update = Command::UpdateNode(Box::new(UpdateNode { node, profile }));
        town.propose(Actor::Node(node), update).expect("it is its own profile");
    }

    town.image("cirros", "porto1");
    town
}

fn set_rules(town: &mut Town, clauses: &[&str], moves_data: bool) {
    let clauses = clauses.iter().map(|clause| clause.parse().expect("a clause")).collect();
    let classes = ["public", "personal"].map(|class| class.parse().expect("a class")).into();
    let rules = DataRules { classes, policy: Policy { clauses } };
    let set = SetDataRules { project: PROJECT, rules, moves_data };
    town.lead(Command::SetDataRules(Box::new(set))).expect("the rules are taken");
}

/// Runs the scheduler and simulates the nodes' work, until nothing is left to do.
fn settle(town: &mut Town) {
    for _ in 0..200 {
        town.pass_ms(1_000);
        let reports = reports(town);
        if town.schedule(town.leader()) == 0 && reports.is_empty() {
            return;
        }
        for (node, report) in reports {
            town.report_from(node, vec![report]);
        }
    }
    panic!("the city does not come to rest");
}

/// Builds the reports that complete all pending removals and fetches.
fn reports(town: &Town) -> Vec<(NodeId, Report)> {
    let state = &town.state;
    let units = state.evictions.values().map(|it| {
        let (unit, epoch) = (it.unit, Epoch(u64::MAX));
        let gone = match unit {
            Unit::Vm(vm) => Report::VmGone { vm, epoch },
            Unit::Replica(_) | Unit::Head(_) | Unit::Member(_) | Unit::Instance(_) => {
                Report::UnitGone { unit, epoch }
            }
        };
        (it.node, gone)
    });

    let copy = |node: &NodeId, image: ImageId| state.compute.images.get(&image)?.replicas.get(node);
    let images = state.residency.holdings.keys().filter_map(|(node, holding)| match holding {
        Holding::Image(image) => match copy(node, *image) {
            Some(ReplicaStatus::Assigned) => Some((*node, Report::ImageHeld { image: *image })),
            Some(_) => None,
            None => Some((*node, Report::ImageGone { image: *image })),
        },
        Holding::Unit(_) | Holding::Backup(_) | Holding::VolumeBackup(_) | Holding::Log => None,
    });
    units.chain(images).collect()
}

/// The names of the nodes that hold any of the project's data.
fn places(town: &Town) -> BTreeSet<&str> {
    let held = town.state.residency.holdings.iter().filter(|((_, holding), held)| {
        let is_public = matches!(holding, Holding::Image(image) if *image == town.image_id("cirros"));
        held.project == Some(PROJECT) && !is_public
    });
    held.map(|((node, _), _)| town.node_name(*node)).collect()
}

fn filled() -> Town {
    let mut town = city();
    set_rules(&mut town, &["personal:eea,adequacy"], false);

    for name in ["a", "b", "c", "d"] {
        town.create(&VmShape {
            resources: scp_model::Resources { vcpus: 1, memory_mib: 1024, disk_mib: 1000 },
            ..town::vm(name)
        });
    }

    for (id, replicas) in [(1, 2), (2, 3)] {
        let spec = Spec::Volume(Volume::new(1000, replicas));
        town.add(ResourceId::from_u128(id), &format!("volume{id}"), spec);
    }

    let (id, content) =
        (ImageId::from_u128(77), town.state.compute.images[&town.image_id("cirros")].content.clone());
    let (held_by, visibility) = (town.node("leeds1"), Visibility::Private);
    let own = CreateImage {
        id,
        project: PROJECT,
        name: town::name("own"),
        visibility,
        content,
        held_by,
        firmware: Default::default(),
        origin: None,
    };

    town.propose(Actor::Node(held_by), Command::CreateImage(Box::new(own))).expect("the image is made");
    settle(&mut town);
    town
}

#[test]
fn data_leaves_a_country_when_its_adequacy_decision_ends() {
    let mut town = filled();
    assert_eq!(places(&town), BTreeSet::from(["porto1", "porto2", "leeds1", "leeds2"]));
    assert_eq!(town.state.misplaced(town.now), []);
    let ends = Day::new(2031, 12, 27).expect("a day").begins();
    assert_eq!(town.state.ending_soon(town.now), [], "that is years away");
    let warned = town.state.ending_soon(Timestamp(ends.0 - scp_state::residency::WARNING_MS));
    assert!(warned[0].1.len() > 4, "{warned:?}");

    town.now = ends;
    settle(&mut town);
    assert_eq!(places(&town), BTreeSet::from(["porto1", "porto2"]));
    assert_eq!(town.state.misplaced(town.now), []);
    assert!(town.state.compute.vms.values().all(|vm| vm.placement.is_some()), "each has found another place");
    let status = &town.state.storage.volumes[&ResourceId::from_u128(1)];
    assert_eq!(status.in_sync().count(), 2);
}

#[test]
fn new_rules_come_into_force_when_the_data_was_moved() {
    let mut town = filled();
    set_rules(&mut town, &["public:eea"], true);

    let rules = |town: &Town| town.state.residency.projects[&PROJECT].clone();
    assert!(rules(&town).next.is_some());

    settle(&mut town);
    assert_eq!(rules(&town).next, None);
    assert_eq!(rules(&town).rules.policy.clauses[0].to_string(), "public:eea");
    assert_eq!(places(&town), BTreeSet::from(["porto1", "porto2"]));
}
