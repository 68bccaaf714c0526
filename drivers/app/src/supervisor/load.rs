//! Turns CPU time into a [`Load`] that changes seldom.

use std::time::Duration;

use scp_model::app::order::Load;

/// The time constant of the moving average, in seconds.
const SMOOTHING_S: f64 = 10.0;
/// Load thresholds, as fractions of the instance's CPUs. Each level is left slightly beyond where it is
/// entered (hysteresis).
const LOW_BELOW: f64 = 0.25;
const LOW_UNTIL: f64 = 0.30;
const HIGH_ABOVE: f64 = 0.70;
const HIGH_UNTIL: f64 = 0.60;

pub(super) struct Meter {
    average: f64,
    load: Load,
}

impl Meter {
    /// Starts the average at a load that causes no scaling.
    pub(super) fn new() -> Self {
        Self { average: 0.5, load: Load::Normal }
    }

    pub(super) fn load(&self) -> Load {
        self.load
    }

    /// Records that the instance used `cpu_time` on its `vcpus` during `elapsed`.
    pub(super) fn record(&mut self, cpu_time: Duration, elapsed: Duration, vcpus: u64) {
        let share = (cpu_time.as_secs_f64() / (elapsed.as_secs_f64() * vcpus.max(1) as f64)).min(1.0);
        self.average += (share - self.average) * (1.0 - (-elapsed.as_secs_f64() / SMOOTHING_S).exp());

        let low = if self.load == Load::Low { LOW_UNTIL } else { LOW_BELOW };
        let high = if self.load == Load::High { HIGH_UNTIL } else { HIGH_ABOVE };
        self.load = match self.average {
            average if average < low => Load::Low,
            average if average > high => Load::High,
            _ => Load::Normal,
        };
    }
}
