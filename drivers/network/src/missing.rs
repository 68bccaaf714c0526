//! Detects missing network prerequisites on a node by trying each in a temporary network namespace.

use std::{fs, os::unix::fs::PermissionsExt, path::Path};

use crate::{Config, dns, tools};

/// A prerequisite that the node lacks, and the command that installs it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    pub what: String,
    pub command: String,
}

/// Required programs, with the Debian packages that provide them.
const PROGRAMS: [(&str, &str, &[&str]); 7] = [
    ("ip", "iproute2", &["-V"]),
    ("bridge", "iproute2", &["-V"]),
    ("tc", "iproute2", &["-V"]),
    ("nft", "nftables", &["--version"]),
    ("dnsmasq", "dnsmasq-base", &["--version"]),
    ("conntrack", "conntrack", &["--version"]),
    ("unshare", "util-linux", &["--version"]),
];

/// Required kernel features, each with a command that works only if it is present.
const PARTS: [(&str, &[&str], &str); 5] = [
    ("bridge", &["ip", "link", "add", "type", "bridge"], ""),
    ("vxlan", &["ip", "link", "add", "type", "vxlan", "id", "1", "dstport", "4789"], ""),
    ("veth", &["ip", "link", "add", "type", "veth"], ""),
    (
        "nf_tables",
        &["nft", "-f", "-"],
        "table bridge t { chain c { type filter hook prerouting priority 0; }; }",
    ),
    (
        "nft_chain_nat",
        &["nft", "-f", "-"],
        "table inet t { chain c { type nat hook prerouting priority 0; ct state new accept; }; }",
    ),
];

/// Whether the kernel's bridge filter is loaded. Without it, packets between guests of one bridge would
/// bypass the rules. Nothing loads it automatically.
pub(crate) fn has_bridge_filter() -> bool {
    Path::new("/proc/sys/net/bridge/bridge-nf-call-iptables").exists()
}

pub(crate) fn bridge_filter() -> Missing {
    module("br_netfilter")
}

pub(crate) fn program(name: &str, package: &str) -> Missing {
    Missing { what: format!("program {name}"), command: format!("apt-get install {package}") }
}

pub(crate) fn module(name: &str) -> Missing {
    let command = format!("modprobe {name} && echo {name} >>/etc/modules-load.d/scp.conf");
    Missing { what: format!("kernel module {name}"), command }
}

/// Repeats the cheap checks on a node that once had all prerequisites, in case one has been removed.
pub(crate) fn find_again() -> Vec<Missing> {
    if has_bridge_filter() { vec![] } else { vec![bridge_filter()] }
}

pub(crate) fn find(config: &Config) -> Vec<Missing> {
    let mut missing = Vec::new();
    for (name, package, arguments) in PROGRAMS {
        if tools::run(name, arguments, "").is_err() {
            missing.push(program(name, package));
        }
    }

    // Stop if a program is missing, because the remaining checks run these programs.
    if !missing.is_empty() {
        return missing;
    }

    for (part, arguments, input) in PARTS {
        if tools::run("unshare", &[&["--net"], arguments].concat(), input).is_err() {
            missing.push(module(part));
        }
    }

    if !has_bridge_filter() {
        missing.push(bridge_filter());
    }
    if !Path::new("/dev/net/tun").exists() {
        missing.push(module("tun"));
    }

    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    if !users.lines().any(|line| line.split(':').next() == Some(dns::USER)) {
        let command = format!("useradd --system --no-create-home {}", dns::USER);
        missing.push(Missing { what: format!("user {}", dns::USER), command });
    }

    for dir in config.run_dir.ancestors() {
        let is_closed_to_others = fs::metadata(dir).is_ok_and(|meta| meta.permissions().mode() & 0o001 == 0);
        if is_closed_to_others {
            missing.push(Missing {
                what: format!("way of dnsmasq's user into {}", dir.display()),
                command: format!("chmod o+x {}", dir.display()),
            });
        }
    }
    missing
}
