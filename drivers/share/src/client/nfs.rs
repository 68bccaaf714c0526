//! Calls to a share's server, wherever it is now. They are repeated until a server answers.

use std::{
    io,
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use nfs3_types::{
    nfs3::{NFS_PROGRAM, Nfs3Result, nfs_fh3, nfsstat3},
    xdr_codec::{Pack, Unpack},
};
use rustix::io::Errno;
use scp_host::{lock, patience};
use scp_model::{ResourceId, backoff::Backoff};
use tokio::{
    io::AsyncWriteExt,
    net::UnixStream,
    sync::{Mutex, OnceCell},
    time::{Instant, sleep},
};

use crate::{append_lock::AppendLock, rpc::Connection};

/// A call without a reply for this long closes its connection, because the server may be fenced. The timeout
/// doubles with each retry, so that a slow server can finish. It is extended while other writes succeed,
/// which they cannot on a fenced server.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const CALL_TIMEOUTS: Backoff = Backoff { first: CALL_TIMEOUT, longest: CALL_TIMEOUT.saturating_mul(8) };
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Number of server errors after which the error is passed on. A server that has lost its disk returns errors
/// until it is replaced.
const SERVER_ERRORS_MAX: u32 = 300;
/// Number of read errors after which the error is returned to the caller. It is low because a failed read usually means
/// a damaged block. A lost disk is not the cause, because `share-guard` kills the server before its disk fails.
const READ_ERRORS_MAX: u32 = 10;

pub struct Nfs {
    volume: ResourceId,
    router_socket: PathBuf,
    connection: Mutex<Option<Arc<Connection>>>,
    /// Closed connections whose pending changes the server may still execute.
    unsettled: std::sync::Mutex<Vec<Arc<Connection>>>,
    connections_made: AtomicU64,
    written_at: std::sync::Mutex<Option<Instant>>,
    root: OnceCell<nfs_fh3>,
}

/// The retry state of one call.
#[derive(Default)]
pub struct Attempts {
    was_sent: bool,
    timeouts: u32,
    server_errors: u32,
}

pub struct Answer<T> {
    pub result: Result<T, Errno>,
    /// An earlier attempt may have been executed.
    pub was_repeated: bool,
}

impl<T> Answer<T> {
    /// Returns the result, treating `error` as success if an earlier attempt of the same call may have caused
    /// it.
    pub fn unless_repeated(self, error: Errno) -> Result<Option<T>, Errno> {
        match self.result {
            Err(found) if found == error && self.was_repeated => Ok(None),
            result => result.map(Some),
        }
    }
}

impl Nfs {
    pub fn new(volume: ResourceId, router_socket: PathBuf) -> Self {
        Self {
            volume,
            router_socket,
            connection: Mutex::default(),
            unsettled: Vec::new().into(),
            connections_made: 0.into(),
            written_at: None.into(),
            root: OnceCell::new(),
        }
    }

    /// Returns the number of connections made. If it is the same before and after some calls, one server has
    /// handled them all.
    pub fn connections_made(&self) -> u64 {
        self.connections_made.load(Ordering::Relaxed)
    }

    pub async fn root(&self) -> nfs_fh3 {
        let ask = async || self.connect("-mount").await?.root().await;
        self.root.get_or_init(|| until_success(ask)).await.clone()
    }

    /// Waits until there is a connection, and no modifying call that was sent on an earlier connection can
    /// still be executed after the next call.
    pub async fn settle(&self) {
        loop {
            self.connection().await;
            let Some(earlier) = self.first_unsettled() else { return };
            earlier.settle().await;
        }
    }

    /// Forgets the closed connections that have settled, and returns the oldest of the others.
    fn first_unsettled(&self) -> Option<Arc<Connection>> {
        let mut unsettled = lock(&self.unsettled);
        unsettled.retain(|connection| !connection.is_settled());
        unsettled.first().cloned()
    }

    /// Sends a call once. Returns `None` if it is unknown whether the server has executed it.
    pub async fn attempt<T: Unpack, E: Unpack>(
        &self,
        procedure: NFS_PROGRAM,
        arguments: &impl Pack,
        attempts: &mut Attempts,
    ) -> Option<Answer<T>> {
        let connection = self.connection().await;
        let was_repeated = std::mem::replace(&mut attempts.was_sent, true);
        match self.await_reply(connection.nfs::<Nfs3Result<T, E>>(procedure, arguments), attempts).await {
            Ok(Nfs3Result::Ok(result)) => {
                if matches!(procedure, NFS_PROGRAM::NFSPROC3_WRITE | NFS_PROGRAM::NFSPROC3_CREATE) {
                    *lock(&self.written_at) = Some(Instant::now());
                }
                return Some(Answer { result: Ok(result), was_repeated });
            }
            // This status means "try again later".
            Ok(Nfs3Result::Err((nfsstat3::NFS3ERR_JUKEBOX, _))) => {}
            Ok(Nfs3Result::Err((status, _))) => {
                let error = errno(status);
                attempts.server_errors += 1;
                let is_read = matches!(procedure, NFS_PROGRAM::NFSPROC3_READ);
                let errors_max = if is_read { READ_ERRORS_MAX } else { SERVER_ERRORS_MAX };
                let may_be_transient = matches!(error, Errno::IO | Errno::ROFS);
                if !may_be_transient || attempts.server_errors > errors_max {
                    return Some(Answer { result: Err(error), was_repeated });
                }
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                tracing::warn!(%error, %procedure, "the share's server does not accept a call");
                return Some(Answer { result: Err(Errno::IO), was_repeated });
            }
            Err(_) => connection.close(),
        }

        sleep(RETRY_INTERVAL).await;
        None
    }

    /// Makes a call of NFS 4. The results are empty if the server does not accept it.
    pub async fn compound(&self, arguments: &[u8]) -> Vec<u8> {
        let mut attempts = Attempts::default();
        loop {
            let connection = self.connection().await;
            match self.await_reply(connection.compound(arguments), &mut attempts).await {
                Ok(results) => return results,
                Err(error) if error.kind() == io::ErrorKind::InvalidData => return Vec::new(),
                Err(_) => connection.close(),
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn await_reply<T>(
        &self,
        call: impl Future<Output = io::Result<T>>,
        attempts: &mut Attempts,
    ) -> io::Result<T> {
        let limit = CALL_TIMEOUTS.pause(attempts.timeouts);
        let is_slow = || lock(&self.written_at).is_some_and(|at| at.elapsed() < limit);
        patience::extended(limit, call, is_slow).await.unwrap_or_else(|elapsed| {
            tracing::warn!("the share's server does not answer; connecting again");
            attempts.timeouts += 1;
            Err(elapsed.into())
        })
    }

    /// Waits until no other node appends to the file.
    pub async fn append_lock(&self, inode: u64) -> AppendLock {
        loop {
            let stream = until_success(|| self.open("-append")).await;
            match AppendLock::acquire(stream, inode).await {
                Ok(lock) => return lock,
                Err(_) => sleep(RETRY_INTERVAL).await,
            }
        }
    }

    async fn connection(&self) -> Arc<Connection> {
        let mut current = self.connection.lock().await;
        if let Some(connection) = current.as_ref().filter(|connection| !connection.is_closed()) {
            return connection.clone();
        }

        if let Some(closed) = current.take()
            && !closed.is_settled()
        {
            lock(&self.unsettled).push(closed);
        }

        let connection = until_success(|| self.connect("")).await;
        self.connections_made.fetch_add(1, Ordering::Relaxed);
        current.insert(Arc::new(connection)).clone()
    }

    async fn connect(&self, suffix: &str) -> io::Result<Connection> {
        self.open(suffix).await.map(Connection::new)
    }

    async fn open(&self, suffix: &str) -> io::Result<UnixStream> {
        let mut stream = UnixStream::connect(&self.router_socket).await?;
        stream.write_all(format!("pool share-{}{suffix}\n", self.volume).as_bytes()).await?;
        scp_host::gateway::answer(&mut stream).await?;
        Ok(stream)
    }
}

async fn until_success<T, F: Future<Output = io::Result<T>>>(attempt: impl Fn() -> F) -> T {
    let mut is_first = true;
    loop {
        let outcome = patience::timeout(CONNECT_TIMEOUT, attempt()).await;
        match outcome.unwrap_or_else(|elapsed| Err(elapsed.into())) {
            Ok(result) => return result,
            Err(error) if is_first => tracing::warn!(%error, "waiting for the share's server"),
            Err(_) => {}
        }

        is_first = false;
        sleep(RETRY_INTERVAL).await;
    }
}

fn errno(status: nfsstat3) -> Errno {
    match status {
        nfsstat3::NFS3ERR_PERM => Errno::PERM,
        nfsstat3::NFS3ERR_NOENT => Errno::NOENT,
        nfsstat3::NFS3ERR_ACCES => Errno::ACCESS,
        nfsstat3::NFS3ERR_EXIST => Errno::EXIST,
        nfsstat3::NFS3ERR_XDEV => Errno::XDEV,
        nfsstat3::NFS3ERR_NOTDIR => Errno::NOTDIR,
        nfsstat3::NFS3ERR_ISDIR => Errno::ISDIR,
        nfsstat3::NFS3ERR_INVAL | nfsstat3::NFS3ERR_BADTYPE | nfsstat3::NFS3ERR_BAD_COOKIE => Errno::INVAL,
        nfsstat3::NFS3ERR_FBIG => Errno::FBIG,
        nfsstat3::NFS3ERR_NOSPC | nfsstat3::NFS3ERR_DQUOT => Errno::NOSPC,
        nfsstat3::NFS3ERR_ROFS => Errno::ROFS,
        nfsstat3::NFS3ERR_MLINK => Errno::MLINK,
        nfsstat3::NFS3ERR_NAMETOOLONG => Errno::NAMETOOLONG,
        nfsstat3::NFS3ERR_NOTEMPTY => Errno::NOTEMPTY,
        nfsstat3::NFS3ERR_STALE | nfsstat3::NFS3ERR_BADHANDLE => Errno::STALE,
        nfsstat3::NFS3ERR_NOTSUPP => Errno::NOTSUP,
        _ => Errno::IO,
    }
}
