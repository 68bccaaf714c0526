//! One connection of ONC RPC (RFC 5531), with many calls in flight.

use std::{
    collections::{HashMap, HashSet},
    io,
    sync::{
        Arc, Mutex,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use nfs3_types::{
    mount,
    nfs3::{self, NFS_PROGRAM, nfs_fh3},
    rpc::{self, accept_stat_data, fragment_header, msg_body, opaque_auth, reply_body, rpc_msg},
    xdr_codec::{Opaque, Pack, Unpack},
};
use scp_host::lock;
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    sync::{mpsc, oneshot, watch},
    task::AbortHandle,
    time::timeout,
};

use crate::fuse::TRANSFER_BYTES_MAX;

const REPLY_BYTES_MAX: usize = 2 * TRANSFER_BYTES_MAX as usize;
const MOUNTPROC3_MNT: u32 = 1;
const NFSPROC4_COMPOUND: u32 = 1;
/// How long to wait for the replies on a closed connection, since the server may have dropped a call. After
/// that, the server is asked to end the connection.
const SETTLE_TIME: Duration = Duration::from_secs(30);

/// Whether a call changes the share.
pub fn is_change(procedure: NFS_PROGRAM) -> bool {
    use NFS_PROGRAM as P;
    matches!(
        procedure,
        P::NFSPROC3_SETATTR
            | P::NFSPROC3_WRITE
            | P::NFSPROC3_CREATE
            | P::NFSPROC3_MKDIR
            | P::NFSPROC3_SYMLINK
            | P::NFSPROC3_MKNOD
            | P::NFSPROC3_REMOVE
            | P::NFSPROC3_RMDIR
            | P::NFSPROC3_RENAME
            | P::NFSPROC3_LINK
    )
}

/// The calls that wait for a reply, by transaction ID. `None` if the connection is closed.
type Waiting = Mutex<Option<HashMap<u32, oneshot::Sender<Vec<u8>>>>>;

/// A remote procedure.
struct Procedure {
    program: u32,
    version: u32,
    number: u32,
    /// Whether a call changes the share.
    is_change: bool,
}

pub struct Connection {
    requests: mpsc::UnboundedSender<Vec<u8>>,
    waiting: Arc<Waiting>,
    /// The transaction ids of the modifying calls that the server may still execute.
    changes: watch::Sender<HashSet<u32>>,
    task: AbortHandle,
}

impl Connection {
    pub fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        let (requests, mut queue) = mpsc::unbounded_channel::<Vec<u8>>();
        let waiting = Arc::new(Mutex::new(Some(HashMap::new())));
        let changes = watch::Sender::new(HashSet::new());

        let shared = waiting.clone();
        let unanswered = changes.clone();
        let task = tokio::spawn(async move {
            let (from, mut to) = tokio::io::split(stream);
            let send = async {
                while let Some(request) = queue.recv().await {
                    // `settle` sends an empty request to end the connection.
                    if request.is_empty() {
                        to.shutdown().await?;
                    } else {
                        to.write_all(&request).await?;
                    }
                }
                io::Result::Ok(())
            };

            tokio::select! {
                _ = send => {}
                _ = receive(BufReader::new(from), &shared, &unanswered) => {}
            }
            lock(&shared).take();
            unanswered.send_modify(HashSet::clear);
        });

        Self { requests, waiting, changes, task: task.abort_handle() }
    }

    /// Fails all waiting calls. Replies are still read, so that [`Self::settle`] can tell when the server has finished them.
    pub fn close(&self) {
        lock(&self.waiting).take();
    }

    pub fn is_settled(&self) -> bool {
        self.changes.borrow().is_empty()
    }

    /// After `close`, waits until the server has answered every modifying call, or the connection has ended.
    pub async fn settle(&self) {
        let mut changes = self.changes.subscribe();
        if timeout(SETTLE_TIME, changes.wait_for(HashSet::is_empty)).await.is_err() {
            let _ = self.requests.send(Vec::new());
            let _ = changes.wait_for(HashSet::is_empty).await;
        }
    }

    pub fn is_closed(&self) -> bool {
        lock(&self.waiting).is_none()
    }

    pub async fn nfs<R: Unpack>(&self, procedure: NFS_PROGRAM, arguments: &impl Pack) -> io::Result<R> {
        let procedure = Procedure {
            program: nfs3::PROGRAM,
            version: nfs3::VERSION,
            number: procedure as u32,
            is_change: is_change(procedure),
        };
        self.call(procedure, arguments).await
    }

    /// A COMPOUND call of NFS 4. Its arguments and results are in XDR.
    pub async fn compound(&self, arguments: &[u8]) -> io::Result<Vec<u8>> {
        let procedure =
            Procedure { program: nfs3::PROGRAM, version: 4, number: NFSPROC4_COMPOUND, is_change: false };
        self.exchange(procedure, arguments.len(), |request| {
            request.extend_from_slice(arguments);
            Ok(())
        })
        .await
    }

    /// Asks the mount protocol for the handle of `/`.
    pub async fn root(&self) -> io::Result<nfs_fh3> {
        let procedure = Procedure {
            program: mount::PROGRAM,
            version: nfs3::VERSION,
            number: MOUNTPROC3_MNT,
            is_change: false,
        };
        let path = mount::dirpath(Opaque::borrowed(b"/"));
        match self.call(procedure, &path).await? {
            mount::mountres3::Ok(mounted) => Ok(nfs_fh3 { data: Opaque::owned(mounted.fhandle.0.to_vec()) }),
            mount::mountres3::Err(status) => {
                Err(io::Error::other(format!("the mount was refused: {status}")))
            }
        }
    }

    async fn call<R: Unpack>(&self, procedure: Procedure, arguments: &impl Pack) -> io::Result<R> {
        let pack = |request: &mut Vec<u8>| arguments.pack(request).map(drop).map_err(io::Error::other);
        let results = self.exchange(procedure, arguments.packed_size(), pack).await?;
        Ok(R::unpack(&mut results.as_slice()).map_err(io::Error::other)?.0)
    }

    /// Sends a call and waits for its reply. `pack` appends `size` bytes of arguments.
    async fn exchange(
        &self,
        procedure: Procedure,
        size: usize,
        pack: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
    ) -> io::Result<Vec<u8>> {
        let Procedure { program: prog, version: vers, number: proc, is_change } = procedure;

        // Transaction ids are unique across connections, because the server's reply cache may mistake a new
        // connection for an earlier one.
        static NEXT_ID: std::sync::LazyLock<AtomicU32> = std::sync::LazyLock::new(|| crate::random().into());
        let xid = NEXT_ID.fetch_add(1, Ordering::Relaxed);

        let cred = opaque_auth::auth_unix(&rpc::auth_unix::default());
        let verf = opaque_auth::default();
        let call = rpc::call_body { rpcvers: rpc::RPC_VERSION_2, prog, vers, proc, cred, verf };
        let header = rpc_msg { xid, body: msg_body::CALL(call) };

        let length = header.packed_size() + size;
        let mut request = Vec::with_capacity(4 + length);
        request.extend(fragment_header::new(length as u32, true).into_xdr_buf());
        header.pack(&mut request).map_err(io::Error::other)?;
        pack(&mut request)?;

        let closed = || io::Error::other(scp_model::texts::connection_has_ended());
        let (sender, reply) = oneshot::channel();
        {
            let mut waiting = lock(&self.waiting);
            waiting.as_mut().ok_or_else(closed)?.insert(xid, sender);
            self.changes.send_if_modified(|changes| is_change && changes.insert(xid));
        }

        self.requests.send(request).map_err(|_| closed())?;
        let reply = reply.await.map_err(|_| closed())?;
        results_of(&reply)
    }
}

