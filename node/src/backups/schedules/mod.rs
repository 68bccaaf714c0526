//! The job that runs the schedules of one folder. The [service](super::service) starts and cancels it, as it does a target's jobs.
//!
//! ```text
//!   due, and the folder is here ─▶ claim: ChangeResource with `run` ─▶ each volume: freeze, save, read it back
//!                                                                      └▶ record in the schedule ─▶ prune ─▶ done
//! ```
//! Each server that sees the folder runs this; the first to commit its claim does the work. A claim ends with the run, or when
//! its server is down or has restarted. Schedules that share a repository run one after another, because restic
//! removes backups only under an exclusive lock.
//!
//! The volumes of one VM are captured at one instant. If that fails, they are saved one after another, and not as a set.

mod erasure;
pub mod folders;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures::FutureExt;
use scp_backend::{BackupSet, ClusterError, SavedVolume};
use scp_backup::{
    engine::Tree,
    keys,
    repository::{self, Expiry, FolderError, Repository},
    restic,
};
use scp_model::{
    Actor, Command, Digest, Kind, Level, NodeId, ProjectId, Rejection, ResourceId, ResourceKey, Timestamp,
    VmId,
    backup::schedule::{BackupFailure, BackupRun, BackupSchedule, VolumeBackup, VolumeBackups},
    command::ChangeResource,
    compliance::holding::Holding,
    resource::{Of, Resource, Spec},
    volume::Volume,
};
use scp_state::State;
use scp_volume::FrozenVolume;

use super::{
    Backups,
    volumes::{Source, map_of},
};
use crate::workloads::{clipped, vm_capture, volume_capture};

/// How long a server leaves a run to better suited ones. It covers two of their rounds of planning.
const YIELD_PAUSE: Duration = Duration::from_secs(20);
/// Maximum number of attempts to update a schedule when concurrent updates win.
const TRIES: usize = 10;
/// Pause after a failed capture, because the replicas take a moment until they can be frozen again.
const UNFREEZE_PAUSE: Duration = Duration::from_secs(2);

/// A job that may be cancelled at any point. Its claim then remains until this node runs the schedule again, or is down.
pub(super) struct ScheduleJob {
    pub(super) backups: Backups,
}

/// A volume that is to be saved.
struct Due {
    volume: SavedVolume,
    /// The volume's frozen replica. If `None`, it is frozen just before it is saved.
    captured: Option<FrozenVolume>,
}

impl ScheduleJob {
    pub(super) async fn execute(self, schedules: Vec<ResourceId>) {
        for schedule in schedules {
            self.run(schedule).boxed().await;
        }
    }

    fn me(&self) -> NodeId {
        self.backups.proposer.me()
    }

    /// Whether the data residency rules forbid this server to handle one of the volumes that are due.
    fn is_forbidden_here(&self, resource: &Resource, schedule: &BackupSchedule) -> bool {
        let state = self.backups.state();
        let Some(here) = state.nodes.get(&self.me()) else { return false };
        let mut due = state.backups_due(resource, schedule, self.backups.now()).into_iter();
        due.any(|(volume, _)| state.forbids(Holding::VolumeBackup(volume.id), here, state.time).is_some())
    }

