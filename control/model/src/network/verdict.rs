//! Evaluates a port's firewall rules for a packet. The node's kernel makes the same decision
//! ([`super::node::Policy`]); this module explains it to users, and names the matching rule.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
};

use super::{
    node::{ForwardProtocol, Policy, Protocol, Rule, Source},
    rule::IpFamily,
};
use crate::ResourceId;

/// A packet that is not a reply, as it arrives at the destination's NIC. If a floating IP forwarded it, the
/// port number is already translated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Packet {
    pub from: IpAddr,
    pub payload: Payload,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Payload {
    /// TCP to the given destination port.
    Tcp(u16),
    /// UDP to the given destination port.
    Udp(u16),
    /// An echo request of the packet's address family.
    Icmp,
    Other,
}

impl Payload {
    /// The protocol and port, if a floating IP can forward this payload.
    pub fn forwardable(self) -> Option<(ForwardProtocol, u16)> {
        match self {
            Self::Tcp(port) => Some((ForwardProtocol::Tcp, port)),
            Self::Udp(port) => Some((ForwardProtocol::Udp, port)),
            Self::Icmp | Self::Other => None,
        }
    }

    /// The payload after a floating IP has forwarded it.
    pub fn forwarded_to(protocol: ForwardProtocol, port: u16) -> Self {
        match protocol {
            ForwardProtocol::Tcp => Self::Tcp(port),
            ForwardProtocol::Udp => Self::Udp(port),
        }
    }
}

/// The first rule that admits a packet; `None` if it is dropped.
pub fn allowed_by<'a>(
    policy: &'a Policy,
    groups: &BTreeMap<ResourceId, BTreeSet<IpAddr>>,
    packet: Packet,
) -> Option<&'a Rule> {
    let family = IpFamily::of(packet.from.into());
    let is_member = |group| groups.get(&group).is_some_and(|members| members.contains(&packet.from));
    let is_from = |source: Source| match source {
        Source::Range(range) => range.contains(packet.from),
        Source::Group(group) => is_member(group),
        Source::GroupIn(group, only) => only == family && is_member(group),
    };
    policy.rules.iter().find(|rule| rule.protocol.has(packet.payload, family) && is_from(rule.from))
}

impl Protocol {
    pub(super) fn has(self, payload: Payload, family: IpFamily) -> bool {
        let echo_request = if family == IpFamily::V4 { 8 } else { 128 };
        match (self, payload) {
            (Self::IcmpType { kind, code }, Payload::Icmp) => kind == echo_request && code.unwrap_or(0) == 0,
            (Self::Any, _) | (Self::Icmp, Payload::Icmp) => true,
            (Self::Tcp { first, last }, Payload::Tcp(port))
            | (Self::Udp { first, last }, Payload::Udp(port)) => (first..=last).contains(&port),
            (
                Self::Tcp { .. } | Self::Udp { .. } | Self::Icmp | Self::IcmpType { .. } | Self::Number(_),
                _,
            ) => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WEB: Rule = Rule { protocol: Protocol::Tcp { first: 80, last: 89 }, from: Source::Group(GROUP) };
    const GROUP: ResourceId = ResourceId::from_u128(1);

    #[test]
    fn a_packet_is_let_in_by_the_rule_that_has_its_port_and_its_sender() {
        let office =
            Rule { protocol: Protocol::Any, from: Source::Range("10.1.0.0/16".parse().expect("a range")) };
        let policy = Policy { rules: [WEB, office].into() };

        let member: IpAddr = "10.0.0.5".parse().expect("an address");
        let groups = [(GROUP, [member].into())].into();
        let found = |from: &str, payload| {
            let packet = Packet { from: from.parse().expect("an address"), payload };
            allowed_by(&policy, &groups, packet).copied()
        };
        assert_eq!(found("10.0.0.5", Payload::Tcp(80)), Some(WEB));
        assert_eq!(found("10.0.0.5", Payload::Tcp(89)), Some(WEB));

        for (from, payload) in [
            ("10.0.0.5", Payload::Tcp(90)),
            ("10.0.0.5", Payload::Udp(80)),
            ("10.0.0.5", Payload::Icmp),
            ("10.0.0.6", Payload::Tcp(80)),
            ("fd53::5", Payload::Tcp(80)),
        ] {
            assert_eq!(found(from, payload), None, "{from} {payload:?}");
        }

        assert_eq!(found("10.1.2.3", Payload::Other), Some(office));
    }

    #[test]
    fn a_group_that_nobody_is_in_lets_nobody_in() {
        let packet = Packet { from: "10.0.0.5".parse().expect("an address"), payload: Payload::Tcp(80) };
        let policy = Policy { rules: [WEB].into() };
        assert_eq!(allowed_by(&policy, &BTreeMap::new(), packet), None);
    }
}
