//! The download of a project's export: takes the snapshots, and owns them while the client renews its lease.
//!
//! ```text
//! one download:             the instant T ─▶ snapshots of the shares ─▶ snapshots of the disks
//! one for each database:    a copy, restored to T
//! ```
//! The state removes the snapshots and the copy in the commit that ends the operation. Another runner continues with the same ones.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use futures::{StreamExt, future::try_join_all};
use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
    run::{Run, persist},
};
use scp_backend::{ByteStream, Consistency};
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_formats::push::new_password;
use scp_model::{
    Actor, ImageId, Kind, Level, OperationId, Proposal, RequestId, ResourceId, ResourceKey, Subject,
    Timestamp,
    database::Database,
    operation::{Operation, OperationChange, OperationKind, OperationUpdate, RELEASED, RENEWED, Workflow},
    volume::{Volume, snapshot::SnapshotOwner},
};
use scp_state::State;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::{POLL_INTERVAL, Steps, host, restore_database::await_start, workflow::seal};

/// Name of the checkpoint that is saved once all snapshots have been taken. It holds that time, in milliseconds.
pub const READY: &str = "ready";
/// Name of the checkpoint that holds the [`instant`], in milliseconds.
const INSTANT: &str = "instant";
/// How far a database server's clock may lag behind the runner's.
const CLOCK_MARGIN_MS: u64 = 100;
/// Number of polls without a renewal after which the client's lease expires: an hour, enough for a client to reboot and
/// resume. Only successful polls count, so that time without a quorum, when no client can renew, is excluded.
const LEASE_POLLS: u64 = 3600 / POLL_INTERVAL.as_secs();
/// Interval at which a transfer renews the lease. The lease outlasts several failed renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(300);
/// How long a copy lasts despite renewals, because it takes no quota. A direct dump is no operation, and has to end within this
/// time, so a second is added for each MiB of the copy's disk.
const COPY_LIFE_MS: u64 = 6 * 3_600_000;
/// How long a copy outlasts a dump, so that the client can download that and start the next.
const AFTER_DUMP_MS: u64 = 3_600_000;

#[derive(Default, Serialize, Deserialize)]
pub struct Plan {
    pub volumes: Vec<ResourceId>,
    /// The snapshots to take over from an interrupted download.
    pub resumes: Vec<ImageId>,
    /// The database to copy, by its id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub copy: Option<v1::ExportCopy>,
}

/// The time before which every write is in the snapshots that a download has taken.
pub fn instant(download: &Operation) -> Option<Timestamp> {
    download.checkpoints.get(INSTANT)?.parse().ok().map(Timestamp)
}

pub struct ExportDownloadSteps;

#[async_trait]
impl Steps for ExportDownloadSteps {
    const KIND: OperationKind = OperationKind::ExportDownload;
    type Parameters = Plan;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        run.call.may(Action::GrantManage, work.project.map_or(Scope::City, Scope::Project))?;
        let record = run.call.made(run.record())?.clone();
        if !record.checkpoints.contains_key(READY) {
            let plan = Self::parameters(run, work)?;
            for id in plan.resumes {
                run.update(OperationUpdate::KeepSnapshot(id)).await?;
            }
            if run.call.state.level >= Level::FIFTH && instant(&record).is_none() {
                choose_instant(run).await?;
            }
            take_snapshots(run, record.id, &plan.volumes).await?;
            if let Some(copy) = &plan.copy {
                copy_database(run, ResourceId(record.id.0), copy).await?;
            }

            // Commit the snapshot warnings before the `READY` checkpoint, so that a client connected to another
            // server sees them. Ignore a failure, because they are only informational.
            let report = run.live.borrow().report.clone();
            let sealed = seal(run.call.cluster(), work.project, &report).await?;
            let _ = run.update(OperationUpdate::Report(sealed)).await;
            let value = run.call.cluster().now().0.to_string();
            run.update(OperationUpdate::Checkpoint { name: READY.into(), value }).await?;
        }

        run.live.send_modify(|live| {
            live.report.waiting_for = Some("its client has not downloaded all files yet".into())
        });

        let cluster = run.call.cluster();
        let mut renewal = None;
        let mut silent_polls = 0;
        while silent_polls < LEASE_POLLS {
            let read = || async { Ok(cluster.read(Consistency::Linearizable).await?) };
            let state = persist(&run.live, read).await?.state;
            let download = run.call.made(state.operations.get(record.id))?;
            let checkpoints = &download.checkpoints;
            if checkpoints.contains_key(RELEASED) {
                return Ok(Value::Null);
            }
            if has_expired_copy(&state, download, cluster.now()) {
                return Err(Problem::new(Code::WrongState, "the export's copy of the database has expired")
                    .remedy("Repeat the export, with the same directory."));
            }

            let newest = checkpoints.get(RENEWED).cloned();
            silent_polls = if newest == renewal { silent_polls + 1 } else { 0 };
            renewal = newest;
            sleep(POLL_INTERVAL).await;
        }

        Err(Problem::new(
            Code::WrongState,
            "the export's client was silent for an hour, so its snapshots are deleted",
        )
        .remedy("Repeat the export, with the same directory."))
    }
}

