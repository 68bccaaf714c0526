//! The nodes' reports of used space, and the warnings about what will soon be full.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures::future::join_all;
use scp_api_core::{
    texts as core_texts,
    view::{node_reference, project_reference},
};
use scp_backend::{Nodes, history::Object, requests::GetSpace, space::SpaceReport};
use scp_model::{
    Kind, NodeId, ProjectId, ResourceId, ResourceKey, Text, Timestamp, backup::target::DAY_MS,
    database::Database, texts as terms, volume::Volume,
};
use scp_state::State;
use tokio::time::timeout;

use super::{
    namesakes::Naming,
    warnings::{WARNINGS_EACH, Warnings},
};
use crate::{
    texts,
    v1::{self, SpaceKind},
};

/// Time to order a disk.
pub(crate) const WARNED_BEFORE_MS: u64 = 14 * DAY_MS;
/// A node answers from memory.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub(crate) struct Measured {
    pub object: Object,
    /// `None` for a disk or a backup target.
    pub project: Option<ProjectId>,
    pub view: v1::SpaceUse,
}

/// Returns what the nodes measure, the earliest to be full first, and the nodes of the city that have not answered.
pub(crate) async fn collect(
    cluster: &dyn Nodes,
    state: &State,
    asked: Vec<NodeId>,
    full_by: Option<Timestamp>,
) -> (Vec<Measured>, BTreeSet<NodeId>) {
    let replies: Vec<_> = asked.iter().map(|node| reports_of(cluster, *node, full_by)).collect();
    let replies = join_all(replies).await;

    // Of a volume's replicas and a database's members, the fullest counts.
    let mut missing: BTreeSet<NodeId> = state.nodes.keys().copied().collect();
    let mut fullest: BTreeMap<Object, (NodeId, SpaceReport)> = BTreeMap::new();
    for (node, reports) in asked.into_iter().zip(replies) {
        let Some(reports) = reports else { continue };
        missing.remove(&node);
        for report in reports {
            if fullest.get(&report.object).is_none_or(|(_, known)| known.used_bytes < report.used_bytes) {
                fullest.insert(report.object, (node, report));
            }
        }
    }

    let mut all: Vec<Measured> =
        fullest.into_values().filter_map(|(node, report)| measured(state, node, report)).collect();
    all.sort_by_cached_key(|Measured { view, .. }| {
        (view.full_at.is_none(), view.full_at, view.kind, view.name.clone())
    });
    (all, missing)
}

async fn reports_of(
    cluster: &dyn Nodes,
    node: NodeId,
    full_by: Option<Timestamp>,
) -> Option<Vec<SpaceReport>> {
    timeout(ANSWERS_WITHIN, cluster.call(node, GetSpace { full_by }, ANSWERS_WITHIN)).await.ok()?.ok()
}

/// `None` if the object is gone, or in the trash.
fn measured(state: &State, node: NodeId, report: SpaceReport) -> Option<Measured> {
    let SpaceReport { object, used_bytes, size_bytes, limit_bytes, growth_bytes_per_day, full_at } = report;
    let resource = |kind: Kind, id: ResourceId| {
        let resource =
            state.resources.get(&ResourceKey { kind, id }).filter(|resource| !resource.is_trashed())?;
        Some((id.to_string(), resource.name.to_string(), resource.project))
    };

    let server = node_reference(state, node);
    let (kind, (id, name, project)) = match object {
        Object::Volume(id) if state.is_share_in_use(id) => (SpaceKind::Share, resource(Kind::Volume, id)?),
        Object::Volume(id) => (SpaceKind::Volume, resource(Kind::Volume, id)?),
        Object::Database(id) => (SpaceKind::Database, resource(Kind::Database, id)?),
        Object::Node(_) => (SpaceKind::SystemDisk, (server.id.clone(), server.name.clone(), None)),
        Object::Disk(id) => {
            (SpaceKind::Disk, (id.to_string(), state.storage.disks.get(&(node, id))?.seen.name.clone(), None))
        }
        Object::BackupTarget(identity) => {
            let identity = identity.to_string();
            let (name, _) =
                state.backups.targets.iter().find(|(_, target)| target.access.identity == identity)?;
            (SpaceKind::BackupTarget, (name.to_string(), name.to_string(), None))
        }
        Object::Vm(_) | Object::App(_) | Object::Latency(_) | Object::Project(_) | Object::Department(_) => {
            return None;
        }
    };

    let view = v1::SpaceUse {
        kind,
        id,
        name,
        project: project.map(|id| project_reference(state, id)),
        node: matches!(kind, SpaceKind::SystemDisk | SpaceKind::Disk).then_some(server),
        used_bytes,
        size_bytes,
        limit_bytes,
        growth_bytes_per_day,
        full_at: full_at.map(Into::into),
    };
    Some(Measured { object, project, view })
}

