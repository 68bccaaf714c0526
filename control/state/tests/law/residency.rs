//! Property test of data residency: no sequence of commands puts data where its policy forbids it.
//!
//! External facts are the exception, since they cannot be refused: an adequacy decision ends, or a server moves abroad. Data
//! already there may stay until it is moved, but none is added. `cargo xtask test residency` runs 100,000 histories.

use std::{collections::BTreeSet, sync::LazyLock};

use proptest::{prelude::*, strategy::ValueTree, test_runner::TestRunner};
use scp_model::{
    Kind, Level, NodeId, ProjectId, ResourceId, ResourceKey, Subject, Unit, VmId,
    backup::schedule::BackupSchedule,
    compliance::{
        holding::Holding,
        outside::CopyPlace,
        residency::{Data, DataClass, DataRules, LegalBasis, Location},
    },
    image::Visibility,
    resource::Spec,
    volume::Volume,
};
use scp_state::State;

use crate::support::World;

/// One server in each of Portugal, the United Kingdom, the United States and Spain.
const PRELUDE: &str = "
    init
    token t1
    admit b token=t1 country=GB
    token t2
    admit c token=t2 country=US
    token t3
    admit d token=t3 country=ES
    update-node a protocol=2
    update-node b protocol=2
    update-node c protocol=2
    update-node d protocol=2
    raise-level
    create-project p
    create-image debian public virtual=1
    create-image own project=p virtual=1
    report a engines
    report b engines
    report c engines
    report d engines
    create backup_schedule nightly project=p
    data-rules p classes=public,personal,special policy=personal:home,eea,adequacy";

fn one_of(words: &'static [&'static str]) -> impl Strategy<Value = &'static str> {
    prop::sample::select(words)
}

fn node() -> impl Strategy<Value = &'static str> {
    one_of(&["a", "b", "c", "d"])
}

fn vm() -> impl Strategy<Value = &'static str> {
    one_of(&["v0", "v1", "v2"])
}

fn volume() -> impl Strategy<Value = &'static str> {
    one_of(&["x0", "x1"])
}

fn line() -> impl Strategy<Value = String> {
    prop_oneof![
        3 => machines(),
        3 => disks(),
        2 => rules(),
    ]
}

fn machines() -> impl Strategy<Value = String> {
    let image = || one_of(&["debian", "own"]);
    prop_oneof![
        3 => (vm(), image()).prop_map(|(v, i)| format!("create-vm {v} project=p size=1/64/10 image={i}")),
        3 => (vm(), image()).prop_map(|(v, i)| {
            format!("create-connected {v} project=p size=1/64/10 image={i} replicas=2")
        }),
        8 => (vm(), node()).prop_map(|(v, n)| format!("bind {v} {n}")),
        2 => (vm(), node()).prop_map(|(v, n)| format!("drain {n}\n evacuate {v}\n uncordon {n}")),
        2 => vm().prop_map(|v| format!("evacuate {v}")),
        3 => (vm(), node()).prop_map(|(v, n)| format!("report {n} gone {v}")),
        2 => (vm(), node()).prop_map(|(v, n)| format!("stop {v}\n report {n} stopped {v}")),
        1 => vm().prop_map(|v| format!("delete-vm {v}")),
        3 => (image(), node(), one_of(&["assign", "unassign"])).prop_map(|(i, n, verb)| format!("{verb} {i} {n}")),
        2 => (image(), node()).prop_map(|(i, n)| format!("report {n} image-gone {i}")),
        1 => node().prop_map(|n| format!("create-image more project=p virtual=1 on={n}")),
        1 => node().prop_map(|n| format!("down {n} observers=a:2500,b:2500,c:2500,d:2500")),
        1 => node().prop_map(|n| format!("up {n}")),
    ]
}

fn disks() -> impl Strategy<Value = String> {
    prop_oneof![
        2 => volume().prop_map(|x| format!("create volume {x} project=p size=10")),
        2 => (volume(), vm()).prop_map(|(x, v)| format!("change volume {x} size=10 vm={v}")),
        1 => (volume(), one_of(&["debian", "own"])).prop_map(|(x, i)| format!("change volume {x} size=10 image={i}")),
        1 => volume().prop_map(|x| format!("change volume {x} size=10")),
        8 => (volume(), node()).prop_map(|(x, n)| format!("copy {x} {n}")),
        3 => (volume(), node()).prop_map(|(x, n)| format!("copy {x} {n} wanted=no")),
        2 => (volume(), node()).prop_map(|(x, n)| format!("report {n} copy-gone {x}")),
        2 => (volume(), node(), node()).prop_map(|(x, n, m)| format!("report {n} sync {x} level={m}")),
        2 => (volume(), node()).prop_map(|(x, n)| format!("report {n} head-gone {x}")),
        1 => volume().prop_map(|x| format!("delete volume {x}")),
        3 => (volume(), node()).prop_map(|(x, n)| format!("change backup_schedule nightly saved={x} on={n}")),
        1 => Just("create database z project=p members=2 size=512".to_owned()),
        4 => node().prop_map(|n| format!("member z {n}")),
        2 => (node(), node()).prop_map(|(n, m)| format!("report {n} member z serving level={m}")),
        1 => node().prop_map(|n| format!("member z {n} wanted=no")),
        1 => Just("delete database z".to_owned()),
    ]
}

