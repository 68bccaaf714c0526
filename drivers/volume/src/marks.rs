//! The connection through which a head reads a replica's proof and has it store marks.
//!
//! ```text
//!  head ── "marks VOLUME EPOCH" ──▶ gateway       ◀── the proof and the recorded witnesses, as one line of JSON
//!       ── flush number, 8 bytes ──▶              ◀── one byte, once the mark is durable      (repeated)
//! ```
//! The gateway closes the connection at any error.

use std::{fs, io};

use scp_model::{Epoch, NodeId, ResourceId, volume::Mark};
use scp_replica_file::WitnessRecord;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};

use crate::{
    copy::{self, Turn},
    core::Proof,
    daemon::control::Request,
    native,
    paths::Paths,
    stamp::ReplicaFiles,
};

/// Maximum length of a line, which is about twice the longest [`Greeting`].
const LINE_BYTES_MAX: u64 = 768;

#[derive(Serialize, Deserialize)]
pub(crate) struct Greeting {
    #[serde(flatten)]
    pub(crate) proof: Proof,
    #[serde(default)]
    pub(crate) witnesses: WitnessRecord,
}

/// Requests the replica's report of what data it holds.
pub(crate) async fn request_proof(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    volume: ResourceId,
    epoch: Epoch,
) -> io::Result<Greeting> {
    stream.write_all(format!("marks {volume} {}\n", epoch.0).as_bytes()).await?;
    stream.flush().await?;

    let mut line = String::new();
    // Buffering loses no data, because the gateway sends nothing more until it gets a flush number.
    BufReader::new(stream.take(LINE_BYTES_MAX)).read_line(&mut line).await?;

    if line.is_empty() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }

    Ok(serde_json::from_str(&line)?)
}

/// Has the replica store a mark (flush number), and returns when that is durable. The replica must already have flushed.
pub(crate) async fn store(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), mark: Mark) -> io::Result<()> {
    stream.write_all(&mark.flush.to_be_bytes()).await?;
    stream.flush().await?;
    stream.read_u8().await.map(drop)
}

/// Serves the gateway's side of the protocol.
pub(crate) async fn serve(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    paths: &Paths,
    volume: ResourceId,
    head: (NodeId, Epoch),
) -> io::Result<()> {
    let daemon = fs::read(paths.running(volume).join("copy.pid"))?;
    let (_, epoch) = head;
    let session = Session { paths, volume, head, daemon };
    let greeting =
        session.run(|files| Ok(Greeting { proof: files.proof()?, witnesses: files.witnesses()? })).await?;
    stream.write_all(format!("{}\n", serde_json::to_string(&greeting)?).as_bytes()).await?;

    loop {
        stream.flush().await?;
        let mark = Mark { epoch, flush: stream.read_u64().await? };
        if native::is_serving(paths, volume) {
            native::request(paths, volume, Request::Checkpoint).await?;
        }
        session.run(move |files| files.store(mark)).await?;
        stream.write_u8(b'.').await?;
    }
}

struct Session<'a> {
    paths: &'a Paths,
    volume: ResourceId,
    head: (NodeId, Epoch),
    /// Contents of the replica's pid file, which identify the storage daemon that receives the head's flushes.
    daemon: Vec<u8>,
}

impl Session<'_> {
    /// Works on the replica's files under its lock, unless the head or the storage daemon has been replaced.
    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&ReplicaFiles) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let turn = Turn::take(self.paths, self.volume).await?;
        let daemon = fs::read(self.paths.running(self.volume).join("copy.pid"))?;
        if daemon != self.daemon || !copy::admits(self.paths, self.volume, self.head) {
            return Err(io::Error::other("the replica is no longer served to this head"));
        }

        let paths = self.paths.clone();
        let volume = self.volume;
        let worked = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            let epoch = copy::epochs(&paths, volume)?.into_iter().max().ok_or(io::ErrorKind::NotFound)?;
            work(&ReplicaFiles::new(&paths, volume, epoch))
        });
        worked.await.map_err(io::Error::other)?
    }
}
