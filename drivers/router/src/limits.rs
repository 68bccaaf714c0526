//! Bounds on what clients and backends can make the router hold.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The request line and all headers of a request.
pub(crate) const HEADER_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Client connections in all. Fewer if the process may not open two files for each. Each concurrent HTTP/2 request
    /// beyond a connection's first counts as one.
    pub connections: usize,
    /// From one IPv4 address or IPv6 /64. Loopback and trusted proxies are exempt: a proxy stands for many clients.
    pub connections_per_client: usize,
    /// Beyond so many, the one that has been idle longest is closed with GOAWAY, which fails no request.
    pub idle_http2_connections: usize,
    /// For the TLS handshake, and for a request's headers.
    pub header_time: Duration,
    /// Between two requests of a connection, and between two pieces of a request's body.
    pub idle_time: Duration,
    /// Until a backend's response starts, and between two pieces of it.
    pub response_time: Duration,
    /// Without a byte in either direction of a WebSocket or a TCP listener's connection.
    pub stream_idle_time: Duration,
    /// For the connections of a process that has been replaced.
    pub drain_time: Duration,
    /// Between two checks of a staff session that is in use.
    #[serde(default = "default_recheck_interval")]
    pub recheck_interval: Duration,
}

/// An `scpd` of release 0.3 can start this program during an upgrade.
fn default_recheck_interval() -> Duration {
    Duration::from_secs(45)
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connections: 30_000,
            connections_per_client: 2_000,
            idle_http2_connections: 750,
            header_time: Duration::from_secs(10),
            idle_time: Duration::from_secs(75),
            response_time: Duration::from_secs(300),
            stream_idle_time: Duration::from_secs(3_600),
            drain_time: Duration::from_secs(600),
            recheck_interval: default_recheck_interval(),
        }
    }
}