fn rules() -> impl Strategy<Value = String> {
    let policies = one_of(&[
        "",
        "personal:home,eea,adequacy",
        "special:PT",
        "public:eea",
        "personal:home,eea;special:PT,GB",
        "public:US,GB,PT",
    ]);

    let things = one_of(&["vm v0", "vm v1", "volume x0", "volume x1", "image own", "database z"]);
    let classes = one_of(&["public", "personal", "special", "-"]);
    prop_oneof![
        4 => (policies, one_of(&["", "move"])).prop_map(|(policy, moves)| {
            format!("data-rules p {moves} classes=public,personal,special policy={policy}")
        }),
        4 => (things, classes).prop_map(|(what, class)| format!("data-class {what} {class}")),
        1 => one_of(&["none", "-", "adequacy:1970-01-03"]).prop_map(|basis| format!("law GB {basis}")),
        1 => one_of(&["eea", "-"]).prop_map(|basis| format!("law US {basis}")),
        1 => one_of(&["GB", "ES", "US"]).prop_map(|country| format!("update-node b country={country}")),
        1 => Just("wait ms=40000000".to_owned()),
    ]
}

/// An item that a node may store, derived from the objects' own tables.
type StoredItem = (NodeId, Thing);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Thing {
    Unit(Unit),
    Image(scp_model::ImageId),
    /// The newest backup of a volume.
    Backup(ResourceId),
}

fn places(state: &State) -> BTreeSet<StoredItem> {
    let mut all = BTreeSet::new();
    for vm in state.compute.vms.values() {
        all.extend(vm.node().map(|node| (node, Thing::Unit(Unit::Vm(vm.id)))));
    }

    for (id, status) in &state.storage.volumes {
        all.extend(status.replicas.keys().map(|node| (*node, Thing::Unit(Unit::Replica(*id)))));
        all.extend(status.head.map(|head| (head.node, Thing::Unit(Unit::Head(*id)))));
    }

    for (id, status) in &state.storage.databases {
        all.extend(status.members.keys().map(|node| (*node, Thing::Unit(Unit::Member(*id)))));
    }

    for image in state.compute.images.values() {
        all.extend(image.replicas.keys().map(|node| (*node, Thing::Image(image.id))));
    }

    for (id, backups) in state.each::<BackupSchedule>().flat_map(|(_, schedule)| &schedule.volumes) {
        all.extend(backups.last.map(|last| (last.node, Thing::Backup(*id))));
    }
    all.extend(state.evictions.values().map(|it| (it.node, Thing::Unit(it.unit))));
    all
}

/// The projects whose data an item contains, each with its data class.
fn contents(state: &State, thing: Thing) -> Vec<(ProjectId, Option<DataClass>)> {
    let class = |subject: Subject| state.residency.data_classes.get(&subject).copied();
    match thing {
        Thing::Image(id) => {
            let image = state.compute.images.get(&id);
            let public = |it: &scp_model::image::Image| {
                (it.visibility == Visibility::Public).then_some(DataClass::Public)
            };
            image.map(|it| (it.project, class(Subject::Image(id)).or(public(it)))).into_iter().collect()
        }
        Thing::Unit(Unit::Instance(_)) => unreachable!("these sequences create no application"),
        Thing::Unit(Unit::Vm(id)) => vm_contents(state, id),
        Thing::Unit(Unit::Replica(id) | Unit::Head(id)) | Thing::Backup(id) => volume_contents(state, id),
        Thing::Unit(Unit::Member(id)) => {
            let key = ResourceKey { kind: Kind::Database, id };
            let project = state.resources.get(&key).and_then(|it| it.project);
            project.map(|project| (project, class(Subject::Resource(key)))).into_iter().collect()
        }
    }
}

