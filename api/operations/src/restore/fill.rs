//! Finds a backup for each part of a restored object that lacks its data, checks the space, and writes the data.

use std::collections::BTreeMap;

use scp_api_core::{call::Call, run::Run};
use scp_client::{
    problem::Code,
    v1::{Problem, Time},
};
use scp_model::{
    ImageId, Kind, ResourceId, ResourceKey, Resources, Subject, Timestamp, VmId, backup::target::SavedKind,
    command::SwitchData, database::Database, image::Visibility, volume::Volume,
};
use scp_state::{State, feasibility};

use super::{
    Purpose, Request,
    data::{self, Source},
    load::Loaded,
    note,
    select::Selection,
    verify::moment_of_data,
};
use crate::{admission::may_mount_foreign, texts};

enum Destination {
    Firmware(VmId),
    Image(ImageId),
    Volume { saved: ResourceId, id: ResourceId },
    Database(ResourceId, Timestamp),
}

struct Fill {
    subject: Subject,
    destination: Destination,
    source: Source,
    data_bytes: u64,
}

pub(super) struct Fills(Vec<Fill>);

pub(super) fn lacks_data(state: &State, subject: Subject) -> bool {
    match subject {
        Subject::Image(id) => state.compute.images.get(&id).is_some_and(|image| image.is_lost()),
        Subject::Vm(id) => {
            state.volumes_of(id).any(|(resource, _)| data::volume_lacks_data(state, resource.id))
        }
        Subject::Resource(ResourceKey { kind: Kind::Volume, id }) => data::volume_lacks_data(state, id),
        Subject::Resource(ResourceKey { kind: Kind::Database, id }) => state
            .storage
            .databases
            .get(&id)
            .is_some_and(|database| database.is_lost() || database.is_restoring),
        _ => false,
    }
}

/// Lists an object's images, VMs, volumes and databases that lack their data, in that order. A VM starts as
/// soon as its disks are restored, so its firmware must come first. Databases come last, so that they accept
/// clients as late as possible.
pub fn lost_parts(state: &State, subject: Subject) -> Vec<Subject> {
    let Some(project) = state.project_of(subject) else { return Vec::new() };
    let parts = state.saved_settings(project).around(&[subject], |_| true).objects;
    let mut lost: Vec<Subject> =
        parts.iter().map(|part| part.subject).filter(|subject| lacks_data(state, *subject)).collect();
    lost.sort();
    lost
}

/// The title by which users know an object. A stand-in has that of the object which the `switch` replaces with it.
fn known_title(state: &State, subject: Subject, switch: Option<&SwitchData>) -> String {
    let mut replacements = switch.into_iter().flat_map(|switch| &switch.replacements);
    let replacement = replacements.find(|replacement| Subject::Resource(replacement.key()) == subject);
    let known = replacement.map_or(subject, |replacement| Subject::Resource(replacement.present));

    if let Subject::Resource(ResourceKey { kind: Kind::Volume, id }) = known
        && state.is_share_in_use(id)
        && let Some(name) = state.name_of(known)
    {
        return scp_model::texts::named_share(name).into();
    }
    state.title(known)
}

