//! Binary API client for one stream: batches the individual requests of its callers.
//!
//! While a batch is in flight, new requests accumulate in the next batch. That batch is sent without waiting for the response
//! once it has [`COMPANY`] requests and half as many as are in flight. Batch size thus follows the load, and a single caller
//! never waits.

use std::{collections::BTreeMap, future::Future, sync::Arc};

use scp_model::{KeypairId, NodeId, RequestId};
use tokio::{
    io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf},
    sync::{mpsc, oneshot, watch},
};
use uuid::Uuid;

use super::{
    ASKS_MAX, Answers, Ask, Batch, Failure, Hello, KeptKeypair, NewKeypair, Purpose, Said, batch_frame,
    read_frame, write_frame,
};

/// Maximum number of batches in flight: one is executed while another is in transit.
const WINDOW: usize = 2;
/// Minimum size of a batch that is sent while another is in flight, so that the fixed cost of a batch stays a
/// small part of the total.
const COMPANY: usize = 16;
/// Maximum number of queued requests. Further callers wait for room in the queue.
const WAITING_MAX: usize = 4096;

/// Why a request got no result.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NativeError {
    /// The city refused the request.
    #[error("{0}")]
    Refused(#[from] Failure),
    /// The stream ended, and a write that was in flight may have been executed. Retry it with the same
    /// request id, at any node.
    #[error("the connection is gone: {why}")]
    Gone { why: String },
}

struct Waiting {
    ask: Arc<Ask>,
    answer: oneshot::Sender<Result<Said, NativeError>>,
}

/// The leader, as last reported by the city. Clones share the value.
#[derive(Debug, Clone)]
pub(super) struct Leader(Arc<watch::Sender<Option<NodeId>>>);

impl Default for Leader {
    fn default() -> Self {
        Self(Arc::new(watch::Sender::new(None)))
    }
}

impl Leader {
    pub(super) fn get(&self) -> Option<NodeId> {
        *self.0.borrow()
    }

    fn told(&self, leader: Option<NodeId>) {
        self.0.send_if_modified(|known| std::mem::replace(known, leader) != leader);
    }
}

/// One stream to one node, shared by any number of callers. Clones share the stream, which closes when the
/// last clone is dropped.
#[derive(Clone)]
pub struct NativeClient {
    asks: mpsc::Sender<Waiting>,
}

/// Sends our credentials, and waits for the node to accept them.
pub(super) async fn greet<S: AsyncRead + AsyncWrite + Send + 'static>(
    stream: S,
    token: &str,
    purpose: Purpose,
) -> Result<(ReadHalf<S>, WriteHalf<S>), NativeError> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    write_frame(&mut writer, &Hello { token: token.into(), purpose }).await.map_err(gone)?;
    let welcome: Option<Result<(), Failure>> = read_frame(&mut reader).await.map_err(gone)?;
    welcome.ok_or_else(|| gone("it ended without a word"))??;
    Ok((reader, writer))
}

pub(super) fn gone(why: impl std::fmt::Display) -> NativeError {
    NativeError::Gone { why: why.to_string() }
}

impl NativeClient {
    /// Authenticates on a stream to a node that has proven its identity.
    pub async fn open(
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        token: &str,
    ) -> Result<Self, NativeError> {
        Self::open_under(Leader::default(), stream, token).await
    }

    /// Like `open`, and also keeps `leader` up to date.
    pub(super) async fn open_under(
        leader: Leader,
        stream: impl AsyncRead + AsyncWrite + Send + 'static,
        token: &str,
    ) -> Result<Self, NativeError> {
        let (reader, writer) = greet(stream, token, Purpose::Ask).await?;
        let (asks, waiting) = mpsc::channel(WAITING_MAX);
        tokio::spawn(carry(reader, writer, waiting, leader));
        Ok(Self { asks })
    }
}

impl NativeClient {
    /// Sends a request that may have to be retried at another node.
    pub(super) async fn ask_shared(&self, ask: Arc<Ask>) -> Result<Said, NativeError> {
        let (answer, answered) = oneshot::channel();
        self.asks.send(Waiting { ask, answer }).await.map_err(|_| gone("it was closed"))?;
        answered.await.unwrap_or_else(|_| Err(gone("it was closed")))
    }
}

