//! Snapshots of VMs. Each disk becomes an image as soon as it is copied; a last command groups the images.

use std::{collections::BTreeMap, sync::Arc};

use axum::extract::Path;
use futures::future::BoxFuture;
use scp_cluster::{ByteStream, Cluster, ClusterError};
use scp_model::{
    Actor, Command, ImageId, Level, Name, ProjectId, Proposal, Rejection, RequestId, ResourceId, Subject,
    Timestamp, VmId,
    command::{Access, CreateImage, DeleteImage, RecordVmSnapshot, RevertVm},
    image::Visibility,
    vm::Vm,
    vm_snapshot::{SnapshotConsistency, SourceVolume},
};
use scp_state::State;
use uuid::Uuid;

use super::{
    image::{About, upload_place, worth_sending},
    resource::backup,
};
use crate::{
    authorize::{Action, Scope},
    body::{Body, Params},
    call::{Answer, Call},
    v1::{self, Problem},
};

pub(super) fn consistency(consistency: SnapshotConsistency) -> v1::SnapshotConsistency {
    match consistency {
        SnapshotConsistency::Crash => v1::SnapshotConsistency::Crash,
        SnapshotConsistency::FileSystem => v1::SnapshotConsistency::FileSystem,
        SnapshotConsistency::Stopped => v1::SnapshotConsistency::Stopped,
    }
}

fn view(state: &State, vm: VmId, name: &Name) -> Option<v1::VmSnapshot> {
    let parts = state.vm_snapshot(vm, name);
    let (_, first) = parts.first()?;
    let disks = parts.iter().map(|(image, part)| v1::SnapshotDisk {
        volume: v1::Reference { id: part.source.id.to_string(), name: part.source.name.to_string() },
        image: v1::Reference { id: image.id.to_string(), name: image.name.to_string() },
    });
    Some(v1::VmSnapshot {
        name: name.to_string(),
        vm: v1::Reference { id: vm.to_string(), name: state.name_of(Subject::Vm(vm))?.to_string() },
        taken_at: first.taken_at.into(),
        consistency: consistency(first.consistency),
        complete: first.disks == parts.len() as u64,
        disks: disks.collect(),
    })
}

