//! Parses sizes and durations as people write them in options and in configuration files.

use std::time::Duration;

use jiff::{SpanRelativeTo, fmt::friendly::SpanParser};

use super::text::plain;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SizeError {
    #[error("{0:?} is not a size: write for example 512MiB, 2G or 1.5TiB (no unit: MiB)")]
    Invalid(String),
    /// In a number such as `1,500`, the separator marks decimals or thousands, depending on the country.
    #[error("{text:?} can be read in two ways: write {as_thousands} or {as_decimals}")]
    Ambiguous { text: String, as_thousands: String, as_decimals: String },
}

/// Parses whole mebibytes from `512`, `512MiB`, `2Gi` or `0,5G`. All units are binary, whatever they are called:
/// nobody who types `2G` of memory means 1907 MiB.
///
/// # Errors
/// If the text is not a size, or has two meanings.
pub fn size_mib(text: &str) -> Result<u64, SizeError> {
    let invalid = || SizeError::Invalid(text.to_owned());
    let typed = plain(text);
    let number = typed.trim_end_matches(|c: char| c.is_alphabetic() || c == ' ');
    if !number.chars().all(|c| c.is_ascii_digit() || matches!(c, ',' | '.')) {
        return Err(invalid());
    }

    if let Some((whole, part)) = number.split_once([',', '.'])
        && part.len() == 3
        && part.bytes().all(|digit| digit.is_ascii_digit())
        && !whole.trim_start_matches('0').is_empty()
    {
        let unit = &typed[number.len()..];
        return Err(SizeError::Ambiguous {
            text: text.to_owned(),
            as_thousands: format!("{whole}{part}{unit}"),
            as_decimals: format!("{whole}.{part}0{unit}"),
        });
    }

    let config = parse_size::Config::new().with_binary().with_default_factor(1 << 20);
    let bytes = config.parse_size(typed.replace(',', ".")).map_err(|_| invalid())?;
    Ok(bytes >> 20)
}

/// Parses a duration with units, such as `500ms`, `1m30s` or `7d`. Months and years are refused, because their lengths vary.
pub fn duration(text: &str) -> Option<Duration> {
    let span = SpanParser::new().parse_span(text).ok()?;
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// Parses a positive number of seconds from `90`, `90s`, `15 min`, `1h30m` or `7d`. Fractions are refused, because
/// their separator may also mark thousands.
pub fn seconds(text: &str) -> Option<u64> {
    let typed = plain(text).to_lowercase();
    if typed.contains([',', '.']) {
        return None;
    }

    let seconds = match typed.parse::<u64>() {
        Ok(seconds) => seconds,
        Err(_) => duration(&typed)?.as_secs(),
    };
    (seconds > 0).then_some(seconds)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_adds_up_its_units() {
        for (text, ms) in
            [("0s", 0), ("500ms", 500), ("1.5s", 1500), ("1m30s", 90_000), ("1h5m30s20ms", 3_930_020)]
        {
            assert_eq!(duration(text), Some(Duration::from_millis(ms)), "{text}");
        }

        for bad in ["", "30", "-1s", "1s ago", "1mo", "1m30"] {
            assert_eq!(duration(bad), None, "{bad}");
        }
    }
}
