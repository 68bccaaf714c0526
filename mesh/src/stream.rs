//! Mutual TLS over TCP between members, for processes that outlive `scpd` and its mesh. Both sides are checked as in the mesh,
//! against the list of members that `scpd` keeps in the identity directory.

use std::{io, sync::Arc};

use rustls::pki_types::{CertificateDer, ServerName};
use scp_model::{NodeId, Timestamp};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use crate::{
    Identity, Members,
    tls::{self, Outsider, Standing},
};

/// The protocol for connections to nodes that store volumes.
const ALPN_VOLUME: &[u8] = b"scp-volume/1";

fn refused(why: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why.to_string())
}

/// Establishes TLS on a connection to a given node.
pub async fn connect(
    identity: &Identity,
    node: NodeId,
    stream: TcpStream,
) -> io::Result<client::TlsStream<TcpStream>> {
    stream.set_nodelay(true)?;
    connect_over(identity, None, node, stream).await
}

/// Like `connect`, over any stream.
pub async fn connect_over<S: AsyncRead + AsyncWrite + Unpin>(
    identity: &Identity,
    members: Option<&Members>,
    node: NodeId,
    stream: S,
) -> io::Result<client::TlsStream<S>> {
    let config =
        tls::dialer(identity.chain(), identity.key.to_tls(), ALPN_VOLUME).map_err(io::Error::other)?;
    let name = ServerName::try_from(tls::server_name(node)).map_err(io::Error::other)?;
    let stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
    let (_, connection) = stream.get_ref();
    judge(identity, members, connection.peer_certificates().unwrap_or_default()).map_err(refused)?;
    Ok(stream)
}

/// Accepts a member's connection, and returns the member's identity.
pub async fn accept(
    identity: &Identity,
    stream: TcpStream,
) -> io::Result<(NodeId, server::TlsStream<TcpStream>)> {
    stream.set_nodelay(true)?;
    accept_over(identity, None, stream).await
}

/// Like `accept`, over any stream.
pub async fn accept_over<S: AsyncRead + AsyncWrite + Unpin>(
    identity: &Identity,
    members: Option<&Members>,
    stream: S,
) -> io::Result<(NodeId, server::TlsStream<S>)> {
    let config =
        tls::acceptor(identity.chain(), identity.key.to_tls(), &[ALPN_VOLUME]).map_err(io::Error::other)?;
    let stream = TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
    let (_, connection) = stream.get_ref();
    let node =
        judge(identity, members, connection.peer_certificates().unwrap_or_default()).map_err(refused)?;
    Ok((node, stream))
}

fn judge(
    identity: &Identity,
    members: Option<&Members>,
    chain: &[CertificateDer<'_>],
) -> Result<NodeId, Outsider> {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    let now = Timestamp(u64::try_from(now.as_millis()).unwrap_or(u64::MAX));
    match tls::judge(chain, identity.authority_der(), members, now)? {
        (facts, Standing::Full) => Ok(facts.node()),
        (facts, Standing::RenewOnly) => Err(Outsider::Expired(facts.node())),
    }
}
