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

/// A usual image. Whoever sends more is cut off.
const REST_BYTES_MAX: usize = 1 << 30;
/// Whoever sends nothing for so long has given up, or waits for the answer.
const SILENCE_MAX: Duration = Duration::from_secs(2);

/// A body that comes back when it is dropped before its end.
struct Lent {
    body: Option<Incoming>,
    version: Version,
    back: Option<oneshot::Sender<Incoming>>,
}

/// Comes with what was not read, if anything was not.
pub(super) struct Unread(oneshot::Receiver<Incoming>);

/// The body for whoever answers, and what is left of it then.
pub(super) fn lend(body: Incoming, version: Version) -> (Body, Unread) {
    let (back, unread) = oneshot::channel();
    (Body::new(Lent { body: Some(body), version, back: Some(back) }), Unread(unread))
}

impl Unread {
    /// Reads on, and forgets it.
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
        // hyper reports a stream that was reset with NO_ERROR as the end of the body, also if bytes are missing.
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
            // Nobody waits for it when the request was given up.
            let _ = back.send(body);
        }
    }
}
