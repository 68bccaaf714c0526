//! Drain preview: what would happen to a node's workloads, what a drain still waits for, and what holds up a removal.

use std::collections::BTreeSet;

use scp_api_core::{
    probes::Checked,
    view::{Names, verdict},
};
use scp_model::{
    EventKind, Kind, NodeId, ResourceKey, Subject, Text, Timestamp, Unit,
    health::impact::{Cause, Departure, Effect, Impact, Pause, Remedy},
    image::Image,
    message,
    resource::Resource,
    texts as terms,
    unit::sandbox::Power,
    vm::Vm,
};
use scp_state::{Hold, State};

use super::{
    impact::{affected, command_line, project, servers_to_bring_back, title, with_project},
    warnings::named,
};
use crate::{texts, v1};

/// Maximum number of commands in the remedy of a refused removal.
const COMMANDS_MAX: usize = 10;

pub(crate) fn preview(state: &State, node: NodeId, impact: &Impact, names: Names) -> v1::DrainPreview {
    let staying = &impact.staying;
    let vms: Vec<&Vm> = state.vms_on(node).filter(|vm| !vm.is_deleting()).collect();
    let stays = |vm: &Vm| staying.iter().any(|staying| staying.unit == Unit::Vm(vm.id));

    let mut staying_vms = Vec::new();
    let mut staying_databases = Vec::new();
    let mut staying_apps = Vec::new();
    for stay in staying {
        let Some((_, unit)) = reference(state, stay.unit, names) else { continue };
        let why = String::from(names.words(&stay.why));
        let describe = |title: Text| with_project(state, stay.unit.subject(), &title, names).colon(&why);
        match stay.unit {
            Unit::Vm(_) => staying_vms.push(v1::StayingVm { vm: unit, why }),
            Unit::Member(_) => staying_databases.push(v1::StayingDatabase { database: unit, why }),
            Unit::Instance(_) => staying_apps.push(describe(terms::named_app(&unit.name)).into()),
            Unit::Head(_) => staying_apps.push(describe(terms::named_volume(&unit.name)).into()),
            Unit::Replica(_) => {}
        }
    }

    let leaving = vms.iter().filter(|vm| vm.spec.power == Power::Running && !stays(vm));
    let restarted: Vec<_> = leaving.clone().filter_map(|vm| restarted_vm(state, vm, names)).collect();
    let losing_disk = vms.iter().filter(|vm| state.root_of(vm.id).is_none() && !stays(vm));
    let surplus = impact.copies.iter().filter(|copy| copy.is_surplus());

    let workloads =
        vms.iter().map(|vm| Subject::Vm(vm.id)).chain(staying.iter().map(|stay| stay.unit.subject()));
    let services = impact.effects.keys().copied().chain(workloads);
    let projects = services.filter_map(|service| Some((service.id(), project(state, service, names)?)));

    v1::DrainPreview {
        projects: projects.collect(),
        live: (leaving.count() - restarted.len()) as u64,
        restarted,
        vms: vms.len() as u64,
        staying: staying_vms,
        staying_databases,
        staying_apps,
        disks_lost: losing_disk.map(|vm| vm_reference(vm, names)).collect(),
        only_copies: only_copies(state, node, names).into_iter().map(String::from).collect(),
        loses_quorum: impact.loses_quorum,
        affected: affected(state, impact, names),
        fewer_replicas: surplus.map(|copy| title_of_data(state, copy.unit.subject(), names)).collect(),
        moving: impact.moving as u64,
        waits_for: Vec::new(),
        unanswered: Vec::new(),
    }
}

/// The title of an object that has data on a node, and may therefore be in the trash.
fn title_of_data(state: &State, object: Subject, names: Names) -> String {
    let title = title(state, object, names);
    if state.is_trashed(object) { terms::remark(&title, &terms::in_trash()).into() } else { title }
}

/// Explains why a drain restarts the VM. Returns `None` if the VM can migrate live.
fn restarted_vm(state: &State, vm: &Vm, names: Names) -> Option<v1::StayingVm> {
    let placement_error = state.migration_target(vm).err()?;
    let why = match state.why_not_live(vm) {
        Some(why) => why,
        // Filter the placement error through `names`, because it may name VMs that the caller may not see.
        None => names.words(placement_error),
    };
    Some(v1::StayingVm { vm: vm_reference(vm, names), why: why.into() })
}

