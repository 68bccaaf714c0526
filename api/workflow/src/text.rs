//! Formats words and sizes for messages.

pub use scp_client::health::count;

/// Makes untrusted text (names, messages of drivers, details of errors) safe for a terminal. Control
/// characters other than the newline become `\u{..}`.
pub fn clean(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if c.is_control() && c != '\n' {
            out.extend(c.escape_unicode());
        } else {
            out.push(c);
        }
    }
    out
}

/// Formats a size in MiB as `512 MiB`, `2 GiB` or `1.5 TiB`.
pub fn mib(amount: u64) -> String {
    bytes(amount.saturating_mul(1 << 20))
}

/// A size in the largest binary unit that keeps at least one digit before the point.
pub fn bytes(amount: u64) -> String {
    const UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

    let mut unit = 0;
    let mut scale = 1u64;
    while unit + 1 < UNITS.len() && amount / scale >= 1024 {
        unit += 1;
        scale *= 1024;
    }

    let tenths = u128::from(amount) * 10 / u128::from(scale);
    if tenths.is_multiple_of(10) {
        format!("{} {}", tenths / 10, UNITS[unit])
    } else {
        format!("{}.{} {}", tenths / 10, tenths % 10, UNITS[unit])
    }
}
