//! The server side of the NBD handshake for a replica: several exports, structured replies and block status.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{
    HANDSHAKE_FLAGS, OPTION_BYTES_MAX, OPTION_MAGIC, SERVER_MAGIC, invalid, option,
    server::{EXPORT_FLAGS, describe, reply},
};

/// Export flags: has flags, is read-only, and can flush.
const READ_ONLY_FLAGS: u16 = 0b111;

/// The metadata context that block status reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Context {
    /// Holes and zeros.
    Allocation,
    /// Whether a block is the replica's or its image's.
    Depth,
    /// The blocks that a conversion has to copy again.
    Changes,
}

impl Context {
    fn named(name: &[u8]) -> Option<Self> {
        match name {
            b"base:allocation" => Some(Self::Allocation),
            b"qemu:allocation-depth" => Some(Self::Depth),
            _ => name.starts_with(b"qemu:dirty-bitmap:").then_some(Self::Changes),
        }
    }
}

pub struct Offer<T> {
    pub export: T,
    pub size: u64,
    pub is_writable: bool,
}

pub struct Session<T> {
    pub offer: Offer<T>,
    pub is_structured: bool,
    /// Only the first context that the client names is granted. Its id is 0.
    pub context: Option<Context>,
}

/// Splits off a length-prefixed string.
fn take_string<'a>(data: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (length, rest) = data.split_first_chunk()?;
    let (string, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
    *data = rest;
    Some(string)
}

/// The first known context, with its name, in the data of the option `SET_META_CONTEXT`.
fn first_context(mut data: &[u8]) -> Option<(Context, &[u8])> {
    // Skip the export's name, and the four bytes that count the queries.
    take_string(&mut data)?;
    data = data.get(4..)?;

    while let Some(name) = take_string(&mut data) {
        if let Some(context) = Context::named(name) {
            return Some((context, name));
        }
    }
    None
}

/// Lets a client choose an export. Returns `None` if it disconnected.
pub async fn negotiate<T>(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    find: impl Fn(&str) -> Option<Offer<T>>,
) -> io::Result<Option<Session<T>>> {
    let greeting =
        [&SERVER_MAGIC.to_be_bytes()[..], &OPTION_MAGIC.to_be_bytes(), &HANDSHAKE_FLAGS.to_be_bytes()];
    stream.write_all(&greeting.concat()).await?;
    stream.read_u32().await?;

    let mut is_structured = false;
    let mut context = None;
    loop {
        let magic = stream.read_u64().await?;
        let requested = stream.read_u32().await?;
        let length = stream.read_u32().await?;
        if magic != OPTION_MAGIC || length > OPTION_BYTES_MAX {
            return Err(invalid("the client sent no valid NBD option"));
        }

        let mut data = vec![0; length as usize];
        stream.read_exact(&mut data).await?;

        match requested {
            option::ABORT => return reply(stream, requested, option::ACK, &[]).await.map(|()| None),
            option::STRUCTURED_REPLY => {
                is_structured = true;
                reply(stream, requested, option::ACK, &[]).await?;
            }
            option::SET_META_CONTEXT if is_structured => {
                let first = first_context(&data);
                context = first.map(|(context, _)| context);
                if let Some((_, name)) = first {
                    reply(stream, requested, option::IS_META_CONTEXT, &[&[0; 4][..], name].concat()).await?;
                }
                reply(stream, requested, option::ACK, &[]).await?;
            }
            option::GO | option::INFO => {
                let name = take_string(&mut &data[..]).and_then(|name| str::from_utf8(name).ok());
                let Some(offer) = name.and_then(&find) else {
                    reply(stream, requested, option::UNKNOWN, b"there is no such export").await?;
                    continue;
                };

                let flags = if offer.is_writable { EXPORT_FLAGS } else { READ_ONLY_FLAGS };
                describe(stream, requested, offer.size, flags).await?;
                if requested == option::GO {
                    return Ok(Some(Session { offer, is_structured, context }));
                }
            }
            _ => reply(stream, requested, option::UNSUPPORTED, &[]).await?,
        }
    }
}