    async fn run(&self, id: ResourceId) {
        let Some((resource, schedule)) =
            find(&self.backups.state(), id).map(|(resource, schedule)| (resource.clone(), schedule.clone()))
        else {
            return;
        };

        // Give a server that can read volumes, and that the residency rules allow, the chance to run the backup first.
        // If there is none, this run reports why the backup fails.
        if self.backups.engines.volumes.is_none() || self.is_forbidden_here(&resource, &schedule) {
            tokio::time::sleep(YIELD_PAUSE).await;
        }

        // If this server lacks the city's secret, another server with access to the folder may have it.
        let is_locked = matches!(
            keys::of_schedule(&self.backups.keyring(), &resource, &schedule),
            Err(keys::Unavailable::Locked(_))
        );

        let in_folder = restic::watch(None, repository::inspect(&schedule.folder)).await;
        let may_claim = self.backups.state().may_claim_folder(schedule.repository, self.me());
        if may_claim && let Err(error) = &in_folder {
            self.fail_due(id, &error.to_string()).await;
        }

        let is_here = in_folder.ok().flatten().flatten() == Some(schedule.repository);
        if !is_here || is_locked || !may_claim {
            // If the schedule still names this node as running it, from before a restart, clear that. It
            // would keep the other servers from running backups in the folder.
            if schedule.run.is_some_and(|run| run.node == self.me()) {
                self.record_change(id, |schedule| schedule.run = None).await;
            }
            return;
        }

        let run = BackupRun { node: self.me(), since: self.backups.now() };
        let is_claimed = self.record_change(id, |schedule| schedule.run = Some(run)).await;
        if !is_claimed {
            return;
        }

        let is_erased = resource.project.is_some_and(|project| self.backups.state().is_being_erased(project));
        let ended = if is_erased { self.erase(id).await } else { self.save_all(id).await };
        if let Err(error) = ended {
            tracing::warn!(%error, schedule = %id, "a run of backups ended early");
        }
        self.record_change(id, |schedule| schedule.run = None).await;
    }

    /// Opens a schedule's repository, and reads from it, so that no volume is frozen for a folder that hangs.
    async fn open(&self, resource: &Resource, schedule: &BackupSchedule) -> Result<Repository, FolderError> {
        let repository = folders::repository_of(&self.backups, resource, schedule).await?;
        repository.engine().snapshot_ids().boxed().await?;
        Ok(repository)
    }

    async fn save_all(&self, id: ResourceId) -> Result<(), FolderError> {
        let state = self.backups.state();
        let Some((resource, schedule)) = find(&state, id) else { return Ok(()) };

        let now = self.backups.now();
        let repository = match self.open(resource, schedule).await {
            Ok(repository) => repository,
            Err(error) => {
                self.fail_due(id, &error.to_string()).await;
                return Err(error);
            }
        };

        let mut by_vm = BTreeMap::<Option<VmId>, Vec<Due>>::new();
        for (resource, volume) in state.backups_due(resource, schedule, now) {
            let group = by_vm.entry(volume.vm).or_default();
            if let Some(volume) = to_save(&state, resource, volume, now) {
                group.push(Due { volume, captured: None });
            }
        }

        for (vm, mut group) in by_vm {
            if let Some(vm) = vm {
                self.capture(vm, &mut group).await;
            }
            for due in group {
                self.save_and_note(&state, &repository, id, due).await?;
            }
        }

        let tidied = self.tidy(id, schedule, &repository).await;
        if let Err(FolderError::Failed(why) | FolderError::Hung(why)) = &tidied {
            let state = self.backups.state();
            let known = state.spec_of::<BackupSchedule>(id).into_iter().flat_map(|known| &known.volumes);
            // Record the pruning error only for volumes without a failure, so that it does not overwrite the
            // more important reason why a backup failed.
            let saved: Vec<ResourceId> =
                known.filter(|(_, backups)| backups.failure.is_none()).map(|(volume, _)| *volume).collect();
            // Date the failure at the start of the run, so that it does not postpone a backup that has become
            // due since.
            self.note_failure(id, &saved, failure(now, &format!("old backups cannot be removed: {why}")))
                .await;
        }
        tidied
    }

    /// Records a failure for all volumes of the schedule that are due.
    async fn fail_due(&self, id: ResourceId, why: &str) {
        let state = self.backups.state();
        let now = self.backups.now();
        let Some((resource, schedule)) = find(&state, id) else { return };
        let due: Vec<ResourceId> =
            state.backups_due(resource, schedule, now).iter().map(|(volume, _)| volume.id).collect();
        self.note_failure(id, &due, failure(now, why)).await;
    }

