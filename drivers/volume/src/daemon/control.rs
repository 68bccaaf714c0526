//! The control protocol of a replica's process: one line of JSON each way, over a root-only socket. The process outlives
//! upgrades, so requests are only ever added.

use std::{
    fs, io,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    rc::Rc,
    time::Duration,
};

use scp_model::{Epoch, Text};
use scp_replica_file::disk::{FileDisk, Scratch};
use serde::{Deserialize, Serialize};
use tokio::{
    io::{AsyncBufReadExt, AsyncWriteExt, BufReader},
    net::{UnixListener, UnixStream},
    task::spawn_local,
};

use super::{Daemon, Opening, snapshots::Wanted};
use crate::{snapshots::SnapshotTag, texts};

/// Timeout of a request, which takes milliseconds unless the disk hangs.
const ANSWERED_WITHIN: Duration = Duration::from_secs(20);

/// Does not implement `Debug`, because one request contains the key.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Open {
        key: Option<Vec<u8>>,
    },
    /// Serves only the head of this epoch. By the time of the response, earlier heads have written their last
    /// byte.
    Serve(Option<Epoch>),
    Grow {
        size_bytes: u64,
    },
    Freeze {
        scratch: PathBuf,
    },
    Thaw,
    /// Raises the file's generation, so that earlier copies of it can be recognized.
    Checkpoint,
    /// Starts a scrub of the replica, unless a check with this number was already requested.
    Check(u64),
    NextRound,
    StopTracking,
    /// Stores all checksums, before the process is ended.
    Clean,
    /// Hands the replica over to the current head's process, or to a new one after an upgrade. The sender holds the
    /// replica's lock; the daemon responds with its [`Opening`], and exits.
    HandOver(Epoch),
    /// Stops a daemon that runs inside a head's process, where SIGKILL would kill the head too.
    End,
    /// Takes a durable snapshot. The sender must hold the replica's lock.
    TakeSnapshot(SnapshotTag),
    KeepSnapshots(Wanted),
    /// Waits at most this long for a head to resolve the blocks that a crash has left unverified. The sender
    /// must not hold the replica's lock, because the head needs it.
    AwaitSettled(Duration),
}

pub(crate) async fn send(socket: &Path, request: &Request) -> io::Result<Option<Opening>> {
    let exchange = async {
        let mut stream = UnixStream::connect(socket).await?;
        stream.write_all(format!("{}\n", serde_json::to_string(request)?).as_bytes()).await?;
        let line = BufReader::new(stream).lines().next_line().await?;
        let line = line.ok_or_else(|| io::Error::other("the replica's process has ended"))?;
        serde_json::from_str::<Result<Option<Opening>, Text>>(&line)?.map_err(io::Error::other)
    };

    let answered = scp_host::patience::timeout(ANSWERED_WITHIN, exchange).await;
    answered.map_err(|_| io::Error::other(texts::replica_process_does_not_answer()))?
}

async fn receive(stream: &mut UnixStream) -> io::Result<Request> {
    let mut line = String::new();
    BufReader::new(stream).read_line(&mut line).await?;
    serde_json::from_str(&line).map_err(|_| io::Error::other("the request is unknown"))
}

pub(super) async fn respond(
    stream: &mut UnixStream,
    result: Result<Option<&Opening>, &io::Error>,
) -> io::Result<()> {
    let result = result.map_err(|error| Text::of(error));
    stream.write_all(format!("{}\n", serde_json::to_string(&result)?).as_bytes()).await
}

/// Waits for the request that opens the file. Returns the key, and the connection for the answer.
pub(super) async fn accept_open(listener: &UnixListener) -> io::Result<(Option<Vec<u8>>, UnixStream)> {
    loop {
        let (mut stream, _) = listener.accept().await?;
        if let Ok(Request::Open { key }) = receive(&mut stream).await {
            return Ok((key, stream));
        }
    }
}

pub(super) async fn serve(listener: UnixListener, daemon: Rc<Daemon>) {
    loop {
        let mut stream = super::serve::next_client(&listener).await;
        let daemon = daemon.clone();
        spawn_local(async move {
            let result = async { daemon.execute(receive(&mut stream).await?).await }.await;
            // The client may have given up.
            let _ = respond(&mut stream, result.as_ref().map(Option::as_ref)).await;
            if daemon.is_ending.get() {
                daemon.ended.notify_one();
            }
        });
    }
}

impl Daemon {
    async fn execute(&self, request: Request) -> io::Result<Option<Opening>> {
        // Before data is copied, a head should resolve the unverified blocks. Readers proceed anyway if no head arrives in
        // time. Snapshots and format conversions never do, because a later head could not correct their copies.
        let awaits_head = !self.settlement.is_head_overdue(tokio::time::Instant::now());
        let keeps_copy = matches!(request, Request::TakeSnapshot(_) | Request::NextRound);
        if keeps_copy || awaits_head && matches!(request, Request::Freeze { .. }) {
            self.ensure_settled(Duration::ZERO).await?;
        }

        match request {
            Request::AwaitSettled(within) if awaits_head => self.ensure_settled(within).await?,
            Request::AwaitSettled(_) => {}
            Request::Open { .. } => return Err(io::Error::other("the replica is open already")),
            Request::Serve(head) => self.serve(head).await?,
            Request::Grow { size_bytes } => self.store().grow(size_bytes).await?,
            Request::Freeze { scratch } => {
                // Use another thread: a disk that hangs must not stop the head.
                let create =
                    || fs::File::options().read(true).write(true).create_new(true).mode(0o600).open(scratch);
                let file = tokio::task::spawn_blocking(create).await.map_err(io::Error::other)??;
                self.replica.freeze(Rc::new(Scratch(FileDisk::new(file, &self.engine)?))).await?;
            }
            Request::Thaw => self.replica.thaw(),
            Request::Checkpoint => self.store().checkpoint().await.map(drop)?,
            Request::Check(number) => {
                let restart = |scrub: &mut scp_replica_file::Scrub| {
                    if number > scrub.requested {
                        scrub.requested = number;
                        scrub.offset = 0;
                    }
                };
                self.store().update_scrub(restart).await?;
                self.check_requested.notify_one();
                self.publish().await?;
            }
            Request::NextRound => self.replica.next_round(),
            Request::StopTracking => self.replica.stop_tracking(),
            Request::Clean => self.store().clean().await?,
            Request::HandOver(head) => return self.hand_over(head).await.map(Some),
            Request::End => self.is_ending.set(true),
            Request::TakeSnapshot(tag) => {
                self.replica.take_snapshot(tag.id, tag.index).await?;
                self.publish().await?;
            }
            Request::KeepSnapshots(wanted) => {
                self.wanted.replace(Some(wanted));
                self.wanted_arrived.notify_one();
            }
        }

        Ok(None)
    }
}
