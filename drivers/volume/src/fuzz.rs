//! Entry points for `tools/fuzz`. Each returns whether it has accepted its input.

use tokio::io::{AsyncRead, AsyncWrite};

use crate::nbd::{
    Reply, Request,
    checksums::Checksums,
    client,
    exports::{self, Offer},
    map::{self, Selection},
    server,
};

fn peer(bytes: &[u8]) -> impl AsyncRead + AsyncWrite + Unpin + Send {
    tokio::io::join(bytes, tokio::io::sink())
}

/// Feeds `bytes` to the NBD servers, as a client's handshake and as its request.
pub async fn nbd_client(bytes: &[u8]) -> bool {
    let offer =
        |name: &str| (name.len() < 5).then_some(Offer { export: (), size: 1 << 20, is_writable: true });
    let is_greeted = server::greet(&mut peer(bytes), "disk", 1 << 20).await.is_ok();
    let is_negotiated = exports::negotiate(&mut peer(bytes), offer).await.is_ok();

    let request = bytes.first_chunk().and_then(|request| Request::from_bytes(request).ok());
    if let Some(request) = request {
        assert_eq!(Request::from_bytes(&request.to_bytes()).ok(), Some(request));
    }
    is_greeted || is_negotiated || request.is_some()
}

/// Feeds `bytes` to the NBD clients, as a server's reply, and as what follows its greeting.
pub async fn nbd_server(bytes: &[u8]) -> bool {
    let greeted = [b"NBDMAGICIHAVEOPT\0\x03", bytes].concat();
    let accepted = [
        Reply::read(&mut peer(bytes)).await.is_ok(),
        map::read(&mut peer(bytes), 4096, 64).await.is_ok(),
        client::open(&mut peer(&greeted), "disk").await.is_ok(),
        map::blocks(&mut peer(&greeted), "disk", Selection::Data).await.is_ok(),
    ];

    let Ok(mut checksums) = Checksums::open(peer(&greeted), "disk").await else {
        return accepted.contains(&true);
    };
    drop(checksums.next_unverified_region(0).await);
    drop(checksums.damage(0).await);
    true
}
