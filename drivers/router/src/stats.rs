//! What a router reports about its pools. Counters start at 0 with each process.

use std::{collections::BTreeMap, time::Duration};

use serde::{Deserialize, Serialize};

/// The upper bounds of the buckets of [`PoolStats::latency`].
const LATENCY_BOUNDS_MS: [u64; 12] = [1, 5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000];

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
    /// Release 0.4 cannot read statistics without it.
    pub latency: [u64; LATENCY_BOUNDS_MS.len() + 1],
    /// The same requests in ten buckets for each power of ten: bucket `n` ends at 10^((n + 3) / 10) ms, so the first at 2 ms.
    /// It ends with the last bucket in use. A router of release 0.4 reports none.
    #[serde(default)]
    pub fine_latency: Vec<u64>,
    pub latency_sum_us: u64,
    /// TCP connections that reached a backend.
    pub tcp_connections: u64,
    pub backends: BTreeMap<String, BackendStats>,
}

impl PoolStats {
    /// Counts a request by the time until its response started.
    pub fn count_latency(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.latency_sum_us += micros;
        self.latency[LATENCY_BOUNDS_MS.partition_point(|bound| bound * 1000 < micros)] += 1;

        let bucket = (10.0 * (micros as f64 / 1000.0).log10() - 3.0).ceil().max(0.0) as usize;
        if self.fine_latency.len() <= bucket {
            self.fine_latency.resize(bucket + 1, 0);
        }
        self.fine_latency[bucket] += 1;
    }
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_read_each_others_statistics() {
        let mut stats = PoolStats::default();
        stats.count_latency(Duration::from_millis(1100));

        let mut sent = serde_json::to_value(&stats).unwrap();
        assert_eq!(sent["latency"], serde_json::json!([0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0]));

        sent.as_object_mut().unwrap().remove("fine_latency");
        let read: PoolStats = serde_json::from_value(sent).unwrap();
        assert_eq!(read, PoolStats { fine_latency: Vec::new(), ..stats });
    }
}
