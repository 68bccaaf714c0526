//! Event watch client: server-sent events (SSE) that resume after a disconnect.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, stream::BoxStream};
use reqwest::{Method, header};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Client, ClientError, Result,
    send::{Pauses, describe, pairs},
};
use crate::{
    routes,
    v1::{Event, EventQuery, Ready, Resync, SSE_EVENT, SSE_READY, SSE_RESYNC},
};

/// The server sends a frame or a keepalive at least every 15 s. After three such intervals of silence, the
/// connection counts as lost.
const SILENCE_MAX: Duration = Duration::from_secs(45);
/// Maximum size of a frame of the stream.
const FRAME_BYTES_MAX: usize = 1 << 20;

/// An item that a watch yields.
#[derive(Debug, Clone, PartialEq)]
pub enum Watched {
    /// From here on every event is delivered: read the state *after* this item, and no change is missed. Sent
    /// again after every reconnection.
    Ready(Ready),
    Event(Event),
    /// Events were missed: read the state again.
    Resync(Resync),
}

/// A stream of events that reconnects, to another node if need be, and resumes.
pub struct Watch {
    client: Client,
    query: EventQuery,
    /// Sequence number of the last event seen.
    position: Option<u64>,
    stream: Option<Frames<BoxStream<'static, std::result::Result<Bytes, reqwest::Error>>>>,
    round: usize,
    backoff: Pauses,
}

impl Client {
    /// Watches events from now on, or after `query.after`.
    pub fn watch(&self, query: EventQuery) -> Watch {
        let position = query.after;
        let backoff = Pauses::default();
        Watch { client: self.clone(), query, position, stream: None, round: 0, backoff }
    }
}

impl Watch {
    /// Returns the next item. An error occurs when no node can be watched within the client's deadline, or
    /// when the server refuses. It is final for this call only: calling again keeps trying.
    pub async fn next(&mut self) -> Result<Watched> {
        let mut deadline = Instant::now() + self.client.deadline;
        loop {
            match self.connect_or_read().await {
                Ok(frame) => {
                    if let Some(frame) = frame
                        && let Some(watched) = self.accept(&frame)?
                    {
                        return Ok(watched);
                    }
                    deadline = Instant::now() + self.client.deadline;
                }
                Err(error) => {
                    self.stream = None;
                    self.round += 1;

                    let is_refused =
                        error.problem().is_some_and(|problem| !matches!(problem.status, 502..=504));
                    let wait = self.backoff.next();
                    if is_refused || Instant::now() + wait >= deadline {
                        return Err(error);
                    }
                    sleep(wait).await;
                }
            }
        }
    }

    /// Reads the next frame. If there is no connection, only connects, and returns `None`.
    async fn connect_or_read(&mut self) -> Result<Option<Frame>> {
        let Some(stream) = &mut self.stream else {
            self.connect().await?;
            return Ok(None);
        };

        match timeout(SILENCE_MAX, stream.next()).await {
            Ok(Ok(frame)) => Ok(Some(frame)),
            Ok(Err(why)) => Err(ClientError::Lost { why, request: None }),
            Err(_) => Err(ClientError::Lost { why: "the node fell silent".into(), request: None }),
        }
    }

    async fn connect(&mut self) -> Result<()> {
        let address = self.client.address(self.round);
        let mut url = self.client.url(&address, &routes::watch::call().path)?;
        url.query_pairs_mut().extend_pairs(pairs(&self.query));

        let mut request = self.client.request(Method::GET, url).header(header::ACCEPT, "text/event-stream");
        if let Some(position) = self.position {
            request = request.header("last-event-id", position);
        }

        let connecting = timeout(self.client.deadline, self.client.stream(request, &address)).await;
        let silent = |_| ClientError::Lost { why: format!("{address}: no answer in time"), request: None };
        let response = connecting.map_err(silent)??;
        self.stream = Some(Frames::new(response.bytes_stream().boxed()));
        Ok(())
    }

