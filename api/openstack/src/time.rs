//! Formats and parses the timestamps of OpenStack's services.

use scp_client::{problem::shown, v1::Time};
use scp_model::Timestamp;

use super::{Fault, Result};

/// Formats a time as `2026-01-31T12:00:00Z`, for Nova, Neutron and Glance.
pub(super) fn seconds(at: Timestamp) -> String {
    let mut text = Time(at).to_string();
    text.replace_range(text.len() - ".000Z".len().., "Z");
    text
}

/// Formats a time as `2026-01-31T12:00:00.000000`, for Cinder and some fields of Nova. Keystone's tokens
/// append `Z`.
pub(super) fn micros(at: Timestamp) -> String {
    Time(at).to_string().replace('Z', "000")
}

/// Parses ISO 8601. A time without an offset is in UTC, and a date without a time is its midnight.
pub(super) fn parse(field: &str, text: &str) -> Result<Timestamp> {
    let full = text.replacen(' ', "T", 1);
    let forms = ["", "Z", ":00Z", "T00:00:00Z"];
    let time = forms.iter().find_map(|end| format!("{full}{end}").parse::<Time>().ok());
    let invalid = || Fault::bad_request(format!("Invalid input for {field}: {} is not a time.", shown(text)));
    time.map(|time| time.0).ok_or_else(invalid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_is_read_as_it_was_written() {
        let at = Timestamp(86_400_250);
        assert_eq!((&*seconds(at), &*micros(at)), ("1970-01-02T00:00:00Z", "1970-01-02T00:00:00.250000"));
        assert_eq!(parse("at", &micros(at)).ok(), Some(at));
        for text in [&seconds(at), "1970-01-02", "1970-01-02 01:00:00+01:00"] {
            assert_eq!(parse("at", text).ok(), Some(Timestamp(86_400_000)), "{text}");
        }
        assert!(parse("at", "2011/01/01").is_err());
    }
}
