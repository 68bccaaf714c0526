//! NBD structured replies: finds the blocks in which two replicas may differ, and reads a replica.

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{Kind, Request, client, invalid};
use crate::core::{Blocks, DAMAGED, Range};

const STRUCTURED_MAGIC: u32 = 0x668e_33ef;
const IS_LAST: u16 = 1;
pub const DATA: u16 = 1;
pub const HOLE: u16 = 2;
pub const BLOCK_STATUS: u16 = 5;
pub const IS_ERROR: u16 = 1 << 15;
/// Length of the range in one block status query. A replica may answer for only part of it if there are many extents.
const ASKED_BYTES: u64 = 1 << 30;
const CHUNK_BYTES_MAX: u32 = 16 << 20;
/// The flag of `base:allocation` for an extent that reads as zeros.
const IS_ZERO: u32 = 2;
const MISMATCH: &str = "a block does not match its checksum";

/// Which blocks of a replica are listed.
#[derive(Debug, Clone, Copy)]
pub enum Selection<'a> {
    /// Blocks that the replica has itself, rather than from its base image. Trimmed blocks are among them.
    Own,
    /// Blocks that may contain anything but zeros.
    Data,
    /// Blocks in the dirty bitmap that this context names.
    Changed(&'a str),
}

impl<'a> Selection<'a> {
    const fn context(self) -> &'a str {
        match self {
            Self::Changed(context) => context,
            Self::Own => "qemu:allocation-depth",
            Self::Data => "base:allocation",
        }
    }

    const fn includes(self, status: u32) -> bool {
        match self {
            // The status is the layer depth: 1 is the top layer, and 0 means unallocated.
            Self::Own => status == 1,
            Self::Changed(_) => status & 1 == 1,
            Self::Data => status & IS_ZERO == 0,
        }
    }
}

/// What a replica's metadata says about its contents.
#[derive(Debug)]
pub struct Allocation {
    own: Blocks,
    data: Blocks,
}

impl Allocation {
    /// Flushes a replica, and reads its allocation. `connect` opens a connection to it.
    pub async fn read<S, F>(connect: impl Fn() -> F, export: &str) -> io::Result<Self>
    where
        S: AsyncRead + AsyncWrite + Unpin,
        F: Future<Output = io::Result<S>>,
    {
        let own = blocks(&mut connect().await?, export, Selection::Own).await?;
        let data = blocks(&mut connect().await?, export, Selection::Data).await?;
        Ok(Self { own, data })
    }

    /// The blocks that either replica has itself, except those that are zero in both.
    pub fn differences(mut self, other: &Self) -> Blocks {
        self.own.extend(&other.own);
        self.data.extend(&other.data);
        self.own.intersect(&self.data);
        self.own
    }
}

pub async fn blocks(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    export: &str,
    selection: Selection<'_>,
) -> io::Result<Blocks> {
    let (size, context) = client::open_with_context(stream, export, selection.context()).await?;
    send_request(stream, Request { kind: Kind::Flush, handle: 0, from: 0, bytes: 0 }).await?;
    while !chunk(stream).await?.is_last {}

    let mut blocks = Blocks::default();
    let mut from = 0;
    while from < size {
        let bytes = u32::try_from((size - from).min(ASKED_BYTES)).expect("it is at most a GiB");
        send_request(stream, Request { kind: Kind::BlockStatus, handle: 0, from, bytes }).await?;

        let began = from;
        loop {
            let chunk = chunk(stream).await?;
            if chunk.kind == BLOCK_STATUS && chunk.data.get(..4) == Some(&context.to_be_bytes()) {
                // After the context's number, each extent has its length and its status.
                for &[l0, l1, l2, l3, s0, s1, s2, s3] in chunk.data[4..].as_chunks::<8>().0 {
                    let length = u32::from_be_bytes([l0, l1, l2, l3]);
                    let status = u32::from_be_bytes([s0, s1, s2, s3]);

                    let to = from + u64::from(length);
                    if selection.includes(status) {
                        blocks.insert(Range { from, to: to.min(size) });
                    }
                    from = to;
                }
            }

            if chunk.is_last {
                break;
            }
        }

        if from == began {
            return Err(invalid("the copy tells nothing of its blocks"));
        }
    }

    // Disconnect gracefully, or the replica would log an error.
    send_request(stream, Request { kind: Kind::Disconnect, handle: 0, from: 0, bytes: 0 }).await?;
    Ok(blocks)
}