impl Fills {
    /// Finds the objects that need data from the backups. The state of `rehearsal` already includes the objects
    /// to be created.
    pub async fn find(
        run: &Run,
        rehearsal: &Call,
        request: &Request,
        selection: &Selection,
        loaded: &Loaded,
        switch: Option<&SwitchData>,
    ) -> Result<Self, Problem> {
        let state = &*rehearsal.state;
        let operation = run.call.made(run.record())?.id;
        let mut fills = Vec::new();
        may_be_here(rehearsal, selection)?;
        warn_of_omitted(run, request, loaded);

        let mut lost = lost_parts(state, selection.root);
        if request.in_place.is_some() {
            lost.extend(
                selection.new.iter().map(|record| record.subject).filter(|part| lacks_data(state, *part)),
            );
            lost.retain(|part| matches!(part, Subject::Image(_)) || state.restorer_of(*part).is_some());
        }
        lost.retain(|part| state.restorer_of(*part).is_none_or(|restorer| restorer.id == operation));

        // Include every recreated VM, because its firmware state must be restored even if its disks still exist.
        let recreated = selection.new.iter().map(|record| record.subject);
        lost.extend(recreated.filter(|subject| matches!(subject, Subject::Vm(_))));
        lost.sort();
        lost.dedup();

        for subject in lost {
            let fill = match subject {
                Subject::Image(id) => {
                    let content = &rehearsal.made(state.compute.images.get(&id))?.content;
                    let source = loaded.with_image(state, request, content.digest).await?;
                    let destination = Destination::Image(id);
                    let data_bytes = content.size_bytes;
                    source.map(|source| Fill { subject, destination, source, data_bytes })
                }
                _ => of_service(rehearsal, subject, selection.original(subject), loaded)?,
            };

            let why = texts::backups_time_in_lack(&request.target, &known_title(state, subject, switch));
            match fill {
                Some(fill) => fills.push(fill),
                None if matches!(subject, Subject::Vm(_)) => {}
                None if request.is_of_project() && state.restorer_of(subject).is_none() => {
                    note(run, format!("warning: {why}, which stays lost"));
                }
                None => {
                    return Err(Problem::new(Code::NotFound, why)
                        .remedy(texts::choose_another_backup_with_or().colon(&"scpctl backup list")));
                }
            }
        }

        // Check the total space only in the first attempt, because the replicas of an earlier attempt may
        // still reserve space.
        if run.record().is_some_and(|record| record.attempts == 1) {
            check_total(rehearsal, &fills)?;
        }

        Ok(Self(fills))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The earliest and the latest point in time to which data is restored.
    pub fn instants(&self) -> Option<(Timestamp, Timestamp)> {
        let instants = self.0.iter().filter_map(|fill| match fill.destination {
            Destination::Volume { .. } => Some(fill.source.entry.backup.at),
            Destination::Database(_, at) => Some(at),
            Destination::Firmware(_) | Destination::Image(_) => None,
        });
        instants.clone().min().zip(instants.max())
    }

    /// Writes the data, and returns the objects that received it.
    pub async fn execute(self, run: &mut Run, switch: Option<&SwitchData>) -> Result<Vec<Subject>, Problem> {
        run.expect_bytes(self.0.iter().map(|fill| fill.data_bytes).sum());
        for Fill { subject, destination, source, .. } in &self.0 {
            let title = known_title(&run.call.state, *subject, switch);
            let announce = |run: &Run, at| note(run, format!("Restoring {title} as of {}.", Time(at)));
            match *destination {
                Destination::Firmware(vm) => {
                    if source.entry.backup.consistency.is_none() && source.entry.backup.parts.len() > 1 {
                        note(run, format!("warning: the disks of {title} were not saved at one instant"));
                    }
                    data::fill_vm(run, source, vm, &BTreeMap::new()).await?;
                }
                Destination::Image(id) => data::fill_image(run, source, id).await?,
                Destination::Volume { saved, id } => {
                    announce(run, source.entry.backup.at);
                    data::fill_volume(run, source, saved, id).await?;
                }
                Destination::Database(id, at) => {
                    announce(run, at);
                    data::fill_database(run, source, id, at).await?;
                }
            }
        }

        run.live.send_modify(|live| live.progress = Default::default());
        Ok(self.0.iter().map(|fill| fill.subject).collect())
    }
}

/// Warns about deleted services that have backups, but are not in the chosen backup of their project.
fn warn_of_omitted(run: &Run, request: &Request, loaded: &Loaded) {
    let state = &run.call.state;
    let history = state.backup_history(&request.repository());
    let mut omitted = history.map(|history| history.objects()).unwrap_or_default();
    omitted.retain(|object| {
        !loaded.records.contains_key(&object.subject) && state.saved_object(object.subject).is_none()
    });

    if request.is_of_project()
        && request.purpose == Purpose::Return
        && let Some(first) = omitted.first()
    {
        let count = omitted.len();
        let kind = first.kind.word();
        let name = &first.name;
        let what = format!("deleted objects that this backup lacks: {count}, such as {kind} {name}");
        note(run, format!("warning: {what}. Restore them by name: scpctl backup list --all-projects"));
    }
}

/// Checks that the project's data rules allow its data on this node. A deleted project's rules are only in
/// the backup, so they could not be checked when this node was chosen as runner.
fn may_be_here(rehearsal: &Call, selection: &Selection) -> Result<(), Problem> {
    let here = rehearsal.made(rehearsal.state.nodes.get(&rehearsal.cluster().node()))?;
    let ban = feasibility::ban_of_new_image(&rehearsal.state, selection.project, Visibility::Private, here);
    let Some(obstacle) = ban else { return Ok(()) };
    Err(Problem::new(
        Code::DataForbidden,
        scp_model::texts::node_with_obstacle(&here.profile.name, &obstacle),
    )
    .remedy("Repeat the restore with --node and a server where the data may be: scpctl node list"))
}

/// Plans the restore of one service's data. Returns `None` if the backups lack the service.
fn of_service(
    rehearsal: &Call,
    subject: Subject,
    saved: Subject,
    loaded: &Loaded,
) -> Result<Option<Fill>, Problem> {
    let Some((source, at)) = loaded.sources.get(&saved).cloned() else { return Ok(None) };
    let (destination, data_bytes) = match (subject, saved) {
        (Subject::Vm(id), _) => (Destination::Firmware(id), 0),
        (Subject::Resource(ResourceKey { kind: Kind::Database, id }), _) => {
            check_member(rehearsal, subject, id)?;
            let engine = rehearsal.made(rehearsal.state.spec_of::<Database>(id))?.engine;
            let at = moment_of_data(engine, at, source.entry.backup.at);
            (Destination::Database(id, at), source.entry.backup.data_bytes)
        }
        (Subject::Resource(ResourceKey { id, .. }), Subject::Resource(saved)) => {
            let Some(size) = source.backup.volumes().remove(&saved.id) else { return Ok(None) };
            data::check_space(rehearsal, id, size)?;
            // If the backup predates the volume's use as a share, a guest may have written its file system,
            // so check that it may be mounted.
            if rehearsal.state.is_share_in_use(id) && source.entry.backup.item.kind != SavedKind::Share {
                may_mount_foreign(rehearsal)?;
            }
            (Destination::Volume { saved: saved.id, id }, size.data_bytes)
        }
        _ => return Ok(None),
    };

    Ok(Some(Fill { subject, destination, source, data_bytes }))
}

/// Checks that the servers together have room for one copy of everything.
fn check_total(rehearsal: &Call, fills: &[Fill]) -> Result<(), Problem> {
    let state = &rehearsal.state;
    let live = rehearsal.cluster().live_nodes();
    let sizes = fills.iter().filter_map(|fill| match fill.destination {
        Destination::Volume { id, .. } => Some(state.spec_of::<Volume>(id)?.size_mib),
        Destination::Database(id, _) => Some(state.spec_of::<Database>(id)?.resources.disk_mib),
        Destination::Firmware(_) | Destination::Image(_) => None,
    });

    let unreserved: u64 = state.nodes_up().map(|node| state.free(node).disk_mib).sum();
    let measured = state.nodes_up().map(|node| {
        let seen = live.get(&node.id)?;
        Some(seen.disk_mib_free? + seen.disks_mib_free.values().sum::<u64>())
    });

    let data_mib = fills.iter().map(|fill| fill.data_bytes).sum::<u64>().div_ceil(1 << 20);
    let size_mib: u64 = sizes.sum();
    // The measured space sets no limit unless every server has reported it.
    let measured_mib = measured.sum::<Option<u64>>().unwrap_or(u64::MAX);

    let (needs, free) = if size_mib > unreserved { (size_mib, unreserved) } else { (data_mib, measured_mib) };
    if fills.len() <= 1 || needs <= free {
        return Ok(());
    }

    let why = texts::restore_needs_mib_disk_all(&needs, &free);
    Err(Problem::new(Code::NoRoom, why).remedy(texts::free_space_or_add_disk().colon(&"scpctl storage list")))
}

/// Checks that some server has the memory and the disk for a database's primary.
fn check_member(rehearsal: &Call, subject: Subject, id: ResourceId) -> Result<(), Problem> {
    let state = &rehearsal.state;
    let needs = Resources { vcpus: 0, ..rehearsal.made(state.spec_of::<Database>(id))?.resources };
    let is_placed = state.storage.databases.get(&id).is_some_and(|status| !status.members.is_empty());
    if is_placed || state.nodes_up().any(|node| state.free(node).holds(needs)) {
        return Ok(());
    }

    let Resources { memory_mib, disk_mib, .. } = needs;
    let title = state.title(subject);
    let why = texts::no_server_has_mib_memory(&memory_mib, &disk_mib, &title);
    Err(Problem::new(Code::NoRoom, why).remedy(texts::free_some_or_add_server().colon(&"scpctl node list")))
}
