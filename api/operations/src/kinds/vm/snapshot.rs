//! The steps of a VM's snapshot. Each disk becomes an image, as a snapshot in its replicas or as a copy; the
//! last command groups the images.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use scp_api_core::{
    run::Run,
    upload::{Format, NewFile, store},
};
use scp_backend::{ByteStream, ClusterError, SavedVolume};
use scp_client::v1::Problem;
use scp_model::{
    Command, Name, Rejection, ResourceId, Subject, Timestamp,
    command::{Access, CreateImage, RecordVmSnapshot},
    image::Visibility,
    operation::{BackupReference, SnapshotVm},
    texts as terms,
    vm::snapshot::{SnapshotConsistency, SourceVolume},
    volume::snapshot::{SnapshotOwner, TakenSnapshot},
};

use crate::{
    admission::{
        backup,
        image::{About, copy_keeps_policy, worth_sending},
        may_snapshot,
    },
    restore::volume::{as_snapshot, can_fill},
};

/// A VM's disks, captured at one instant and not copied yet.
struct Taken<D = Disk> {
    at: Timestamp,
    consistency: SnapshotConsistency,
    disks: Vec<D>,
}

struct Disk {
    source: SourceVolume,
    image: About,
    size_bytes: u64,
    /// The disk's data. The future is awaited only when this disk is copied.
    contents: BoxFuture<'static, Result<ByteStream, ClusterError>>,
}

pub(crate) async fn execute(run: &mut Run, work: &SnapshotVm) -> Result<(), Problem> {
    may_snapshot(&run.call, work.project)?;
    let Taken { at: taken_at, consistency, disks } = match work.backup {
        Some(backup) if can_fill(run) => return Box::pin(restore(run, work, backup)).await,
        Some(backup) => read_set(run, work, backup).await?,
        None => {
            run.is_first_attempt()?;
            let (sources, images) = admit(run, work).await?;
            let ids: Vec<ResourceId> = sources.iter().map(|source| source.id).collect();
            let taken =
                run.call.cluster().take_snapshot(Some(work.vm), &ids, SnapshotOwner::Unclaimed).await?;
            if let Some(taken) = taken {
                return claim(run, work, taken, sources.into_iter().zip(images).collect()).await;
            }
            capture(run, work, sources, images).await?
        }
    };
    run.expect_bytes(disks.iter().map(|disk| disk.size_bytes).sum());

    let cluster = run.call.server.shared.cluster.clone();
    let mut images = BTreeMap::new();
    for Disk { source, image, contents, size_bytes } in disks {
        let id = image.id;
        let file = NewFile { id, project: work.project, format: Format::Raw, expected_bytes: size_bytes };
        let content = store(&run.call, file, run.counted(contents.await?)).await?;
        let firmware = cluster.firmware(id).await.and_then(Result::ok).unwrap_or_default();
        let create = CreateImage { firmware, ..image.create(content, cluster.node()) };
        run.commit(Command::CreateImage(Box::new(create))).await?;
        images.insert(id, source);
    }

    let record = RecordVmSnapshot { vm: work.vm, name: work.name.clone(), taken_at, consistency, images };
    run.finish(Command::RecordVmSnapshot(Box::new(record))).await
}

/// Describes one image for each volume. Runs the checks now, so that the guest is not frozen for a snapshot
/// that would be refused.
fn images(run: &Run, work: &SnapshotVm, sources: &[SourceVolume]) -> Result<Vec<About>, Problem> {
    let call = &run.call;
    if !call.state.vm_snapshot(work.vm, &work.name).is_empty() {
        return Err(Rejection::NameTaken { kind: "snapshot".into(), name: work.name.to_string() }.into());
    }

    let image = |source: &SourceVolume| {
        let name = format!("{}-{}", work.name, source.name);
        let name = Name::new(&name)
            .map_err(|error| Problem::invalid_field("name", terms::named_image(&name).colon(&error)))?;
        let about =
            About { id: run.image_id(), project: work.project, name, visibility: Visibility::Private };
        worth_sending(call, &about, sources.len() as u64).map(|()| about)
    };
    sources.iter().map(image).collect()
}

async fn claim(
    run: &mut Run,
    work: &SnapshotVm,
    taken: TakenSnapshot,
    disks: Vec<(SourceVolume, About)>,
) -> Result<(), Problem> {
    let TakenSnapshot { id, at: taken_at, consistency } = taken;
    let mut images = BTreeMap::new();
    for (source, image) in disks {
        let volume = source.id;
        images.insert(image.id, source);
        run.commit(image.claim(volume, id)).await?;
    }

    let record = RecordVmSnapshot { vm: work.vm, name: work.name.clone(), taken_at, consistency, images };
    run.finish(Command::RecordVmSnapshot(Box::new(record))).await
}