/// Reads from an export that was opened with structured replies.
pub async fn read(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    from: u64,
    bytes: u64,
) -> io::Result<Bytes> {
    let length = u32::try_from(bytes).map_err(io::Error::other)?;
    send_request(stream, Request { kind: Kind::Read, handle: 0, from, bytes: length }).await?;

    let mut assembly = Assembly::new(from, length);
    loop {
        let chunk = chunk(stream).await?;
        assembly.add(&chunk)?;
        if chunk.is_last {
            return assembly.finish();
        }
    }
}

/// Collects the chunks of the reply to a read.
#[derive(Default)]
pub(super) struct Assembly {
    from: u64,
    bytes: Vec<u8>,
    received: usize,
}

impl Assembly {
    pub(super) fn new(from: u64, length: u32) -> Self {
        Self { from, bytes: vec![0; length as usize], received: 0 }
    }

    pub(super) fn add(&mut self, chunk: &Chunk) -> io::Result<()> {
        if !matches!(chunk.kind, DATA | HOLE) {
            return Ok(());
        }
        let Some((offset, data)) = chunk.data.split_first_chunk() else { return Ok(()) };

        let at = usize::try_from(u64::from_be_bytes(*offset).wrapping_sub(self.from)).unwrap_or(usize::MAX);
        let length = match (chunk.kind, data.first_chunk()) {
            (HOLE, Some(length)) => u32::from_be_bytes(*length) as usize,
            _ => data.len(),
        };

        let place = at.checked_add(length).and_then(|to| self.bytes.get_mut(at..to));
        let place = place.ok_or_else(|| invalid("the copy sends what nobody asked for"))?;
        if chunk.kind == DATA {
            place.copy_from_slice(data);
        }
        self.received += length;
        Ok(())
    }

    pub(super) fn finish(self) -> io::Result<Bytes> {
        // The reply is incomplete if a snapshot has run out of space for its saved blocks.
        let is_complete = self.received == self.bytes.len();
        if is_complete { Ok(self.bytes.into()) } else { Err(invalid("the copy sends too little")) }
    }
}

async fn send_request(stream: &mut (impl AsyncWrite + Unpin), request: Request) -> io::Result<()> {
    stream.write_all(&request.to_bytes()).await?;
    stream.flush().await
}

/// The start of a structured reply that has one chunk.
pub fn last_chunk_header(kind: u16, handle: u64, bytes: usize) -> Vec<u8> {
    let bytes = u32::try_from(bytes).expect("a reply is no longer than the largest request");
    let magic = STRUCTURED_MAGIC.to_be_bytes();
    let flags = IS_LAST.to_be_bytes();
    [&magic[..], &flags, &kind.to_be_bytes(), &handle.to_be_bytes(), &bytes.to_be_bytes()].concat()
}

pub(super) struct Chunk {
    pub(super) handle: u64,
    pub(super) is_last: bool,
    kind: u16,
    data: Vec<u8>,
}

pub(super) async fn chunk(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Chunk> {
    let magic = stream.read_u32().await?;
    // Answers without data may come in the simple form.
    if magic == super::REPLY_MAGIC {
        let error = stream.read_u32().await?;
        let handle = stream.read_u64().await?;
        return match error {
            0 => Ok(Chunk { handle, is_last: true, kind: 0, data: Vec::new() }),
            DAMAGED => Err(io::Error::other(MISMATCH)),
            error => Err(io::Error::from_raw_os_error(i32::try_from(error).unwrap_or(i32::MAX))),
        };
    }

    if magic != STRUCTURED_MAGIC {
        return Err(invalid("what came is no NBD reply"));
    }

    let flags = stream.read_u16().await?;
    let kind = stream.read_u16().await?;
    let handle = stream.read_u64().await?;
    let length = stream.read_u32().await?;
    if length > CHUNK_BYTES_MAX {
        return Err(invalid("an NBD reply is too long"));
    }

    let mut data = vec![0; length as usize];
    stream.read_exact(&mut data).await?;
    if kind & IS_ERROR != 0 {
        return Err(decode_error(&data));
    }

    Ok(Chunk { handle, is_last: flags & IS_LAST != 0, kind, data })
}

/// Decodes an error chunk: four bytes of code, two bytes of length, and the message.
fn decode_error(data: &[u8]) -> io::Error {
    if data.starts_with(&DAMAGED.to_be_bytes()) {
        return io::Error::other(MISMATCH);
    }

    let message = data.get(6..).unwrap_or_default();
    io::Error::other(format!("the copy failed: {}", String::from_utf8_lossy(message)))
}