    /// Records a failure for these volumes, which `scpctl status` shows until their next backup.
    async fn note_failure(&self, id: ResourceId, volumes: &[ResourceId], failure: BackupFailure) {
        if volumes.is_empty() {
            return;
        }

        let change_record = |schedule: &mut BackupSchedule| {
            for volume in volumes {
                backups_of(schedule, *volume).failure = Some(failure.clone());
            }
        };
        self.record_change(id, change_record).await;
    }

    /// Captures the volumes of a VM at the same instant, if possible.
    async fn capture(&self, vm: VmId, group: &mut [Due]) {
        let volumes: Vec<ResourceId> = group.iter().map(|due| due.volume.volume).collect();
        let disks = self.backups.state().volumes_of(vm).count() as u64;
        match vm_capture::freeze(&self.backups.proposer, &self.backups.engines, vm, &volumes).boxed().await {
            Ok(capture) => {
                let set = Some(BackupSet { vm, consistency: capture.consistency, disks });
                for (due, disk) in group.iter_mut().zip(capture.frozen) {
                    due.volume.at = capture.at;
                    due.volume.set = set;
                    due.captured = Some(disk);
                }
            }
            Err(error) => {
                tracing::warn!(%vm, %error, "the volumes of a VM are backed up one after another");
                tokio::time::sleep(UNFREEZE_PAUSE).await;
            }
        }
    }

    /// Backs up a volume and records the result. Fails only if the whole run has to end.
    async fn save_and_note(
        &self,
        state: &State,
        repository: &Repository,
        id: ResourceId,
        due: Due,
    ) -> Result<(), FolderError> {
        let volume = due.volume.volume;
        let name = due.volume.name.clone();
        let saved = self.save(state, repository, id, due).await;
        let now = self.backups.now();
        match saved {
            Err(FolderError::Busy) => return Err(FolderError::Busy),
            Err(FolderError::Hung(why)) => {
                // Ending the run releases the other frozen volumes.
                self.fail_due(id, &why).await;
                return Err(FolderError::Hung(why));
            }
            Err(FolderError::Failed(why)) => {
                tracing::warn!(why, volume = %name, "no backup was made");
                self.note_failure(id, &[volume], failure(now, &why)).await;
            }
            Ok(last) => {
                let change_record = |schedule: &mut BackupSchedule| {
                    let known = backups_of(schedule, volume);
                    known.last = Some(last);
                    known.failure = None;
                    known.checked_at = Some(now);
                };
                self.record_change(id, change_record).await;
            }
        }

        Ok(())
    }

    /// Saves one volume.
    async fn save(
        &self,
        state: &State,
        repository: &Repository,
        schedule: ResourceId,
        due: Due,
    ) -> Result<VolumeBackup, FolderError> {
        let id = due.volume.volume;
        let here = state.nodes.get(&self.me());
        let forbidden = here.and_then(|node| state.forbids(Holding::VolumeBackup(id), node, state.time));
        if let Some(forbidden) = forbidden {
            return Err(FolderError::Failed(format!("it may not be on this server: {forbidden}")));
        }

        let (at, frozen) = match due.captured {
            Some(frozen) => (due.volume.at, frozen),
            None => {
                let captured =
                    volume_capture::freeze(&self.backups.proposer, &self.backups.engines, id).boxed().await;
                captured.map(|captured| (captured.at, captured.frozen)).map_err(failed)?
            }
        };

        let size_bytes = frozen.size_bytes();
        let volume = SavedVolume { at, size_bytes, ..due.volume };
        let parent = repository.parent(&volume).boxed().await?;
        let map = map_of(repository.engine(), parent, id, &frozen).await.map_err(failed)?;
        let mut tree = Tree::new(serde_json::Value::Null);
        tree.add_volume(id, map, Arc::new(Source(frozen)))?;

        let added_bytes = repository.save(schedule, &volume, tree, parent).boxed().await?;
        Ok(VolumeBackup { at, node: self.me(), size_bytes, added_bytes })
    }

