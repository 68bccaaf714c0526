//! Finds out from a person's LDAP entry when the password was last changed.

use scp_model::Timestamp;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::ldap::WINDOWS_EPOCH_MS;

/// The flag of `userAccountControl` that lets a person log in although `pwdLastSet` is 0.
const DONT_EXPIRE_PASSWORD: u64 = 0x1_0000;

/// The latest change that any attribute records; zero if none does. `text` returns an attribute's value.
pub(super) fn changed_at(text: impl Fn(&str) -> String) -> Timestamp {
    let number = |name: &str| text(name).parse::<u64>().ok();

    // A reset with "must change password at next logon" erases the time. The person has no login until the next change, so
    // the entry's last change of any kind can stand in for it.
    let is_reset = number("pwdLastSet") == Some(0)
        && number("userAccountControl").is_some_and(|flags| flags & DONT_EXPIRE_PASSWORD == 0);

    let times_ms = [
        number("pwdLastSet").and_then(|ticks| (ticks / 10_000).checked_sub(WINDOWS_EPOCH_MS)),
        if is_reset { generalized_time_ms(&text("whenChanged")) } else { None },
        generalized_time_ms(&text("pwdChangedTime")),
        generalized_time_ms(&text("pwdUpdateTime")),
        generalized_time_ms(&text("krbLastPwdChange")),
        number("sambaPwdLastSet").and_then(|seconds| seconds.checked_mul(1000)),
        number("shadowLastChange").and_then(|days| days.checked_mul(86_400_000)),
    ];
    Timestamp(times_ms.into_iter().flatten().max().unwrap_or(0))
}

/// Parses a time such as `20270105181500Z` or `20270105181500.0Z`.
fn generalized_time_ms(text: &str) -> Option<u64> {
    let date = [text.get(..4)?, text.get(4..6)?, text.get(6..8)?].join("-");
    let clock = [text.get(8..10)?, text.get(10..12)?, text.get(12..)?].join(":");
    let time = OffsetDateTime::parse(&format!("{date}T{clock}"), &Rfc3339).ok()?;
    (time.unix_timestamp_nanos() / 1_000_000).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_of_a_change_is_read_from_each_kind_of_directory() {
        const NEW_YEAR_MS: u64 = 1_767_225_600_000;

        let touched = ("whenChanged", "20260101000007.0Z");
        for (attributes, expected_ms) in [
            (vec![], 0),
            (vec![("pwdChangedTime", "20260101000000Z")], NEW_YEAR_MS),
            (vec![("pwdUpdateTime", "20260101000000.25Z")], NEW_YEAR_MS + 250),
            (
                vec![("krbLastPwdChange", "20260101000001Z"), ("shadowLastChange", "20454")],
                NEW_YEAR_MS + 1000,
            ),
            (vec![("sambaPwdLastSet", "1767225600")], NEW_YEAR_MS),
            (vec![("shadowLastChange", "20454")], NEW_YEAR_MS),
            (vec![("pwdLastSet", "134116992000000000"), ("userAccountControl", "512"), touched], NEW_YEAR_MS),
            (vec![("pwdLastSet", "0"), ("userAccountControl", "512"), touched], NEW_YEAR_MS + 7000),
            (vec![("pwdLastSet", "0"), ("userAccountControl", "66048"), touched], 0),
            (vec![("pwdChangedTime", "202é0101000000Z"), ("shadowLastChange", "-1")], 0),
        ] {
            let text = |name: &str| {
                attributes
                    .iter()
                    .find(|(key, _)| *key == name)
                    .map(|&(_, value)| value.to_owned())
                    .unwrap_or_default()
            };
            assert_eq!(changed_at(text), Timestamp(expected_ms), "{attributes:?}");
        }
    }
}