    fn accept(&mut self, frame: &Frame) -> Result<Option<Watched>> {
        let bad = |error: serde_json::Error| ClientError::BadAnswer { why: error.to_string() };
        let watched = match frame.event.as_str() {
            SSE_EVENT => {
                let event: Event = serde_json::from_str(&frame.data).map_err(bad)?;
                self.position = Some(event.sequence);
                Watched::Event(event)
            }
            SSE_READY => {
                let ready: Ready = serde_json::from_str(&frame.data).map_err(bad)?;
                self.position = Some(ready.sequence);
                self.backoff = Pauses::default();
                Watched::Ready(ready)
            }
            SSE_RESYNC => {
                let resync: Resync = serde_json::from_str(&frame.data).map_err(bad)?;
                self.position = Some(resync.sequence);
                Watched::Resync(resync)
            }
            // Newer servers may send other kinds of frame.
            _ => return Ok(None),
        };

        Ok(Some(watched))
    }
}

/// One server-sent event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Frame {
    event: String,
    data: String,
}

/// Splits a byte stream into frames of bounded size, as the HTML standard specifies.
struct Frames<S> {
    source: S,
    line: Vec<u8>,
    frame: Frame,
    ready: VecDeque<Frame>,
}

impl<S, E> Frames<S>
where
    S: futures::Stream<Item = std::result::Result<Bytes, E>> + Unpin,
    E: std::error::Error,
{
    fn new(source: S) -> Self {
        Self { source, line: Vec::new(), frame: Frame::default(), ready: VecDeque::new() }
    }

    /// Cancel-safe: dropping the future loses no data.
    async fn next(&mut self) -> std::result::Result<Frame, String> {
        loop {
            if let Some(frame) = self.ready.pop_front() {
                return Ok(frame);
            }
            match self.source.next().await {
                Some(Ok(bytes)) => self.feed(&bytes)?,
                Some(Err(error)) => return Err(describe(&error)),
                None => return Err("the node closed the stream".into()),
            }
        }
    }

    fn feed(&mut self, bytes: &[u8]) -> std::result::Result<(), String> {
        for byte in bytes {
            if *byte != b'\n' {
                self.line.push(*byte);
                if self.line.len() + self.frame.data.len() > FRAME_BYTES_MAX {
                    return Err("a frame of the stream is too large".into());
                }
                continue;
            }

            let line = std::mem::take(&mut self.line);
            let line = String::from_utf8_lossy(line.strip_suffix(b"\r").unwrap_or(&line)).into_owned();
            self.end_line(&line);
        }
        Ok(())
    }

    fn end_line(&mut self, line: &str) {
        if line.is_empty() {
            let frame = std::mem::take(&mut self.frame);
            if !frame.event.is_empty() || !frame.data.is_empty() {
                self.ready.push_back(frame);
            }
            return;
        }

        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "event" => self.frame.event = value.to_owned(),
            "data" => {
                if !self.frame.data.is_empty() {
                    self.frame.data.push('\n');
                }
                self.frame.data.push_str(value);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;

    use super::*;

    #[tokio::test]
    async fn frames_are_the_same_however_the_bytes_are_cut() {
        let text = b": hello\n\nevent: event\r\nid: 7\r\ndata: {\"a\":1}\r\n\r\ndata: x\ndata: y\n\n";
        for cut in 1..text.len() {
            let chunks: Vec<std::result::Result<Bytes, std::io::Error>> =
                text.chunks(cut).map(|part| Ok(Bytes::copy_from_slice(part))).collect();
            let mut frames = Frames::new(stream::iter(chunks));
            let first = frames.next().await.expect("the first frame is whole");
            assert_eq!(first, Frame { event: "event".into(), data: "{\"a\":1}".into() });
            let second = frames.next().await.expect("the second frame is whole");
            assert_eq!(second, Frame { event: String::new(), data: "x\ny".into() });
            assert!(frames.next().await.is_err(), "nothing follows");
        }
    }

    #[tokio::test]
    async fn an_endless_frame_is_refused() {
        let chunk: std::result::Result<Bytes, std::io::Error> = Ok(Bytes::from(vec![b'x'; 4096]));
        let endless = stream::repeat_with(move || Ok(chunk.as_ref().expect("it is bytes").clone()));
        let mut frames: Frames<_> =
            Frames::new(endless.map(|item: std::result::Result<Bytes, std::io::Error>| item).boxed());
        assert!(frames.next().await.is_err());
    }

    proptest::proptest! {
        #[test]
        fn no_bytes_make_it_panic(chunks: Vec<Vec<u8>>) {
            let mut frames = Frames::new(stream::empty::<std::result::Result<Bytes, std::io::Error>>());
            for chunk in chunks {
                let _ = frames.feed(&chunk);
            }
        }
    }
}
