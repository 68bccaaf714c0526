//! The protocol of the replication gateway: one TLS port on each node, through which the data paths of volumes and
//! databases reach each other.
//!
//! ```text
//!  client ──TLS──▶ one request line ──▶ gateway ──▶ "ok" or "no REASON" ──▶ bytes pass in both directions
//! ```
//! Both ends authenticate with their node certificates. The gateway's process is `scp_volume::gate`; it handles requests
//! for replicas itself and passes the rest to [`Others`].

use std::{
    io,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use async_trait::async_trait;
use scp_mesh::{Identity, IdentityDirectory, Members};
use scp_model::NodeId;
use tokio::{
    io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::Instant,
};

use crate::{keepalive::Socket, lock, patience::timeout, texts};

/// Timeout of each step before data flows: the handshake, the request and the response.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const MEMBERS_CHECKED_EVERY: Duration = Duration::from_secs(5);
const REQUEST_BYTES_MAX: usize = 200;
/// Buffer size per direction, so that a briefly slow replica does not make its server look dead.
const BUFFER_BYTES: usize = 1 << 20;
/// Size of the read buffer below TLS, which would otherwise make a system call for each 4 KiB.
const READ_AHEAD_BYTES: usize = 64 << 10;

pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The services behind the gateway other than volume replicas.
#[async_trait]
pub trait Others: Send + Sync {
    /// Opens what another node requests. The error's text is sent to that node.
    async fn open(&self, wanted: &str) -> io::Result<Box<dyn Stream>>;
}

struct Loaded {
    /// The directory, with the time of its last change.
    directory: (PathBuf, SystemTime),
    at: Instant,
    papers: Arc<Papers>,
}

struct Papers {
    identity: Identity,
    members: Option<Members>,
}

/// Loads the node's identity, with caching: reading verifies the certificate, which is too slow for every
/// database connection. Certificates are renewed, so the identity is reread when its directory changes, and
/// after a second in any case.
fn load_identity(path: &Path) -> io::Result<Arc<Papers>> {
    static LOADED: Mutex<Option<Loaded>> = Mutex::new(None);

    let directory = (path.to_owned(), path.metadata()?.modified()?);
    let mut loaded = lock(&LOADED);
    if let Some(known) = loaded.as_ref()
        && known.directory == directory
        && known.at.elapsed() < Duration::from_secs(1)
    {
        return Ok(known.papers.clone());
    }

    // Read the member list after the identity. They are written in the opposite order, so the list is never
    // too old for the identity.
    let read = IdentityDirectory::open(path)
        .and_then(|directory| Ok((directory.load()?, directory.load_members()?)));
    let (identity, members) = read.map_err(io::Error::other)?;
    let identity = identity.ok_or_else(|| io::Error::other("this server is of no city"))?;
    let papers = Arc::new(Papers { identity, members });

    *loaded = Some(Loaded { directory, at: Instant::now(), papers: papers.clone() });
    Ok(papers)
}

/// Waits until the connected peer `node` is removed from the city.
pub async fn excluded(identity: &Path, node: NodeId) {
    let changed_at = || identity.metadata().and_then(|metadata| metadata.modified()).ok();
    let mut seen_at = changed_at();
    let mut before = load_identity(identity).ok();
    loop {
        tokio::time::sleep(MEMBERS_CHECKED_EVERY).await;
        let latest_at = changed_at();
        if latest_at == seen_at {
            continue;
        }
        seen_at = latest_at;

        let Ok(now) = load_identity(identity) else { continue };

        if let Some(members) = &now.members
            && let Some(earlier) = before.as_ref().and_then(|loaded| loaded.members.as_ref())
            && members.excludes(node, earlier)
        {
            return;
        }

        before = Some(now);
    }
}

/// Connects to the gateway of another node.
pub async fn reach(identity: &Path, node: NodeId, address: SocketAddr) -> io::Result<impl Stream + use<>> {
    let papers = load_identity(identity)?;
    let stream = TcpStream::connect(address).await?;
    let socket = Socket::of(&stream)?;
    let stream = buffered(stream)?;
    let stream =
        scp_mesh::stream::connect_over(&papers.identity, papers.members.as_ref(), node, stream).await?;
    Ok(socket.monitor(stream))
}

fn buffered(stream: TcpStream) -> io::Result<BufReader<TcpStream>> {
    stream.set_nodelay(true)?;
    Ok(BufReader::with_capacity(READ_AHEAD_BYTES, stream))
}

/// Authenticates the node that has connected.
pub async fn accept(identity: &Path, stream: TcpStream) -> io::Result<(NodeId, impl Stream + use<>)> {
    let papers = load_identity(identity)?;
    let socket = Socket::of(&stream)?;
    let accepted =
        scp_mesh::stream::accept_over(&papers.identity, papers.members.as_ref(), buffered(stream)?);
    let (node, stream) = timeout(STEP_TIMEOUT, accepted)
        .await
        .map_err(|_| io::Error::other("the peer did not finish the TLS handshake"))??;
    Ok((node, socket.monitor(stream)))
}

/// Reads the request line, and no byte beyond it.
pub async fn read_request(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<String> {
    let mut line = Vec::new();
    let read = async {
        while line.len() < REQUEST_BYTES_MAX {
            match stream.read_u8().await? {
                b'\n' => return Ok(()),
                byte => line.push(byte),
            }
        }
        Err(io::Error::other("the request is too long"))
    };

    timeout(STEP_TIMEOUT, read).await.map_err(|_| io::Error::other("the peer sent no request"))??;
    String::from_utf8(line).map_err(io::Error::other)
}

/// Sends the gateway's answer to a request.
pub async fn reply(stream: &mut (impl AsyncWrite + Unpin), answer: &io::Result<()>) -> io::Result<()> {
    let line = match answer {
        Ok(()) => "ok\n".to_owned(),
        Err(error) => format!("no {}\n", error.to_string().replace('\n', " ")),
    };
    stream.write_all(line.as_bytes()).await?;
    stream.flush().await
}

/// Reads the gateway's answer to a request.
pub async fn answer(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    let mut line = String::new();
    // A buffer of one byte reads nothing beyond the line.
    let mut reader = BufReader::with_capacity(1, stream);
    timeout(STEP_TIMEOUT, reader.read_line(&mut line))
        .await
        .map_err(|_| io::Error::other(texts::gate_does_not_answer()))??;

    match line.trim_end().split_once(' ') {
        None if line == "ok\n" => Ok(()),
        Some(("no", why)) => Err(io::Error::new(io::ErrorKind::PermissionDenied, why.to_owned())),
        _ => Err(io::Error::from(io::ErrorKind::UnexpectedEof)),
    }
}

/// Copies bytes in both directions until both ends have closed.
pub async fn pass(
    mut client: impl AsyncRead + AsyncWrite + Unpin,
    mut service: impl AsyncRead + AsyncWrite + Unpin,
) -> io::Result<()> {
    let copied =
        tokio::io::copy_bidirectional_with_sizes(&mut client, &mut service, BUFFER_BYTES, BUFFER_BYTES);
    copied.await.map(drop)
}

/// Copies bytes in both directions for [`Others`], with small buffers. Databases have many short connections,
/// and each would otherwise zero and keep two large buffers.
pub async fn pass_to_other(mut client: impl Stream, mut service: impl Stream) -> io::Result<()> {
    const BYTES: usize = 32 << 10;
    tokio::io::copy_bidirectional_with_sizes(&mut client, &mut service, BYTES, BYTES).await.map(drop)
}
