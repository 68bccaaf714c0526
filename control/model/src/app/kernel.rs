//! The kernel's settings that a Compose service can change: the size of `/dev/shm`, and sysctls of its own namespaces.

/// This variable of a service has the size of its `/dev/shm`, in MiB.
pub const SHM_VARIABLE: &str = "SCP_SHM_MIB";
/// This variable of a service has its sysctls as `NAME=VALUE`, separated by [`SYSCTL_SEPARATOR`].
pub const SYSCTLS_VARIABLE: &str = "SCP_SYSCTLS";
pub const SYSCTL_SEPARATOR: &str = ";";
/// The same as the highest memory limit, against which `/dev/shm` counts.
pub const SHM_MIB_MAX: u64 = 65_536;

/// The server's root writes these, so each must affect only one IPC or network namespace, and only memory that counts against
/// the sandbox's limit. That excludes much of `net.`: some settings load modules, or size the server's tables.
const SYSCTLS: [&str; 32] = [
    "fs.mqueue.msg_default",
    "fs.mqueue.msg_max",
    "fs.mqueue.msgsize_default",
    "fs.mqueue.msgsize_max",
    "fs.mqueue.queues_max",
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shm_rmid_forced",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
    "net.core.somaxconn",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_max_syn_backlog",
    "net.ipv4.tcp_retries2",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syn_retries",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_tw_reuse",
    "net.ipv4.tcp_wmem",
    "net.ipv6.conf.all.disable_ipv6",
    "net.ipv6.conf.default.disable_ipv6",
    "net.ipv6.conf.lo.disable_ipv6",
    "net.unix.max_dgram_qlen",
];

pub fn is_settable_sysctl(name: &str) -> bool {
    SYSCTLS.contains(&name)
}

/// Whether the text has only numbers, or ranges of them.
pub fn is_sysctl_value(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit())
        && text.chars().all(|c| c.is_ascii_digit() || matches!(c, ' ' | '\t' | ',' | '-'))
}

/// Reads the value of [`SYSCTLS_VARIABLE`], which users can also set directly. The error is the first entry that is not allowed.
pub fn parse_sysctls(text: &str) -> Result<Vec<(&str, &str)>, &str> {
    let mut sysctls = Vec::new();
    for entry in text.split_terminator(SYSCTL_SEPARATOR) {
        match entry.split_once('=') {
            Some((name, value)) if is_settable_sysctl(name) && is_sysctl_value(value) => {
                sysctls.push((name, value));
            }
            _ => return Err(entry),
        }
    }
    Ok(sysctls)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_listed_sysctls_with_numbers_are_read() {
        let read = parse_sysctls("kernel.sem=250 32000 32 128;net.core.somaxconn=511");
        assert_eq!(read, Ok(vec![("kernel.sem", "250 32000 32 128"), ("net.core.somaxconn", "511")]));

        for entry in ["vm.max_map_count=1", "net.core.somaxconn", "net.core.somaxconn=x", "kernel.sem/..=1"] {
            assert_eq!(parse_sysctls(entry), Err(entry));
        }
    }
}
