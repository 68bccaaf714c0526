//! The binary API: multiplexes the requests of many callers over one byte stream, many per frame.
//!
//! ```text
//!   client                                                  any node
//!     Hello{token, Ask}                                 ▶   verifies the signature, once
//!                                                       ◀   Welcome, or an error that ends the stream
//!     Batch{number, asks}                               ▶   rechecks the token, then authorises each request
//!                                                           writes: one proposal each, proposed together
//!                                                           reads: one confirmation for all of them
//!                                                       ◀   Answers{number, one per request, in order}
//! ```
//! The binary API is for high request rates: HTTP's overhead exceeds a payload as small as a name and a key. Requests match
//! the HTTP routes, are authorised by the same table, and become the same commands. Operations not yet available here use HTTP.
//! The stream is any encrypted transport that authenticates the city (`scp-mesh`'s client connection); only the token
//! authenticates the caller. A stream carries either requests or [watches](watch), so that slow event reading does not delay
//! responses.
//!
//! # Guarantees
//! - A response to a write means that the write is synced on a majority and applied on this node. A retry with the same
//!   request id returns the same response and has no other effect.
//! - A read reflects every write acknowledged before it was sent.
//! - Any node serves requests. A response names the leader, and [`NativeCity`] sends writes there.
//! - A stream whose token expires or is revoked is closed within three seconds.
//! - A stream has at most [`BATCHES_MAX`] batches in flight, each of at most [`ASKS_MAX`] requests. The node stops reading
//!   from a client that sends more.
//!
//! # Caveats
//! - The requests of one batch run concurrently and do not see each other's effects.
//! - A write is authorised against this node's local state if that state was confirmed current within
//!   [`session::FRESH_MS_MAX`]. Revoking a role or token therefore takes effect after that time at the latest.

#![allow(clippy::result_large_err, reason = "a problem is the rare path, and becomes an answer at once")]

mod city;
mod client;
#[doc(hidden)]
pub mod fuzz;
mod session;
pub mod watch;

use std::sync::Arc;

use scp_codec::{CodecError, HEADER_BYTES, Header};
use scp_model::{KeypairId, Name, NodeId, ProjectId, RequestId, Timestamp};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub use self::{
    city::NativeCity,
    client::{Asking, NativeClient, NativeError},
    session::Native,
    watch::{Filter, Subscription, WatchClient, WatchEnd},
};
pub use crate::event_visibility::SubjectKind;

/// Version of the frame format.
const VERSION: u16 = 3;
/// Maximum requests per frame: enough to fill a group commit, and few enough that the first does not wait for
/// the last.
pub const ASKS_MAX: usize = 512;
/// Maximum batches in flight per stream: one being written to disk, one being collected, and two more to
/// cover the network round trip.
pub const BATCHES_MAX: usize = 4;
/// Maximum frame size: [`ASKS_MAX`] keys of the largest size, plus overhead.
const FRAME_BYTES_MAX: usize = 8 << 20;
/// Buffer capacity reserved before a frame's bytes arrive. It uses no physical memory until then. The buffer
/// grows as more bytes arrive.
const READ_AHEAD_BYTES: usize = 256 << 10;

/// The first frame that a client sends.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Hello {
    token: String,
    purpose: Purpose,
}

/// The purpose of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
enum Purpose {
    Ask,
    Watch,
}

/// Requests that are sent together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Batch<A = Ask> {
    number: u64,
    asks: Vec<A>,
}

/// The responses to one batch, each at its request's index.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Answers {
    number: u64,
    answers: Vec<Result<Said, Failure>>,
    /// The leader, as far as this node knows. Writes are fastest there.
    leader: Option<NodeId>,
}

/// A request of the binary API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Ask {
    /// A new keypair; answered by [`Said::Written`].
    CreateKeypair { request: RequestId, keypair: NewKeypair },
    /// Deletes a keypair; answered by [`Said::Written`].
    DeleteKeypair { request: RequestId, id: KeypairId },
    /// Reads a keypair; answered by [`Said::Keypair`].
    ShowKeypair { id: KeypairId },
}

impl Ask {
    /// The approximate encoded size, in bytes.
    fn room(&self) -> usize {
        const WORDS_BYTES: usize = 64;
        match self {
            Self::CreateKeypair { keypair, .. } => WORDS_BYTES * 2 + keypair.public_key.len(),
            Self::DeleteKeypair { .. } | Self::ShowKeypair { .. } => WORDS_BYTES,
        }
    }

    /// Whether the request changes anything.
    fn is_write(&self) -> bool {
        match self {
            Self::CreateKeypair { .. } | Self::DeleteKeypair { .. } => true,
            Self::ShowKeypair { .. } => false,
        }
    }
}

/// The public half of a keypair, to be kept by the city.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewKeypair {
    pub id: KeypairId,
    pub project: ProjectId,
    pub name: Name,
    /// One line of a `.pub` file.
    pub public_key: String,
}

/// A response of the binary API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Said {
    /// The write is committed at this index, and applied on the responding node.
    Written {
        index: u64,
    },
    Keypair(Box<KeptKeypair>),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptKeypair {
    pub id: KeypairId,
    pub project: ProjectId,
    pub name: Name,
    pub public_key: String,
    pub fingerprint: String,
    pub created_at: Timestamp,
}

/// An error response, with the same information as the HTTP API's problem details.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{detail}")]
pub struct Failure {
    /// The error code, as in the HTTP API.
    pub code: String,
    pub detail: String,
    pub remedy: Option<String>,
}

impl From<crate::v1::Problem> for Failure {
    fn from(problem: crate::v1::Problem) -> Self {
        let mut detail = problem.detail;
        for field in problem.invalid {
            detail = format!("{detail}; {} {}", field.field, field.why);
        }
        Self { code: problem.code, detail, remedy: problem.remedy }
    }
}

/// Why no frame could be read or written.
#[derive(Debug, thiserror::Error)]
enum FrameError {
    #[error("{0}")]
    Io(#[from] std::io::Error),
    #[error("{0}")]
    Codec(#[from] CodecError),
}

/// Reads the next frame; `None` at the end of the stream.
async fn read_frame<T: DeserializeOwned>(
    reader: &mut (impl AsyncRead + Unpin),
) -> Result<Option<T>, FrameError> {
    let mut head = [0; HEADER_BYTES];
    match reader.read_exact(&mut head).await {
        Ok(_) => {}
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error.into()),
    }
    let header = Header::parse(&head, FRAME_BYTES_MAX)?;
    if header.version != VERSION {
        return Err(CodecError::Version { found: header.version, expected: VERSION }.into());
    }
    let mut payload = Vec::with_capacity(header.length.min(READ_AHEAD_BYTES));
    let have = reader.take(header.length as u64).read_to_end(&mut payload).await?;
    if have < header.length {
        return Err(CodecError::Incomplete { have, need: header.length }.into());
    }
    header.verify(&payload)?;
    Ok(Some(scp_codec::from_payload(&payload)?))
}

fn frame(message: &impl Serialize) -> Result<Vec<u8>, CodecError> {
    scp_codec::encode(VERSION, message)
}

fn batch_frame(batch: &Batch<Arc<Ask>>) -> Result<Vec<u8>, CodecError> {
    scp_codec::encode_within(VERSION, batch, batch.asks.iter().map(|ask| ask.room()).sum())
}

async fn write_frame(
    writer: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> Result<(), FrameError> {
    writer.write_all(&frame(message)?).await?;
    writer.flush().await?;
    Ok(())
}
