//! The retention of one item's backups, in a target or in a schedule's folder. Periods are in UTC, and a week begins on Monday.
//!
//! # Guarantees
//! - A period is dropped only when it is too old and enough later periods have a backup. A pause or a clock jump therefore
//!   counts as one period.
//! - The first backup of a period stays as long as the period, however many follow it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    str::FromStr,
};

use serde::{Deserialize, Serialize};
use time::OffsetDateTime;

use super::{DAY_MS, EPOCH_AFTER_MONDAY_MS, HOUR_MS, WEEK_MS};
use crate::{Text, Timestamp, backup::schedule::Every, texts};

const MONTH_MS: u64 = 31 * DAY_MS;
/// Longest retention: ten years of monthly backups.
pub const RETENTION_DAYS_MAX: u64 = 120 * 31;
/// Number of backups from the last two periods that are retained in addition to the first of each hour.
const RECENT_KEPT: usize = 24;

/// Number of past days, weeks and months for which backups are retained, not counting the current day, week or month.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRetention {
    pub days: u16,
    pub weeks: u16,
    pub months: u16,
}

/// The earliest and the latest time that a backup can be restored to.
pub type RestoreRange = (Timestamp, Timestamp);

struct Series<'a> {
    backups: &'a [RestoreRange],
    every_ms: u64,
    now: Timestamp,
}

impl Series<'_> {
    /// Groups the backups by hour, day, week or month, as numbered by `number`. Returns the backups' indexes for
    /// each period that is retained, newest period first.
    fn periods(&self, count: u16, length_ms: u64, number: fn(Timestamp) -> u64) -> Vec<Vec<usize>> {
        let mut periods = BTreeMap::<u64, Vec<usize>>::new();
        for (position, &(from, until)) in self.backups.iter().enumerate() {
            if until > self.now {
                continue;
            }
            for period in number(from)..=number(until) {
                periods.entry(period).or_default().push(position);
            }
        }

        let count = u64::from(count);
        let periods_expected = (count * length_ms).div_ceil(self.every_ms.max(length_ms));
        let mut retained = Vec::new();
        for ((period, positions), later_periods) in periods.into_iter().rev().zip(0u64..) {
            if later_periods <= periods_expected || period + count >= number(self.now) {
                retained.push(positions);
            }
        }
        retained
    }

    /// The backups that stay of the shortest kind of period: the first and the last of each, and every PITR range.
    fn in_detail(&self, count: u16, length: Every) -> BTreeSet<usize> {
        let Self { backups, now, .. } = *self;
        let range_end = |index: usize| {
            let (_, until) = backups[index];
            until
        };
        let is_pitr_range = |index: usize| {
            let (from, until) = backups[index];
            from < until
        };
        let number: fn(Timestamp) -> u64 = match length {
            Every::Hour => hour,
            Every::Day => day,
            Every::Week => week,
        };

        let mut kept: BTreeSet<usize> = (0..backups.len()).filter(|index| range_end(*index) > now).collect();
        let periods = self.periods(count.max(1), length.ms(), number);
        for period in &periods {
            kept.extend(period.first().into_iter().chain(period.last()));
            kept.extend(period.iter().filter(|index| is_pitr_range(**index)));
        }

        // The last two periods also keep the first backup of each hour, and their newest backups.
        let recent: BTreeSet<usize> = periods.iter().take(2).flatten().copied().collect();
        let mut hours = BTreeSet::new();
        for &index in &recent {
            let is_first_of_hour = hours.insert(hour(range_end(index)));
            if is_first_of_hour {
                kept.insert(index);
            }
        }
        kept.extend(recent.iter().rev().take(RECENT_KEPT));

        kept
    }
}

impl Every {
    /// Returns the indexes of the backups that a schedule retains. `times` is sorted, and `keep` counts the current period.
    pub fn retained(self, keep: u16, times: &[Timestamp], now: Timestamp) -> BTreeSet<usize> {
        let backups: Vec<RestoreRange> = times.iter().map(|at| (*at, *at)).collect();
        Series { backups: &backups, every_ms: self.ms(), now }.in_detail(keep.saturating_sub(1), self)
    }
}

fn hour(at: Timestamp) -> u64 {
    at.0 / HOUR_MS
}

fn day(at: Timestamp) -> u64 {
    at.0 / DAY_MS
}

fn week(at: Timestamp) -> u64 {
    at.plus_ms(EPOCH_AFTER_MONDAY_MS).0 / WEEK_MS
}

fn month(at: Timestamp) -> u64 {
    let date = OffsetDateTime::from_unix_timestamp_nanos(i128::from(at.0) * 1_000_000);
    date.map_or(0, |date| u64::from(date.year().unsigned_abs()) * 12 + u64::from(u8::from(date.month())))
}

impl BackupRetention {
    /// How far back the longest of the three retention periods reaches.
    pub fn span_ms(self) -> u64 {
        let Self { days, weeks, months } = self;
        (u64::from(days) * DAY_MS).max(u64::from(weeks) * WEEK_MS).max(u64::from(months) * MONTH_MS)
    }

    /// Whether this policy retains every backup that `other` retains.
    pub fn includes(self, other: Self) -> bool {
        self.days >= other.days && self.weeks >= other.weeks && self.months >= other.months
    }

