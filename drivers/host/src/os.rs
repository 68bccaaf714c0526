//! The release of the server's operating system.

use std::fs;

/// The operating system's code name, such as `trixie`; `unknown` if it has none.
pub fn suite() -> String {
    let release = fs::read_to_string("/etc/os-release").unwrap_or_default();
    let stated = release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME="));
    stated.map_or("unknown", |name| name.trim_matches('"')).to_owned()
}
