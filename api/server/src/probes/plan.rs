//! Derives from the state which services should be running, and which probes prove that they are.

use std::collections::BTreeSet;

use scp_cluster::probe::{HttpCheck, Target};
use scp_model::{
    Kind, Level, ResourceId, ResourceKey, Timestamp, Unit,
    app::{HealthKind, InstanceKey, Program},
    backup::BackupSchedule,
    database::{Database, MemberPhase},
    iscsi::IscsiExport,
    node::Node,
    resource::Resource,
    routing::pool_name,
    sandbox::Power,
    vm::{Vm, VmPhase},
};
use scp_state::{State, apps::AppRecord, feasibility};

use super::{Probe, Service};
use crate::v1::ServiceKind;

/// A database or VM that has not come up within this time counts as down.
const STARTED_WITHIN_MS: u64 = 10 * 60_000;
/// A new share that is not served within this time counts as down.
const SERVED_WITHIN_MS: u64 = 60_000;
/// Some guests never write to their boot disk. They count as booted after this time.
const BOOTED_WITHIN_MS: u64 = 60_000;

pub(crate) fn all(state: &State, now: Timestamp) -> Vec<Service> {
    let resources = [Kind::App, Kind::Database].into_iter().flat_map(|kind| state.resources_of(kind));
    let shares = state.resources_of(Kind::Volume).filter(|volume| state.is_share_in_use(volume.id));
    let vms = state.compute.vms.values().filter_map(|it| vm(state, it, now));
    resources.chain(shares).filter_map(|it| resource(state, it.key(), now)).chain(vms).collect()
}

/// Plans a resource's probes. Returns `None` if it is not meant to answer requests.
pub(crate) fn resource(state: &State, key: ResourceKey, now: Timestamp) -> Option<Service> {
    let resource = state.resources.get(&key).filter(|it| !it.is_trashed())?;
    match key.kind {
        Kind::App => application(state, state.app(key.id)?, now),
        Kind::Database => database(state, resource, now),
        Kind::Volume => served_volume(state, resource, now),
        _ => None,
    }
}

fn service(kind: ServiceKind, resource: &Resource, probes: Result<Vec<Probe>, String>) -> Service {
    Service {
        kind,
        id: resource.id.to_string(),
        name: resource.name.clone(),
        project: resource.project,
        probes,
        is_new: false,
        dependencies: Vec::new(),
    }
}

fn application(state: &State, app: AppRecord<'_>, now: Timestamp) -> Option<Service> {
    if app.spec.power == Power::Stopped {
        return None;
    }
    let with = |probes| service(ServiceKind::Application, app.resource, probes);
    let Some(live) = app.status.live else {
        // Do not report an application whose first release has failed as down: it has never had clients.
        return app
            .status
            .next
            .map(|_| Service { is_new: true, ..with(Err("its first release is being deployed".into())) });
    };
    let template = &app.status.releases.get(&live)?.template;
    let databases =
        template.databases.values().map(|it| ResourceKey { kind: Kind::Database, id: it.database });
    let shares = template.shares().map(|id| ResourceKey { kind: Kind::Volume, id });
    let keys: BTreeSet<ResourceKey> = databases.chain(shares).collect();
    let mut dependencies: Vec<Service> =
        keys.into_iter().filter_map(|key| resource(state, key, now)).collect();
    // Skip the probes of the databases' floating IPs, because an instance reaches its databases through its own node's proxy.
    for probes in dependencies.iter_mut().flat_map(|it| &mut it.probes) {
        probes.retain(|probe| !matches!(probe.1, Target::Entrance { .. }));
    }
    Some(Service { dependencies, ..with(application_probes(state, app, live, &template.program)) })
}

fn application_probes(
    state: &State,
    app: AppRecord<'_>,
    live: u64,
    program: &Program,
) -> Result<Vec<Probe>, String> {
    let (id, settings) = (app.resource.id, state.app_settings());
    let healthy = app
        .status
        .web_of(live)
        .find(|(_, it)| it.is_healthy() && state.nodes.get(&it.node).is_some_and(Node::is_up));
    let (epoch, instance) = healthy.ok_or("it has no healthy instance")?;
    if program.health.kind == HealthKind::Process {
        return Ok(vec![(instance.node, Target::Worker(InstanceKey { app: id, epoch }))]);
    }
    let http = program.health_path().map(|path| HttpCheck {
        host: state.health_check_host(&app.spec.site),
        path,
        has_inner_tls: program.has_inner_tls,
        failure_status_min: if program.health.kind == HealthKind::Automatic { 500 } else { 400 },
    });
    // Probe the router that clients would use: the one at the floating IP. If there is no floating IP, or a
    // policy bans the application from the node that holds it, use the instance's own node.
    let (mut node, mut address) = (instance.node, None);
    if let Some((_, floating)) = settings.address {
        let holder = state.apps.router_node.and_then(|node| state.nodes.get(&node));
        let holder = holder.ok_or_else(|| format!("no server has the router's address {floating}"))?;
        if feasibility::ban_of_app(state, id, holder).is_none() {
            (node, address) = (holder.id, Some(floating));
        }
    }
    Ok(vec![
        (node, Target::Router { port: settings.https_port, address }),
        (node, Target::Application { pool: pool_name(app.resource.key()), http }),
    ])
}

