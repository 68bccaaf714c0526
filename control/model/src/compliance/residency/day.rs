//! Calendar dates, as used in laws and treaties.

use std::{
    fmt::{self, Display},
    str::FromStr,
};

use serde::{Deserialize, Serialize};
use time::{Date, Month, OffsetDateTime, UtcOffset};

use super::ResidencyError;
use crate::Timestamp;

/// A day. It begins at midnight UTC everywhere, so that all cities agree on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Day(Date);

impl Day {
    /// Returns `None` if the date does not exist or is before 1970.
    pub fn new(year: u16, month: u8, day: u8) -> Option<Self> {
        let month = Month::try_from(month).ok()?;
        let date = Date::from_calendar_date(year.into(), month, day).ok()?;
        (1970..=9999).contains(&year).then_some(Self(date))
    }

    pub fn begins(self) -> Timestamp {
        let seconds = self.0.midnight().assume_offset(UtcOffset::UTC).unix_timestamp();
        Timestamp(u64::try_from(seconds).expect("a day is not before 1970") * 1000)
    }

    /// The day that contains `at`. Times after the year 9999 map to its last day.
    pub fn of(at: Timestamp) -> Self {
        let seconds = i64::try_from(at.0 / 1000).unwrap_or(i64::MAX);
        Self(OffsetDateTime::from_unix_timestamp(seconds).map_or(Date::MAX, OffsetDateTime::date))
    }
}

impl Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (year, month, day) = self.0.to_calendar_date();
        write!(f, "{year:04}-{:02}-{day:02}", u8::from(month))
    }
}

impl FromStr for Day {
    type Err = ResidencyError;

    fn from_str(text: &str) -> Result<Self, ResidencyError> {
        let is_digits = |part: &str, digits: usize| {
            part.len() == digits && part.bytes().all(|byte| byte.is_ascii_digit())
        };

        let mut parts = text.splitn(3, '-');
        let year = parts.next();
        let month = parts.next();
        let day = parts.next();
        let (Some(year), Some(month), Some(day)) = (year, month, day) else {
            return Err(ResidencyError::Day);
        };
        if !is_digits(year, 4) || !is_digits(month, 2) || !is_digits(day, 2) {
            return Err(ResidencyError::Day);
        }

        let (Ok(year), Ok(month), Ok(day)) = (year.parse(), month.parse(), day.parse()) else {
            return Err(ResidencyError::Day);
        };
        Self::new(year, month, day).ok_or(ResidencyError::Day)
    }
}
