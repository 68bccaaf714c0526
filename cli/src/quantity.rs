//! Parses sizes, durations and limits: `512MiB`, `2Gi`, `0,5G`, `90m`, `unlimited`.

use scp_client::{
    input::{
        quantity::{self, SizeError},
        text::plain,
    },
    v1::QUOTA_MAX,
};
use scp_model::Text;

use crate::{error::ValueError, output::Out};

/// Parses a size of at least one mebibyte.
pub fn mib(text: &str) -> Result<u64, ValueError> {
    match quantity::size_mib(text)? {
        0 => Err(format!("{text:?} is less than 1 MiB (no unit: MiB)").into()),
        mib => Ok(mib),
    }
}

/// Parses `KEY=VALUE`. The value may be empty.
pub fn assignment(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) =
        text.split_once('=').filter(|(key, _)| !key.trim().is_empty()).ok_or("write KEY=VALUE")?;
    Ok((key.trim().into(), value.into()))
}

/// A disk size argument. A bare number means MiB, but OpenStack users type `20` for 20 GiB, so a small one causes a warning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Disk {
    mib: u64,
    has_unit: bool,
}

/// Smallest plausible disk size. No commonly installed system fits on less.
const DISK_MIB_USUAL: u64 = 1024;

pub fn disk(text: &str) -> Result<Disk, ValueError> {
    Ok(Disk { mib: mib(text)?, has_unit: text.chars().any(char::is_alphabetic) })
}

impl Disk {
    /// Prints the warning, if any, and returns the size in MiB.
    pub fn mib_with_warning(self, out: Out) -> u64 {
        self.remark().into_iter().for_each(|remark| out.talk(remark));
        self.mib
    }

    /// Returns a remark if a number without a unit gives an implausibly small disk.
    fn remark(self) -> Option<String> {
        let mib = self.mib;
        if self.has_unit || mib >= DISK_MIB_USUAL {
            return None;
        }
        Some(format!("warning: a disk of {mib} MiB: a size without a unit is in MiB. For GiB write {mib}G"))
    }
}

/// Parses a project's limit in MiB, which may also be zero or unlimited.
pub fn mib_limit(text: &str) -> Result<u64, SizeError> {
    if is_unlimited(text) { Ok(QUOTA_MAX) } else { quantity::size_mib(text) }
}

/// Parses a project's limit on a count, which may also be zero or unlimited.
pub fn limit(text: &str) -> Result<u64, Text> {
    if is_unlimited(text) {
        return Ok(QUOTA_MAX);
    }
    plain(text)
        .parse()
        .map_err(|_| format!("{text:?} is not a number: write for example 20, 0 or unlimited").into())
}

/// Whether `text` means unlimited, as OpenStack and others write it.
fn is_unlimited(text: &str) -> bool {
    ["-1", "unlimited", "none", "max"].contains(&plain(text).to_lowercase().as_str())
}

pub fn seconds(text: &str) -> Result<u64, Text> {
    quantity::seconds(text)
        .ok_or_else(|| format!("{text:?} is not a duration: write for example 90s, 15m, 24h or 7d").into())
}

/// Parses a timeout in seconds, which is at most a day.
pub fn timeout(text: &str) -> Result<u64, Text> {
    Some(seconds(text)?).filter(|seconds| *seconds <= 86_400).ok_or_else(|| "the longest wait is 24h".into())
}

/// Parses a percentage from `150` or `150%`.
pub fn percent(text: &str) -> Result<u32, Text> {
    let typed = plain(text);
    let number = typed.strip_suffix('%').unwrap_or(&typed).trim_end();
    number.parse().map_err(|_| format!("{text:?} is not a percentage: write for example 150 or 150%").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_read_as_typed() {
        for (text, expected) in [
            ("512", 512),
            ("512MiB", 512),
            ("512 MiB", 512),
            ("512Mi", 512),
            ("2G", 2048),
            ("2gb", 2048),
            ("2Gi", 2048),
            ("1048576K", 1024),
            ("0,5G", 512),
            ("0.125G", 128),
            ("1.25G", 1280),
            ("1.5TiB", 1_572_864),
            ("2\u{a0}GiB", 2048),
            ("1073741824B", 1024),
        ] {
            assert_eq!(mib(text).expect(text), expected, "{text}");
        }

        for bad in [
            "",
            "0",
            "-1",
            "G",
            "1K",
            "2 parsecs",
            "99999999999999999999",
            "18446744073709551615T",
            "1..5G",
            "+1",
            "1e3",
            "1 5G",
            "1.5.2G",
            "1_0G",
        ] {
            assert!(mib(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_size_with_two_meanings_is_refused_with_both() {
        let error = mib("1.024M").unwrap_err().to_string();
        assert!(error.contains("1024M") && error.contains("1.0240M"), "{error}");
        assert!(mib("1,024 M").is_err() && mib("1.€").is_err());
        assert_eq!(mib("1.0240G").unwrap(), 1048);
    }

    #[test]
    fn percentages_are_read_as_typed() {
        for (text, expected) in [("150", 150), ("150%", 150), ("150 %", 150)] {
            assert_eq!(percent(text), Ok(expected), "{text}");
        }
        for bad in ["", "%", "-1", "1.5", "1.5x", "150%%", "4294967296"] {
            assert!(percent(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_disk_without_a_unit_that_is_too_small_for_any_system_is_remarked_on() {
        assert!(disk("20").unwrap().remark().unwrap().contains("write 20G"));
        for meant in ["20MiB", "10240", "20G"] {
            assert_eq!(disk(meant).unwrap().remark(), None, "{meant}");
        }
    }

    #[test]
    fn a_limit_may_be_none_at_all() {
        assert_eq!((limit("0"), limit("20")), (Ok(0), Ok(20)));
        assert_eq!((mib_limit("0"), mib_limit("2G")), (Ok(0), Ok(2048)));
        for unlimited in ["-1", "unlimited", "Unlimited"] {
            assert_eq!((limit(unlimited), mib_limit(unlimited)), (Ok(QUOTA_MAX), Ok(QUOTA_MAX)));
        }
        assert!(limit("-2").is_err() && mib_limit("-2").is_err());
    }

    #[test]
    fn durations_are_read_as_typed() {
        for (text, expected) in [
            ("90", 90),
            ("90s", 90),
            ("15m", 900),
            ("15 min", 900),
            ("24H", 86_400),
            ("7d", 604_800),
            ("1w", 604_800),
            ("1h30m", 5400),
        ] {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }

        for bad in ["", "0", "-1", "1y", "99999999999999999999d", "18446744073709551615d", "1.5h"] {
            assert!(seconds(bad).is_err(), "{bad}");
        }
    }
}
