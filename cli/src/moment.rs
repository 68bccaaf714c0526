//! Times on the command line: the grammar of `date --date`, in the user's time zone.

use jiff::{
    SignedDuration, Timestamp, ZonedDateTime,
    tz::{AmbiguousOffset, Offset, TimeZone},
};
use scp_client::v1::Time;

use crate::{error::ValueError, output};

const EXAMPLES: &str = "write for example 14:29, \"yesterday 14:29\", \"2026-03-01 14:29\", \"2 hours ago\" or 2026-03-01T14:29:00Z";

/// Parses a point in time to restore to.
pub fn moment(text: &str) -> Result<Time, ValueError> {
    past_moment(text, &Timestamp::now().to_zoned_datetime(user_zone()?))
}

/// Parses a time of day or of the week, which may be in the future.
pub fn recurring(text: &str) -> Result<Time, ValueError> {
    parse(text, &Timestamp::now().to_zoned_datetime(user_zone()?)).and_then(|at| to_time(&at))
}

/// Formats a time as `2026-07-01 14:29:00 CEST (Europe/Madrid; 2026-07-01T12:29:00.000Z)`.
pub fn shown(time: Time) -> String {
    shown_in(time, &user_zone().unwrap_or(TimeZone::UTC))
}

/// Formats a time for a list: `2026-07-01 14:29:00 CEST` at a terminal, and otherwise as the API does. Not for a restore
/// point, which a time without its milliseconds would miss.
pub fn local(time: Time) -> String {
    if output::is_for_terminal() {
        local_in(time, &user_zone().unwrap_or(TimeZone::UTC))
    } else {
        time.to_string()
    }
}

/// Formats a forecast, without seconds: `2026-07-01 14:29 CEST`.
pub fn estimated(time: Time) -> String {
    let local = in_zone(time, &user_zone().unwrap_or(TimeZone::UTC));
    local.map_or_else(|| time.to_the_minute(), |local| local.strftime("%F %H:%M %Z").to_string())
}

fn local_in(time: Time, zone: &TimeZone) -> String {
    in_zone(time, zone).map_or_else(|| time.to_string(), |local| local.strftime("%F %T %Z").to_string())
}

fn in_zone(time: Time, zone: &TimeZone) -> Option<ZonedDateTime> {
    let instant = Timestamp::from_millisecond(i64::try_from(time.0.0).ok()?).ok()?;
    Some(instant.to_zoned_datetime(zone.clone()))
}

fn shown_in(time: Time, zone: &TimeZone) -> String {
    let Some(local) = in_zone(time, zone) else {
        return time.to_string();
    };
    let name = match zone.iana_name() {
        Some(name) if local.offset() != Offset::UTC => format!("{name}; "),
        _ => String::new(),
    };
    format!("{} ({name}{time})", local.strftime("%F %T %Z"))
}

/// `TZ`, or else this machine's zone. A mistyped `TZ` is an error: falling back to UTC would restore the wrong hour.
fn user_zone() -> Result<TimeZone, ValueError> {
    TimeZone::try_system().or_else(|_| match std::env::var("TZ") {
        Ok(name) => {
            Err(format!("TZ={name} is not a time zone; list them with: timedatectl list-timezones").into())
        }
        Err(_) => Ok(TimeZone::UTC),
    })
}

fn to_time(at: &ZonedDateTime) -> Result<Time, ValueError> {
    let ms = u64::try_from(at.timestamp().as_millisecond()).map_err(|_| "this is before 1970")?;
    Ok(Time(scp_model::Timestamp(ms)))
}

fn past_moment(text: &str, now: &ZonedDateTime) -> Result<Time, ValueError> {
    let at = parse(text, now)?;
    // Reject input without a date if it resolves to the future. A user who types "23:50" shortly after
    // midnight, or "Friday", means a past time, but the parser picks the upcoming one.
    let moves_with = |step: SignedDuration| parse(text, &(now + step)).is_ok_and(|later| later != at);
    let is_undated =
        moves_with(SignedDuration::from_hours(7 * 24)) && !moves_with(SignedDuration::from_millis(1));
    if at > *now && is_undated {
        let example = now.yesterday().map(|day| day.date().to_string()).unwrap_or_default();
        return Err(format!(
            "{} is in the future; add the date, for example \"{example} {}\"",
            at.strftime("%F %T %Z"),
            at.strftime("%H:%M")
        )
        .into());
    }

    to_time(&at)
}

fn parse(text: &str, now: &ZonedDateTime) -> Result<ZonedDateTime, ValueError> {
    let text = text.trim();
    let (text, zone) = split_zone(text, now.time_zone())?;

    let has_year_first = |word: &str| word.find('/').is_none_or(|at| at == 4);
    if !text.split(' ').all(has_year_first) {
        return Err("the order of day and month is ambiguous; write the date as 2026-03-01".into());
    }

    let read_at = |offset: Offset| {
        let base = now.with_time_zone(TimeZone::fixed(offset));
        let parsed =
            if text.is_empty() { None } else { parse_datetime::parse_datetime_at_date(base, text).ok() };
        parsed.and_then(|parsed| parsed.into_zoned()).ok_or_else(|| format!("this is not a time; {EXAMPLES}"))
    };

    let offset = zone.to_offset(now.timestamp());
    let at = read_at(offset)?;

    // Parse again with a slightly different UTC offset. If the instant is the same, as for "2 hours ago" or
    // "14:29 UTC", the time zone is irrelevant. Otherwise the text is a local time.
    let nearby = Offset::from_seconds(offset.seconds() + 1)?;
    if read_at(nearby)?.timestamp() == at.timestamp() {
        return Ok(at.with_time_zone(zone));
    }

    resolve_local_time(&at, &zone)
}

