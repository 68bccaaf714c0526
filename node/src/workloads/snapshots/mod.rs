//! Takes [snapshots in the replicas](scp_model::volume::snapshot), on the node of the volumes' heads.
//!
//! ```text
//! sync a share ─▶ Begin ─▶ freeze the guest ─▶ hold the heads ─▶ the replicas take it ─▶ release, thaw ─▶ Taken
//! ```

mod revert;
mod shares;
mod upkeep;

use std::{io, time::Duration};

use futures::future::{BoxFuture, join_all, try_join_all};
use scp_backend::{ClusterError, requests::GetUnchangedSince};
use scp_model::{
    Actor, Command, ImageId, Level, NodeId, Report, ResourceId, Subject, Text, Timestamp, Unit, VmId,
    app::{InstanceKey, status::Job, update::AppUpdatePhase},
    fact::ReportBatch,
    vm::{VmPhase, snapshot::SnapshotConsistency},
    volume::{
        Contents,
        snapshot::{SNAPSHOTS_MAX, SnapshotOwner, SnapshotReport, TakenSnapshot},
    },
};
use scp_state::State;
use scp_volume::{
    FrozenVolume,
    head::orders::Held,
    snapshots::{Peer, SnapshotTag},
};
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

pub(crate) use self::{shares::SnapshotShares, upkeep::SnapshotUpkeep};
use crate::{
    consensus::proposer::Proposer,
    peers::wire::{self, TakeSnapshot},
    workloads::{
        chunks::Engines,
        vm_capture::{HeldVolume, about, driver, failed, held_volume},
        volume_capture::{SYNC_TIMEOUT, lineage, share_server, sync, time_until_past},
    },
};

/// Timeout of a snapshot request. It exceeds the combined timeouts for freezing the guest, holding writes,
/// and two commits.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(90);
/// How long to retry while a head is starting, stopping or held for a backup. An attempt that timed out on a
/// lost server is also repeated.
const RETRY_FOR: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of the snapshot taken before a release is deployed. It is half of the time for which the router
/// holds an application's requests.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(15);
/// For how long that snapshot is attempted again from level 5 on. It outlasts the failover after a lost server.
const RELEASE_RETRY_FOR: Duration = Duration::from_secs(60);
/// How long an update waits for its databases to count their writes. One that has not is restored if the update fails.
const COUNT_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) struct Snapshots {
    proposer: Proposer,
    engines: Engines,
}

/// Handles a snapshot request on the node that runs the heads.
pub(crate) fn answer<'a>(
    proposer: &Proposer,
    engines: &Engines,
    order: &'a TakeSnapshot,
) -> BoxFuture<'a, io::Result<Option<TakenSnapshot>>> {
    let snapshots = Snapshots::new(proposer, engines);
    Box::pin(async move { snapshots.take_here(order).await })
}

impl Snapshots {
    pub(crate) fn new(proposer: &Proposer, engines: &Engines) -> Self {
        Self { proposer: proposer.clone(), engines: engines.clone() }
    }

