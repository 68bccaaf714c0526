//! A buffered connection for one side of a session, read message by message.

use std::{
    io,
    pin::{Pin, pin},
    task::{Context, Poll},
};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::malformed;
use crate::{reach::Stream, tls::Certificate};

/// Number of bytes of a message that are inspected; the rest passes unread.
pub(super) const HEAD_BYTES: usize = 1 << 20;
/// The largest message of a client that has not logged in.
pub(super) const LOGIN_BYTES: usize = 16 << 10;
/// With this much output pending, nothing more is read from the other side.
const OUTPUT_BYTES: usize = 64 << 10;
const READ_BYTES: usize = 16 << 10;

/// Function that returns the size of the message that begins with the given bytes.
type Size = fn(&[u8]) -> Option<usize>;

pub(super) struct Wire {
    stream: Box<dyn Stream>,
    input: BytesMut,
    pub(super) output: BytesMut,
    /// Remaining bytes of a large message.
    rest: usize,
    is_flushed: bool,
    /// The peer sends no more data.
    pub(super) has_ended: bool,
    /// No more data is sent to the peer.
    pub(super) is_closed: bool,
}

impl Wire {
    pub(super) fn new(stream: Box<dyn Stream>) -> Self {
        Self {
            stream,
            input: BytesMut::new(),
            output: BytesMut::new(),
            rest: 0,
            is_flushed: true,
            has_ended: false,
            is_closed: false,
        }
    }

    pub(super) async fn send(&mut self) -> io::Result<()> {
        self.stream.write_all_buf(&mut self.output).await?;
        self.stream.flush().await
    }

    /// Flushes the pending output, and waits for a complete message.
    pub(super) async fn next(&mut self, size: Size, bytes_max: usize) -> io::Result<BytesMut> {
        self.send().await?;
        loop {
            match size(&self.input) {
                Some(size) if size > bytes_max => return Err(malformed()),
                Some(size) if size <= self.input.len() => return Ok(self.input.split_to(size)),
                Some(_) | None => {}
            }
            if self.stream.read_buf(&mut self.input).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }

    /// Upgrades the connection to TLS. Bytes that are already buffered are fed to the TLS handshake, so that
    /// plain text is never mistaken for data that arrived encrypted.
    pub(super) async fn encrypt(&mut self, certificate: &Certificate) -> io::Result<()> {
        self.send().await?;
        let (from, to) = tokio::io::split(std::mem::replace(&mut self.stream, Box::new(tokio::io::empty())));
        let from = AsyncReadExt::chain(io::Cursor::new(self.input.split()), from);
        self.stream = Box::new(certificate.acceptor.accept(tokio::io::join(from, to)).await?);
        Ok(())
    }

    pub(super) async fn close(&mut self) -> io::Result<()> {
        self.send().await?;
        self.is_closed = true;
        self.stream.shutdown().await
    }

    /// Forwards all further bytes unparsed, as the rest of one message.
    pub(super) fn pass_unread(&mut self) {
        self.rest = usize::MAX;
    }

    /// Calls `each` to pass on the messages that have arrived.
    pub(super) fn pass(
        &mut self,
        size: Size,
        to: &mut BytesMut,
        mut each: impl FnMut(&[u8], &mut BytesMut) -> io::Result<()>,
    ) -> io::Result<()> {
        loop {
            // Forward the rest of a large message without reading it.
            let unread = self.rest.min(self.input.len());
            to.extend_from_slice(&self.input[..unread]);
            self.input.advance(unread);
            self.rest -= unread;

            let Some(size) = size(&self.input) else { return Ok(()) };
            let Some(head) = self.input.get(..size.min(HEAD_BYTES)) else { return Ok(()) };
            each(head, to)?;
            let head_bytes = head.len();
            self.rest = size - head_bytes;
            self.input.advance(head_bytes);
        }
    }

    pub(super) fn is_between_messages(&self) -> bool {
        self.rest == 0
    }

    pub(super) fn is_sent(&self) -> bool {
        self.output.is_empty() && self.is_flushed
    }

    pub(super) fn has_room(&self) -> bool {
        self.output.len() < OUTPUT_BYTES
    }

    /// Sends pending output, and returns whether it made progress. Output for a closed peer is dropped, but
    /// its remaining input is still read.
    pub(super) fn poll_send(&mut self, context: &mut Context<'_>) -> bool {
        if self.is_sent() {
            return false;
        }

        let stream = Pin::new(&mut self.stream);
        if self.output.is_empty() {
            self.is_flushed = stream.poll_flush(context).is_ready();
            return self.is_flushed;
        }

        match stream.poll_write(context, &self.output) {
            Poll::Pending => return false,
            Poll::Ready(Ok(0) | Err(_)) => {
                self.output = BytesMut::new();
                self.is_closed = true;
            }
            Poll::Ready(Ok(written)) => self.output.advance(written),
        }

        self.is_flushed = false;
        true
    }

    /// Reads from the peer. Returns whether data or the end of the stream arrived.
    pub(super) fn poll_receive(&mut self, context: &mut Context<'_>) -> bool {
        if self.has_ended {
            return false;
        }
        self.input.reserve(READ_BYTES);
        let read = pin!(self.stream.read_buf(&mut self.input)).poll(context);
        self.has_ended = matches!(read, Poll::Ready(Ok(0) | Err(_)));
        read.is_ready()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_pass_whole_and_are_seen_once_however_they_arrive() {
        let size: Size = |head| Some(u32::from_be_bytes(*head.first_chunk()?) as usize);
        let message = |size: usize| [&(size as u32).to_be_bytes()[..], &vec![7; size - 4]].concat();
        let sent = [4, 9, HEAD_BYTES * 3, 5].map(message).concat();
        for piece in [7, 4_096, sent.len()] {
            let (mut wire, mut to, mut seen) =
                (Wire::new(Box::new(tokio::io::empty())), BytesMut::new(), Vec::new());
            for bytes in sent.chunks(piece) {
                wire.input.extend_from_slice(bytes);
                let each = |head: &[u8], to: &mut BytesMut| {
                    seen.push(head.len());
                    to.extend_from_slice(head);
                    Ok(())
                };
                wire.pass(size, &mut to, each).unwrap();
                assert!(wire.input.len() < HEAD_BYTES);
            }
            assert!(to == sent && seen == [4, 9, HEAD_BYTES, 5], "{seen:?}");
        }
    }
}
