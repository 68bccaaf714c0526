//! The client side of the NBD handshake.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{
    HANDSHAKE_FLAGS, OPTION_BYTES_MAX, OPTION_MAGIC, OPTION_REPLY_MAGIC, SERVER_MAGIC, invalid, option,
    write_option,
};

/// The kind of error when the server refuses an option, such as an export that it does not have.
pub const REFUSED: io::ErrorKind = io::ErrorKind::Unsupported;

struct OptionReply {
    kind: u32,
    data: Vec<u8>,
}

async fn read_reply(from: &mut (impl AsyncRead + Unpin)) -> io::Result<OptionReply> {
    if from.read_u64().await? != OPTION_REPLY_MAGIC {
        return Err(invalid("what came is no answer to an NBD option"));
    }

    let _option = from.read_u32().await?;
    let kind = from.read_u32().await?;
    let length = from.read_u32().await?;
    if length > OPTION_BYTES_MAX {
        return Err(invalid("the answer to an NBD option is too long"));
    }

    let mut data = vec![0; length as usize];
    from.read_exact(&mut data).await?;
    if kind & option::IS_ERROR != 0 {
        return Err(io::Error::new(REFUSED, format!("refused: {}", String::from_utf8_lossy(&data))));
    }

    Ok(OptionReply { kind, data })
}

pub(super) fn length_prefixed(text: &str) -> io::Result<Vec<u8>> {
    let length = u32::try_from(text.len()).map_err(io::Error::other)?.to_be_bytes();
    Ok([&length[..], text.as_bytes()].concat())
}

/// Performs the initial handshake.
async fn greet(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    if stream.read_u64().await? != SERVER_MAGIC || stream.read_u64().await? != OPTION_MAGIC {
        return Err(invalid("the other side does not speak NBD"));
    }
    let flags = stream.read_u16().await? & HANDSHAKE_FLAGS;
    stream.write_u32(flags.into()).await
}

/// Starts a handshake and ends it gracefully, which shows that the server's event loop is running.
pub async fn probe(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<()> {
    greet(stream).await?;
    write_option(stream, option::ABORT, &[]).await?;
    read_reply(stream).await.map(drop)
}

/// Selects an export, and returns its size in bytes.
pub async fn open(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), export: &str) -> io::Result<u64> {
    greet(stream).await?;
    go(stream, export).await
}

/// Chooses an export after the greeting, or another one after a refusal.
pub async fn go(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), export: &str) -> io::Result<u64> {
    // Send the name, and a count of zero information requests.
    let request = [length_prefixed(export)?, 0u16.to_be_bytes().to_vec()].concat();
    write_option(stream, option::GO, &request).await?;

    let mut size = None;
    loop {
        let reply = read_reply(stream).await?;
        match reply.kind {
            option::ACK => return size.ok_or_else(|| invalid("the size of the export was not told")),
            option::IS_INFO => {
                // Information of type 0 describes the export, and starts with its size.
                if let [0, 0, rest @ ..] = reply.data.as_slice()
                    && let Some(bytes) = rest.first_chunk()
                {
                    size = Some(u64::from_be_bytes(*bytes));
                }
            }
            _ => {}
        }
    }
}

/// Opens an export with structured replies, in which zero ranges are described and not sent.
pub async fn open_structured(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    export: &str,
) -> io::Result<u64> {
    greet(stream).await?;
    write_option(stream, option::STRUCTURED_REPLY, &[]).await?;
    read_reply(stream).await?;
    go(stream, export).await
}

/// Opens an export with structured replies and a block status context, and also returns the context's number.
pub async fn open_with_context(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    export: &str,
    context: &str,
) -> io::Result<(u64, u32)> {
    greet(stream).await?;
    write_option(stream, option::STRUCTURED_REPLY, &[]).await?;
    read_reply(stream).await?;

    let query_count = 1u32.to_be_bytes().to_vec();
    let request = [length_prefixed(export)?, query_count, length_prefixed(context)?].concat();
    write_option(stream, option::SET_META_CONTEXT, &request).await?;

    let mut id = None;
    loop {
        let reply = read_reply(stream).await?;
        match (reply.kind, reply.data.first_chunk()) {
            (option::IS_META_CONTEXT, Some(number)) => id = Some(u32::from_be_bytes(*number)),
            (option::ACK, _) => break,
            _ => {}
        }
    }

    let id = id.ok_or_else(|| invalid(format!("the copy does not tell {context}")))?;
    Ok((go(stream, export).await?, id))
}