impl Asking for NativeClient {
    async fn ask(&self, ask: Ask) -> Result<Said, NativeError> {
        self.ask_shared(Arc::new(ask)).await
    }
}

/// The requests of the binary API, to a node or to a city.
pub trait Asking: Sync {
    /// Sends a request, and waits for the response.
    fn ask(&self, ask: Ask) -> impl Future<Output = Result<Said, NativeError>> + Send;

    /// Creates a keypair, and returns the log index at which it was committed.
    fn create_keypair(&self, keypair: NewKeypair) -> impl Future<Output = Result<u64, NativeError>> + Send {
        let asked = self.ask(Ask::CreateKeypair { request: RequestId(Uuid::now_v7()), keypair });
        async { written(asked.await?) }
    }

    fn delete_keypair(&self, id: KeypairId) -> impl Future<Output = Result<u64, NativeError>> + Send {
        let asked = self.ask(Ask::DeleteKeypair { request: RequestId(Uuid::now_v7()), id });
        async { written(asked.await?) }
    }

    fn keypair(&self, id: KeypairId) -> impl Future<Output = Result<KeptKeypair, NativeError>> + Send {
        let asked = self.ask(Ask::ShowKeypair { id });
        async {
            match asked.await? {
                Said::Keypair(keypair) => Ok(*keypair),
                Said::Written { .. } => Err(gone("it answered another question")),
            }
        }
    }
}

fn written(said: Said) -> Result<u64, NativeError> {
    match said {
        Said::Written { index } => Ok(index),
        Said::Keypair(_) => Err(gone("it answered another question")),
    }
}

type Callers = Vec<oneshot::Sender<Result<Said, NativeError>>>;

/// Sends queued requests and delivers responses, until either side is done.
async fn carry<S: AsyncRead + AsyncWrite + Send + 'static>(
    mut reader: ReadHalf<S>,
    mut writer: WriteHalf<S>,
    mut waiting: mpsc::Receiver<Waiting>,
    leader: Leader,
) {
    // Read frames in a separate task, because reading one must not be cancelled halfway.
    let (frames, mut answered) = mpsc::channel(WINDOW);
    let reading = tokio::spawn(async move {
        while let Ok(Some(answers)) = read_frame::<Answers>(&mut reader).await {
            if frames.send(answers).await.is_err() {
                return;
            }
        }
    });
    let mut under_way: BTreeMap<u64, Callers> = BTreeMap::new();
    let mut number = 0;
    let mut next: Vec<Waiting> = Vec::new();
    loop {
        let more = ASKS_MAX - next.len();
        tokio::select! {
            biased;
            answers = answered.recv() => match answers {
                Some(answers) => {
                    leader.told(answers.leader);
                    hand_out(&mut under_way, answers);
                }
                None => break,
            },
            count = waiting.recv_many(&mut next, more), if more > 0 => {
                if count == 0 {
                    break;
                }
            }
        }
        // While a batch is in flight, hold the next one until it has half as many requests as are in flight,
        // and at least `COMPANY`. Callers that were answered together send their next requests at about the
        // same time, so the batch fills quickly.
        let travelling: usize = under_way.values().map(Vec::len).sum();
        let room = if next.len() < COMPANY.max(travelling / 2) { 1 } else { WINDOW };
        if next.is_empty() || under_way.len() >= room {
            continue;
        }
        // Yield, so that the other callers that were just answered can add their next requests before the
        // batch is sent.
        tokio::task::yield_now().await;
        while next.len() < ASKS_MAX
            && let Ok(asked) = waiting.try_recv()
        {
            next.push(asked);
        }
        number += 1;
        let (asks, callers) = next.drain(..).map(|it| (it.ask, it.answer)).unzip();
        under_way.insert(number, callers);
        let Ok(bytes) = batch_frame(&Batch { number, asks }) else { break };
        if writer.write_all(&bytes).await.is_err() || writer.flush().await.is_err() {
            break;
        }
    }
    // Waiting callers need no explicit error: their reply channels close when this function returns.
    reading.abort();
    let _ = writer.shutdown().await;
}

fn hand_out(under_way: &mut BTreeMap<u64, Callers>, answers: Answers) {
    let Some(callers) = under_way.remove(&answers.number) else { return };
    for (caller, answer) in callers.into_iter().zip(answers.answers) {
        // The caller may have gone away.
        let _ = caller.send(answer.map_err(NativeError::from));
    }
}
