//! Entry point for the fuzz target `nbd`.

use crate::nbd::{
    Reply, Request,
    checksums::Checksums,
    client,
    exports::{self, Offer},
    map::{self, Selection},
    server,
};

/// Feeds `bytes` to each side of NBD, both directly and after a valid greeting.
pub async fn nbd(bytes: &[u8]) {
    let greeted = [b"NBDMAGICIHAVEOPT\0\x03", bytes].concat();
    let peer = |bytes| tokio::io::join(bytes, tokio::io::sink());
    drop(server::greet(&mut peer(bytes), "disk", 1 << 20).await);
    let offer =
        |name: &str| (name.len() < 5).then_some(Offer { export: (), size: 1 << 20, is_writable: true });
    drop(exports::negotiate(&mut peer(bytes), offer).await);
    if let Some(Ok(request)) = bytes.first_chunk().map(Request::from_bytes) {
        assert_eq!(Request::from_bytes(&request.to_bytes()).ok(), Some(request));
    }
    drop(Reply::read(&mut peer(bytes)).await);
    drop(map::read(&mut peer(bytes), 4096, 64).await);
    drop(client::open(&mut peer(&greeted[..]), "disk").await);
    drop(map::blocks(&mut peer(&greeted[..]), "disk", Selection::Data).await);
    if let Ok(mut checksums) = Checksums::open(peer(&greeted[..]), "disk").await {
        drop(checksums.next_unverified_region(0).await);
        drop(checksums.damage(0).await);
    }
}
