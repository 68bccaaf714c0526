//! Clock faults: any number of clocks are off by seconds, or one clock is off by days.

use std::sync::atomic::Ordering;

use scp_chronicle::Fault as Seen;

use super::{End, Faulter, strike};
use crate::city::SimulatedCity;

const HOUR_MS: i64 = 3_600_000;

impl Faulter {
    /// Makes a host's clock jump, and drift from then on.
    pub(super) fn bad_clock(&mut self, city: &SimulatedCity, at: usize) {
        let offset_ms = self.rng.between(0, 20_000) as i64 - 10_000;
        let drift_ppm = self.rng.between(0, 2_000) as i64 - 1_000;
        let (host, text) =
            (&city.hosts[at], format!("its clock jumps by {offset_ms} ms and drifts {drift_ppm} ppm"));
        strike(city, host.name.as_str(), text, [(at, Seen::Clock, None)]);
        host.time.offset_ms.store(offset_ms, Ordering::Relaxed);
        host.time.set_drift(drift_ppm);
    }

    /// Makes a host's clock wrong by days. Only one clock is that wrong at a time, so that the majority stays correct.
    pub(super) fn wrong_clock(&mut self, city: &SimulatedCity, at: usize) {
        let is_wrong = |offset_ms: i64| offset_ms.abs() >= HOUR_MS;
        if city.hosts.iter().any(|host| is_wrong(host.time.offset_ms.load(Ordering::Relaxed))) {
            return;
        }

        let days = self.rng.between(1, 400) as i64 * if self.rng.chance(700) { 1 } else { -1 };
        let host = &city.hosts[at];
        let text = format!("its clock is {days} days off");
        strike(city, host.name.as_str(), text, [(at, Seen::Clock, None)]);
        host.time.offset_ms.store(days * 24 * HOUR_MS, Ordering::Relaxed);
        self.ends.push((city.now_us() + self.rng.between(1_000, 60_000) * 1000, End::RightClock(at)));
    }

    pub(super) fn right_clock(city: &SimulatedCity, at: usize) {
        super::over(city, at..at + 1, &[Seen::Clock]);
        city.say(&city.hosts[at].name.to_string(), "its clock is put right");
        city.hosts[at].time.offset_ms.store(0, Ordering::Relaxed);
    }
}
