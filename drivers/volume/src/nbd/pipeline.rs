//! An NBD client with several requests in flight. The first failure ends the connection, and all later requests return it.

use std::{
    collections::HashMap,
    io,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use scp_host::{gateway::Stream, lock, patience};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader},
    sync::{Semaphore, mpsc, oneshot},
    task::AbortHandle,
};

use super::{
    Kind, Request, invalid,
    map::{Assembly, chunk},
};

/// Timeout of one request in flight. It covers the repair of a block, and a head's wait for a lost replica.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(90);

struct Call {
    request: Request,
    payload: Bytes,
    reply: oneshot::Sender<Bytes>,
}

struct Sent {
    request: Request,
    assembly: Assembly,
    reply: oneshot::Sender<Bytes>,
}

/// A pipelined NBD connection, which is closed when this is dropped. An idle connection has no time limit.
pub struct Pipeline {
    calls: mpsc::Sender<Call>,
    slots: Semaphore,
    failure: Arc<OnceLock<io::Error>>,
    task: AbortHandle,
}

impl Pipeline {
    /// Starts the pipeline on a `stream` that has finished its handshake. Reads need structured replies.
    pub fn start(stream: impl Stream + 'static, in_flight_max: usize) -> Self {
        let (calls, queue) = mpsc::channel(in_flight_max);
        let failure = Arc::new(OnceLock::new());
        let task = tokio::spawn(run(stream, queue, failure.clone())).abort_handle();
        Self { calls, slots: Semaphore::new(in_flight_max), failure, task }
    }

    /// Returns the data of the reply. It may be cancelled.
    pub async fn call(&self, kind: Kind, from: u64, bytes: u32, payload: Bytes) -> io::Result<Bytes> {
        let _slot = self.slots.acquire().await.map_err(io::Error::other)?;
        let request = Request { kind, handle: 0, from, bytes };
        let (reply, replied) = oneshot::channel();
        let exchange = async {
            self.calls.send(Call { request, payload, reply }).await.ok()?;
            replied.await.ok()
        };

        if let Ok(Some(data)) = patience::timeout(REPLY_TIMEOUT, exchange).await {
            return Ok(data);
        }

        let silence = format!("a request had no reply for {} s", REPLY_TIMEOUT.as_secs());
        let failure = self.failure.get_or_init(|| io::Error::new(io::ErrorKind::TimedOut, silence));
        self.task.abort();

        Err(match failure.kind() {
            io::ErrorKind::UnexpectedEof | io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset => {
                io::Error::new(io::ErrorKind::ConnectionAborted, "the volume's process closed the connection")
            }
            kind => io::Error::new(kind, failure.to_string()),
        })
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Drives the connection. On failure it records the error before dropping the pending calls, so that their
/// callers find the error when they wake.
async fn run(stream: impl Stream, mut queue: mpsc::Receiver<Call>, failure: Arc<OnceLock<io::Error>>) {
    let (from, to) = tokio::io::split(stream);
    let sent = Mutex::new(HashMap::new());
    let ended = tokio::select! {
        ended = send(to, &mut queue, &sent) => ended,
        ended = receive(BufReader::new(from), &sent) => ended,
    };

    if let Err(error) = ended {
        let _ = failure.set(error);
    }
}

async fn send(
    mut to: impl AsyncWrite + Unpin,
    queue: &mut mpsc::Receiver<Call>,
    sent: &Mutex<HashMap<u64, Sent>>,
) -> io::Result<()> {
    let mut handle = 0;
    while let Some(Call { request, payload, reply }) = queue.recv().await {
        handle += 1;
        let expected_bytes = if request.kind == Kind::Read { request.bytes } else { 0 };
        let assembly = Assembly::new(request.from, expected_bytes);
        lock(sent).insert(handle, Sent { request, assembly, reply });
        to.write_all(&Request { handle, ..request }.to_bytes()).await?;
        to.write_all(&payload).await?;
        to.flush().await?;
    }

    Ok(())
}

async fn receive(mut from: impl AsyncRead + Unpin, sent: &Mutex<HashMap<u64, Sent>>) -> io::Result<()> {
    loop {
        let chunk = chunk(&mut from).await?;
        let (request, mut data) = {
            let mut sent = lock(sent);
            let call = sent.get_mut(&chunk.handle).ok_or_else(|| invalid("an NBD reply has no request"))?;
            call.assembly.add(&chunk)?;
            if !chunk.is_last {
                continue;
            }
            (call.request, std::mem::take(&mut call.assembly).finish()?)
        };

        // For the platform's own query commands, the result follows the simple reply's header as 64-bit numbers.
        if request.kind.is_query() {
            let mut numbers = vec![0_u8; request.bytes as usize];
            from.read_exact(&mut numbers).await?;
            data = numbers.into();
        }

        if let Some(call) = lock(sent).remove(&chunk.handle) {
            // The caller may have been cancelled.
            let _ = call.reply.send(data);
        }
    }
}
