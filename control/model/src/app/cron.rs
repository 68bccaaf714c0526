//! Schedules of cron jobs: the five fields of crontab(5), in UTC or, after `CRON_TZ=ZONE`, in that time zone.
//!
//! The state stores only the zone's name. The leader looks up its offsets, and proposes each run with a time in UTC, so
//! servers with different time zone data reach the same state.

use std::{ops::RangeInclusive, str::FromStr};

use crate::{Text, Timestamp, texts};

pub const MINUTE_MS: u64 = 60_000;
const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];
/// The length of each month in a leap year.
const DAYS_MAX: [u32; 12] = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];

const ZONE_PREFIX: &str = "CRON_TZ=";
const ALL_HOURS: u64 = (1 << 24) - 1;

/// Splits a schedule into the name of its time zone and its fields.
pub fn split_zone(schedule: &str) -> (Option<&str>, &str) {
    if let Some(rest) = schedule.trim_start().strip_prefix(ZONE_PREFIX)
        && let Some((zone, fields)) = rest.split_once(char::is_whitespace)
    {
        return (Some(zone), fields);
    }
    (None, schedule)
}

/// Prefixes a schedule with its time zone, if one is given.
pub fn in_zone(schedule: &str, zone: Option<&str>) -> String {
    let Some(zone) = zone else { return schedule.to_owned() };
    let (_, fields) = split_zone(schedule);
    format!("{ZONE_PREFIX}{zone} {fields}")
}

/// Whether a valid schedule has only days that do not exist, such as 30 February.
pub fn never_runs(schedule: &str) -> bool {
    let Ok(schedule) = split_zone(schedule).1.parse::<Schedule>() else { return false };
    let first_day = schedule.days.trailing_zeros();
    let has_day = |month: usize| schedule.months >> month & 1 == 1 && first_day <= DAYS_MAX[month - 1];

    // Every date falls on every weekday in some year.
    !schedule.is_either_day && !(1..=12).any(has_day)
}

/// A time zone's offsets from UTC around its latest change. The default is UTC.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Offsets {
    pub changed_at: Timestamp,
    pub before_s: i32,
    pub after_s: i32,
}

impl Offsets {
    /// Converts a UTC minute to local time. Both count minutes since 1970.
    fn local(self, minute: u64) -> u64 {
        let offset_s = if minute < self.changed_at.0 / MINUTE_MS { self.before_s } else { self.after_s };
        minute.saturating_add_signed(i64::from(offset_s / 60))
    }

    /// The highest local time reached before this UTC minute. Just after the clocks were set back, it is
    /// later than the current local time.
    fn reached_before(self, minute: u64) -> u64 {
        let change = minute.min(self.changed_at.0 / MINUTE_MS);
        self.local(minute.saturating_sub(1)).max(self.local(change.saturating_sub(1)))
    }
}

/// A cron schedule. Each field is a bit set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Schedule {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// Whether both the day of the month and the day of the week are restricted. As in crontab(5), a day then
    /// needs to match only one of them.
    is_either_day: bool,
}

impl FromStr for Schedule {
    type Err = Text;

    fn from_str(text: &str) -> Result<Self, Text> {
        let text = text.trim().to_ascii_lowercase();
        let expanded = match text.as_str() {
            "@hourly" => "0 * * * *",
            "@daily" | "@midnight" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" | "@annually" => "0 0 1 1 *",
            fields => fields,
        };

        let [minute, hour, day, month, weekday] = expanded.split_whitespace().collect::<Vec<_>>()[..] else {
            return Err(texts::not_schedule_write_minute_hour(&format!("{text:?}")));
        };

        let weekdays = parse_field(weekday, "weekday", 0..=7, &WEEKDAYS)?;
        Ok(Self {
            minutes: parse_field(minute, "minute", 0..=59, &[])?,
            hours: parse_field(hour, "hour", 0..=23, &[])?,
            days: parse_field(day, "day", 1..=31, &[])?,
            months: parse_field(month, "month", 1..=12, &MONTHS)?,
            // Cron accepts both 0 and 7 for Sunday, so copy bit 7 to bit 0.
            weekdays: weekdays | weekdays >> 7,
            is_either_day: !day.starts_with('*') && !weekday.starts_with('*'),
        })
    }
}

