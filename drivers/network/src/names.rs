//! Derives names and addresses from numbers and ids, and sanitises user-supplied text.
//!
//! | object | name | location |
//! |---|---|---|
//! | namespace of router 17 | `scp-router-17` | `/run/netns` |
//! | its transit link | `scpr17` and `ext` | node, router |
//! | segment 101 | `br101`, `vx101` | router |
//! | its port in Open vSwitch, if the node uses that | `scpt101` | node |
//! | its link to a LAN, if it is bridged | `scpl17` and `lan` | node, router |
//! | VLAN 100 of interface 3 | `scpv100.3` | node |
//! | a port's tap | `p-` and 13 characters | node until its guest has opened it, then router |
//!
//! A transit link has eight addresses of 100.64.0.0/10: those of router `n` start at 100.64.0.0 + 8 `n`. The second is the
//! node's, the third the router's; the others are free.

use std::{
    fmt::Write,
    net::{Ipv4Addr, Ipv6Addr},
};

use scp_model::{
    ResourceId,
    network::node::{Mac, NetNumber},
};
use sha2::{Digest, Sha256};

pub(crate) use scp_model::network::node::GATEWAY_MAC;

/// The address of the metadata service, which all clouds use.
pub(crate) const METADATA: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 254);

/// A placeholder next hop that stands for the router on the entrance, the node that receives the traffic of
/// forwarded ports. Replies are routed through it. The address appears in no packet.
pub(crate) const ENTRANCE: Ipv4Addr = Ipv4Addr::new(169, 254, 169, 253);

/// The address range of all transit links, the veth pairs between routers and their node.
pub(crate) const TRANSIT: &str = "100.64.0.0/10";
/// Number of addresses of each transit link.
const TRANSIT_SIZE: u32 = 8;

/// Name prefix of the node's ends of transit links.
pub(crate) const TRANSIT_PREFIX: &str = "scpr";
/// Name prefix of the VLANs that this driver creates.
pub(crate) const VLAN_PREFIX: &str = "scpv";
/// Name prefix of segments' ports in Open vSwitch.
pub(crate) const OVS_PORT_PREFIX: &str = "scpt";
/// The node's WireGuard device.
pub(crate) const WIREGUARD: &str = "scpwg";
/// Name prefix of taps.
pub(crate) const PORT_PREFIX: &str = "p-";
const ROUTER_PREFIX: &str = NetNumber::NAMESPACE_PREFIX;

/// The router's end of its transit link.
pub(crate) const OUTSIDE: &str = "ext";

/// A bridged router's end of its link to the LAN.
pub(crate) const LAN: &str = "lan";

/// Name of the node's end of a bridged router's link to the LAN.
pub(crate) fn lan_link(router: NetNumber) -> String {
    format!("scpl{}", router.0)
}

pub fn namespace(router: NetNumber) -> String {
    router.namespace()
}

/// The router whose namespace has that name.
pub(crate) fn router_of(namespace: &str) -> Option<NetNumber> {
    let number = NetNumber(namespace.strip_prefix(ROUTER_PREFIX)?.parse().ok()?);
    (self::namespace(number) == namespace).then_some(number)
}

pub(crate) fn transit(router: NetNumber) -> String {
    format!("{TRANSIT_PREFIX}{}", router.0)
}

/// The router whose transit link has that name on the node.
pub(crate) fn transit_of(link: &str) -> Option<NetNumber> {
    let number = NetNumber(link.strip_prefix(TRANSIT_PREFIX)?.parse().ok()?);
    (transit(number) == link).then_some(number)
}

/// Name of a VLAN on the interface with index `on`. It contains the parent's index, because the parent's name
/// might not fit in the 15 characters of an interface name.
pub(crate) fn vlan(id: u16, on: u32) -> String {
    format!("{VLAN_PREFIX}{id}.{on}")
}

pub(crate) fn bridge(segment: NetNumber) -> String {
    format!("br{}", segment.0)
}