fn vm_contents(state: &State, id: VmId) -> Vec<(ProjectId, Option<DataClass>)> {
    let Some(vm) = state.compute.vms.get(&id) else { return Vec::new() };
    let mut all = vec![(vm.spec.project, state.residency.data_classes.get(&Subject::Vm(id)).copied())];

    let volumes = state.resources.values().filter_map(|it| match it.spec {
        Spec::Volume(volume) if volume.vm == Some(id) => Some((it.id, volume.is_root)),
        _ => None,
    });

    let volumes: Vec<(ResourceId, bool)> = volumes.collect();
    if !volumes.iter().any(|(_, is_root)| *is_root) {
        all.extend(contents(state, Thing::Image(vm.spec.image)));
    }
    all.extend(volumes.into_iter().flat_map(|(volume, _)| volume_contents(state, volume)));
    all
}

fn volume_contents(state: &State, id: ResourceId) -> Vec<(ProjectId, Option<DataClass>)> {
    let key = ResourceKey { kind: Kind::Volume, id };
    let Some(resource) = state.resources.get(&key) else { return Vec::new() };
    let (Spec::Volume(volume), Some(project)) = (&resource.spec, resource.project) else { return Vec::new() };
    let own = state.residency.data_classes.get(&Subject::Resource(key));

    let of_vm = volume
        .vm
        .filter(|_| volume.is_root)
        .and_then(|vm| state.residency.data_classes.get(&Subject::Vm(vm)));
    let image = volume.image.map(|image| contents(state, Thing::Image(image))).unwrap_or_default();
    std::iter::once((project, own.or(of_vm).copied())).chain(image).collect()
}

/// The items stored where residency rules forbid them. The rules and the items' contents come from the state
/// `data`; the countries, the legal basis and the time come from the state `facts`.
fn forbidden(
    data: &State,
    facts: &State,
    among: &BTreeSet<StoredItem>,
    of: impl Fn(&State, ProjectId) -> Vec<DataRules>,
) -> BTreeSet<StoredItem> {
    let home = data.city.as_ref().expect("the city was founded").country;
    let is_forbidden = |(node, thing): &&StoredItem| {
        let Some(node) = facts.nodes.get(node) else { return false };
        let country = node.profile.country;
        let basis =
            facts.residency.legal_bases.get(&country).copied().unwrap_or_else(|| LegalBasis::of(country));

        contents(data, *thing).into_iter().any(|(project, class)| {
            of(data, project).iter().any(|rules| {
                let class = class.or(rules.classes.last().copied()).expect("a project has a class");
                let forbidden =
                    rules.policy.forbids(Data { class, home }, Location { country, basis }, facts.time);
                forbidden.is_some()
            })
        })
    };

    among.iter().filter(is_forbidden).copied().collect()
}

fn in_force(state: &State, project: ProjectId) -> Vec<DataRules> {
    state.residency.projects.get(&project).map(|it| it.rules.clone()).into_iter().collect()
}

fn all_rules(state: &State, project: ProjectId) -> Vec<DataRules> {
    state.residency.projects.get(&project).into_iter().flat_map(|it| it.all().cloned()).collect()
}

/// Whether the item is a volume head on its VM's node. The VM may stay there, and so may its heads.
fn is_beside_its_vm(state: &State, node: NodeId, thing: Thing) -> bool {
    let Thing::Unit(Unit::Head(id)) = thing else { return false };
    let vm = state.spec_of::<Volume>(id).and_then(|volume| volume.vm);
    vm.and_then(|vm| state.compute.vms.get(&vm)).is_some_and(|vm| vm.node() == Some(node))
}

/// Describes the residency violation that a command caused, if any.
fn broken(before: &State, after: &State) -> Option<String> {
    let (known, there) = (places(before), places(after));
    let new = there.difference(&known).filter(|&&(node, thing)| !is_beside_its_vm(before, node, thing));
    let new: BTreeSet<StoredItem> = new.copied().collect();
    let came = forbidden(after, after, &new, all_rules);
    if !came.is_empty() {
        return Some(format!("{came:?} came to where rules forbid it"));
    }

    let excused = forbidden(before, after, &known, in_force);
    let now = forbidden(after, after, &there, in_force);

    // Exempt the old replicas and backups of a reverted volume, because they hold its former contents and not the new ones.
    let is_left = |(node, thing): &StoredItem| {
        let left = |state: &State, unit: Unit| state.evictions.contains_key(&(*node, unit));
        let image = |state: &State, id| state.spec_of::<Volume>(id).map(|volume| volume.image);
        match *thing {
            Thing::Unit(unit) => left(after, unit) && !left(before, unit),
            Thing::Backup(id) => image(before, id) != image(after, id),
            Thing::Image(_) => false,
        }
    };
    let more: Vec<&StoredItem> =
        now.difference(&excused).filter(|it| !is_left(it) && !is_beside_its_vm(before, it.0, it.1)).collect();
    (!more.is_empty()).then(|| format!("{more:?} are where rules forbid it from now on"))
}

