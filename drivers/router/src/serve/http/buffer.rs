//! Buffers bodies in memory, so that a slow client does not occupy one of a backend's few processes.
//!
//! Nothing is written to disk. Beyond the limits a body is streamed at the client's pace, so they fail no request.

use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
};

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::body::{Body, Frame};
use tokio::sync::{Notify, mpsc};
use tokio_util::task::AbortOnDropHandle;

use super::response::Relayed;

/// Maximum buffered size of a body: enough for a scanned document or a photograph.
pub(super) const BODY_BYTES_MAX: usize = 8 << 20;
const TOTAL_BYTES_MAX: usize = 128 << 20;

/// Total size of all buffered bodies in this process.
static TOTAL_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The buffered bytes of one body.
#[derive(Default)]
pub(super) struct Usage {
    bytes: AtomicUsize,
    freed: Notify,
}

/// A buffered frame.
pub(super) struct Piece {
    pub frame: Frame<Bytes>,
    _charge: Charge,
}

struct Charge {
    usage: Arc<Usage>,
    bytes: usize,
}

impl Usage {
    /// Whether another frame may be buffered. The first always fits, so that every body makes progress.
    pub fn has_space(&self) -> bool {
        let bytes = self.bytes.load(Relaxed);
        bytes == 0 || (bytes < BODY_BYTES_MAX && TOTAL_BYTES.load(Relaxed) < TOTAL_BYTES_MAX)
    }

    pub fn store(self: &Arc<Self>, frame: Frame<Bytes>) -> Piece {
        // Copy the data, because a frame would keep alive the whole read buffer of which it is a slice.
        let frame = frame.map_data(|data| Bytes::copy_from_slice(&data));
        let bytes = frame.data_ref().map_or(0, Bytes::len) + 2 * size_of::<Piece>();
        self.bytes.fetch_add(bytes, Relaxed);
        TOTAL_BYTES.fetch_add(bytes, Relaxed);
        Piece { frame, _charge: Charge { usage: self.clone(), bytes } }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        TOTAL_BYTES.fetch_sub(self.bytes, Relaxed);
        self.usage.bytes.fetch_sub(self.bytes, Relaxed);
        self.usage.freed.notify_one();
    }
}

/// The rest of a response, which a task reads as fast as the backend sends it.
pub(super) struct ReadAhead {
    /// The buffered pieces, bounded by [`Usage::has_space`]. `None` ends a complete body.
    pieces: mpsc::UnboundedReceiver<Option<Piece>>,
    _task: AbortOnDropHandle<()>,
}

impl ReadAhead {
    pub fn start(relayed: Relayed) -> Self {
        let (sender, pieces) = mpsc::unbounded_channel();
        Self { pieces, _task: AbortOnDropHandle::new(tokio::spawn(read_ahead(relayed, sender))) }
    }

    pub fn poll_frame(&mut self, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        Poll::Ready(match ready!(self.pieces.poll_recv(cx)) {
            Some(piece) => piece.map(|piece| Ok(piece.frame)),
            None => Some(Err(io::Error::other("the backend's response is truncated"))),
        })
    }
}

async fn read_ahead(mut relayed: Relayed, pieces: mpsc::UnboundedSender<Option<Piece>>) {
    let usage = Arc::<Usage>::default();
    while !relayed.body.is_end_stream() {
        while !usage.has_space() {
            usage.freed.notified().await;
        }
        match relayed.body.frame().await {
            Some(Ok(frame)) => drop(pieces.send(Some(usage.store(frame)))),
            Some(Err(_)) => return,
            None => break,
        }
    }

    relayed.has_ended = true;
    drop(relayed);
    let _ = pieces.send(None);
}
