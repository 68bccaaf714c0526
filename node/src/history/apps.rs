//! Samples applications: the requests that this node's router has served, wherever the instances are, and the sandboxes
//! that run here.

use std::collections::BTreeMap;

use scp_app::SandboxUsage;
use scp_backend::history::{LATENCY_BUCKETS, Object, Reading};
use scp_model::{NodeId, ResourceId, Unit, site::routing::pool_name};
use scp_router::PoolStats;
use scp_state::State;
use tokio::time::{Instant, timeout};

use super::sources::{ANSWERS_WITHIN, Sample};
use crate::workloads::apps::Applications;

pub(super) async fn read(apps: &Applications, state: &State, me: NodeId) -> Vec<Sample> {
    let pools = timeout(ANSWERS_WITHIN, apps.pool_stats()).await.unwrap_or_default();
    let read_at = Instant::now();
    let mut sandboxes: BTreeMap<ResourceId, Vec<SandboxUsage>> = BTreeMap::new();
    for usage in sandboxes_on(apps, state, me) {
        sandboxes.entry(usage.app).or_default().push(usage);
    }

    let mut samples = Vec::new();
    for app in state.apps() {
        let id = app.resource.id;
        let pool = pools.get(&pool_name(app.resource.key()));
        let sandboxes = sandboxes.remove(&id).unwrap_or_default();
        if pool.is_some() || !sandboxes.is_empty() {
            let reading = [&requests(pool)[..], &resources(&sandboxes)[..]].concat();
            samples.push((Object::App(id), (read_at, reading)));
        }
        samples.extend(pool.map(|pool| (Object::Latency(id), (read_at, histogram(pool)))));
    }
    samples
}

/// The files are in memory, so reading them does not block.
pub(super) fn sandboxes_on(apps: &Applications, state: &State, me: NodeId) -> Vec<SandboxUsage> {
    let mut sandboxes = Vec::new();
    for unit in state.units_on(me) {
        if let Unit::Instance(key) = unit {
            sandboxes.extend(apps.usage(key));
        }
    }
    sandboxes
}

pub(super) fn memory_percent(usage: &SandboxUsage) -> u64 {
    100 * usage.memory_bytes / (usage.memory_limit_mib.max(1) << 20)
}

fn requests(pool: Option<&PoolStats>) -> [Option<f64>; 3] {
    let Some(pool) = pool else { return [None; 3] };
    let requests = pool.requests.iter().sum::<u64>();
    let [.., errors] = pool.requests;
    [requests as f64, errors as f64, pool.latency_sum_us as f64 / 1e6].map(Some)
}

/// The plotted memory is that of the sandbox nearest to its limit, because each has its own.
fn resources(sandboxes: &[SandboxUsage]) -> [Option<f64>; 5] {
    let Some(fullest) = sandboxes.iter().max_by_key(|usage| memory_percent(usage)) else { return [None; 5] };
    let cpus_busy = sandboxes.iter().map(|usage| usage.cpus_busy).sum::<f64>();
    let vcpus = sandboxes.iter().map(|usage| usage.vcpus).sum::<u64>();
    let memory_sum = sandboxes.iter().map(|usage| usage.memory_bytes).sum::<u64>();
    let limit = fullest.memory_limit_mib << 20;
    [cpus_busy, vcpus as f64, fullest.memory_bytes as f64, limit as f64, memory_sum as f64].map(Some)
}

/// The router's buckets, with its slowest ones merged into the last.
fn histogram(pool: &PoolStats) -> Reading {
    let mut counts = [0_u64; LATENCY_BUCKETS];
    for (bucket, count) in pool.fine_latency.iter().enumerate() {
        counts[bucket.min(LATENCY_BUCKETS - 1)] += count;
    }
    counts.into_iter().map(|count| Some(count as f64)).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use scp_backend::history::{Row, measures, merge};
    use scp_client::v1::HistoryKind;

    use super::*;

    /// The p50 and the p95 of requests with these times, all in milliseconds.
    fn percentiles(times_ms: &[u64]) -> [f32; 2] {
        let mut pool = PoolStats::default();
        for ms in times_ms {
            pool.count_latency(Duration::from_millis(*ms));
        }

        let row: Row = histogram(&pool).into_iter().map(|count| count.map(|count| count as f32)).collect();
        let series = merge(HistoryKind::Latency, &[vec![row]], 1);
        [&series[0], &series[1]].map(|series| 1000.0 * series.values[0].unwrap())
    }

    #[test]
    fn readings_have_the_columns_of_the_history() {
        assert_eq!(histogram(&PoolStats::default()).len(), measures(HistoryKind::Latency).len());
        assert_eq!(requests(None).len() + resources(&[]).len(), measures(HistoryKind::App).len());
    }

    #[test]
    fn a_percentile_is_within_13_percent_of_the_true_time() {
        for ms in (2..1100).chain((1100..39_000).step_by(50)) {
            for shown in percentiles(&[ms; 20]) {
                assert!((shown / ms as f32 - 1.0).abs() <= 0.13, "{shown} for {ms} ms");
            }
        }

        assert_eq!(percentiles(&[1010, 1020, 1100]).map(f32::round), [1122.0, 1122.0]);
        assert_eq!(percentiles(&[0, 0, 3_600_000]).map(f32::round), [2.0, 35_481.0]);
    }
}
