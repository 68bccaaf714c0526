//! Limits on the connections, memory and time that clients and backends can use.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Maximum size of a request's request line and headers.
pub(crate) const HEADER_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Maximum total number of client connections. It is lower if the process may not open two files for
    /// each. Each concurrent HTTP/2 request beyond a connection's first counts as one.
    pub connections: usize,
    /// Maximum connections from one IPv4 address or IPv6 /64. Loopback and trusted proxies are exempt: a
    /// proxy stands for many clients.
    pub connections_per_client: usize,
    /// Maximum number of idle HTTP/2 connections. Beyond it, the one idle longest is closed with GOAWAY,
    /// which fails no request.
    pub idle_http2_connections: usize,
    /// Time limit for the TLS handshake, and for a request's headers.
    pub header_time: Duration,
    /// Idle timeout between two requests of a connection, and between two pieces of a request's body.
    pub idle_time: Duration,
    /// Time limit until a backend's response starts, and between two pieces of it.
    pub response_time: Duration,
    /// How long a WebSocket or a TCP listener's connection may go without a byte in either direction.
    pub stream_idle_time: Duration,
    /// Time limit for draining the connections of a process that has been replaced.
    pub drain_time: Duration,
    /// Interval between checks of a staff session that is in use.
    pub recheck_interval: Duration,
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
            recheck_interval: Duration::from_secs(45),
        }
    }
}