/// Plans probes that check that every router has switched to the live release. Returns `None` once no
/// instance of an earlier release remains for an outdated router to reach.
pub(crate) fn routers(state: &State, app: ResourceId) -> Option<Vec<Probe>> {
    let status = state.app(app).filter(|_| state.level >= Level::FOURTH)?.status;
    let live = status.live?;
    let mut evicted = state.nodes_up().flat_map(|node| state.evictions_on(node.id));
    let has_former = status.instances.values().any(|it| it.is_web() && it.release < live)
        || evicted.any(|it| matches!(it.unit, Unit::Instance(key) if key.app == app));
    has_former.then(|| state.nodes_up().map(|node| (node.id, Target::Release { app, live })).collect())
}

fn database(state: &State, resource: &Resource, now: Timestamp) -> Option<Service> {
    let (spec, status) =
        (state.spec_of::<Database>(resource.id)?, state.storage.databases.get(&resource.id)?);
    let probes = match status.primary {
        Some(primary) => {
            let outside = spec.outside.as_ref().and_then(|outside| outside.external.zip(outside.address));
            let entrance = outside.map(|(external, address)| Target::Entrance { external, address });
            let entrance = entrance.and_then(|target| Some((state.entrance(resource.id)?, target)));
            Ok([(primary, Target::Database(resource.id))].into_iter().chain(entrance).collect())
        }
        None if status.is_lost() => Err("it was lost with its servers".into()),
        None => Err("it has no primary".into()),
    };
    let awaits_replica =
        !spec.may_be_alone() && status.primary.is_some() && status.confirmed().next().is_none();
    let is_young = now.since_ms(resource.created_at) < STARTED_WITHIN_MS;
    let phase = status.primary.and_then(|node| status.members.get(&node)).map(|member| member.phase);
    // A restore has no time limit, because its duration depends on the data.
    let is_being_restored = spec.from.is_some() && phase == Some(MemberPhase::Starting);
    let is_being_created =
        if status.generation == 0 { is_young || is_being_restored } else { is_young && awaits_replica };
    // Look only at the primary's phase, because replicas report failures until the primary has started.
    let is_new = is_being_created && phase != Some(MemberPhase::Failing);
    Some(Service { is_new, ..service(ServiceKind::Database, resource, probes) })
}

/// Plans the probes of a share, or of a volume that is exported over iSCSI.
fn served_volume(state: &State, resource: &Resource, now: Timestamp) -> Option<Service> {
    let id = resource.id;
    let server = match state.is_share_in_use(id) {
        true => Target::Share(id),
        false => {
            state.each::<IscsiExport>().any(|(_, it)| it.volume == id).then_some(Target::IscsiTarget(id))?
        }
    };
    if let Some(fill) = state.fill_of(id) {
        let probes = Err("it is being restored".into());
        return Some(Service { is_new: fill.is_new, ..service(ServiceKind::Share, resource, probes) });
    }
    let probes = head(state, id).map(|(node, volume)| vec![(node, volume), (node, server)]);
    let is_new = now.since_ms(resource.created_at) < SERVED_WITHIN_MS;
    Some(Service { is_new, ..service(ServiceKind::Share, resource, probes.ok_or("it has no server".into())) })
}

fn head(state: &State, volume: ResourceId) -> Option<Probe> {
    Some((state.storage.volumes.get(&volume)?.head?.node, Target::Volume(volume)))
}

/// Plans a VM's probes. Returns `None` if it is stopped or paused on purpose.
pub(crate) fn vm(state: &State, vm: &Vm, now: Timestamp) -> Option<Service> {
    if vm.spec.power == Power::Stopped || vm.control.is_paused || vm.is_deleting() {
        return None;
    }
    let (status, age_ms) = (&vm.status, now.since_ms(vm.status.since));
    let fill = state.fill_of_vm(vm.id);
    let probes = match vm.node().filter(|_| status.phase == VmPhase::Running) {
        Some(node) => {
            let disks = state.volumes_of(vm.id).map(|(volume, _)| {
                head(state, volume.id).ok_or_else(|| format!("its volume {} is not open", volume.name))
            });
            let boot = (age_ms < BOOTED_WITHIN_MS).then_some(Target::GuestBoot(vm.id));
            let guest = [Target::Guests([vm.id].into())].into_iter().chain(boot);
            disks.chain(guest.map(|target| Ok((node, target)))).collect()
        }
        None if fill.is_some() => Err("its disks are being restored".into()),
        None => Err(status.message.clone().unwrap_or_else(|| "its guest is not running".into())),
    };
    // Only a requested start counts as starting. A VM that restarts in place after a failure counts as down.
    let is_requested = status.observed_generation < vm.generation && status.failures == 0;
    let is_starting = is_requested && status.phase != VmPhase::Crashed && age_ms < STARTED_WITHIN_MS;
    Some(Service {
        kind: ServiceKind::Vm,
        id: vm.id.to_string(),
        name: vm.spec.name.clone(),
        project: Some(vm.spec.project),
        probes,
        is_new: fill.map_or(is_starting, |fill| fill.is_new),
        dependencies: Vec::new(),
    })
}

/// Plans probes of a schedule's backup folder, which may be on any server.
pub(crate) fn folder(state: &State, schedule: &BackupSchedule) -> Vec<Probe> {
    let target = Target::Folder { path: schedule.folder.clone(), repository: schedule.repository };
    state.nodes_up().map(|node| (node.id, target.clone())).collect()
}