pub(crate) fn tunnel(segment: NetNumber) -> String {
    format!("vx{}", segment.0)
}

pub(crate) fn is_tunnel(link: &str) -> bool {
    link.strip_prefix("vx")
        .and_then(|digits| digits.parse().ok())
        .is_some_and(|number| tunnel(NetNumber(number)) == link)
}

pub(crate) fn ovs_port(tunnel_id: u32) -> String {
    format!("{OVS_PORT_PREFIX}{tunnel_id}")
}

/// Returns the tunnel id in the name of an Open vSwitch port.
pub(crate) fn ovs_port_of(link: &str) -> Option<u32> {
    link.strip_prefix(OVS_PORT_PREFIX)?.parse().ok().filter(|id| ovs_port(*id) == link)
}

/// The end of a transit link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum End {
    Node,
    Router,
}

pub(crate) fn transit_address(router: NetNumber, end: End) -> Ipv4Addr {
    let place = match end {
        End::Node => 1,
        End::Router => 2,
    };
    let first = u32::from(Ipv4Addr::new(100, 64, 0, 0));
    Ipv4Addr::from(first + router.0 * TRANSIT_SIZE + place)
}

pub(crate) const TRANSIT_PREFIX_LENGTH: u8 = 29;

/// The MAC of one end of a transit link. It is fixed, so that neither end has to resolve the other's.
pub(crate) fn transit_mac(router: NetNumber, end: End) -> Mac {
    let [_, high, middle, low] = router.0.to_be_bytes();
    let end = match end {
        End::Node => 0x80,
        End::Router => 0xc0,
    };
    [0x02, 0x53, 0x43, end | high, middle, low]
}

/// The names of a segment's bridge and tunnel. Only one router at a time may have these links, because a
/// tunnel's number must be unique on the node.
pub(crate) fn segment_links(segment: NetNumber) -> [String; 2] {
    [bridge(segment), tunnel(segment)]
}

/// Name of a port's tap. It is a digest because an ID is too long for an interface name, and so that users,
/// who choose IDs, cannot find one that collides with another port's name.
pub fn tap(port: ResourceId) -> String {
    const ALPHABET: [char; 32] = [
        'a', 'b', 'c', 'd', 'e', 'f', 'g', 'h', 'i', 'j', 'k', 'l', 'm', 'n', 'o', 'p', 'q', 'r', 's', 't',
        'u', 'v', 'w', 'x', 'y', 'z', '2', '3', '4', '5', '6', '7',
    ];

    let digest = digest(port.0.as_bytes());
    let character = |place: u32| ALPHABET[usize::from((digest >> (5 * place)) as u8 & 31)];
    // Names of interfaces have at most 15 characters.
    PORT_PREFIX.chars().chain((0..13).map(character)).collect()
}

/// Whether an interface has a name that only [`tap`] gives.
pub(crate) fn is_tap(name: &str) -> bool {
    let is_character = |byte: u8| byte.is_ascii_lowercase() || matches!(byte, b'2'..=b'7');
    name.len() == 15 && name.strip_prefix(PORT_PREFIX).is_some_and(|rest| rest.bytes().all(is_character))
}

/// The first 128 bits of the bytes' SHA-256.
pub(crate) fn digest(bytes: &[u8]) -> u128 {
    let digest = Sha256::digest(bytes);
    u128::from_be_bytes(digest[..16].try_into().expect("half of 32 bytes are 16"))
}

pub(crate) fn mac(mac: Mac) -> String {
    let mut text = String::new();
    for (place, byte) in mac.iter().enumerate() {
        let colon = if place == 0 { "" } else { ":" };
        write!(text, "{colon}{byte:02x}").expect("a string takes all");
    }
    text
}