/// What has to happen before switching the node off does no more harm than `predicted` for its `departure`.
/// `now` is the impact of its loss at this moment.
pub(crate) fn waits_for(
    state: &State,
    departure: Departure,
    predicted: &Impact,
    now: &Impact,
    names: Names,
) -> Vec<String> {
    let is_lasting = |service: Subject| {
        let stop = predicted.effects.get(&service).and_then(Effect::stop);
        stop.is_some_and(|stop| !stop.remedies.is_empty())
    };

    let moves = |service: Subject| {
        departure != Departure::Loss
            && predicted.staying.iter().all(|staying| staying.unit.subject() != service)
    };

    let is_awaited = |service: Subject, effect: &Effect| match effect {
        Effect::Stops(stop) => !matches!(stop.cause, Cause::Needs(_)),
        Effect::Pauses(Pause::Resync) => true,
        Effect::Pauses(Pause::NewPrimary | Pause::Restart) => moves(service),
        Effect::Pauses(Pause::ReplicaLost | Pause::RouterAddress | Pause::Needs(_)) => false,
    };

    let mut waits = Vec::new();
    if now.loses_quorum && !predicted.loses_quorum {
        waits.push(message::voter_not_replaced().english());
    }
    for (&service, effect) in &now.effects {
        if is_awaited(service, effect) && !is_lasting(service) {
            waits.push(message::service_depends_on_server(title(state, service, names)).english());
        }
    }
    waits
}

/// The ids of the services that got a new place since the node's drain began, or that use one that did.
pub(crate) fn moved_services(state: &State, node: NodeId) -> BTreeSet<String> {
    let start = drain_started_at(state, node);
    let key = |kind, id| Subject::Resource(ResourceKey { kind, id });

    let mut moved = BTreeSet::new();
    for (id, status) in &state.storage.databases {
        if status.since >= start {
            moved.insert(key(Kind::Database, *id));
        }
    }
    for (id, status) in &state.storage.volumes {
        if status.head.is_none_or(|head| head.since >= start) {
            moved.insert(key(Kind::Volume, *id));
        }
    }
    for vm in state.compute.vms.values() {
        let placed_at = vm.placement.map_or(vm.status.since, |placement| placement.since);
        if placed_at >= start {
            moved.insert(Subject::Vm(vm.id));
        }
    }

    for app in state.apps() {
        let Some(live) = app.status.live else { continue };
        let mut data = app.active_templates().flat_map(|template| template.data());
        let has_new_instances = app.status.web_of(live).all(|(_, instance)| instance.placed_at >= start);
        if has_new_instances || data.any(|used| moved.contains(&Subject::Resource(used))) {
            moved.insert(key(Kind::App, app.resource.id));
        }
    }
    moved.iter().map(Subject::id).collect()
}

/// When the node's latest drain started. If that event is gone, the time of the oldest event.
fn drain_started_at(state: &State, node: NodeId) -> Timestamp {
    let mut events = state.events.iter().rev().filter(|event| event.subject == Subject::Node(node));
    let started = events.find(|event| matches!(event.kind, EventKind::NodeDrainStarted));
    started.or(state.events.front()).map_or(Timestamp::default(), |event| event.time)
}

/// The services that do not answer. One that answers with some fault, such as an expired certificate, has arrived.
pub(crate) fn unanswered(mut services: Vec<Checked>, names: Names) -> Vec<v1::ServiceProblem> {
    services.retain(|checked| verdict::result(&checked.service, &checked.verdict, names).is_awaited());
    super::services::summary(&services, names).problems
}

/// Why a node's removal was refused, and how to go on.
pub struct RemovalAdvice {
    /// Replaces the text of the state's rejection, which knows nothing of a drain and always advises one.
    pub detail: Option<Text>,
    pub remedy: Text,
}

/// Advises root on the server itself, given the `impact` of the node's removal. `None` if nothing is on the node.
pub fn advise_leaving(state: &State, node: NodeId, impact: &Impact) -> Option<RemovalAdvice> {
    advise_removal(state, node, impact, Names::Told)
}

pub(crate) fn advise_removal(
    state: &State,
    node: NodeId,
    impact: &Impact,
    names: Names,
) -> Option<RemovalAdvice> {
    let known = state.nodes.get(&node)?;
    let name = &known.profile.name;
    let then_repeat = |first: Text| first.then(&texts::then_repeat()).period();
    let drain = |first: Text| then_repeat(first.colon(&format!("scpctl node drain {name} --wait")));
    let remedy = match state.hold(node)? {
        Hold::OnlyCopy(image) => {
            let wait = format!(
                "Wait until another node has a copy (scpctl image show {image}), or, if nobody needs the image, \
                 delete it: scpctl image delete {image}"
            );
            then_repeat(wait.into())
        }
        _ if !known.is_up() => {
            message::start_server_or_force().text().colon(&format!("scpctl node remove {name} --force"))
        }
        _ if known.draining => return Some(advise_drained(state, name.as_str(), impact, names)),
        Hold::Evictions(_) => return Some(advise_waiting(name.as_str(), state.evictions_on(node).count())),
        Hold::Vms(_) => drain(texts::move_vms_away_first()),
        Hold::Replicas(_) => drain(texts::move_volumes_away_first()),
        Hold::Members(_) => drain(texts::move_databases_away_first()),
        Hold::Instances(_) => drain(texts::move_applications_away_first()),
    };

    Some(RemovalAdvice { detail: None, remedy })
}

