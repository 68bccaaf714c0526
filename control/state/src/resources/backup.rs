//! Validates backup schedules.

use scp_model::{
    Kind, NodeId, ProjectId, Rejection, ResourceId, ResourceKey, Subject,
    backup::schedule::{BackupSchedule, KEEP_MAX},
    compliance::holding::Holding,
    control_character,
    resource::Resource,
    texts,
    volume::Volume,
};

use super::{Draft, invalid};
use crate::{
    State,
    limits::{MESSAGE_BYTES_MAX, PATH_BYTES_MAX},
};

/// Validates a schedule. Its source and destination cannot change; that needs another schedule.
pub(super) fn schedule(
    state: &State,
    draft: &Draft<'_>,
    asked: BackupSchedule,
) -> Result<BackupSchedule, Rejection> {
    let before = draft.own::<BackupSchedule>();
    let place = |schedule: &BackupSchedule| {
        (schedule.volume, schedule.has_all_disks, schedule.folder.clone(), schedule.repository)
    };
    if before.is_some_and(|before| place(before) != place(&asked)) {
        return Err(invalid("folder", "and volume stay as they were; make another schedule instead"));
    }

    if asked.at_minute >= asked.every.minutes() {
        return Err(invalid("at_minute", format!("is below {}", asked.every.minutes())));
    }
    if !(1..=KEEP_MAX).contains(&asked.keep) {
        return Err(invalid("keep", texts::not_within(&asked.keep, &KEEP_MAX)));
    }

    let is_path = asked.folder.starts_with('/') && control_character(&asked.folder).is_none();
    if !is_path || asked.folder.len() > PATH_BYTES_MAX || asked.key.len() > MESSAGE_BYTES_MAX {
        return Err(invalid("folder", format!("is a path of at most {PATH_BYTES_MAX} bytes, from / on")));
    }

    let was_wrapped = before.is_some_and(|before| before.wrapped_key.is_some());
    let is_key_valid = match &asked.wrapped_key {
        Some(wrapped) => asked.key.is_empty() && wrapped.0.len() <= 2 * MESSAGE_BYTES_MAX,
        None => !was_wrapped,
    };
    if !is_key_valid {
        return Err(invalid("key", "is either wrapped or not, and a wrapped one stays so"));
    }

    if before.is_none()
        && let Some(volume) = asked.volume
    {
        is_in_project(state, draft, volume)?;
    }

    for (volume, known) in &asked.volumes {
        let old = before.and_then(|before| before.volumes.get(volume));
        let why = known.failure.as_ref().map_or("", |failure| &failure.why);
        if why.len() > MESSAGE_BYTES_MAX {
            return Err(invalid("volumes", format!("a reason has at most {MESSAGE_BYTES_MAX} bytes")));
        }

        // A volume can be deleted during its first backup. That backup must be recorded, or it would never expire.
        let was_in_project =
            || state.trace_of_volume(*volume).is_some_and(|trace| trace.project == draft.project);
        if old.is_none() && !was_in_project() {
            is_in_project(state, draft, *volume)?;
        }

        if let Some(last) = known.last
            && old.and_then(|old| old.last) != Some(last)
        {
            may_be_on(state, *volume, last.node)?;
        }
    }

    Ok(asked)
}

fn is_in_project(state: &State, draft: &Draft<'_>, id: ResourceId) -> Result<(), Rejection> {
    let key = ResourceKey { kind: Kind::Volume, id };
    let is_own = state.resources.get(&key).is_some_and(|resource| resource.project == draft.project);
    if is_own { Ok(()) } else { Err(Rejection::NotFound { subject: Subject::Resource(key) }) }
}

fn may_be_on(state: &State, volume: ResourceId, node: NodeId) -> Result<(), Rejection> {
    let Some(known) = state.nodes.get(&node) else { return Ok(()) };
    let Some(forbidden) = state.forbids(Holding::VolumeBackup(volume), known, state.time) else {
        return Ok(());
    };

    let key = ResourceKey { kind: Kind::Volume, id: volume };
    let name = match state.resources.get(&key) {
        Some(resource) => resource.name.to_string(),
        None => volume.to_string(),
    };

    Err(Rejection::DataForbidden {
        what: format!("a backup of volume {name}"),
        node: known.profile.name.clone(),
        country: known.profile.country,
        forbidden,
    })
}

impl State {
    /// Volumes that a schedule saves, as they are now.
    pub fn volumes_to_save<'a>(
        &'a self,
        project: Option<ProjectId>,
        schedule: &'a BackupSchedule,
    ) -> impl Iterator<Item = (&'a Resource, &'a Volume)> {
        let vm = if schedule.has_all_disks {
            schedule.volume.and_then(|id| self.spec_of::<Volume>(id)?.vm)
        } else {
            None
        };
        self.each::<Volume>().filter(move |(resource, volume)| {
            let is_named = schedule.volume.is_none_or(|named| named == resource.id);
            resource.project == project
                && (is_named || vm.is_some() && volume.vm == vm)
                && self.proof_of(Subject::Resource(resource.key())).is_none()
                && self.rehearsal_of(Subject::Resource(resource.key())).is_none()
        })
    }

    /// Whether a volume contains anything that could be saved.
    pub fn is_written(&self, volume: ResourceId) -> bool {
        self.storage
            .volumes
            .get(&volume)
            .is_some_and(|status| !status.replicas.is_empty() && status.fill.is_none())
    }
}
