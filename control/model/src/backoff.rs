//! Exponential backoff. Callers add their own jitter, because the pure crates have no randomness.

use std::time::Duration;

/// Pauses that double from `first` up to `longest`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    pub first: Duration,
    pub longest: Duration,
}

impl Backoff {
    pub const fn from_millis(first: u64, longest: u64) -> Self {
        Self { first: Duration::from_millis(first), longest: Duration::from_millis(longest) }
    }

    /// The pause after a failure that follows `earlier_failures` others in a row.
    pub fn pause(self, earlier_failures: u32) -> Duration {
        self.first.saturating_mul(2_u32.saturating_pow(earlier_failures)).min(self.longest)
    }

    pub fn pause_ms(self, earlier_failures: u32) -> u64 {
        u64::try_from(self.pause(earlier_failures).as_millis()).unwrap_or(u64::MAX)
    }

    /// The pause to use after a pause of `previous`.
    pub fn after(self, previous: Option<Duration>) -> Duration {
        previous.map_or(self.first, |pause| pause.saturating_mul(2)).min(self.longest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_never_overflow() {
        let backoff = Backoff::from_millis(50, 300);
        assert_eq!([0, 1, 2, 3, 64, u32::MAX].map(|it| backoff.pause_ms(it)), [50, 100, 200, 300, 300, 300]);
        let previous = [None, Some(backoff.pause(1)), Some(Duration::MAX)];
        assert_eq!(previous.map(|it| backoff.after(it).as_millis()), [50, 200, 300]);
    }
}
