//! What a router reports about its pools. Counters start at 0 with each process.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The upper bounds of the latency histogram's buckets.
pub const LATENCY_BOUNDS_MS: [u64; 12] = [1, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stats {
    /// Open client connections.
    pub connections: usize,
    /// Connections that were closed because of a limit on their number.
    pub refused_connections: u64,
    pub pools: BTreeMap<String, PoolStats>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolStats {
    /// HTTP requests by status class, from 1xx to 5xx. One that its client abandoned counts as 4xx.
    pub requests: [u64; 5],
    /// Requests by the time until the response started: for each of [`LATENCY_BOUNDS_MS`], then the slower ones. Not cumulative.
    pub latency: [u64; LATENCY_BOUNDS_MS.len() + 1],
    pub latency_sum_us: u64,
    /// TCP connections that reached a backend.
    pub tcp_connections: u64,
    pub backends: BTreeMap<String, BackendStats>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackendStats {
    pub health: Health,
    /// Number of requests, WebSockets and TCP connections of this router's clients that are in progress.
    pub active: usize,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Health {
    /// The backend has not been checked yet, and gets requests.
    #[default]
    Unknown,
    Healthy,
    Unhealthy,
}