/// The id of the object that `create KIND NAME …` creates.
fn created_id(line: &str) -> ResourceId {
    let mut words = line.split_whitespace().skip(1);
    let (kind, name) = (words.next().expect("a kind"), words.next().expect("a name"));
    ResourceId::from_u128(World::new().number(kind, name))
}

/// Whether an object is still being removed from a node, or a schedule lists its backups.
fn has_remains(state: &State, id: ResourceId) -> bool {
    state.evictions.values().any(|it| it.unit.subject().id() == id.to_string())
        || state.each::<BackupSchedule>().any(|(_, schedule)| schedule.volumes.contains_key(&id))
}

/// The initial city of every generated history.
static FOUNDED: LazyLock<World> = LazyLock::new(|| {
    let mut world = World::unchecked();
    world.run(PRELUDE);
    assert_eq!(world.state.level, Level::RESOURCES);
    world
});

fn play(lines: &[String], is_blind: bool) -> Option<String> {
    let mut world = FOUNDED.clone();
    for line in lines.iter().flat_map(|line| line.lines()) {
        // Skip creating an object while a deleted one of the same name still has data, because scripts derive
        // ids from names and both would have the same id.
        if line.trim().starts_with("create ") && has_remains(&world.state, created_id(line)) {
            continue;
        }

        let before = world.state.clone();
        let is_rule = line.trim_start().starts_with("data-");
        if is_blind && !is_rule {
            world.state.residency.projects = Default::default();
        }
        world.run(line);

        if is_blind && !is_rule {
            world.state.residency.projects = before.residency.projects.clone();
        }

        if let Some(why) = broken(&before, &world.state) {
            return Some(format!("{line}: {}", world.short(why)));
        }
    }

    None
}

proptest! {
    #[test]
    fn no_state_holds_a_byte_where_its_policy_forbids_it(lines in prop::collection::vec(line(), 1..50)) {
        prop_assert_eq!(play(&lines, false), None);
    }
}

#[test]
fn a_backup_that_ends_after_the_deletion_of_its_volume_is_listed() {
    let mut world = World::new();
    world.run(
        "init protocol=4
        token t
        admit b token=t protocol=4
        raise-level
        create volume archive
        create backup_schedule nightly
        change backup_schedule nightly saved=archive on=a
        delete volume archive
        change backup_schedule nightly saved=archive on=b",
    );
    let (node, volume) = (world.node("b"), created_id("create volume archive"));
    assert_eq!(world.state.level, Level::FOURTH);
    assert!(world.state.spec_of::<Volume>(volume).is_none());
    let held = world.state.holdings_on(node).find(|(it, _)| *it == Holding::VolumeBackup(volume));
    assert_eq!(held.map(|(_, held)| held.name.as_str()), Some("archive"));

    world.run("delete backup_schedule nightly");
    let places: Vec<_> = world.state.outside_copies().map(|(_, copy)| &copy.place).collect();
    assert!(matches!(places[..], [CopyPlace::Folder { node: at, .. }] if *at == node), "{places:?}");
}

#[test]
fn a_first_backup_that_ends_after_the_deletion_of_its_volume_is_listed_and_expires() {
    let mut world = World::new();
    world.run(
        "init protocol=4
        raise-level
        create volume archive
        copy archive a
        create backup_schedule nightly keep=1
        delete volume archive
        change backup_schedule nightly keep=1 saved=archive on=a",
    );

    let (node, volume) = (world.node("a"), created_id("create volume archive"));
    let state = &world.state;
    assert!(state.spec_of::<Volume>(volume).is_none());

    let held = state.holdings_on(node).find(|(it, _)| *it == Holding::VolumeBackup(volume));
    assert_eq!(held.map(|(_, held)| held.name.as_str()), Some("archive"));

    let runs_after = |hours: u64| state.schedules_to_run(node, state.time.plus_ms(hours * 3_600_000)).count();
    assert_eq!([runs_after(23), runs_after(25)], [0, 1]);
}

/// Seeds a bug: the state machine ignores the projects' data rules while it applies a command.
#[test]
fn a_law_that_forgets_its_rules_is_found_out() {
    let mut runner = TestRunner::deterministic();
    let found = (0..20).filter_map(|_| {
        let lines = prop::collection::vec(line(), 50).new_tree(&mut runner).expect("lines can be drawn");
        play(&lines.current(), true)
    });

    let found: Vec<String> = found.collect();
    assert!(
        found.len() >= 5,
        "a quarter of the histories shows it at least, not {}: {found:#?}",
        found.len()
    );
}
