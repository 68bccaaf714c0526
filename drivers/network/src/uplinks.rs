//! Finds and configures uplinks: the interfaces on which a server has floating IPs.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::{IpAddr, Ipv4Addr},
};

use scp_model::network::node::{NodeNetwork, Router, Uplink};

use crate::{
    Config, Missing, NetworkError,
    arp::Speaker,
    floating::Devices,
    links::{Kind, Link, Links},
    names,
    seen::{self, LinkRow},
    settings,
};

/// The interfaces that were found for the desired uplinks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) devices: Devices,
    /// VLANs that exist only for the uplinks.
    pub(crate) vlans: BTreeMap<String, Link>,
}

impl Found {
    pub(crate) fn of(order: &NodeNetwork, rows: &[LinkRow], own: IpAddr) -> Self {
        let mut found = Self::default();
        for uplink in &order.uplinks {
            let Some((name, vlan)) = device(uplink, rows, own) else {
                found.devices.push(None);
                continue;
            };
            if let Some(vlan) = vlan {
                found.vlans.insert(name.clone(), vlan);
            }
            found.devices.push(Some(name));
        }
        found
    }

    /// Fails, with a remedy, if the node cannot answer for some floating IPs.
    pub(crate) fn check(&self, order: &NodeNetwork) -> Result<(), NetworkError> {
        let used = order.routers.values().flat_map(Router::answered);
        let own = order.own.iter().map(|own| (own.address, own.uplink));
        let used = used.map(|floating| (floating.address, floating.uplink)).chain(own);
        let without_device = used.filter(|(_, uplink)| self.device(*uplink).is_none());
        let Some((address, uplink)) = without_device.min() else { return Ok(()) };
        let interface = order.uplinks.get(uplink).and_then(|uplink| uplink.interface.clone());
        Err(NetworkError::NoUplink { address, interface })
    }

    /// Stops using the VLANs that could not be created because of `error`, and returns an error for one of them.
    pub(crate) fn drop_absent_vlans(
        &mut self,
        wanted: &mut Links,
        error: &NetworkError,
    ) -> Result<Option<NetworkError>, NetworkError> {
        let rows = seen::links()?;
        let mut refused = None;
        for (name, link) in &self.vlans {
            if rows.iter().any(|row| row.name() == *name) {
                continue;
            }

            for device in &mut self.devices {
                if device.as_ref() == Some(name) {
                    *device = None;
                }
            }

            let was_wanted = wanted.links.remove(name).is_some();
            if was_wanted && let Kind::Vlan { id, on } = link.kind.clone() {
                refused = Some(NetworkError::NoVlan { id, interface: on, why: error.to_string() });
            }
        }

        Ok(refused)
    }

    pub(crate) fn device(&self, uplink: usize) -> Option<&str> {
        self.devices.get(uplink)?.as_deref()
    }
}

/// Whether a VLAN has floating IPs. Every node then creates it, to probe whether it could take them over.
pub(crate) fn has_vlan_in_use(order: &NodeNetwork) -> bool {
    let mut tagged = order.uplinks.iter().filter(|uplink| uplink.vlan.is_some());
    tagged.any(|uplink| order.floating.iter().any(|address| uplink.range.contains((*address).into())))
}

/// The interface of an uplink, and the VLAN that is to be made for it.
fn device(uplink: &Uplink, rows: &[LinkRow], own: IpAddr) -> Option<(String, Option<Link>)> {
    let is_base = |row: &&LinkRow| match &uplink.interface {
        Some(name) => row.name() == name,
        None => row.name() != "lo" && row.addresses().any(|(address, _)| address == own),
    };
    let base = rows.iter().find(is_base).filter(|row| names::is_interface(row.name()))?;
    let Some(id) = uplink.vlan else { return Some((base.name().into(), None)) };

    let is_wanted_vlan = |row: &&LinkRow| row.vlan() == Some((id, base.name()));
    let is_ours = |name: &str| name.starts_with(names::VLAN_PREFIX);
    match rows.iter().find(is_wanted_vlan) {
        Some(row) if !is_ours(row.name()) => Some((row.name().into(), None)),
        Some(_) | None => {
            let kind = Kind::Vlan { id, on: base.name().into() };
            let link = Link { kind, address: None, mtu: None, is_up: true, is_filtered: false, place: None };
            Some((names::vlan(id, base.index()), Some(link)))
        }
    }
}

/// The identity with which the node sends ARP on an interface.
pub(crate) fn speaker(device: &str, rows: &[LinkRow], own: IpAddr) -> Option<Speaker> {
    let row = rows.iter().find(|row| row.name() == device)?;
    let ipv4 = |address: IpAddr| match address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    };
    let address = row.addresses().find_map(|(address, _)| ipv4(address)).or_else(|| ipv4(own));
    Some(Speaker { index: row.index(), mac: row.mac()?, address: address.unwrap_or(Ipv4Addr::UNSPECIFIED) })
}

