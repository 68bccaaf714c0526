//! Reads several volumes of a VM as they were at one instant, for snapshots and backups.
//!
//! ```text
//! reader                                  the VM's node
//!   opens a stream ─────────────────────▶ freezes the guest, then holds writes at every head
//!   freezes one replica of each volume ◀─ the replicas that have everything
//!   one byte ───────────────────────────▶ releases the heads, thaws the guest
//!   reads the frozen replicas ◀────────── whether holds and freeze lasted
//! ```
//! Holds and the freeze end when the stream does, and by their own timers. A capture whose holds did not last is an error.

use std::{io, sync::Arc, time::Duration};

use futures::future::{join_all, try_join_all};
use scp_backend::{CapturedDisk, ClusterError, VmCapture};
use scp_mesh::Lane;
use scp_model::{
    Epoch, NodeId, ResourceId, VmId,
    vm::{VmPhase, snapshot::SnapshotConsistency},
};
use scp_state::State;
use scp_volume::{
    FrozenVolume, Volumes,
    head::{HOLD_MAX, orders::Held},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    time::timeout,
};

use crate::{
    consensus::proposer::Proposer,
    peers::wire::{self, Opening},
    workloads::{
        chunks::Engines,
        volume_capture::{Captured, lineage},
    },
};

/// Timeout of a capture request. It exceeds the combined timeouts for freezing the guest and holding writes.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum message size. A response lists at most three nodes for each of sixteen volumes.
const MESSAGE_BYTES_MAX: u16 = 8192;

/// A volume whose writes are paused by its head.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct HeldVolume {
    pub(crate) head: Epoch,
    /// These replicas have every acknowledged write.
    pub(crate) sources: Vec<NodeId>,
}

/// Like [`freeze`], but returns a byte stream for each volume.
pub(crate) async fn capture(
    proposer: &Proposer,
    engines: &Engines,
    vm: VmId,
    volumes: &[ResourceId],
) -> Result<VmCapture, ClusterError> {
    let Captured { at, consistency, frozen } = freeze(proposer, engines, vm, volumes).await?;
    let streams = frozen.into_iter().map(FrozenVolume::into_contents);
    let disks = streams.map(|(size_bytes, contents)| CapturedDisk { size_bytes, contents }).collect();
    Ok(VmCapture { at, consistency, disks })
}

/// Freezes a VM's volumes, on the reader's side. The result is in the order of `volumes`.
pub async fn freeze(
    proposer: &Proposer,
    engines: &Engines,
    vm: VmId,
    volumes: &[ResourceId],
) -> Result<Captured<Vec<FrozenVolume>>, ClusterError> {
    let captured = async {
        let state = proposer.published.state();
        let node = state.compute.vms.get(&vm).and_then(|vm| state.nodes.get(&vm.node()?));
        let node = node.filter(|node| node.is_up()).ok_or_else(|| failed("it is on no server that is up"))?;
        if node.id == proposer.me() {
            let (reader_end, holder_end) = tokio::io::duplex(MESSAGE_BYTES_MAX.into());
            tokio::spawn(hold(proposer.clone(), engines.clone(), vm, volumes.to_vec(), holder_end));
            return read(proposer, engines, volumes, reader_end).await;
        }

        let opening = wire::pack(&Opening::HoldVm { vm, volumes: volumes.to_vec() }).map_err(failed)?;
        let stream = proposer.transport.open(node.id, opening, OPEN_TIMEOUT).await.map_err(failed)?;
        read(proposer, engines, volumes, stream).await
    };

    captured.await.map_err(|error| {
        let state = proposer.published.state();
        let name = match state.compute.vms.get(&vm) {
            Some(vm) => vm.spec.name.to_string(),
            None => vm.to_string(),
        };
        let why =
            format!("the disks of VM {name} cannot be taken at one instant: {error}; see: scpctl status");
        ClusterError::refused(why)
    })
}

async fn read(
    proposer: &Proposer,
    engines: &Engines,
    volumes: &[ResourceId],
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<Captured<Vec<FrozenVolume>>> {
    let driver = driver(engines)?;
    let held: Vec<HeldVolume> = receive(&mut stream).await?;
    let at = proposer.clock.now();
    let state = proposer.published.state();
    let freezes = volumes.iter().zip(&held).map(async |(volume, held)| {
        let mut nodes: Vec<_> = held.sources.iter().filter_map(|node| state.nodes.get(node)).collect();
        nodes.sort_by_key(|node| node.id != proposer.me());

        let mut frozen = Err(failed("no current replica is reachable"));
        for node in nodes {
            frozen = driver.freeze(lineage(&state, *volume), (node.id, node.profile.mesh_address.ip())).await;
            if !frozen.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy) {
                break;
            }
        }

        frozen.map_err(|error| about(&state, *volume, error))
    });

    let frozen =
        timeout(HOLD_MAX, try_join_all(freezes)).await.map_err(|_| failed("a replica is too slow"))??;
    stream.write_u8(0).await?;
    stream.flush().await?;
    let consistency = receive(&mut stream).await?;

    // Check that no volume's head has been replaced. A head that is cut off would not know that, and its
    // successor would have kept writing during the capture.
    proposer.raft.linearizable().await.map_err(failed)?;

    let now = proposer.published.state();
    for (volume, held) in volumes.iter().zip(&held) {
        let is_reverted = lineage(&now, *volume) != lineage(&state, *volume);
        if is_reverted || now.storage.volumes.get(volume).is_none_or(|status| status.epoch != held.head) {
            return Err(about(&state, *volume, "its head was replaced meanwhile"));
        }
    }

    Ok(Captured { at, consistency, frozen })
}