/// Warns of the disks and backup targets that will soon be full.
pub(super) fn warn_of_city(filling: &[Measured], out: &mut Warnings) {
    for Measured { view, .. } in
        filling.iter().filter(|measured| measured.project.is_none()).take(WARNINGS_EACH)
    {
        let Some(time) = view.full_at.map(v1::Time::to_the_minute) else { continue };
        let name = &view.name;
        let Some(server) = view.node.as_ref().map(|node| &node.name) else {
            let remedy =
                texts::give_target_space_or_keep_less().colon(&format!("scpctl backup target show {name}"));
            out.add("backup_target_runs_out", texts::backup_target_full_at(name, &time), remedy).about(name);
            continue;
        };

        let message = if view.kind == SpaceKind::SystemDisk {
            texts::system_disk_full_at(server, &time)
        } else {
            texts::added_disk_full_at(name, server, &time)
        };
        let remedy = texts::see_what_fills_it().colon(&format!("scpctl space --server {server}"));
        out.add("disk_runs_out", message, remedy).about(&view.id);
    }
}

/// Warns of the shares, volumes and databases that will soon be full.
pub(super) fn warn_of_projects(state: &State, filling: &[Measured], names: Naming<'_>, out: &mut Warnings) {
    let mut counts: BTreeMap<ProjectId, usize> = BTreeMap::new();
    for measured in filling {
        let (Some(project), Some(time)) = (measured.project, measured.view.full_at) else { continue };
        let Some((code, object, remedy)) = advice(state, measured, names) else { continue };

        let count = counts.entry(project).or_default();
        *count += 1;
        if *count <= WARNINGS_EACH {
            let message = texts::object_full_at(&object, &time.to_the_minute());
            out.add(code, message, remedy).about(&measured.view.id).of_project(Some(project));
        }
    }
}

/// The code of the warning about a project's object, how it names the object, and its remedy.
fn advice(state: &State, measured: &Measured, names: Naming<'_>) -> Option<(&'static str, Text, Text)> {
    let name_of = |kind: Kind, id: ResourceId| {
        Some(names.of(&state.resources.get(&ResourceKey { kind, id })?.name, id))
    };
    if let Object::Database(id) = measured.object {
        let larger = 2 * state.spec_of::<Database>(id)?.resources.disk_mib;
        let remedy = core_texts::enlarge().colon(&format!("scpctl db resize {id} --storage {larger}MiB"));
        return Some(("database_runs_out", terms::named_database(&name_of(Kind::Database, id)?), remedy));
    }

    let Object::Volume(id) = measured.object else { return None };
    let name = name_of(Kind::Volume, id)?;
    let size_mib = state.spec_of::<Volume>(id)?.size_mib;
    if measured.view.kind == SpaceKind::Share {
        let (_, obstacle) = state.growth_room_mib(id);
        let remedy = super::services::share_remedy(state, &measured.view.id, size_mib, Some(obstacle));
        return Some(("share_runs_out", terms::named_share(&name), remedy));
    }

    let resize = format!("scpctl volume resize {id} {}MiB", 2 * size_mib);
    Some(("volume_runs_out", terms::named_volume(&name), texts::check_guest_then_enlarge().colon(&resize)))
}
