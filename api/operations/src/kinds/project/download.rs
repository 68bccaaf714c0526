//! The download of a project's export: takes the snapshots, and owns them while the client renews its lease.
//!
//! The state removes the snapshots in the commit that ends the operation. Another runner continues with the same ones.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use futures::StreamExt;
use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
    run::{Run, persist},
};
use scp_backend::{ByteStream, Consistency};
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Actor, ImageId, Kind, OperationId, Proposal, RequestId, ResourceId, ResourceKey, Subject,
    operation::{OperationChange, OperationKind, OperationUpdate, RELEASED, RENEWED, Workflow},
    volume::{Volume, snapshot::SnapshotOwner},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use uuid::Uuid;

use crate::{POLL_INTERVAL, Steps, workflow::seal};

/// Name of the checkpoint that is saved once all snapshots have been taken.
pub const READY: &str = "ready";
/// Number of polls without a renewal after which the client's lease expires: an hour, enough for a client to reboot and
/// resume. Only successful polls count, so that time without a quorum, when no client can renew, is excluded.
const LEASE_POLLS: u64 = 3600 / POLL_INTERVAL.as_secs();
/// Interval at which a transfer renews the lease. The lease outlasts several failed renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(300);

#[derive(Default, Serialize, Deserialize)]
pub struct Plan {
    pub volumes: Vec<ResourceId>,
    /// The snapshots to take over from an interrupted download.
    pub resumes: Vec<ImageId>,
}

pub struct ExportDownloadSteps;

#[async_trait]
impl Steps for ExportDownloadSteps {
    const KIND: OperationKind = OperationKind::ExportDownload;
    type Parameters = Plan;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        run.call.may(Action::GrantManage, work.project.map_or(Scope::City, Scope::Project))?;
        let record = run.call.made(run.record())?;
        let cluster = run.call.cluster();
        if !record.checkpoints.contains_key(READY) {
            let plan = Self::parameters(run, work)?;
            for id in plan.resumes {
                run.update(OperationUpdate::KeepSnapshot(id)).await?;
            }
            take_snapshots(run, record.id, &plan.volumes).await?;

            // Commit the snapshot warnings before the `READY` checkpoint, so that a client connected to another
            // server sees them. Ignore a failure, because they are only informational.
            let report = run.live.borrow().report.clone();
            let sealed = seal(cluster, work.project, &report).await?;
            let _ = run.update(OperationUpdate::Report(sealed)).await;
            run.update(OperationUpdate::Checkpoint { name: READY.into(), value: String::new() }).await?;
        }

        run.live.send_modify(|live| {
            live.report.waiting_for = Some("its client has not downloaded all files yet".into())
        });

        let mut renewal = None;
        let mut silent_polls = 0;
        while silent_polls < LEASE_POLLS {
            let read = || async { Ok(cluster.read(Consistency::Linearizable).await?) };
            let state = persist(&run.live, read).await?.state;
            let checkpoints = &run.call.made(state.operations.get(record.id))?.checkpoints;
            if checkpoints.contains_key(RELEASED) {
                return Ok(Value::Null);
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

    for (group, volumes) in groups {
        let vm = if let Subject::Vm(id) = group { Some(id) } else { None };
        match run.call.cluster().take_snapshot(vm, &volumes, SnapshotOwner::Unclaimed).await {
            Ok(Some(taken)) => run.update(OperationUpdate::KeepSnapshot(taken.id)).await?,
            Ok(None) => {}
            Err(error) => {
                let name = state.name_of(group).map_or_else(|| group.id(), ToString::to_string);
                let why = Problem::from(error);
                run.say(format!("warning: {name} has no snapshot, so its download cannot resume: {why}"));
            }
        }
    }

    Ok(())
}
