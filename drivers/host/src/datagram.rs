//! Datagrams on a byte stream, each after its length in two bytes.

use std::{io, net::SocketAddr};

use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::UdpSocket,
};

pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut datagram = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut datagram).await?;
    Ok(datagram)
}

pub async fn write(stream: &mut (impl AsyncWrite + Unpin), datagram: &[u8]) -> io::Result<()> {
    let length = u16::try_from(datagram.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], datagram].concat()).await?;
    stream.flush().await
}

/// Receives a datagram of any size. It holds no buffer while it waits, and can be cancelled.
pub async fn receive(socket: &UdpSocket) -> io::Result<(Vec<u8>, SocketAddr)> {
    loop {
        // A flood must not keep the thread from its other tasks.
        tokio::task::coop::consume_budget().await;
        socket.readable().await?;

        let mut buffer: Vec<u8> = Vec::with_capacity(usize::from(u16::MAX));
        match socket.try_recv_buf_from(&mut buffer) {
            Ok((length, sender)) => return Ok((buffer[..length].to_vec(), sender)),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}