/// Splits off a trailing time zone, as in `13:29 Europe/Lisbon`.
fn split_zone<'a>(text: &'a str, default: &TimeZone) -> Result<(&'a str, TimeZone), ValueError> {
    match text.rsplit_once(' ') {
        Some((rest, name)) if name.contains('/') && name.starts_with(char::is_alphabetic) => {
            let zone = TimeZone::get(name).map_err(|_| format!("{name} is not a time zone"))?;
            Ok((rest, zone))
        }
        _ => Ok((text, default.clone())),
    }
}

/// Finds the instant at which the clocks in `zone` show the date and time of `at`. Fails if a change of the clocks
/// repeats or skips that time.
fn resolve_local_time(at: &ZonedDateTime, zone: &TimeZone) -> Result<ZonedDateTime, ValueError> {
    let wall_clock = at.datetime();
    let name = zone.iana_name().unwrap_or("your time zone");
    let written = wall_clock.strftime("%F %T");
    let with_offset = |offset: Offset| {
        let at = wall_clock.to_zoned_datetime(TimeZone::fixed(offset));
        at.map(|time| time.strftime("%FT%T%:z").to_string()).unwrap_or_default()
    };

    match zone.to_ambiguous_timestamp(wall_clock).offset() {
        AmbiguousOffset::Unambiguous { .. } => {
            Ok(wall_clock.to_zoned_datetime(zone.clone())?)
        }
        AmbiguousOffset::Fold { before, after } => Err(format!(
            "{written} occurs twice in {name}, because the clocks go back; write {} for the first or {} for the second",
            with_offset(before),
            with_offset(after)
        ).into()),
        AmbiguousOffset::Gap { .. } => {
            Err(format!("{written} does not exist in {name}, because the clocks go forward").into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a time as a user in Spain would during summer time.
    fn read(text: &str) -> Result<String, String> {
        let zone = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = "2026-07-01T13:00:00Z".parse::<Timestamp>().unwrap().to_zoned_datetime(zone);
        past_moment(text, &now).map(|time| time.to_string()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_time_without_a_zone_is_local_with_the_offset_of_its_own_day() {
        for (text, utc) in [
            ("14:29", "2026-07-01T12:29:00"),
            ("yesterday 23:50", "2026-06-30T21:50:00"),
            ("2026-03-01 14:29", "2026-03-01T13:29:00"),
            ("2026-03-01T14:29:05", "2026-03-01T13:29:05"),
            ("2026/03/01 14:29", "2026-03-01T13:29:00"),
            ("1 March 2026 2:29pm", "2026-03-01T13:29:00"),
            ("2026-07-01 23:59", "2026-07-01T21:59:00"),
            ("2 hours ago", "2026-07-01T11:00:00"),
            ("yesterday", "2026-06-30T13:00:00"),
            ("tomorrow", "2026-07-02T13:00:00"),
            ("now", "2026-07-01T13:00:00"),
            ("12:29 UTC", "2026-07-01T12:29:00"),
            ("2026-03-01T14:29:00Z", "2026-03-01T14:29:00"),
            ("2025-10-26T02:30:00+01:00", "2025-10-26T01:30:00"),
            ("Sun Mar  1 14:29:00 CET 2026", "2026-03-01T13:29:00"),
            ("@1772375340", "2026-03-01T14:29:00"),
            ("13:29 Europe/Lisbon", "2026-07-01T12:29:00"),
        ] {
            assert_eq!(read(text), Ok(format!("{utc}.000Z")), "{text}");
        }
        assert_eq!(read("2026-03-01T14:29:00.123Z").unwrap(), "2026-03-01T14:29:00.123Z");
    }

    #[test]
    fn an_ambiguous_time_is_refused() {
        for (text, why) in [
            (
                "2025-10-26 02:30",
                "write 2025-10-26T02:30:00+02:00 for the first or 2025-10-26T02:30:00+01:00",
            ),
            ("2026-03-29 02:30", "does not exist"),
            ("01/03/2026 14:29", "order of day and month"),
            ("23:50", "add the date, for example \"2026-06-30 23:50\""),
            ("Friday 12:00", "is in the future"),
            ("14:29 Europe/Atlantis", "not a time zone"),
            ("", "not a time"),
            ("lunch", "not a time"),
        ] {
            assert!(read(text).is_err_and(|error| error.contains(why)), "{text}: {:?}", read(text));
        }
    }

    #[test]
    fn a_moment_is_shown_with_its_zone() {
        let (time, zone) = ("2026-07-01T12:29:00Z".parse().unwrap(), TimeZone::get("Europe/Madrid").unwrap());
        assert_eq!(
            shown_in(time, &zone),
            "2026-07-01 14:29:00 CEST (Europe/Madrid; 2026-07-01T12:29:00.000Z)"
        );
    }
}