/// Returns the results in a reply, which follow its RPC header.
fn results_of(mut reply: &[u8]) -> io::Result<Vec<u8>> {
    let (header, _) = rpc_msg::unpack(&mut reply).map_err(io::Error::other)?;
    match header.body {
        msg_body::REPLY(reply_body::MSG_ACCEPTED(rpc::accepted_reply {
            reply_data: accept_stat_data::SUCCESS,
            ..
        })) => Ok(reply.to_vec()),
        other => Err(io::Error::new(io::ErrorKind::InvalidData, format!("the call was refused: {other:?}"))),
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(crate) async fn receive(
    mut from: impl AsyncRead + Unpin,
    waiting: &Waiting,
    changes: &watch::Sender<HashSet<u32>>,
) -> io::Result<()> {
    let mut reply = Vec::new();
    loop {
        let fragment = fragment_header { header: from.read_u32().await? };
        let start = reply.len();
        let end = reply.len() + fragment.fragment_length() as usize;
        if end > REPLY_BYTES_MAX {
            return Err(io::Error::other("a reply is too long"));
        }

        reply.resize(end, 0);
        from.read_exact(&mut reply[start..]).await?;

        if fragment.eof() {
            deliver(std::mem::take(&mut reply), waiting, changes);
        }
    }
}

/// Passes a complete reply to the call that waits for it.
fn deliver(reply: Vec<u8>, waiting: &Waiting, changes: &watch::Sender<HashSet<u32>>) {
    let Some(xid) = reply.first_chunk().map(|xid| u32::from_be_bytes(*xid)) else { return };
    changes.send_if_modified(|changes| changes.remove(&xid));

    let caller = lock(waiting).as_mut().and_then(|callers| callers.remove(&xid));
    if let Some(caller) = caller {
        // Ignore the error: the calling process may have been killed.
        let _ = caller.send(reply);
    }
}