/// The snapshots of a VM, the oldest first.
#[utoipa::path(get, path = "/v1/vms/{vm}/snapshots", tag = "vms", params(("vm", description = "id or name"), v1::OneQuery),
    responses(
        (status = 200, body = v1::List<v1::VmSnapshot>),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn list_vm_snapshots(
    call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let mut names: Vec<_> =
        call.state.snapshot_parts(vm.id).map(|(_, part)| (part.taken_at, &part.name)).collect();
    names.sort();
    names.dedup();
    let items = names.into_iter().filter_map(|(_, name)| view(&call.state, vm.id, name)).collect();
    call.ok(&v1::List { items, next_page_token: None })
}

/// Take all disks of a VM at one instant, or from a set of backups. It is answered when they are copied; the guest goes on.
#[utoipa::path(post, path = "/v1/vms/{vm}/snapshots", tag = "vms", params(("vm", description = "id or name"), v1::OneQuery),
    request_body = v1::VmSnapshotCreate,
    responses(
        (status = 201, body = v1::VmSnapshot),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn create_vm_snapshot(
    mut call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::VmSnapshotCreate>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let (vm, project) = (vm.id, vm.spec.project);
    for action in [Action::VmManage, Action::ImageManage, Action::ResourceManage] {
        call.may(action, Scope::Project(project))?;
    }
    let name = Name::new(body.name).map_err(|error| Problem::invalid_field("name", error.to_string()))?;
    if let Some(answer) = call.repeated() {
        answer?;
        return call.created(&call.made(view(&call.state, vm, &name))?);
    }
    let target = Target { vm, project, name };
    let _place = upload_place(&call)?;
    let taken = match &body.backup {
        Some(backup) => target.restore(&call, backup).await?,
        None => target.capture(&call).await?,
    };
    let mut images = NewImages { cluster: call.server.shared.cluster.clone(), ids: Vec::new() };
    let stored = target.store(&mut call, taken, &mut images).await;
    // Before the answer, so that a retry finds the images' names free.
    let leftovers = std::mem::take(&mut images.ids);
    if stored.is_err() {
        delete_images(images.cluster.clone(), leftovers).await;
    }
    stored?;
    call.created(&call.made(view(&call.state, vm, &target.name))?)
}

/// Revert all volumes of a snapshot, or none. The VM must be stopped; what was written since is lost.
#[utoipa::path(post, path = "/v1/vms/{vm}/revert", tag = "vms", params(("vm", description = "id or name"), v1::OneQuery),
    request_body = v1::VmRevert,
    responses(
        (status = 200, body = v1::VmSnapshot),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn revert_vm(
    mut call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::VmRevert>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let (vm, project) = (vm.id, vm.spec.project);
    call.may(Action::VmManage, Scope::Project(project))?;
    call.may(Action::ResourceManage, Scope::Project(project))?;
    let snapshot =
        Name::new(body.snapshot).map_err(|error| Problem::invalid_field("snapshot", error.to_string()))?;
    call.commit(Command::RevertVm(RevertVm { vm, snapshot: snapshot.clone() })).await?;
    call.ok(&call.made(view(&call.state, vm, &snapshot))?)
}

/// The snapshot that is to be made.
struct Target {
    vm: VmId,
    project: ProjectId,
    name: Name,
}

/// Disks that fit together, before they are copied.
struct Taken {
    at: Timestamp,
    consistency: SnapshotConsistency,
    disks: Vec<Disk>,
}

struct Disk {
    source: SourceVolume,
    image: About,
    /// Awaited when the disk's turn comes.
    contents: BoxFuture<'static, Result<ByteStream, ClusterError>>,
}

impl Target {
    /// One image for each volume. Whatever would be refused later is refused before the guest is frozen.
    fn images(&self, call: &Call, sources: &[SourceVolume]) -> Result<Vec<About>, Problem> {
        let state = &call.state;
        if !state.vm_snapshot(self.vm, &self.name).is_empty() {
            return Err(Rejection::NameTaken { kind: "snapshot".into(), name: self.name.to_string() }.into());
        }
        if state.level < Level::THIRD {
            let behind =
                state.held_back_by(Level::THIRD, state.time).map(|node| node.profile.name.to_string());
            let (needed, level) = (Level::THIRD, state.level);
            return Err(ClusterError::LevelTooLow { needed, level, behind: behind.collect() }.into());
        }
        let image = |source: &SourceVolume| {
            let name = format!("{}-{}", self.name, source.name);
            let name = Name::new(&name)
                .map_err(|error| Problem::invalid_field("name", format!("image {name}: {error}")))?;
            let about = About {
                id: ImageId(Uuid::now_v7()),
                project: self.project,
                name,
                visibility: Visibility::Private,
            };
            worth_sending(call, &about, sources.len() as u64).map(|()| about)
        };
        sources.iter().map(image).collect()
    }

    async fn capture(&self, call: &Call) -> Result<Taken, Problem> {
        if call.state.root_of(self.vm).is_none() {
            let why = "the VM's disk is a file of its server, which has no snapshots".to_owned();
            let problem = Problem::from(ClusterError::Refused { why });
            return Err(
                problem.remedy("Its other disks can be taken singly: scpctl volume snapshot VOLUME NAME")
            );
        }
        let volumes = call.state.volumes_of(self.vm);
        let sources: Vec<SourceVolume> = volumes
            .map(|(it, volume)| SourceVolume { id: it.id, name: it.name.clone(), is_root: volume.is_root })
            .collect();
        let images = self.images(call, &sources)?;
        call.look(Access::Content, Subject::Vm(self.vm)).await?;
        let ids: Vec<ResourceId> = sources.iter().map(|source| source.id).collect();
        let capture = call.cluster().capture_vm(self.vm, &ids).await?;
        let disks = sources.into_iter().zip(images).zip(capture.disks);
        let disks = disks.map(|((source, image), disk)| Disk {
            source,
            image,
            contents: Box::pin(async { Ok(disk.contents) }),
        });
        Ok(Taken { at: capture.at, consistency: capture.consistency, disks: disks.collect() })
    }

    async fn restore(&self, call: &Call, text: &str) -> Result<Taken, Problem> {
        let backup::Found { schedule, backup, set } =
            backup::find(call, text, Some(&self.project.to_string())).await?;
        let Some(about) = backup.set.filter(|about| about.disks == set.len() as u64) else {
            let why =
                format!("was not taken with all disks of its VM; see: scpctl backup list {}", backup.name);
            return Err(Problem::invalid_field("backup", why));
        };
        let sources: Vec<SourceVolume> = set
            .iter()
            .map(|it| SourceVolume { id: it.volume, name: it.name.clone(), is_root: it.boots })
            .collect();
        let images = self.images(call, &sources)?;
        let disks = sources.into_iter().zip(images).zip(set).map(|((source, image), saved)| {
            let cluster = call.server.shared.cluster.clone();
            let contents = Box::pin(async move { Ok(cluster.read_backup(schedule, saved).await?.1) });
            Disk { source, image, contents }
        });
        Ok(Taken { at: backup.at, consistency: about.consistency, disks: disks.collect() })
    }

    async fn store(&self, call: &mut Call, taken: Taken, new: &mut NewImages) -> Result<(), Problem> {
        let (cluster, mut images) = (new.cluster.clone(), BTreeMap::new());
        for Disk { source, image, contents } in taken.disks {
            let id = image.id;
            let content = cluster.take_disk(id, contents.await?).await?;
            let firmware = cluster.firmware(id).await.and_then(Result::ok).unwrap_or_default();
            let create = CreateImage { firmware, ..image.create(content, cluster.node()) };
            new.ids.push(id);
            propose(&*cluster, call.actor(), Command::CreateImage(Box::new(create))).await??;
            images.insert(id, source);
        }
        let (vm, name, taken_at, consistency) = (self.vm, self.name.clone(), taken.at, taken.consistency);
        let record = RecordVmSnapshot { vm, name, taken_at, consistency, images };
        call.commit(Command::RecordVmSnapshot(Box::new(record))).await
    }
}

/// The images of an unfinished snapshot. They are deleted if the request is cancelled.
struct NewImages {
    cluster: Arc<dyn Cluster>,
    ids: Vec<ImageId>,
}

impl Drop for NewImages {
    fn drop(&mut self) {
        if !self.ids.is_empty() {
            tokio::spawn(delete_images(self.cluster.clone(), std::mem::take(&mut self.ids)));
        }
    }
}

/// As the node: the user's permission may be what ended the request.
async fn delete_images(cluster: Arc<dyn Cluster>, ids: Vec<ImageId>) {
    for id in ids {
        let delete = Command::DeleteImage(DeleteImage { id });
        if let Err(error) = propose(&*cluster, Actor::Leader(cluster.node()), delete).await {
            tracing::warn!(image = %id, %error, "an image of an unfinished snapshot is left behind");
        }
    }
}

/// With a request id of its own: the request's id belongs to the last command.
async fn propose(
    cluster: &dyn Cluster,
    actor: Actor,
    command: Command,
) -> Result<Result<(), Rejection>, ClusterError> {
    let proposal = Proposal { request: RequestId(Uuid::new_v4()), actor, time: cluster.now(), command };
    Ok(cluster.propose(proposal).await?.result)
}