    /// Returns the indexes of the backups to retain. `backups` is sorted by the end of the restore range.
    ///
    /// A day keeps its first and its last backup, and every PITR range. A week and a month keep their first
    /// backup.
    pub fn retained(self, backups: &[RestoreRange], every_ms: u64, now: Timestamp) -> BTreeSet<usize> {
        let series = Series { backups, every_ms, now };
        let mut kept = series.in_detail(self.days, Every::Day);

        if self.weeks > 0 {
            kept.extend(series.periods(self.weeks, WEEK_MS, week).iter().map(|period| period[0]));
        }
        if self.months > 0 {
            kept.extend(series.periods(self.months, MONTH_MS, month).iter().map(|period| period[0]));
        }

        kept
    }
}

impl FromStr for BackupRetention {
    type Err = Text;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let malformed = texts::write_days_weeks_months_each;

        let mut retention = Self { days: 0, weeks: 0, months: 0 };
        for part in text.split(',').map(str::trim) {
            let unit_start = part.find(|c: char| !c.is_ascii_digit()).ok_or_else(malformed)?;
            let (number, unit) = part.split_at(unit_start);
            let (field, scale) = match unit.trim().to_ascii_lowercase().as_str() {
                "d" | "days" => (&mut retention.days, 1),
                "w" | "weeks" => (&mut retention.weeks, 1),
                "m" | "months" => (&mut retention.months, 1),
                "y" | "years" => (&mut retention.months, 12),
                _ => return Err(malformed()),
            };

            let count = number.parse::<u16>().ok().and_then(|count| count.checked_mul(scale));
            let count = count.ok_or_else(malformed)?;
            let is_repeated = *field != 0;
            if count == 0 || is_repeated {
                return Err(malformed());
            }
            *field = count;
        }
        Ok(retention)
    }
}

/// This format must stay stable, because two-person approvals store the text and are matched to commands by it.
impl fmt::Display for BackupRetention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = [(self.days, 'd'), (self.weeks, 'w'), (self.months, 'm')]
            .into_iter()
            .filter(|(count, _)| *count > 0);
        f.write_str(&parts.map(|(count, unit)| format!("{count}{unit}")).collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2024-01-01, a Monday.
    const START: u64 = 19_723 * DAY_MS;

    fn night(day: u64) -> Timestamp {
        Timestamp(START + day * DAY_MS + 2 * HOUR_MS)
    }

    /// Makes a backup at each of `times`, applies the retention after each, and returns those that remain.
    fn left(keep: &str, every_ms: u64, times: impl Iterator<Item = Timestamp>) -> Vec<Timestamp> {
        let (retention, mut backups) = (keep.parse::<BackupRetention>().unwrap(), Vec::<RestoreRange>::new());
        for now in times {
            backups.push((now, now));
            backups.sort();
            backups = retention.retained(&backups, every_ms, now).into_iter().map(|it| backups[it]).collect();
        }
        backups.into_iter().map(|it| it.1).collect()
    }

    #[test]
    fn days_weeks_and_months_each_reach_back_as_far_as_they_promise() {
        let kept = left("3d,2w,2m", DAY_MS, (0..=100).map(night));
        assert_eq!(kept, [31, 60, 84, 91, 97, 98, 99, 100].map(night));
        assert_eq!(left("14d", WEEK_MS, (0..=10).map(|it| night(7 * it))), [56, 63, 70].map(night));
    }

    #[test]
    fn a_pause_or_a_clock_jump_counts_as_one_day() {
        assert_eq!(left("3d", DAY_MS, [1, 2, 3, 43].into_iter().map(night)), [1, 2, 3, 43].map(night));
        assert_eq!(
            left("3d", DAY_MS, [1, 2, 3, 900, 4].into_iter().map(night)),
            [1, 2, 3, 4, 900].map(night)
        );
    }

    #[test]
    fn a_burst_of_runs_displaces_no_nightly_backup_and_stays_bounded() {
        let burst = (1..500).map(|it| night(3).plus_ms(it * 1000));
        let kept = left("3d", DAY_MS, (0..=3).map(night).chain(burst));
        assert!(kept.starts_with(&[0, 1, 2, 3].map(night)));
        assert_eq!(kept.len(), 4 + RECENT_KEPT);
    }

    #[test]
    fn a_chain_counts_for_every_day_that_it_covers() {
        let chains = [0, 7, 14, 21].map(|it| (night(it), night(it + 7)));
        let kept = "10d".parse::<BackupRetention>().unwrap().retained(&chains, DAY_MS, night(28));
        assert_eq!(kept, BTreeSet::from([2, 3]));
    }

    #[test]
    fn a_schedule_keeps_its_number_of_periods_also_across_a_pause() {
        for every in [Every::Hour, Every::Day, Every::Week] {
            let times = [0, 1, 2, 3, 50].map(|turn| night(0).plus_ms(turn * every.ms()));
            assert_eq!(every.retained(3, &times, times[4]), BTreeSet::from([2, 3, 4]), "{every:?}");
            assert_eq!(every.retained(1, &times, times[4]), BTreeSet::from([3, 4]), "{every:?}");
        }
    }

    #[test]
    fn a_requested_backup_displaces_no_scheduled_one() {
        let times = [night(0), night(0).plus_ms(HOUR_MS), night(0).plus_ms(2 * HOUR_MS), night(1), night(2)];
        assert_eq!(Every::Day.retained(3, &times, night(2)), BTreeSet::from([0, 2, 3, 4]));
    }

    #[test]
    fn a_retention_needs_its_units() {
        assert_eq!("1y, 14D".parse::<BackupRetention>().unwrap().to_string(), "14d,12m");
        for text in ["", "30", "0d", "d", "24h", "7d,8d", "99999d"] {
            assert!(text.parse::<BackupRetention>().is_err(), "{text}");
        }
    }
}
