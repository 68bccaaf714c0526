//! Drains the unread rest of a request body when the response is ready early.
//!
//! A node rejects an upload based on its headers. If the rest of the body were dropped, HTTP/2 would reset the stream, and a
//! client that is still sending would lose the response: curl 7.88 hangs or omits the reason. The server therefore reads the
//! rest first, up to a limit.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{
    BoxError,
    body::{Body, Bytes, HttpBody},
    http::Version,
};
use futures::StreamExt;
use hyper::body::{Frame, Incoming, SizeHint};
use tokio::{sync::oneshot, time::timeout};

/// Maximum size of an unread body that is drained, which fits a typical image. A client that sends more is
/// disconnected.
const REST_BYTES_MAX: usize = 1 << 30;
/// A client that is silent for this long has given up, or is waiting for the response.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A request body that is handed back to the listener if the handler drops it before its end.
struct Lent {
    body: Option<Incoming>,
    version: Version,
    back: Option<oneshot::Sender<Incoming>>,
}

/// Receives the unread rest of a body, if there is any.
pub(super) struct Unread(oneshot::Receiver<Incoming>);

/// Splits off the body for the handler, and a handle to whatever it leaves unread.
pub(super) fn lend(body: Incoming, version: Version) -> (Body, Unread) {
    let (back, unread) = oneshot::channel();
    (Body::new(Lent { body: Some(body), version, back: Some(back) }), Unread(unread))
}

impl Unread {
    /// Reads and discards the rest of the body.
    pub(super) async fn skip(mut self) {
        let Ok(body) = self.0.try_recv() else { return };
        let mut rest = Body::new(body).into_data_stream();
        let mut read = 0;
        while let Ok(Some(Ok(bytes))) = timeout(SILENCE_MAX, rest.next()).await {
            read += bytes.len();
            if read > REST_BYTES_MAX {
                return;
            }
        }
    }
}

impl HttpBody for Lent {
    type Data = Bytes;
    type Error = BoxError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BoxError>>> {
        let Some(body) = &mut self.body else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(context));
        // Detect a truncated body: hyper reports an HTTP/2 stream that was reset with NO_ERROR as a normal
        // end, even if bytes are missing.
        if frame.is_none() && self.version == Version::HTTP_2 && !self.is_end_stream() {
            let reset = io::Error::new(io::ErrorKind::UnexpectedEof, "the client reset the stream");
            self.body = None;
            return Poll::Ready(Some(Err(reset.into())));
        }

        Poll::Ready(frame.map(|frame| frame.map_err(BoxError::from)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.as_ref().is_none_or(HttpBody::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.body.as_ref().map_or_else(|| SizeHint::with_exact(0), HttpBody::size_hint)
    }
}

impl Drop for Lent {
    fn drop(&mut self) {
        if let (Some(body), Some(back)) =
            (self.body.take().filter(|body| !body.is_end_stream()), self.back.take())
        {
            // Ignore the error: the receiver is gone if the request was abandoned.
            let _ = back.send(body);
        }
    }
}
