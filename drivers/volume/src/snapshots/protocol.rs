//! The gateway's two requests for durable snapshots. It answers with `done`, `unsupported`, or `failed` with a reason.

use std::{io, net::SocketAddr, path::Path};

use scp_host::{gateway::pass, patience};
use scp_model::ResourceId;
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::UnixStream,
};

use super::{Peer, SnapshotTag, unsupported};
use crate::{
    FrozenVolume, Lineage, Paths,
    copy::Turn,
    daemon::control::Request,
    gate::{self, Stream},
    head::HOLD_MAX,
    native::{self, Status},
    nbd::pipeline::REPLY_TIMEOUT,
    texts,
};

/// Prefix of a snapshot's NBD export name, followed by the snapshot's id.
pub(crate) const EXPORT: &str = "snapshot/";
/// Maximum size of a response, which has at most one error message.
const ANSWER_BYTES_MAX: u64 = 1024;

pub(crate) enum Call {
    Take(ResourceId, SnapshotTag),
    Read(ResourceId),
}

impl Call {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        match line.split(' ').collect::<Vec<_>>()[..] {
            ["snapshot", volume, id, index] => {
                let volume = volume.parse().ok()?;
                let tag = SnapshotTag { id: id.parse().ok()?, index: index.parse().ok()? };
                Some(Self::Take(volume, tag))
            }
            ["snapshots", volume] => Some(Self::Read(volume.parse().ok()?)),
            _ => None,
        }
    }

    pub(crate) async fn send(self, stream: &mut impl Stream) -> io::Result<()> {
        let request = match self {
            Self::Take(volume, SnapshotTag { id, index }) => format!("snapshot {volume} {id} {index}\n"),
            Self::Read(volume) => format!("snapshots {volume}\n"),
        };
        stream.write_all(request.as_bytes()).await?;
        stream.flush().await?;

        // Read unbuffered, because NBD data may follow.
        let mut reader = BufReader::with_capacity(1, stream.take(ANSWER_BYTES_MAX));
        let mut line = String::new();
        patience::timeout(REPLY_TIMEOUT, reader.read_line(&mut line)).await??;

        match line.split_once([' ', '\n']) {
            Some(("done", _)) => Ok(()),
            Some(("unsupported", _)) => Err(unsupported()),
            Some((_, why)) => Err(io::Error::other(why.trim_end().to_owned())),
            None => Err(io::Error::other("the gateway closed the connection")),
        }
    }

    /// Serves the gateway's side of the call.
    pub(crate) async fn serve(self, paths: &Paths, mut stream: impl Stream) -> io::Result<()> {
        let result = match self {
            Self::Take(volume, tag) => take(paths, volume, tag).await.map(|()| None),
            Self::Read(volume) => connect(paths, volume).await.map(Some),
        };

        let line = match &result {
            Ok(_) => "done\n".to_owned(),
            Err(error) if error.kind() == io::ErrorKind::Unsupported => "unsupported\n".to_owned(),
            Err(error) => format!("failed {}\n", error.to_string().replace('\n', " ")),
        };

        stream.write_all(line.as_bytes()).await?;
        stream.flush().await?;
        if let Ok(Some(replica)) = result { pass(stream, replica).await } else { Ok(()) }
    }
}

/// Takes the replica's lock, so that neither a conversion nor a head replaces its process meanwhile.
async fn lock(paths: &Paths, volume: ResourceId) -> io::Result<Turn> {
    if !paths.running(volume).exists() {
        return Err(io::Error::other("the server has no running replica of the volume"));
    }
    let turn = Turn::take(paths, volume).await?;
    ensure_supported(paths, volume).map(|()| turn)
}

pub(crate) async fn take(paths: &Paths, volume: ResourceId, tag: SnapshotTag) -> io::Result<()> {
    // Wait for unverified blocks to be resolved. Ignore errors, because `TakeSnapshot` checks the condition again.
    let _ = native::request(paths, volume, Request::AwaitSettled(HOLD_MAX / 2)).await;
    let _turn = lock(paths, volume).await?;
    native::request(paths, volume, Request::TakeSnapshot(tag)).await
}

pub(crate) async fn connect(paths: &Paths, volume: ResourceId) -> io::Result<UnixStream> {
    let _turn = lock(paths, volume).await?;
    let connected = UnixStream::connect(paths.copy_socket(volume)).await;
    connected.map_err(|error| io::Error::other(texts::replica_process_does_not_answer().colon(&error)))
}

pub(crate) fn ensure_supported(paths: &Paths, volume: ResourceId) -> io::Result<()> {
    let is_old = Status::read(paths, volume).is_some_and(|status| status.snapshots.is_none());
    if is_old || paths.copy_monitor(volume).exists() { Err(unsupported()) } else { Ok(()) }
}

/// Opens a snapshot on another node.
pub(crate) async fn read(
    identity: &Path,
    gate_port: u16,
    peer: Peer,
    lineage: Lineage,
    id: u128,
) -> io::Result<FrozenVolume> {
    let (node, ip) = peer;
    let reached = gate::reach(identity, node, SocketAddr::new(ip, gate_port));
    let mut stream = patience::timeout(REPLY_TIMEOUT, reached).await??;
    Call::Read(lineage.volume).send(&mut stream).await?;
    FrozenVolume::open_snapshot(stream, lineage, id).await
}
