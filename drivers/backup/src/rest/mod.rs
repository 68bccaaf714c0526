//! A relay that serves restic's REST protocol for the repositories of a [`Storage`].
//!
//! ```text
//! restic ── http://restic:PASSWORD@127.0.0.1:PORT/REPOSITORY ──▶ relay ──▶ a partner city, or a bucket's versions
//! ```
//! # Guarantees
//! - Every request needs the relay's random password.
//! - Files and listings are streamed, and the number of transfers is limited, so memory does not grow with the repository.
//!
//! # Failure paths
//! - restic sees only a status code: 503 for [`VaultError::Unreachable`], 403 for [`VaultError::Failed`]. The relay records the cause.
//! - restic 0.18 stops at a 403. restic 0.14 retries every error for about a minute, which [`Relay::supervise`] cuts short.

mod requests;
#[cfg(test)]
pub(crate) mod testing;

use std::{convert::Infallible, io, net::Ipv4Addr, ops::Range, sync::Arc, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use data_encoding::HEXLOWER;
use futures::stream::BoxStream;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
pub use scp_model::backup::vault::protocol::repository::{
    FileEntry, FileKind, RepositoryFile, RepositoryName, View,
};
use tokio::{
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;

use self::requests::Handler;
use crate::vault::{VaultError, failed};

/// Connection limit. One restic process opens about six.
const CONNECTIONS_MAX: usize = 128;
const CONNECTION_BUFFER_BYTES: usize = 64 << 10;
/// Idle timeout. It exceeds the 90 s after which restic closes an idle connection itself.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// After a permanent error, restic has this long to remove its lock and exit.
const EXIT_GRACE: Duration = Duration::from_secs(3);

pub type Result<T> = std::result::Result<T, VaultError>;
pub type Chunks = BoxStream<'static, Result<Bytes>>;

pub struct Contents {
    /// Size of the complete file.
    pub size: u64,
    /// The requested range, up to the end of the file.
    pub chunks: Chunks,
}

/// The repositories of one target. An implementation has its own timeouts.
#[async_trait]
pub trait Storage: Send + Sync {
    /// Lists the files of one kind. Empty if the repository does not exist.
    fn list(&self, repository: RepositoryName, kind: FileKind) -> BoxStream<'static, Result<FileEntry>>;
    /// Returns `None` if the file does not exist.
    async fn read(&self, file: RepositoryFile, range: Range<u64>) -> Result<Option<Contents>>;
    /// Stores the file durably, or not at all.
    async fn write(&self, file: RepositoryFile, chunks: &mut Chunks) -> Result<()>;
    /// Deletes a file. A missing file is not an error.
    async fn delete(&self, file: RepositoryFile) -> Result<()>;
}

/// Handles a write or delete on a read-only storage. It fails except for restic's lock files, whose changes
/// are ignored so that restic works without `--no-lock`.
pub(crate) fn read_only(file: RepositoryFile) -> Result<()> {
    if file.kind == FileKind::Lock {
        Ok(())
    } else {
        Err(failed("the history of a backup target is read-only"))
    }
}

/// Dropping the relay closes its port and its connections.
pub struct Relay {
    url: String,
    error: watch::Sender<Option<VaultError>>,
    _server: AbortOnDropHandle<()>,
}

impl Relay {
    pub async fn start(storage: Arc<dyn Storage>) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let login = format!("restic:{}", HEXLOWER.encode(&rand::random::<[u8; 16]>()));
        let url = format!("http://{login}@{}", listener.local_addr()?);
        let error = watch::Sender::new(None);
        let handler = Handler::new(storage, &login, error.clone());
        Ok(Self { url, error, _server: AbortOnDropHandle::new(tokio::spawn(accept(listener, handler))) })
    }

    /// The base URL, without a final slash. It contains the password, so it must not appear in arguments or logs.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The storage's first permanent error, or else its last temporary one. [`Self::supervise`] resets it.
    pub fn last_error(&self) -> Option<VaultError> {
        self.error.borrow().clone()
    }

    /// Awaits work that runs restic, and cancels it if it continues after a permanent storage error.
    /// Concurrent jobs each need their own relay.
    pub async fn supervise<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        self.error.send_replace(None);
        let mut changes = self.error.subscribe();
        let refused = async {
            loop {
                if let Some(error @ VaultError::Failed(_)) = self.last_error() {
                    sleep(EXIT_GRACE).await;
                    return error;
                }
                changes.changed().await.expect("the relay owns a sender");
            }
        };

        tokio::select! {
            output = work => Ok(output),
            error = refused => Err(error),
        }
    }
}

async fn accept(listener: TcpListener, handler: Handler) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            Some(_) = connections.join_next() => {}
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, _)) => drop(connections.spawn(serve(stream, handler.clone()))),
                Err(error) => {
                    tracing::debug!(%error, "the backup relay cannot accept a connection");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
        }
    }
}

async fn serve(stream: TcpStream, handler: Handler) {
    // Ignore the error: without `TCP_NODELAY` the connection is only slower.
    let _ = stream.set_nodelay(true);
    let service = service_fn(move |request| {
        let handler = handler.clone();
        async move { Ok::<_, Infallible>(handler.respond(request).await) }
    });

    let mut server = http1::Builder::new();
    server.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(CONNECTION_BUFFER_BYTES);

    if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "a connection to the backup relay failed");
    }
}