    /// Takes a snapshot of the volumes. Returns `None` if they cannot have one, for example because a volume
    /// was never opened, and so has no data of its own and perhaps no replica.
    pub(crate) async fn take(
        &self,
        vm: Option<VmId>,
        volumes: &[ResourceId],
        owner: SnapshotOwner,
    ) -> Result<Option<TakenSnapshot>, ClusterError> {
        let state = self.proposer.published.state();
        if self.engines.volumes.is_none() {
            return Ok(None);
        }

        for &id in volumes {
            let Some(status) = state.storage.volumes.get(&id) else { return Ok(None) };
            let has_data =
                state.is_reverting(id) || (state.is_written(id) && status.contents != Contents::Untouched);
            if !has_data {
                return Ok(None);
            }
            if status.snapshots.len() >= SNAPSHOTS_MAX {
                let why = format!("it has {SNAPSHOTS_MAX} snapshots; delete one of them: scpctl image list");
                return Err(ClusterError::refused(about(&state, id, why).to_string()));
            }

            if let Some(server) = share_server(&state, id) {
                sync(&self.proposer, &self.engines, server, id, SYNC_TIMEOUT).await?;
            }
        }

        let has_guest = vm
            .and_then(|vm| state.compute.vms.get(&vm))
            .is_some_and(|vm| vm.status.phase == VmPhase::Running);
        let started = Instant::now();
        let why = loop {
            match self.attempt(TakeSnapshot { vm, volumes: volumes.to_vec(), owner }).await {
                Ok(taken) => return Ok(taken),
                // Do not retry if a guest is running, because each attempt would freeze it again.
                Err(why) if has_guest || started.elapsed() >= RETRY_FOR => break why,
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        };

        Err(ClusterError::refused(match vm.and_then(|vm| state.name_of(Subject::Vm(vm))) {
            Some(name) => {
                format!("the disks of VM {name} cannot be taken at one instant: {why}; see: scpctl status")
            }
            None => format!("the snapshot cannot be taken: {why}; see: scpctl status"),
        }))
    }

    /// Opens a snapshot for reading, from the first node that has it and responds. This node is tried first.
    pub(crate) async fn open(&self, volume: ResourceId, id: ImageId) -> Result<FrozenVolume, ClusterError> {
        let state = self.proposer.published.state();
        let volumes = driver(&self.engines).map_err(|error| ClusterError::refused(Text::of(&error)))?;
        let status = state.storage.volumes.get(&volume);
        let mut holders = status
            .and_then(|status| Some(state.snapshot_sources(status, status.snapshot(id)?)))
            .unwrap_or_default();
        holders.sort_by_key(|node| *node != self.proposer.me());

        let mut failure = ClusterError::NotFound { why: "no server that is up has the snapshot".into() };
        for (node, ip) in peers(&state, &holders) {
            match volumes.read_snapshot(lineage(&state, volume), id.0.as_u128(), (node, ip)).await {
                Ok(frozen) => return Ok(frozen),
                Err(error) => failure = ClusterError::NodeUnreachable { node, why: Text::of(&error) },
            }
        }
        Err(failure)
    }

    async fn attempt(&self, order: TakeSnapshot) -> anyhow::Result<Option<TakenSnapshot>> {
        let state = self.proposer.published.state();
        let head = order.volumes.iter().find_map(|id| state.storage.volumes.get(id)?.head);
        match head.map(|head| head.node).filter(|node| *node != self.proposer.me()) {
            None => Ok(answer(&self.proposer, &self.engines, &order).await?),
            Some(node) => Ok(wire::call(&*self.proposer.transport, node, order, ANSWER_TIMEOUT).await??),
        }
    }

    async fn take_here(&self, order: &TakeSnapshot) -> io::Result<Option<TakenSnapshot>> {
        let id = ImageId(Uuid::new_v4());
        let index =
            self.report(volume_reports(&order.volumes, id, &SnapshotReport::Begin(order.owner))).await?;
        let outcome = self.take_begun(order, id, index).await;
        if outcome.is_err() && order.owner == SnapshotOwner::Unclaimed {
            // Ignore a failure: the snapshot then expires by itself.
            let _ = self.report(volume_reports(&order.volumes, id, &SnapshotReport::Discard)).await;
        }

        match outcome {
            Err(error) if error.kind() == io::ErrorKind::Unsupported => Ok(None),
            outcome => outcome.map(Some),
        }
    }

    async fn take_begun(&self, order: &TakeSnapshot, id: ImageId, index: u64) -> io::Result<TakenSnapshot> {
        let state = self.proposer.published.state();
        if let Some(volume) = order.volumes.iter().find(|volume| !state.has_snapshot(**volume, id)) {
            return Err(about(&state, *volume, "it is being reverted, restored or deleted"));
        }

        for &volume in &order.volumes {
            self.await_databases(&state, volume, id).await?;
        }

        // Freeze the guest before holding writes, because freezing makes it flush its own writes.
        let guest = match order.vm {
            Some(vm) => self.engines.hypervisor.freeze(vm).await,
            None => None,
        };

        let at = self.proposer.clock.now();
        let reports = self.take_held(&order.volumes, id, index).await;
        let was_frozen = match guest {
            Some(guest) => guest.thaw().await,
            None => false,
        };
        self.report(reports?).await?;

        let now = self.proposer.published.state();
        for volume in &order.volumes {
            let snapshot = now.storage.volumes.get(volume).and_then(|status| status.snapshot(id));
            if snapshot.is_none_or(|snapshot| !snapshot.is_taken) {
                return Err(about(&now, *volume, "its head was replaced meanwhile"));
            }
        }

        let vm = order.vm.and_then(|vm| state.compute.vms.get(&vm));
        let consistency = match (was_frozen, vm.is_some_and(|vm| vm.status.phase == VmPhase::Stopped)) {
            (true, _) => SnapshotConsistency::FileSystem,
            (false, true) => SnapshotConsistency::Stopped,
            (false, false) => SnapshotConsistency::Crash,
        };
        Ok(TakenSnapshot { id, at, consistency })
    }

    /// A rollback returns an application's databases to the time at which its snapshot was begun. Syncs the files of all
    /// those rows, which a running task may still be writing.
    async fn await_databases(&self, state: &State, volume: ResourceId, id: ImageId) -> io::Result<()> {
        let snapshot = state.storage.volumes.get(&volume).and_then(|status| status.snapshot(id));
        let Some(snapshot) = snapshot else { return Ok(()) };
        let SnapshotOwner::Release { app, .. } = snapshot.owner else { return Ok(()) };
        let has_databases = state.app(app).is_some_and(|app| !app.spec.template.databases.is_empty());
        if !has_databases || state.level < Level::FIFTH {
            return Ok(());
        }

        sleep(time_until_past(snapshot.at, self.proposer.clock.now())).await;
        let Some(server) = share_server(state, volume) else { return Ok(()) };
        sync(&self.proposer, &self.engines, server, volume, SYNC_TIMEOUT).await.map_err(failed)
    }

    async fn take_held(&self, volumes: &[ResourceId], id: ImageId, index: u64) -> io::Result<Vec<Report>> {
        let holds: Vec<_> = volumes.iter().map(|volume| self.hold(*volume)).collect();
        let holds = try_join_all(holds).await?;
        let state = self.proposer.published.state();
        let mut replicas = Vec::new();
        for (volume, (held, _)) in volumes.iter().zip(&holds) {
            replicas.push((*volume, peers(&state, &held.sources)));
        }
        let tag = SnapshotTag { id: id.0.as_u128(), index };
        let holders = driver(&self.engines)?.take_snapshot(tag, &replicas).await?;

        let mut reports = Vec::new();
        for ((&volume, (held, hold)), holders) in volumes.iter().zip(holds).zip(holders) {
            if let Some(hold) = hold {
                hold.release().await.map_err(|error| about(&state, volume, error))?;
            }
            let report = SnapshotReport::Taken { head: held.head, holders: holders.into_iter().collect() };
            reports.push(Report::Snapshot { volume, id, report });
        }
        Ok(reports)
    }

    /// Holds writes to a volume. A volume without a head needs no hold.
    async fn hold(&self, volume: ResourceId) -> io::Result<(HeldVolume, Option<Held>)> {
        let state = self.proposer.published.state();
        let status = state.storage.volumes.get(&volume).ok_or_else(|| failed("the volume was deleted"))?;
        if state.openable(status).all(|node| !status.is_current(node)) {
            return Err(about(&state, volume, "no server with an in-sync replica is up"));
        }

        if status.head.is_none() && state.holdout(Unit::Head(volume)).is_none() {
            // After a head was lost the replicas may differ, so snapshot only the first. The others copy the
            // snapshot from it.
            let count = if status.contents == Contents::MayDiffer { 1 } else { usize::MAX };
            let sources =
                state.openable(status).filter(|node| status.is_current(*node)).take(count).collect();
            return Ok((HeldVolume { head: status.epoch, sources }, None));
        }

        let socket = driver(&self.engines)?.paths().head_socket(volume);
        let hold = Held::begin(&socket).await.map_err(|error| about(&state, volume, error))?;
        let held = held_volume(&self.proposer.published.state(), self.proposer.me(), volume, &hold);
        Ok((held.ok_or_else(|| about(&state, volume, "its head is being replaced"))?, Some(hold)))
    }

    /// Commits the reports, and returns their Raft index once this node has applied them.
    async fn report(&self, reports: Vec<Report>) -> io::Result<u64> {
        let node = self.proposer.me();
        let batch = Command::Report(ReportBatch { node, reports });
        let answer = self.proposer.command(Actor::Node(node), batch).await.map_err(failed)?;
        answer.result.map_err(failed)?;
        self.proposer.raft.linearizable().await.map_err(failed)?;
        Ok(answer.index)
    }

    /// Returns when the instance may have its application's data.
    pub(crate) async fn before_merge(&self, key: InstanceKey) -> io::Result<()> {
        self.record_point(key).await?;

        // The state withdraws an update that ends during its snapshot, and then starts the live release again.
        if self.proposer.published.state().instance(key).is_none() {
            return Err(failed("the instance was removed meanwhile"));
        }
        Ok(())
    }

    /// Records the restore point if this instance is the first to merge a new package into a persistent
    /// application's files, or runs a migration. If the snapshot fails, the release continues, but only after the failure is
    /// recorded, because a later attempt would capture already merged files.
    async fn record_point(&self, key: InstanceKey) -> io::Result<()> {
        let state = self.proposer.published.state();
        let Some((share, owner)) = due_before_merge(&state, key) else { return Ok(()) };
        if state.level >= Level::FIFTH
            && let Some(app) = state.app(key.app)
        {
            let bindings = app.spec.template.databases.values();
            let counts: Vec<_> =
                bindings.map(|binding| self.count_writes(&state, binding.database)).collect();
            let _ = timeout(COUNT_TIMEOUT, join_all(counts)).await;
        }

        let Some(share) = share else {
            self.report(vec![Report::UpdateBegun(key)]).await?;
            let now = self.proposer.clock.now();
            let update = self.proposer.published.state().app(key.app).and_then(|app| app.status.update);
            sleep(time_until_past(update.map_or(now, |update| update.at), now)).await;
            return Ok(());
        };

        let started = Instant::now();
        let taken = loop {
            let taken = timeout(RELEASE_TIMEOUT, self.take(None, &[share], owner)).await;
            let now = self.proposer.published.state();
            if now.instance(key).is_none() {
                return Ok(());
            }
            if matches!(taken, Ok(Ok(_))) || started.elapsed() >= RELEASE_RETRY_FOR || !may_retry(&now, share)
            {
                break taken;
            }
            sleep(RETRY_INTERVAL).await;
        };

        if !matches!(taken, Ok(Ok(Some(_)))) {
            tracing::warn!(app = %key.app, ?taken, "a release continues without a snapshot");
            let mut reports =
                volume_reports(&[share], ImageId(Uuid::new_v4()), &SnapshotReport::Begin(owner));
            if state.level >= Level::FIFTH {
                reports.push(Report::UpdateBegun(key));
            }
            self.report(reports).await?;
        } else if state.level < Level::FIFTH
            && state.app(key.app).is_some_and(|app| !app.spec.template.databases.is_empty())
        {
            // At this level the snapshot has the time of its end. MariaDB restores only to whole seconds, so the new
            // release must not write in that second.
            sleep(Duration::from_millis(1000 - self.proposer.clock.now().0 % 1000)).await;
        }

        Ok(())
    }

    /// Lets a database's primary note its writes so far, so that it can tell later whether a failed release has added any.
    async fn count_writes(&self, state: &State, database: ResourceId) -> Option<Timestamp> {
        let primary = state.storage.databases.get(&database)?.primary?;
        if primary == self.proposer.me() {
            return self.engines.databases.as_ref()?.unchanged_since(database).await;
        }
        let request = GetUnchangedSince { database };
        wire::call(&*self.proposer.transport, primary, request, COUNT_TIMEOUT).await.ok()?
    }
}

fn due_before_merge(state: &State, key: InstanceKey) -> Option<(Option<ResourceId>, SnapshotOwner)> {
    let app = state.app(key.app)?;
    let status = app.status;
    let live = status.live?;
    let next = status.next?;
    let instance = status.instances.get(&key.epoch)?;
    let old = &status.releases.get(&live)?.template;
    let new = &status.releases.get(&next)?.template;

    let is_merge = instance.job.merges()
        && old.persistence.is_some()
        && new.persistence.is_some()
        && (old.package, &old.program) != (new.package, &new.program);
    let is_migration = instance.job == Job::Release && state.pauses_for_migration(app) && old.has_services();

    let share = old.shares().next();
    let owner = SnapshotOwner::Release { app: key.app, live, next };
    let has_snapshot = match share {
        Some(share) => {
            state.storage.volumes.get(&share)?.snapshots.iter().any(|snapshot| snapshot.owner == owner)
        }
        None => false,
    };

    // The kept data of a failed update is no restore point.
    let is_recorded = status.update.is_some_and(|update| update.release == next || update.has_kept_data());
    // A server that was lost or restarted during the snapshot has left the point unfinished.
    let is_unfinished = status.update_in(AppUpdatePhase::Running).is_some_and(|update| !update.is_admitted);
    let lacks_point = is_unfinished || !(has_snapshot || is_recorded);
    let is_due = instance.release == next && (is_merge || is_migration) && lacks_point;
    is_due.then_some((share, owner))
}

/// Whether another attempt at a release's snapshot is useful. Below level 5 no update returns to it by itself.
fn may_retry(state: &State, share: ResourceId) -> bool {
    let has_room =
        state.storage.volumes.get(&share).is_some_and(|status| status.snapshots.len() < SNAPSHOTS_MAX);
    state.level >= Level::FIFTH && has_room
}

fn volume_reports(volumes: &[ResourceId], id: ImageId, report: &SnapshotReport) -> Vec<Report> {
    volumes.iter().map(|&volume| Report::Snapshot { volume, id, report: report.clone() }).collect()
}

fn peers(state: &State, nodes: &[NodeId]) -> Vec<Peer> {
    nodes.iter().filter_map(|node| Some((*node, state.nodes.get(node)?.profile.mesh_address.ip()))).collect()
}
