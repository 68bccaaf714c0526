//! Rules of security groups that have an id, and the text form of protocols.

use std::net::{Ipv4Addr, Ipv6Addr};

use serde::{Deserialize, Serialize};

use super::{
    IpRange,
    node::{Protocol, Rule, Source},
};
use crate::Text;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RuleDirection {
    Ingress,
    Egress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum IpFamily {
    V4,
    V6,
}

impl IpFamily {
    pub const BOTH: [Self; 2] = [Self::V4, Self::V6];

    pub fn of(range: IpRange) -> Self {
        if range.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// The range of all addresses of this family.
    pub fn everything(self) -> IpRange {
        let first = match self {
            Self::V4 => Ipv4Addr::UNSPECIFIED.into(),
            Self::V6 => Ipv6Addr::UNSPECIFIED.into(),
        };
        IpRange::new(first, 0).expect("the unspecified address has no bits set")
    }
}

/// A security group rule for one address family. It keeps the user's spelling, because tools such as
/// Terraform compare what they read back with what they wrote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupRule {
    pub direction: RuleDirection,
    pub family: IpFamily,
    /// For TCP and UDP, a port range that starts at 0 means that the user named no ports.
    pub protocol: Protocol,
    /// The source of an ingress rule, or the destination of an egress rule. `None` matches every address of
    /// the family.
    pub peer: Option<Source>,
    /// The protocol as it was written, such as `6` for TCP; `None` for its usual name.
    pub protocol_name: Option<String>,
    /// The range as it was written, such as `10.0.0.5/24`; `None` for its usual form.
    pub range_text: Option<String>,
    pub description: String,
}

impl GroupRule {
    pub fn new(direction: RuleDirection, family: IpFamily, protocol: Protocol, peer: Option<Source>) -> Self {
        Self {
            direction,
            family,
            protocol,
            peer,
            protocol_name: None,
            range_text: None,
            description: String::new(),
        }
    }

    /// Converts a rule into one rule for each family that it covers.
    pub fn per_family(direction: RuleDirection, rule: Rule) -> Vec<Self> {
        let new = |family, peer| Self::new(direction, family, rule.protocol, peer);
        match rule.from {
            Source::Range(range) => {
                let peer = if range.prefix() > 0 { Some(rule.from) } else { None };
                vec![new(IpFamily::of(range), peer)]
            }
            Source::Group(_) => IpFamily::BOTH.map(|family| new(family, Some(rule.from))).into(),
            Source::GroupIn(group, family) => vec![new(family, Some(Source::Group(group)))],
        }
    }

    /// The traffic that the rule allows. Two rules of one direction with the same effect are duplicates.
    pub fn effect(&self) -> Rule {
        let from = match self.peer {
            None => Source::Range(self.family.everything()),
            Some(Source::Range(range)) => Source::Range(range),
            Some(Source::Group(group) | Source::GroupIn(group, _)) => Source::GroupIn(group, self.family),
        };

        let protocol = match self.protocol {
            Protocol::Tcp { first: 0, last } => Protocol::Tcp { first: 1, last },
            Protocol::Udp { first: 0, last } => Protocol::Udp { first: 1, last },
            other => other,
        };
        Rule { protocol, from }
    }

    pub fn duplicates(&self, other: &Self) -> bool {
        self.direction == other.direction && self.effect() == other.effect()
    }
}

/// IP protocols other than TCP, UDP and ICMP that have a name, with their IANA numbers.
const NAMED: [(&str, u8); 15] = [
    ("igmp", 2),
    ("ipip", 4),
    ("egp", 8),
    ("dccp", 33),
    ("ipv6-encap", 41),
    ("rsvp", 46),
    ("gre", 47),
    ("esp", 50),
    ("ah", 51),
    ("ospf", 89),
    ("vrrp", 112),
    ("pgm", 113),
    ("l2tp", 115),
    ("sctp", 132),
    ("udplite", 136),
];

impl Protocol {
    /// All packets of the IP protocol with this number.
    pub fn numbered(number: u8) -> Self {
        match number {
            // ICMP and ICMPv6.
            1 | 58 => Self::Icmp,
            6 => Self::Tcp { first: 1, last: u16::MAX },
            17 => Self::Udp { first: 1, last: u16::MAX },
            number => Self::Number(number),
        }
    }

    /// Looks up a protocol by a name such as `gre`.
    pub fn named(name: &str) -> Option<Self> {
        NAMED.iter().find(|(known, _)| *known == name).map(|(_, number)| Self::Number(*number))
    }

    pub fn name_of(number: u8) -> Option<&'static str> {
        NAMED.iter().find(|(_, known)| *known == number).map(|(name, _)| *name)
    }

    /// Parses an ICMP type such as `8`, or a type and a code such as `3/4`.
    pub(super) fn icmp_type(text: &str) -> Result<Self, Text> {
        let number = |text: &str| {
            text.trim().parse::<u8>().map_err(|_| format!("{text:?} is not an ICMP type or code: 0 to 255"))
        };
        match text.split_once('/') {
            Some((kind, code)) => Ok(Self::IcmpType { kind: number(kind)?, code: Some(number(code)?) }),
            None => Ok(Self::IcmpType { kind: number(text)?, code: None }),
        }
    }
}
