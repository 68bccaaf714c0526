//! The steps that create an image from a volume, a backup, or another city's image.

use scp_api_core::{
    authorize::Scope,
    call::Call,
    run::Run,
    upload::{Format, NewFile, store},
};
use scp_client::v1::Problem;
use scp_model::{
    Command, Kind, Rejection, ResourceId, ResourceKey, Subject,
    command::{Access, ChangeImage, CreateImage, ImageChange},
    image::{ImageSource, Visibility},
    operation::{CopyImage, CopySource},
    volume::{Volume, snapshot::SnapshotOwner},
};

use crate::{
    admission::{
        backup,
        image::{About, action_for, copy_keeps_policy, firmware, readable_volume, worth_sending},
    },
    pull,
    restore::volume::{as_snapshot, can_fill},
};

pub(crate) async fn execute(run: &mut Run, work: &CopyImage) -> Result<(), Problem> {
    run.call.may(action_for(work.visibility), Scope::Project(work.project))?;
    let CopyImage { image: id, project, visibility, .. } = *work;
    let needs_file = work.is_standalone || work.firmware.is_some() || visibility == Visibility::Public;
    if let CopySource::Backup(reference) = work.source
        && !needs_file
        && can_fill(run)
    {
        let saved = backup::find(&run.call, reference).await?.backup;
        let about = About { id, project, name: work.name.clone(), visibility };
        let last = Box::pin(as_snapshot(run, reference.schedule, saved, about)).await?;
        return run.finish(last).await;
    }

    if run.record().is_none_or(|record| record.created.is_empty()) {
        if let CopySource::Volume(volume) = work.source {
            run.is_first_attempt()?;
            readable_volume(&run.call, &volume.to_string(), None)?;
            copy_keeps_policy(&run.call, volume, work.project).await?;
            run.call.look(Access::Content, subject(volume)).await?;
        }

        if let Some(claim) = try_snapshot(&run.call, work).await? {
            return run.finish(claim).await;
        }

        let image = copy(run, work).await?;
        let create = Command::CreateImage(Box::new(image));
        if source_changes(&run.call, work).is_empty() {
            return run.finish(create).await;
        }
        run.commit(create).await?;
    }

    let changes = source_changes(&run.call, work);
    run.finish(Command::ChangeImage(ChangeImage { id: work.image, changes })).await
}

/// Takes a snapshot in the volume's replicas, and returns the command that creates its image. Returns `None`
/// if the data must be copied.
async fn try_snapshot(call: &Call, work: &CopyImage) -> Result<Option<Command>, Problem> {
    let CopyImage { image: id, project, visibility, source: CopySource::Volume(volume), .. } = *work else {
        return Ok(None);
    };
    if work.is_standalone || work.firmware.is_some() || source_changes(call, work).is_empty() {
        return Ok(None);
    }

    let about = About { id, project, name: work.name.clone(), visibility };
    worth_sending(call, &about, 1)?;
    call.state.may_add_snapshot(project, volume)?;

    let taken = call.cluster().take_snapshot(None, &[volume], SnapshotOwner::Unclaimed).await?;
    Ok(taken.map(|snapshot| about.claim(volume, snapshot.id)))
}

/// Stores the data on this node.
async fn copy(run: &Run, work: &CopyImage) -> Result<CreateImage, Problem> {
    let CopyImage { image: id, project, visibility, .. } = *work;
    let call = &run.call;
    let about = About { id, project, name: work.name.clone(), visibility };
    worth_sending(call, &about, 1)?;
    if call.state.compute.images.contains_key(&id) {
        return Err(Rejection::IdTaken { subject: Subject::Image(id) }.into());
    }

    if run.record().is_some_and(|record| record.attempts > 1) {
        // Discard what an earlier attempt stored, because it may be the data of another point in time.
        call.cluster().discard_image(id).await?;
    }

    let store_raw = async |(length, bytes)| {
        run.expect_bytes(length);
        store(call, NewFile { id, project, format: Format::Raw, expected_bytes: length }, run.counted(bytes))
            .await
    };

    let mut origin = None;
    let content = match &work.source {
        CopySource::Volume(volume) => store_raw(call.cluster().read_volume(*volume).await?).await?,
        CopySource::Backup(reference) => {
            let located = backup::find(call, *reference).await?;
            backup::fits_image(&located.backup)?;
            backup::keeps_policy(call, &located.backup, project).await?;
            store_raw(call.cluster().read_backup(reference.schedule, located.backup).await?).await?
        }
        CopySource::City(from) => {
            // The pull adds the image's data class to its origin.
            let origin = origin.insert(from.clone());
            pull::take(run, origin, id, project).await?
        }
    };

    let (firmware, _) = firmware(work.firmware, call.cluster().firmware(id).await);
    Ok(CreateImage { firmware, origin, ..about.create(content, call.cluster().node()) })
}

fn subject(volume: ResourceId) -> Subject {
    Subject::Resource(ResourceKey { kind: Kind::Volume, id: volume })
}

/// Returns the changes that record a private image's source volume, if that volume is in the same project.
fn source_changes(call: &Call, work: &CopyImage) -> Vec<ImageChange> {
    let state = &call.state;
    let CopySource::Volume(volume) = work.source else { return Vec::new() };
    let is_wanted =
        work.visibility == Visibility::Private && state.project_of(subject(volume)) == Some(work.project);

    if !is_wanted {
        return Vec::new();
    }

    let Some(spec) = state.spec_of::<Volume>(volume) else { return Vec::new() };
    let source = ImageSource { volume, size_mib: spec.size_mib, clone: None };
    vec![ImageChange::Source(source), ImageChange::ClassOf(volume)]
}