/// The IPv6 link-local address that an interface derives from its MAC (RFC 4291, appendix A).
pub(crate) fn link_local([a, b, c, d, e, f]: Mac) -> Ipv6Addr {
    let word = |high, low| u16::from_be_bytes([high, low]);
    Ipv6Addr::new(0xfe80, 0, 0, 0, word(a ^ 2, b), word(c, 0xff), word(0xfe, d), word(e, f))
}

/// Sanitises a text to a domain whose labels have only letters, digits, `_` and `-`. Users' names may have
/// empty labels or leading `-`, which are dropped. Returns `None` if nothing is left or the text has other
/// characters.
pub(crate) fn domain(text: &str) -> Option<String> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    let labels =
        text.split('.').map(|label| label.trim_matches(['-', '_'])).filter(|label| !label.is_empty());
    let domain = labels.collect::<Vec<_>>().join(".").to_ascii_lowercase();
    let is_label = |label: &str| (1..=63).contains(&label.len());
    let is_address = domain.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let is_domain = domain.len() <= 253 && domain.split('.').all(is_label) && !is_address;
    (text.bytes().all(is_plain) && is_domain).then_some(domain)
}

/// Whether a text is a plain interface name, which is safe to pass to `ip` and `nft` and to use in a path.
pub fn is_interface(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');
    (1..=15).contains(&text.len())
        && text.bytes().all(is_plain)
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_router_has_the_last_addresses() {
        assert_eq!(transit_address(NetNumber(1), End::Node), Ipv4Addr::new(100, 64, 0, 9));
        assert_eq!(transit_address(NetNumber::MAX, End::Router), Ipv4Addr::new(100, 127, 255, 250));
        assert!(transit(NetNumber::MAX).len() <= 15 && tunnel(NetNumber::MAX).len() <= 15);
        assert_ne!(transit_mac(NetNumber::MAX, End::Node), transit_mac(NetNumber::MAX, End::Router));
    }

    #[test]
    fn a_tap_has_a_name_that_linux_takes_and_no_other_port_has() {
        let one = tap(ResourceId::from_u128(1));
        assert!(is_interface(&one) && is_tap(&one) && !is_tap("p-12345") && !is_tap("p-ABCDEFGHIJKLM"));
        assert_ne!(one, tap(ResourceId::from_u128(2)));
    }

    #[test]
    fn a_guest_gives_itself_the_address_of_its_interface() {
        assert_eq!(link_local([2, 0, 0, 1, 0, 0x12]).to_string(), "fe80::ff:fe01:12");
        assert_eq!(link_local([0x52, 0x54, 0, 0xab, 0xcd, 0xef]).to_string(), "fe80::5054:ff:feab:cdef");
    }

    #[test]
    fn only_namespaces_of_routers_are_taken_for_such() {
        assert_eq!(router_of("scp-router-17"), Some(NetNumber(17)));
        for other in ["scp-router-017", "scp-router-+17", "scp-router-", "scp-17", "router-17"] {
            assert_eq!(router_of(other), None, "{other}");
        }
    }

    #[test]
    fn texts_that_could_be_something_else_are_no_domains_and_no_interfaces() {
        for (text, known) in [
            ("shop.internal", "shop.internal"),
            ("Culture_dept.internal", "culture_dept.internal"),
            ("10.internal", "10.internal"),
            ("a..b-.-c.", "a.b.c"),
        ] {
            assert_eq!(domain(text).as_deref(), Some(known));
        }

        for text in ["", "..", "a b", "a/b", "a\nserver=1", "10.0.0.1", "a,b", "#a", "ä", &"a".repeat(64)] {
            assert_eq!(domain(text), None, "{text:?}");
        }
        assert!(is_interface("eth0") && is_interface("enp1s0f0.100") && is_interface("br-lan"));

        for text in
            ["", "-batch", "eth0 up", "eth0\n", "../eth0", "a234567890123456", "\"eth0\"", "eth*", "."]
        {
            assert!(!is_interface(text), "{text:?}");
        }
    }
}
