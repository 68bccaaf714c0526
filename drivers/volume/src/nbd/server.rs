//! The server side of the NBD handshake: one export, for QEMU.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::{
    HANDSHAKE_FLAGS, OPTION_BYTES_MAX, OPTION_MAGIC, OPTION_REPLY_MAGIC, REQUEST_BYTES_MAX, SERVER_MAGIC,
    client::length_prefixed, invalid, option,
};

/// Export flags: has flags; can flush, trim and write zeros.
pub(super) const EXPORT_FLAGS: u16 = 1 | 1 << 2 | 1 << 5 | 1 << 6;
/// The flag by which a client declines the zeros after the reply to `EXPORT_NAME`.
const NO_ZEROES: u32 = 0b10;
const PADDING_BYTES: usize = 124;
const INFO_EXPORT: u16 = 0;
const INFO_BLOCK_SIZE: u16 = 3;
/// The sector size of server disks.
const SECTOR_BYTES: u32 = 512;
const PAGE_BYTES: u32 = 4096;

/// Lets a client choose the only export. Returns false if it disconnected.
pub async fn greet(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    export: &str,
    size: u64,
) -> io::Result<bool> {
    stream.write_u64(SERVER_MAGIC).await?;
    stream.write_u64(OPTION_MAGIC).await?;
    stream.write_u16(HANDSHAKE_FLAGS).await?;
    stream.flush().await?;

    let client_flags = stream.read_u32().await?;
    loop {
        if stream.read_u64().await? != OPTION_MAGIC {
            return Err(invalid("what came is no NBD option"));
        }

        let asked = stream.read_u32().await?;
        let length = stream.read_u32().await?;
        if length > OPTION_BYTES_MAX {
            return Err(invalid("an NBD option is too long"));
        }

        let mut data = vec![0; length as usize];
        stream.read_exact(&mut data).await?;

        match asked {
            option::EXPORT_NAME => {
                if data != export.as_bytes() {
                    return Err(invalid("there is no such export"));
                }
                stream.write_u64(size).await?;
                stream.write_u16(EXPORT_FLAGS).await?;
                if client_flags & NO_ZEROES == 0 {
                    stream.write_all(&[0; PADDING_BYTES]).await?;
                }
                stream.flush().await?;
                return Ok(true);
            }
            option::GO | option::INFO => {
                if !data.starts_with(&length_prefixed(export)?) {
                    reply(stream, asked, option::UNKNOWN, b"there is no such export").await?;
                    continue;
                }
                describe(stream, asked, size, EXPORT_FLAGS).await?;
                if asked == option::GO {
                    return Ok(true);
                }
            }
            option::ABORT => {
                reply(stream, asked, option::ACK, &[]).await?;
                return Ok(false);
            }
            _ => reply(stream, asked, option::UNSUPPORTED, &[]).await?,
        }
    }
}

/// Sends the complete reply to the option `GO` or `INFO`.
pub(super) async fn describe(
    stream: &mut (impl AsyncWrite + Unpin),
    asked: u32,
    size: u64,
    flags: u16,
) -> io::Result<()> {
    let facts = [&INFO_EXPORT.to_be_bytes()[..], &size.to_be_bytes(), &flags.to_be_bytes()].concat();
    reply(stream, asked, option::IS_INFO, &facts).await?;
    let sizes = [SECTOR_BYTES, PAGE_BYTES, REQUEST_BYTES_MAX].map(u32::to_be_bytes).concat();
    reply(stream, asked, option::IS_INFO, &[&INFO_BLOCK_SIZE.to_be_bytes()[..], &sizes].concat()).await?;
    reply(stream, asked, option::ACK, &[]).await
}

pub(super) async fn reply(
    stream: &mut (impl AsyncWrite + Unpin),
    asked: u32,
    kind: u32,
    data: &[u8],
) -> io::Result<()> {
    stream.write_u64(OPTION_REPLY_MAGIC).await?;
    stream.write_u32(asked).await?;
    stream.write_u32(kind).await?;
    stream.write_u32(u32::try_from(data.len()).map_err(io::Error::other)?).await?;
    stream.write_all(data).await?;
    stream.flush().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::nbd::client;

    #[tokio::test]
    async fn only_the_whole_name_selects_the_export() {
        let (mut near, mut far) = tokio::io::duplex(4096);
        let server = tokio::spawn(async move { greet(&mut far, "disk", 512).await });

        assert!(client::open(&mut near, "disk2").await.is_err());
        assert_eq!(client::go(&mut near, "disk").await.ok(), Some(512));
        assert!(matches!(server.await, Ok(Ok(true))));
    }
}