/// Whether a download has a database's copy that is past its life, and is not being dumped.
fn has_expired_copy(state: &State, download: &Operation, now: Timestamp) -> bool {
    let id = ResourceId(download.id.0);
    let Some(copy) = state.spec_of::<Database>(id) else { return false };
    let ready_at = download.checkpoints.get(READY).and_then(|value| value.parse().ok()).map(Timestamp);
    let life_ms = COPY_LIFE_MS + copy.resources.disk_mib * 1000;
    if ready_at.is_none_or(|at| now.since_ms(at) < life_ms) {
        return false;
    }

    let subject = Subject::Resource(ResourceKey { kind: Kind::Database, id });
    let is_dumped = state.operations.all().any(|dump| {
        dump.work.is(OperationKind::ProjectExport)
            && dump.work.subject() == subject
            && dump.ended_at.is_none_or(|at| now.since_ms(at) < AFTER_DUMP_MS)
    });
    !is_dumped
}

/// Wraps a snapshot's byte stream so that it renews the download's lease while data flows. The client may be
/// unable to renew the lease itself, because its login can expire during the transfer.
pub fn renewing(call: &Call, volume: ResourceId, id: ImageId, bytes: ByteStream) -> ByteStream {
    let snapshot = call.state.storage.volumes.get(&volume).and_then(|volume| volume.snapshot(id));
    let owner = snapshot.map(|snapshot| snapshot.owner);
    let Some(SnapshotOwner::Export(download)) = owner else { return bytes };
    let Some(download) = call.state.operations.get(download) else { return bytes };
    let renew = download.command(OperationChange::Renew);

    let cluster = call.server.shared.cluster.clone();
    let mut renewed_at = Instant::now();
    Box::pin(bytes.inspect(move |_| {
        if renewed_at.elapsed() >= RENEW_INTERVAL {
            renewed_at = Instant::now();
            let request = RequestId(Uuid::new_v4());
            let actor = Actor::Leader(cluster.node());
            let proposal = Proposal { request, actor, time: cluster.now(), command: renew.clone() };
            let cluster = cluster.clone();
            tokio::spawn(async move { cluster.propose(proposal).await.is_ok() });
        }
    }))
}

/// Records the next whole second as the instant, and waits for it. MariaDB is restored only to whole seconds.
async fn choose_instant(run: &Run) -> Result<(), Problem> {
    let cluster = run.call.cluster();
    let at = Timestamp(cluster.now().0.next_multiple_of(1000));
    run.update(OperationUpdate::Checkpoint { name: INSTANT.into(), value: at.0.to_string() }).await?;
    sleep(Duration::from_millis(at.plus_ms(CLOCK_MARGIN_MS).since_ms(cluster.now()))).await;
    Ok(())
}

/// Restores a database's own backups into the new database `id`, and waits until that has the data.
async fn copy_database(run: &mut Run, id: ResourceId, copy: &v1::ExportCopy) -> Result<(), Problem> {
    if run.record().is_some_and(|record| record.created.is_empty()) {
        let source = run.call.find_resource(Kind::Database, &copy.database, None)?;
        let spec = run.call.made(run.call.state.spec_of::<Database>(source.id))?;
        let request = v1::DatabaseCreate {
            id: Some(id.to_string()),
            name: v1::ExportCopy::name(&id.to_string()),
            project: source.project.map(|project| project.to_string()),
            engine: spec.engine.word().into(),
            members: Some(1),
            network: spec.network.map(|network| network.to_string()),
            password: new_password(),
            from: Some(copy.database.clone()),
            at: Some(copy.at),
            ..Default::default()
        };

        let client = host::client(run, run.step())?;
        client.create_resource::<v1::Database>(&request).await.map_err(scp_workflow::Error::from)?;
        run.call.renew(Consistency::Linearizable).await?;
    }

    await_start(run, id).await
}

/// Takes one snapshot of all disks of each VM, and a separate one of each other volume. A volume that cannot
/// be snapshotted is downloaded from its live data.
async fn take_snapshots(run: &Run, download: OperationId, volumes: &[ResourceId]) -> Result<(), Problem> {
    let state = &run.call.state;
    let mut groups = BTreeMap::<Subject, Vec<ResourceId>>::new();
    let kept = state.export_snapshots(download);
    for &id in volumes {
        if kept.iter().all(|(volume, _)| *volume != id) {
            let vm = state.spec_of::<Volume>(id).and_then(|volume| volume.vm);
            let group = vm.map_or(Subject::Resource(ResourceKey { kind: Kind::Volume, id }), Subject::Vm);
            groups.entry(group).or_default().push(id);
        }
    }

    // Take the shares first and together, so that they differ least from the instant.
    let mut shares = Vec::new();
    let mut disks = Vec::new();
    for (group, volumes) in groups {
        if state.spec_of::<Volume>(volumes[0]).is_some_and(|volume| volume.share.is_some()) {
            shares.push(take_snapshot(run, group, volumes));
        } else {
            disks.push((group, volumes));
        }
    }

    try_join_all(shares).await?;
    for (group, volumes) in disks {
        take_snapshot(run, group, volumes).await?;
    }
    Ok(())
}

async fn take_snapshot(run: &Run, group: Subject, volumes: Vec<ResourceId>) -> Result<(), Problem> {
    let vm = if let Subject::Vm(id) = group { Some(id) } else { None };
    match run.call.cluster().take_snapshot(vm, &volumes, SnapshotOwner::Unclaimed).await {
        Ok(Some(taken)) => run.update(OperationUpdate::KeepSnapshot(taken.id)).await?,
        Ok(None) => {}
        Err(error) => {
            let name = run.call.state.name_of(group).map_or_else(|| group.id(), ToString::to_string);
            let why = Problem::from(error);
            run.say(format!("warning: {name} has no snapshot, so its download cannot resume: {why}"));
        }
    }

    Ok(())
}
