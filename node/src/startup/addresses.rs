//! The addresses of this server.

use std::{collections::BTreeSet, net::IpAddr};

use scp_host::program;
use serde::Deserialize;
use tokio::process::Command;

#[derive(Deserialize)]
struct Interface {
    #[serde(default)]
    addr_info: Vec<Address>,
}

#[derive(Deserialize)]
struct Address {
    /// `None` if the filter passed to `ip` excludes the address: `ip` then still prints an empty JSON object.
    local: Option<IpAddr>,
    /// A temporary IPv6 address, which is replaced every day.
    #[serde(default)]
    temporary: bool,
}

/// The addresses other than `own` at which others could reach this server; empty if `ip` cannot list them.
pub async fn others(own: IpAddr) -> Vec<String> {
    let mut ip = Command::new("ip");
    ip.args(["-json", "address", "show", "up", "scope", "global"]);

    match program::run(&mut ip).await {
        Ok(output) => read(output.as_bytes(), own),
        Err(error) => {
            tracing::debug!(%error, "`ip` cannot be run");
            Vec::new()
        }
    }
}

fn read(json: &[u8], own: IpAddr) -> Vec<String> {
    let interfaces: Vec<Interface> = serde_json::from_slice(json).unwrap_or_default();
    let all = interfaces.into_iter().flat_map(|interface| interface.addr_info);
    let lasting = all.filter(|address| !address.temporary).filter_map(|address| address.local);
    let others: BTreeSet<IpAddr> = lasting.filter(|address| *address != own).collect();
    others.into_iter().map(|address| address.to_string()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_with_several_interfaces_has_other_addresses() {
        let json = br#"[{"ifname":"lo","addr_info":[{},{}]},
            {"ifname":"eth0","addr_info":[{"family":"inet","local":"10.0.0.1","prefixlen":24}]},
            {"ifname":"eth1","addr_info":[{"family":"inet","local":"192.168.1.2"},
                {"family":"inet6","local":"2001:db8::7"},
                {"family":"inet6","local":"2001:db8::aaaa","temporary":true}]}]"#;

        let own = "10.0.0.1".parse().expect("an address");
        assert_eq!(read(json, own), ["192.168.1.2", "2001:db8::7"]);
        assert!(read(b"Object \"address\" is unknown", own).is_empty());
    }
}
