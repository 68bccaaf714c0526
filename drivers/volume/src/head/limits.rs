//! Limits the guest's requests and bytes. Each head is a process of its own, so the limits are those of one volume. Resyncs,
//! scrubs and snapshots do not pass here.

use std::{sync::Mutex, time::Duration};

use scp_host::lock;
use scp_model::volume::IoLimits;
use tokio::time::Instant;

/// A guest that was idle may use this much of its allowance without waiting.
const BURST: Duration = Duration::from_millis(100);

static THROTTLE: Mutex<Throttle> = Mutex::new(Throttle::new(IoLimits { iops: 0, mib_per_s: 0 }));

struct Throttle {
    limits: IoLimits,
    /// For requests and for bytes: the time at which the rate limit will have caught up with everything
    /// admitted so far.
    paid_at: [Option<Instant>; 2],
}

impl Throttle {
    const fn new(limits: IoLimits) -> Self {
        Self { limits, paid_at: [None; 2] }
    }

    /// When a request may start.
    fn admit(&mut self, now: Instant, bytes: u32) -> Instant {
        let costs = [(1.0, self.limits.iops), (f64::from(bytes) / f64::from(1 << 20), self.limits.mib_per_s)];
        let mut start = now;
        for (paid_at, (cost, limit)) in self.paid_at.iter_mut().zip(costs) {
            if limit == 0 {
                continue;
            }

            let before = paid_at.unwrap_or(now).max(now);
            start = start.max(now + (before - now).saturating_sub(BURST));
            *paid_at = Some(before + Duration::from_secs_f64(cost / f64::from(limit)));
        }

        start
    }
}

pub(super) fn set(limits: IoLimits) {
    let mut throttle = lock(&THROTTLE);
    if throttle.limits != limits {
        *throttle = Throttle::new(limits);
    }
}

/// Waits until a request of this size may start.
pub(super) async fn wait(bytes: u32) {
    let now = Instant::now();
    let start = lock(&THROTTLE).admit(now, bytes);
    if start > now {
        tokio::time::sleep_until(start).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stricter_limit_sets_the_rate() {
        // Each case ends with the number of requests that start in the first ten seconds.
        for (iops, mib_per_s, bytes, expected) in [
            (100, 0, 1 << 20, 1010),
            (0, 10, 1 << 20, 101),
            (100, 10, 4096, 1010),
            (100, 10, 1 << 20, 101),
            (0, 0, 1, 5000),
        ] {
            let (mut throttle, began) = (Throttle::new(IoLimits { iops, mib_per_s }), Instant::now());
            let starts = std::iter::successors(Some(began), |now| Some(throttle.admit(*now, bytes))).skip(1);
            let count =
                starts.take(5000).take_while(|start| *start - began < Duration::from_millis(9999)).count();
            assert_eq!(count, expected, "{iops} IOPS, {mib_per_s} MiB/s, {bytes} bytes");
        }
    }
}