    /// Removes expired and unfinished backups. Retention counts only finished backups, so a failed one never
    /// displaces a good one.
    async fn tidy(
        &self,
        id: ResourceId,
        schedule: &BackupSchedule,
        repository: &Repository,
    ) -> Result<(), FolderError> {
        let state = self.backups.state();
        let known = state.spec_of::<BackupSchedule>(id).map(|known| &known.volumes);
        for (&volume, saved) in known.into_iter().flatten() {
            let is_gone = state.spec_of::<Volume>(volume).is_none();
            let is_by_age = is_gone && !state.may_be_only_copy(saved);
            let now = self.backups.now();
            let expiry = Expiry { every: schedule.every, keep: schedule.keep, now, is_by_age };
            let remaining = repository.forget(id, volume, expiry).boxed().await?;
            if remaining == 0 && is_gone {
                self.record_change(id, |schedule| drop(schedule.volumes.remove(&volume))).await;
            }
        }

        repository.prune().boxed().await
    }

    /// Records a change in the state, and returns whether that succeeded. Concurrent changes by others are
    /// preserved.
    async fn record_change(&self, id: ResourceId, change: impl Fn(&mut BackupSchedule)) -> bool {
        for _ in 0..TRIES {
            let state = self.backups.state();
            let key = ResourceKey { kind: Kind::BackupSchedule, id };
            let Some(known) = state.resources.get(&key) else { return false };
            let mut schedule =
                BackupSchedule::of(&known.spec).expect("it was looked for among its kind").clone();
            let before = schedule.run;
            change(&mut schedule);

            // Detect that another node claimed the run first.
            let is_claim = schedule.run.is_some() && schedule.run != before;
            if is_claim && !state.may_claim_folder(schedule.repository, self.me()) {
                return false;
            }

            let spec = Spec::BackupSchedule(schedule);
            let change = ChangeResource { id, basis: known.generation, spec };
            let command = Command::ChangeResource(Box::new(change));
            match self.backups.proposer.command(Actor::Leader(self.me()), command).await {
                Ok(answer) => match answer.result {
                    Ok(()) => return true,
                    Err(Rejection::StalePlan { .. }) => {}
                    Err(rejection) => {
                        tracing::warn!(%rejection, "what became of a backup is not noted");
                        return false;
                    }
                },
                Err(ClusterError::NoQuorum { .. } | ClusterError::Overloaded) => {}
                Err(error) => {
                    tracing::warn!(%error, "what became of a backup is not noted");
                    return false;
                }
            }
        }
        false
    }
}

fn find(state: &State, id: ResourceId) -> Option<(&Resource, &BackupSchedule)> {
    let resource = state.resources.get(&ResourceKey { kind: Kind::BackupSchedule, id })?;
    Some((&**resource, BackupSchedule::of(&resource.spec)?))
}

fn backups_of(schedule: &mut BackupSchedule, volume: ResourceId) -> &mut VolumeBackups {
    schedule.volumes.entry(volume).or_default()
}

fn to_save(state: &State, resource: &Resource, volume: &Volume, at: Timestamp) -> Option<SavedVolume> {
    let project: ProjectId = resource.project?;
    Some(SavedVolume {
        id: Digest([0; 32]),
        volume: resource.id,
        project,
        name: resource.name.clone(),
        at,
        size_bytes: volume.size_mib << 20,
        boots: volume.is_root,
        set: None,
        // A server of release 0.4 could not read the list of backups with this field.
        last_app: if state.level >= Level::FIFTH { state.last_app_of(resource) } else { None },
    })
}

fn failed(error: impl std::fmt::Display) -> FolderError {
    FolderError::Failed(format!("{error:#}"))
}

fn failure(at: Timestamp, why: &str) -> BackupFailure {
    BackupFailure { at, why: clipped(why) }
}
