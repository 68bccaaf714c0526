//! Federation links: connections between nodes of two cities that have a treaty.
//!
//! Each side presents a node certificate of its own city. The code that holds the treaties checks whether the other city is a
//! partner, against the CA that a treaty names ([`CityLink::is_of`]); until then nothing is read. A link carries byte streams,
//! which either side may open, and has no access to any lane.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::{Result, ensure};
use rustls::pki_types::CertificateDer;
use scp_model::{NodeId, Timestamp};
use tokio::time::timeout;

use crate::{
    certificate,
    mesh::{Mesh, Shared, peer_chain},
    peer::CloseCode,
    serve, tls,
    transport::Duplex,
};

/// Connect timeout. Another country is some 100 ms away; a node that does not respond within this time is
/// unreachable.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(4);

/// Why there is no connection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConnectError {
    #[error("{address} cannot be reached: {why}")]
    Unreachable { address: SocketAddr, why: String },
    #[error("what answers at {address} is not a node of this city: {why}")]
    ForeignCity { address: SocketAddr, why: String },
}

/// Checks that the chain starts with a node certificate that is valid now, and was issued by this CA or a
/// successor of it.
fn check_city(chain: &[CertificateDer<'static>], authority: &[u8], now: Timestamp) -> Result<NodeId> {
    ensure!(!chain.is_empty(), "it showed no certificate");

    let facts = certificate::chained_to(chain, authority)?;
    ensure!(facts.is_valid_at(now), "its certificate is out of its time");
    Ok(facts.node())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Vouching {
    Directly,
    ThroughSuccessor,
}

/// A connection to a node of another city. Clones share it, and it ends with the last clone.
#[derive(Clone)]
pub struct CityLink {
    connection: quinn::Connection,
    chain: Arc<[CertificateDer<'static>]>,
}

impl CityLink {
    fn new(connection: quinn::Connection) -> Self {
        let chain = peer_chain(&connection).unwrap_or_default().into();
        Self { connection, chain }
    }

    /// Returns the peer's node id if its certificate chains to this CA (PEM) and is valid now; otherwise the
    /// reason why not.
    pub fn is_of(&self, authority_pem: &str, now: Timestamp) -> Result<NodeId> {
        let authority = certificate::from_pem(authority_pem)?;
        check_city(&self.chain, &authority, now)
    }

    /// Whether the peer's certificate was issued by this CA (PEM), by a successor of it, or by neither.
    pub fn relation_to(&self, authority_pem: &str) -> Option<Vouching> {
        let authority = certificate::from_pem(authority_pem).ok()?;
        certificate::chained_to(&self.chain, &authority).ok()?;
        let is_direct = certificate::issued_by(self.chain.first()?, &authority).is_ok();
        Some(if is_direct { Vouching::Directly } else { Vouching::ThroughSuccessor })
    }

    pub fn remote_address(&self) -> SocketAddr {
        self.connection.remote_address()
    }

    pub fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    /// Opens a bidirectional stream to the other city.
    pub async fn open(&self) -> Result<Duplex, quinn::ConnectionError> {
        let streams = self.connection.open_bi().await?;
        Ok(serve::duplex(streams, Arc::new(self.clone())))
    }

    /// The next stream that the other city opens; `None` when the link has ended.
    pub async fn accept(&self) -> Option<Duplex> {
        let streams = self.connection.accept_bi().await.ok()?;
        Some(serve::duplex(streams, Arc::new(self.clone())))
    }

    /// Ends the link for both sides, with a message for the other one.
    pub fn close(&self, why: &str) {
        self.connection.close(CloseCode::Goodbye.number().into(), why.as_bytes());
    }

    /// Waits until the link has ended, and returns the reason.
    pub async fn closed(&self) -> String {
        close_message(&self.connection.closed().await)
    }
}

/// The peer's reason for closing the connection, or else the error itself.
fn close_message(error: &quinn::ConnectionError) -> String {
    match error {
        quinn::ConnectionError::ApplicationClosed(close) => {
            String::from_utf8_lossy(&close.reason).into_owned()
        }
        other => other.to_string(),
    }
}

impl Mesh {
    /// Connects to the node at `address` of another city, whose authority's certificate (PEM) is given.
    pub async fn connect_to_city(
        &self,
        address: SocketAddr,
        authority_pem: &str,
    ) -> Result<CityLink, ConnectError> {
        let shared = &self.shared;
        let unreachable = |why: String| ConnectError::Unreachable { address, why };
        let connecting = shared.endpoint.connect_with(shared.config_for_cities(), address, tls::ANY_NODE);
        let connecting = connecting.map_err(|error| unreachable(error.to_string()))?;
        let connection = match timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(connected) => connected.map_err(|error| unreachable(close_message(&error)))?,
            Err(_) => return Err(unreachable("no answer".into())),
        };

        let link = CityLink::new(connection);
        match link.is_of(authority_pem, shared.ports.clock.now()) {
            Ok(_) => Ok(link),
            Err(error) => {
                link.close("another city was expected here");
                Err(ConnectError::ForeignCity { address, why: error.to_string() })
            }
        }
    }
}

/// Serves a node that claims to belong to another city.
pub(crate) async fn serve(shared: &Arc<Shared>, connection: quinn::Connection) {
    let link = CityLink::new(connection);
    shared.ports.service.city(link.clone()).await;
    link.close("the link is over");
}
