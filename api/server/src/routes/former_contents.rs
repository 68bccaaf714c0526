//! Keeps what a revert or a rebuild replaces, as a snapshot in the replicas that expires like an entry of the trash.
//!
//! ```text
//! dry run of the command ─▶ protection ─▶ a snapshot of all its volumes ─▶ an image for each ─▶ the caller commits the command
//! ```
//! Names and ids follow from the Idempotency-Key, so a repeated request takes no second snapshot.

use std::collections::BTreeMap;

use scp_api_core::call::{Call, derived};
use scp_model::{
    Command, ImageId, Level, Name, ProjectId, ResourceId, Subject, Unit, VmId,
    command::{ImageChange, RecordVmSnapshot, RegisterImage},
    image::{Pending, Visibility},
    vm::snapshot::SourceVolume,
    volume::{Contents, Volume, snapshot::SnapshotOwner},
};
use scp_operations::admission::image::{About, copy_keeps_policy, worth_sending};
use scp_state::State;

use crate::{Code, texts, v1::Problem};

/// The volumes whose contents a command replaces.
pub(super) struct Replaced<'a> {
    /// The VM that is reverted or rebuilt. The images then form a snapshot of it.
    pub(super) vm: Option<VmId>,
    pub(super) volumes: &'a [ResourceId],
    /// The request gives up the present contents.
    pub(super) purges: bool,
}

/// Prepares `command`: refuses it if it replaces protected data, and otherwise keeps that data.
pub(super) async fn keep(call: &Call, replaced: Replaced<'_>, command: &Command) -> Result<(), Problem> {
    let state = &*call.state;
    let Some(project) = state.project_concerned(command) else { return Ok(()) };
    if call.repeated().is_some() {
        return Ok(());
    }

    // A lost volume has nothing to protect, and a revert is its way back.
    let is_available =
        |id: &ResourceId| state.storage.volumes.get(id).is_some_and(|status| !status.is_lost());
    let mut volumes: Vec<ResourceId> = replaced.volumes.iter().copied().filter(is_available).collect();
    for volume in &volumes {
        check_unprotected(state, replaced.vm, *volume)?;
    }

    volumes.retain(|volume| has_own_data(state, *volume));
    if replaced.purges
        || volumes.is_empty()
        || state.level < Level::FIFTH
        || state.trash_retention_s(project) == 0
    {
        return Ok(());
    }
    // If the command will be refused, let its commit say why.
    if State::clone(state).rehearse(call.actor(), command).is_err() {
        return Ok(());
    }
    snapshot_volumes(call, project, replaced.vm, &volumes).await.map_err(|problem| match problem.status {
        500.. => problem,
        _ => not_kept().reason(problem.detail),
    })
}

fn not_kept() -> Problem {
    Problem::new(Code::WrongState, texts::present_contents_cannot_be_kept())
        .remedy(texts::remove_cause_or_add_purge().period())
}

/// Checks the protection of a volume, and of the VM that is reverted or boots from it.
fn check_unprotected(state: &State, vm: Option<VmId>, id: ResourceId) -> Result<(), Problem> {
    let refusal = |name: &Name, unprotect: String| {
        Problem::new(Code::WrongState, texts::protected_contents_not_replaced(&name))
            .remedy(texts::remove_the_protection_first().colon(&unprotect))
    };

    let Subject::Resource(key) = Unit::Replica(id).subject() else { return Ok(()) };
    if let Some(volume) = state.resources.get(&key).filter(|volume| volume.is_protected) {
        return Err(refusal(&volume.name, format!("scpctl volume unprotect {}", volume.name)));
    }

    let booted = state.spec_of::<Volume>(id).filter(|volume| volume.is_root).and_then(|volume| volume.vm);
    let protected = vm.or(booted).and_then(|vm| state.compute.vms.get(&vm)).filter(|vm| vm.is_protected);
    match protected {
        Some(vm) => Err(refusal(&vm.spec.name, format!("scpctl vm unprotect {}", vm.spec.name))),
        None => Ok(()),
    }
}

/// Whether a volume was ever opened, and is not partly written by an earlier revert.
fn has_own_data(state: &State, id: ResourceId) -> bool {
    let is_touched =
        state.storage.volumes.get(&id).is_some_and(|status| status.contents != Contents::Untouched);
    is_touched && state.is_written(id) && !state.is_reverting(id)
}

async fn snapshot_volumes(
    call: &Call,
    project: ProjectId,
    vm: Option<VmId>,
    volumes: &[ResourceId],
) -> Result<(), Problem> {
    let name = format!("undo-{:08x}", call.made_id().as_u128() & 0xffff_ffff);
    let name = Name::new(name).expect("letters, digits and a hyphen");
    let disks: Vec<(About, SourceVolume)> =
        volumes.iter().filter_map(|id| describe_image(call, project, &name, *id)).collect();
    if disks.iter().all(|(image, _)| call.state.compute.images.contains_key(&image.id)) {
        return Ok(());
    }
    for (image, source) in &disks {
        worth_sending(call, image, disks.len() as u64)?;
        copy_keeps_policy(call, source.id, project).await?;
    }

    let taken = call.cluster().take_snapshot(vm, volumes, SnapshotOwner::Unclaimed).await?;
    let taken = taken.ok_or_else(|| Problem::new(Code::WrongState, "the replicas cannot hold a snapshot"))?;
    let expires_at = taken.at.plus_ms(call.state.trash_retention_s(project).saturating_mul(1000));

    let mut images = BTreeMap::new();
    for (About { id, project, name, visibility }, source) in disks {
        let changes = vec![
            ImageChange::Snapshot { volume: source.id, id: taken.id },
            ImageChange::ExpiresAt(expires_at),
        ];
        let register = RegisterImage { id, project, name, visibility, pending: Pending::InReplicas, changes };
        step(call).commit(Command::RegisterImage(Box::new(register))).await?;
        images.insert(id, source);
    }
    let Some(vm) = vm else { return Ok(()) };
    let record = RecordVmSnapshot { vm, name, taken_at: taken.at, consistency: taken.consistency, images };
    step(call).commit(Command::RecordVmSnapshot(Box::new(record))).await
}

/// A sub-request that leaves the request's labels and annotations to its own command.
fn step(call: &Call) -> Call {
    let mut step = call.step();
    step.labels.clear();
    step.annotations = None;
    step
}

/// Describes the image that keeps a volume's contents. Its id is its name if the volume's name is too long for a prefix.
fn describe_image(
    call: &Call,
    project: ProjectId,
    snapshot: &Name,
    volume: ResourceId,
) -> Option<(About, SourceVolume)> {
    let source = SourceVolume {
        id: volume,
        name: call.state.name_of(Unit::Replica(volume).subject())?.clone(),
        is_root: call.state.spec_of::<Volume>(volume)?.is_root,
    };

    let id = ImageId(derived(call.made_id(), &[volume.0.as_bytes()]));
    let name =
        Name::new(format!("{snapshot}-{}", source.name)).or_else(|_| Name::new(id.to_string())).ok()?;
    Some((About { id, project, name, visibility: Visibility::Private }, source))
}