/// Checks and audits the access to the VM's disks.
async fn admit(run: &Run, work: &SnapshotVm) -> Result<(Vec<SourceVolume>, Vec<About>), Problem> {
    let call = &run.call;
    if !call.state.compute.vms.contains_key(&work.vm) {
        return Err(Rejection::NotFound { subject: Subject::Vm(work.vm) }.into());
    }

    if call.state.root_of(work.vm).is_none() {
        let why = "the VM's disk is a file of its server, which has no snapshots".to_owned();
        let problem = Problem::from(ClusterError::refused(why));
        return Err(problem.remedy("Its other disks can be taken singly: scpctl volume snapshot VOLUME NAME"));
    }

    let volumes = call.state.volumes_of(work.vm);
    let sources: Vec<SourceVolume> = volumes
        .map(|(resource, volume)| SourceVolume {
            id: resource.id,
            name: resource.name.clone(),
            is_root: volume.is_root,
        })
        .collect();

    let images = images(run, work, &sources)?;
    for source in &sources {
        call.state.may_add_snapshot(work.project, source.id)?;
        copy_keeps_policy(call, source.id, work.project).await?;
    }
    call.look(Access::Content, Subject::Vm(work.vm)).await?;
    Ok((sources, images))
}

async fn capture(
    run: &Run,
    work: &SnapshotVm,
    sources: Vec<SourceVolume>,
    images: Vec<About>,
) -> Result<Taken, Problem> {
    let ids: Vec<ResourceId> = sources.iter().map(|source| source.id).collect();
    let capture = run.call.cluster().capture_vm(work.vm, &ids).await?;
    let disks = sources.into_iter().zip(images).zip(capture.disks).map(|((source, image), disk)| Disk {
        source,
        image,
        size_bytes: disk.size_bytes,
        contents: Box::pin(async { Ok(disk.contents) }),
    });
    Ok(Taken { at: capture.at, consistency: capture.consistency, disks: disks.collect() })
}

async fn restore(run: &mut Run, work: &SnapshotVm, reference: BackupReference) -> Result<(), Problem> {
    let Taken { at: taken_at, consistency, disks } = find_set(run, work, reference).await?;
    let mut images = BTreeMap::new();
    for (source, image, saved) in disks {
        images.insert(image.id, source);
        let delete = as_snapshot(run, reference.schedule, saved, image).await?;
        run.commit(delete).await?;
    }

    let record = RecordVmSnapshot { vm: work.vm, name: work.name.clone(), taken_at, consistency, images };
    run.finish(Command::RecordVmSnapshot(Box::new(record))).await
}

type SavedDisk = (SourceVolume, About, SavedVolume);

async fn find_set(
    run: &Run,
    work: &SnapshotVm,
    reference: BackupReference,
) -> Result<Taken<SavedDisk>, Problem> {
    let backup::Found { backup, set } = backup::find(&run.call, reference).await?;
    let Some(about) = backup.set.filter(|about| about.disks == set.len() as u64) else {
        let why = format!("was not taken with all disks of its VM; see: scpctl backup list {}", backup.name);
        return Err(Problem::invalid_field("backup", why));
    };

    for saved in &set {
        backup::keeps_policy(&run.call, saved, work.project).await?;
    }

    let sources: Vec<SourceVolume> = set
        .iter()
        .map(|member| SourceVolume { id: member.volume, name: member.name.clone(), is_root: member.boots })
        .collect();
    let images = images(run, work, &sources)?;
    let disks =
        sources.into_iter().zip(images).zip(set).map(|((source, image), saved)| (source, image, saved));
    Ok(Taken { at: backup.at, consistency: about.consistency, disks: disks.collect() })
}

async fn read_set(run: &Run, work: &SnapshotVm, reference: BackupReference) -> Result<Taken, Problem> {
    let Taken { at, consistency, disks } = find_set(run, work, reference).await?;
    disks.iter().try_for_each(|(_, _, saved)| backup::fits_image(saved))?;
    let disks = disks.into_iter().map(|(source, image, saved)| {
        let cluster = run.call.server.shared.cluster.clone();
        let size_bytes = saved.size_bytes;
        let contents = Box::pin(async move { Ok(cluster.read_backup(reference.schedule, saved).await?.1) });
        Disk { source, image, size_bytes, contents }
    });
    Ok(Taken { at, consistency, disks: disks.collect() })
}