/// Parses one field into a bit set. `names` stand for the numbers from the start of `range`.
fn parse_field(text: &str, what: &str, range: RangeInclusive<u8>, names: &[&str]) -> Result<u64, Text> {
    let least = *range.start();
    let most = *range.end();
    let wrong = || texts::no_valid_use_numbers_from(&format!("{text:?}"), &what, &least, &most);
    let number = |word: &str| {
        let named = (least..).zip(names).find(|(_, name)| **name == word).map(|(number, _)| number);
        named.or_else(|| word.parse().ok()).filter(|number| range.contains(number)).ok_or_else(wrong)
    };

    let mut bits = 0;
    for part in text.split(',') {
        let (span, step) = match part.split_once('/') {
            Some((span, step)) => (span, Some(step)),
            None => (part, None),
        };
        let (first, last) = match span.split_once('-') {
            _ if span == "*" => (least, most),
            Some((first, last)) => (number(first)?, number(last)?),
            None if step.is_some() => (number(span)?, most),
            None => (number(span)?, number(span)?),
        };

        let step: usize = step.map_or(Ok(1), str::parse).map_err(|_| wrong())?;
        if step == 0 || first > last {
            return Err(wrong());
        }
        for value in (first..=last).step_by(step) {
            bits |= 1 << value;
        }
    }
    Ok(bits)
}

impl Schedule {
    /// The start of the last minute after `after`, and up to `now`, in which the job is due. Tests each
    /// minute in turn.
    pub fn last_due(&self, after: Timestamp, now: Timestamp) -> Option<Timestamp> {
        self.last_due_in(Offsets::default(), after, now)
    }

    /// Like `last_due`, in a time zone. If a clock change skips the job's local time, the job is due at the
    /// change; if it repeats that time, the job is due only once. A job that runs every hour keeps its
    /// interval instead.
    pub fn last_due_in(&self, zone: Offsets, after: Timestamp, now: Timestamp) -> Option<Timestamp> {
        let is_due = |minute: &u64| {
            let local = zone.local(*minute);
            let first = if self.hours == ALL_HOURS { local } else { zone.reached_before(*minute) + 1 };
            (first..=local).any(|minute| self.matches(Timestamp(minute * MINUTE_MS)))
        };
        let minutes = after.0 / MINUTE_MS + 1..=now.0 / MINUTE_MS;
        minutes.rev().find(is_due).map(|minute| Timestamp(minute * MINUTE_MS))
    }

    fn matches(&self, at: Timestamp) -> bool {
        let seconds = i64::try_from(at.0 / 1000).unwrap_or(i64::MAX);
        let Ok(at) = time::OffsetDateTime::from_unix_timestamp(seconds) else { return false };

        let has_bit = |bits: u64, value: u8| bits >> value & 1 == 1;
        let day = has_bit(self.days, at.day());
        let weekday = has_bit(self.weekdays, at.weekday().number_days_from_sunday());
        let is_day = if self.is_either_day { day || weekday } else { day && weekday };
        has_bit(self.minutes, at.minute())
            && has_bit(self.hours, at.hour())
            && has_bit(self.months, at.month().into())
            && is_day
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Thursday, 1 January 1970, is day 0.
    fn at(day: u64, hour: u64, minute: u64) -> Timestamp {
        Timestamp(((day * 24 + hour) * 60 + minute) * MINUTE_MS)
    }

    #[test]
    fn a_schedule_is_due_as_crontab_has_it() {
        for (text, last) in [
            ("* * * * *", Some(at(9, 12, 7))),
            ("*/15 * * * *", Some(at(9, 12, 0))),
            ("30 2 * * *", Some(at(9, 2, 30))),
            (" @Daily ", Some(at(9, 0, 0))),
            ("0 8-10,22 * * mon-fri", Some(at(8, 22, 0))),
            ("0 0 * * 7", Some(at(3, 0, 0))),
            ("0 0 7 * sun", Some(at(6, 0, 0))),
            ("0 0 1 feb *", None),
        ] {
            assert_eq!(text.parse::<Schedule>().unwrap().last_due(at(0, 0, 0), at(9, 12, 7)), last, "{text}");
        }

        let every_minute: Schedule = "* * * * *".parse().unwrap();
        assert_eq!(every_minute.last_due(at(1, 0, 0), at(1, 0, 0).plus_ms(59_999)), None);
    }

    #[test]
    fn a_schedule_never_runs_if_none_of_its_days_exists() {
        for text in ["0 0 30 2 *", "0 0 31 apr,jun *", "CRON_TZ=Europe/Lisbon 0 0 30-31 feb */2"] {
            assert!(never_runs(text), "{text}");
        }
        for text in ["0 0 29 2 *", "0 0 31 2,3 *", "0 0 30 2 mon", "@yearly", "0 0 31 12 *"] {
            assert!(!never_runs(text), "{text}");
        }
    }

    #[test]
    fn a_wrong_schedule_names_its_field() {
        for (text, cause) in [
            ("* * * *", "not a schedule"),
            ("60 * * * *", "valid minute"),
            ("* 5-3 * * *", "valid hour"),
            ("*/0 * * * *", "valid minute"),
            ("* * 0 * *", "valid day"),
        ] {
            let error = text.parse::<Schedule>().unwrap_err();
            assert!(error.contains(cause), "{text}: {error}");
        }
    }
}