fn advise_drained(state: &State, name: &str, impact: &Impact, names: Names) -> RemovalAdvice {
    let copies = || impact.copies.iter().filter(|copy| !copy.is_surplus());
    let units = copies().map(|copy| copy.unit).chain(impact.staying.iter().map(|staying| staying.unit));
    let held: BTreeSet<Subject> = units.map(Unit::subject).collect();
    if held.is_empty() {
        return advise_waiting(name, impact.moving.max(impact.copies.len()));
    }

    let mut remedies: BTreeSet<Remedy> = copies().flat_map(|copy| &copy.remedies).copied().collect();
    for (_, stop) in impact.stops().filter(|(service, _)| held.contains(service)) {
        remedies.extend(&stop.remedies);
    }
    let remedies: Vec<Remedy> = remedies.into_iter().take(COMMANDS_MAX).collect();

    let commands = command_line(state, &remedies, names).unwrap_or_else(|| "scpctl token create".to_owned());
    let remedy = match servers_to_bring_back(state, &remedies) {
        Some(step) => step.capitalised().period(),
        None => message::run_this_then_repeat().text().colon(&commands),
    };

    let held: Vec<_> = held.into_iter().map(|service| title_of_data(state, service, names)).collect();
    RemovalAdvice { detail: Some(message::drained_server_keeps(name, named(&held)).text()), remedy }
}

fn advise_waiting(name: &str, count: usize) -> RemovalAdvice {
    RemovalAdvice {
        detail: Some(message::drained_server_hands_over(name, count).text()),
        remedy: message::wait_for_hand_over().text().colon(&format!("scpctl node show {name}")),
    }
}

/// The volumes, databases and images whose current data no other node has.
pub(super) fn only_copies(state: &State, node: NodeId, names: Names) -> Vec<Text> {
    let volumes =
        state.resources_and_trash_of(Kind::Volume).filter(|volume| state.is_only_copy(volume.id, node));

    let is_alone_here = |image: &&Image| match state.snapshot_of(image) {
        Some(snapshot) if image.is_in_replicas() => snapshot.holders.iter().eq([&node]),
        Some(_) | None => image.holders().eq([node]),
    };
    let images = state.compute.images.values().filter(is_alone_here);
    // An application's package, its build and its dump are images with one name.
    let describe = |image: &Image| {
        let title = terms::named_image(&names.of(&image.name, image.id));
        with_project(state, Subject::Image(image.id), &title, names)
    };
    let images: BTreeSet<Text> = images.map(describe).collect();

    let databases =
        state.resources_and_trash_of(Kind::Database).filter(|database| is_only_member(state, database, node));
    let data = volumes.chain(databases).map(|resource| {
        let title = resource.key().kind.named(&names.of(&resource.name, resource.id));
        let title = with_project(state, Subject::Resource(resource.key()), &title, names);
        if resource.is_trashed() { terms::remark(&title, &terms::in_trash()) } else { title }
    });
    data.chain(images).collect()
}

/// Whether the node has the database's only member, or the only one with current data.
fn is_only_member(state: &State, database: &Resource, node: NodeId) -> bool {
    let Some(status) = state.storage.databases.get(&database.id) else { return false };
    let current = status.primary.or(status.former).into_iter().chain(status.confirmed());
    status.members.keys().eq([&node]) || current.eq([node])
}

fn vm_reference(vm: &Vm, names: Names) -> v1::Reference {
    v1::Reference { id: vm.id.to_string(), name: names.of(&vm.spec.name, vm.id) }
}

/// The name of a unit's kind, and the object that the unit belongs to.
pub(super) fn reference(state: &State, unit: Unit, names: Names) -> Option<(&'static str, v1::Reference)> {
    let (kind, id) = match unit {
        Unit::Vm(vm) => return Some(("VM", vm_reference(state.compute.vms.get(&vm)?, names))),
        Unit::Instance(key) => (Kind::App, key.app),
        Unit::Member(id) => (Kind::Database, id),
        Unit::Replica(id) | Unit::Head(id) => (Kind::Volume, id),
    };
    let name = names.of(&state.resources.get(&ResourceKey { kind, id })?.name, id);
    Some((kind.word(), v1::Reference { id: id.to_string(), name }))
}