/// Pauses writes to a VM's volumes, on the VM's node, while one reader freezes their replicas.
pub(crate) async fn hold(
    proposer: Proposer,
    engines: Engines,
    vm: VmId,
    volumes: Vec<ResourceId>,
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
) {
    let held = hold_for_reader(&proposer, &engines, vm, &volumes, &mut stream).await;
    if let Err(error) = &held {
        tracing::warn!(%vm, %error, "the disks of a VM were not taken at one instant");
    }
    // The reader may be gone.
    let _ = send(&mut stream, held).await;
    let _ = stream.shutdown().await;
}

async fn hold_for_reader(
    proposer: &Proposer,
    engines: &Engines,
    vm: VmId,
    volumes: &[ResourceId],
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
) -> io::Result<SnapshotConsistency> {
    let paths = driver(engines)?.paths();
    let state = proposer.published.state();
    if let Some(gone) = volumes.iter().find(|id| state.volumes_of(vm).all(|(volume, _)| volume.id != **id)) {
        return Err(about(&state, *gone, "it is no longer attached"));
    }
    if let Some(id) = volumes.iter().find(|id| state.is_reverting(**id)) {
        return Err(about(&state, *id, "it is being reverted"));
    }

    // Freeze the guest before holding writes, because freezing makes it flush its own writes.
    let frozen = engines.hypervisor.freeze(vm).await;
    let holds = volumes.iter().map(async |volume| {
        Held::begin(&paths.head_socket(*volume)).await.map_err(|error| about(&state, *volume, error))
    });
    let holds = try_join_all(holds).await?;

    let state = proposer.published.state();
    let held = volumes.iter().zip(&holds).map(|(volume, hold)| {
        held_volume(&state, proposer.me(), *volume, hold)
            .ok_or_else(|| about(&state, *volume, "its head is being replaced"))
    });
    send(stream, Ok(held.collect::<io::Result<Vec<_>>>()?)).await?;
    timeout(HOLD_MAX, stream.read_u8()).await.map_err(|_| failed("the reader is too slow"))??;

    for (volume, released) in volumes.iter().zip(join_all(holds.into_iter().map(Held::release)).await) {
        released.map_err(|error| about(&state, *volume, error))?;
    }

    let was_frozen = match frozen {
        Some(guest) => guest.thaw().await,
        None => false,
    };

    let is_stopped = state.compute.vms.get(&vm).is_some_and(|vm| vm.status.phase == VmPhase::Stopped);
    Ok(match (was_frozen, is_stopped) {
        (true, _) => SnapshotConsistency::FileSystem,
        (false, true) => SnapshotConsistency::Stopped,
        (false, false) => SnapshotConsistency::Crash,
    })
}

/// Describes a volume whose writes are paused: its head's epoch, and the replicas that have every write.
/// Returns `None` if the state lags behind the head, or names another head.
pub(crate) fn held_volume(state: &State, me: NodeId, volume: ResourceId, hold: &Held) -> Option<HeldVolume> {
    let status = state.storage.volumes.get(&volume)?;
    if status.revision < hold.revision || status.reverting.is_some() {
        return None;
    }
    let head = status.head?;
    if head.node != me || head.epoch != hold.epoch {
        return None;
    }

    let sources = state.openable(status).filter(|node| status.is_current(*node) && !hold.lost.contains(node));
    Some(HeldVolume { head: head.epoch, sources: sources.collect() })
}

pub(crate) fn driver(engines: &Engines) -> io::Result<&Arc<Volumes>> {
    engines.volumes.as_ref().ok_or_else(|| failed("this server has no volumes"))
}

pub(crate) fn failed(why: impl ToString) -> io::Error {
    io::Error::other(why.to_string())
}

pub(crate) fn about(state: &State, id: ResourceId, why: impl std::fmt::Display) -> io::Error {
    let volume = state.resources.get(&scp_model::ResourceKey { kind: scp_model::Kind::Volume, id });
    let name = match volume {
        Some(volume) => volume.name.to_string(),
        None => id.to_string(),
    };
    failed(format!("volume {name}: {why}"))
}

async fn send<T: Serialize>(
    stream: &mut (impl AsyncWrite + Unpin),
    message: io::Result<T>,
) -> io::Result<()> {
    let packed = wire::pack(&message.map_err(|error| error.to_string())).map_err(failed)?;
    stream.write_u16(u16::try_from(packed.len()).map_err(failed)?).await?;
    stream.write_all(&packed).await?;
    stream.flush().await
}

async fn receive<T: DeserializeOwned>(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let received = async {
        let mut packed = vec![0; stream.read_u16().await?.min(MESSAGE_BYTES_MAX).into()];
        stream.read_exact(&mut packed).await.map(|_| packed)
    };
    let Ok(Ok(packed)) = timeout(ANSWER_TIMEOUT, received).await else {
        return Err(io::Error::other(scp_model::texts::its_server_does_not_answer()));
    };

    wire::unpack::<Result<T, String>>(Lane::Forward, &packed).map_err(failed)?.map_err(failed)
}
