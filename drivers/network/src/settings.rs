//! Kernel settings (`sysctl`) in the network namespace of the calling thread.

use std::{
    fs,
    path::{Path, PathBuf},
};

use crate::NetworkError;

/// Kernel settings of a router. They are applied before its links are created, which inherit from `default`.
pub(crate) const ROUTER: [(&str, &str); 9] = [
    ("ipv4/ip_forward", "1"),
    ("ipv6/conf/all/forwarding", "1"),
    // Turn off reverse path filtering, because each port's rules check source addresses instead.
    ("ipv4/conf/all/rp_filter", "0"),
    ("ipv4/conf/default/rp_filter", "0"),
    // Subnets of one segment reach each other through the gateway, and get no redirects.
    ("ipv4/conf/all/send_redirects", "0"),
    ("ipv4/conf/default/send_redirects", "0"),
    // Interfaces generate no address themselves (mode 1 is "none").
    ("ipv6/conf/default/addr_gen_mode", "1"),
    ("ipv6/conf/default/accept_ra", "0"),
    ("ipv6/conf/default/disable_ipv6", "0"),
];

/// Ensures a setting's value, and returns whether it had to be changed.
pub(crate) fn ensure(name: &str, value: &str) -> Result<bool, NetworkError> {
    if is(name, value)? {
        return Ok(false);
    }
    let path = path(name);
    fs::write(&path, value).map_err(|error| NetworkError::file(&path, &error))?;
    Ok(true)
}

/// Whether a setting has this value.
pub(crate) fn is(name: &str, value: &str) -> Result<bool, NetworkError> {
    let path = path(name);
    let text = fs::read_to_string(&path).map_err(|error| NetworkError::file(&path, &error))?;
    Ok(text.trim() == value)
}

/// The value of a numeric setting, if the kernel has it.
pub(crate) fn number(name: &str) -> Option<u32> {
    fs::read_to_string(path(name)).ok()?.trim().parse().ok()
}

fn path(name: &str) -> PathBuf {
    Path::new("/proc/sys/net").join(name)
}