/// Enables forwarding on the server's interfaces, because packets arriving there may be for guests. `devices`
/// are the uplinks' interfaces, which may have no address of the server.
///
/// Returns the interfaces on which forwarding was off before. There are none if the server forwards globally.
pub(crate) fn open_up(
    config: &Config,
    rows: &[LinkRow],
    devices: &Devices,
) -> Result<BTreeSet<String>, NetworkError> {
    let record = config.run_dir.join("opened");
    let recorded = fs::read_to_string(&record).unwrap_or_default();
    let before: BTreeSet<String> = recorded.lines().map(Into::into).collect();
    let is_uplink = |row: &LinkRow| devices.iter().flatten().any(|device| device == row.name());
    let belongs_to_server = |row: &&LinkRow| {
        let has_address = row.addresses().any(|(address, _)| address.is_ipv4());
        !row.is_internal() && names::is_interface(row.name()) && (has_address || is_uplink(row))
    };

    let setting = |name: &str| format!("ipv4/conf/{name}/forwarding");
    let mut opened = BTreeSet::new();
    for row in rows.iter().filter(belongs_to_server) {
        if before.contains(row.name()) || !settings::is(&setting(row.name()), "1")? {
            opened.insert(row.name().to_string());
        }
    }

    // Record the change before making it, because afterwards nothing shows that we made it.
    if opened != before {
        let text: String = opened.iter().map(|name| format!("{name}\n")).collect();
        scp_host::file::write_private(&record, text).map_err(|error| NetworkError::file(&record, &error))?;
    }
    opened.iter().try_for_each(|name| settings::ensure(&setting(name), "1").map(drop))?;
    Ok(if settings::is("ipv4/ip_forward", "1")? { BTreeSet::new() } else { opened })
}

/// Configures an interface on which the node answers for floating IPs.
pub(crate) fn settle(device: &str) -> Result<(), NetworkError> {
    // Without this, the kernel delays proxy ARP replies by up to 0.8 s.
    settings::ensure(&format!("ipv4/neigh/{device}/proxy_delay"), "0")?;
    // After an address has moved, its old node forwards packets without sending redirects.
    settings::ensure("ipv4/conf/all/send_redirects", "0")?;
    settings::ensure(&format!("ipv4/conf/{device}/send_redirects"), "0")?;
    settings::ensure(&format!("ipv4/conf/{device}/forwarding"), "1").map(drop)
}

/// Keeps the server's own floating IP out of its ARP requests. Otherwise a former holder that was cut off
/// would draw the neighbours' traffic back to itself, without an announcement that the new holder could
/// notice.
pub(crate) fn settle_own(device: &str) -> Result<(), NetworkError> {
    settings::ensure(&format!("ipv4/conf/{device}/arp_announce"), "2").map(drop)
}

/// Checks that `arp_ignore` is 0, without which the kernel does not answer ARP for a local route. An
/// administrator's different setting is not overridden.
pub(crate) fn check_arp(device: &str) -> Result<(), NetworkError> {
    for name in ["all", device].map(|of| format!("ipv4/conf/{of}/arp_ignore")) {
        if !settings::is(&name, "0")? {
            return Err(NetworkError::Lacks(Missing {
                what: format!("ARP replies on {device} for the application router's address"),
                command: format!("sysctl -w net/{name}=0"),
            }));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use scp_model::network::node::{Floating, LeadsTo, NetNumber};

    use super::*;
    use crate::{golden::shop, links::Links};

    const OWN: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 77, 0, 11));

    /// Sample output of `ip -j -d address` for a server with two interfaces and a foreign VLAN.
    fn rows() -> Vec<LinkRow> {
        let text = r#"[
            {"ifindex": 1, "ifname": "lo", "addr_info": [{"local": "127.0.0.1", "prefixlen": 8}]},
            {"ifindex": 2, "ifname": "eth0", "addr_info": [{"local": "10.77.0.11", "prefixlen": 24}]},
            {"ifindex": 3, "ifname": "eth1", "addr_info": []},
            {"ifindex": 4, "ifname": "dmz", "link": "eth1", "addr_info": [],
             "linkinfo": {"info_kind": "vlan", "info_data": {"id": 200}}}
        ]"#;
        serde_json::from_str(text).expect("rows")
    }

    fn order(uplinks: &[(Option<&str>, Option<u16>)]) -> NodeNetwork {
        let uplink = |(interface, vlan): &(Option<&str>, Option<u16>)| Uplink {
            range: "198.51.100.0/24".parse().expect("a range"),
            gateway: None,
            interface: interface.map(Into::into),
            vlan: *vlan,
            reaches_servers: false,
        };
        NodeNetwork { uplinks: uplinks.iter().map(uplink).collect(), ..NodeNetwork::default() }
    }

    #[test]
    fn an_uplink_is_on_the_interface_that_it_names_or_on_a_vlan_of_it() {
        let uplinks =
            [(None, None), (Some("eth1"), None), (Some("eth1"), Some(200)), (Some("eth1"), Some(100))];
        let found = Found::of(&order(&uplinks), &rows(), OWN);
        let devices = ["eth0", "eth1", "dmz", "scpv100.3"].map(|name| Some(name.to_string()));
        assert_eq!(found.devices, devices);

        let steps = Links { links: found.vlans, ..Links::default() }.steps_from(&Links::default());
        assert_eq!(
            steps.ip,
            ["link add link eth1 name scpv100.3 type vlan id 100", "link set dev scpv100.3 up"]
        );
    }

    #[test]
    fn a_floating_address_without_an_interface_is_told_of() {
        let mut order = order(&[(Some("eth7"), None)]);
        let found = Found::of(&order, &rows(), OWN);
        assert_eq!(found.check(&order), Ok(()), "nobody uses it");

        let mut router = shop();
        let leads_to = LeadsTo::Port(Ipv4Addr::new(10, 0, 0, 5));
        router.floating = vec![Floating { address: Ipv4Addr::new(198, 51, 100, 50), uplink: 0, leads_to }];
        order.routers.insert(NetNumber(1), router);

        let told = found.check(&order).expect_err("there is no such interface").to_string();
        assert!(told.contains("198.51.100.50") && told.contains("eth7"), "{told}");
    }
}
