//! IP address ranges in CIDR notation: `10.0.0.0/24`, `fd53::/64`.

use std::{fmt, net::IpAddr, str::FromStr};

use serde::{Deserialize, Serialize};

use crate::texts;

/// A range of addresses. The bits after the prefix are zero.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct IpRange {
    first: IpAddr,
    prefix: u8,
}

/// Why a string, or an address with a prefix length, is not a valid IP range.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RangeError {
    #[error("{}", texts::not_range_addresses_as_10(&format!("{:?}", .0)))]
    Text(String),
    #[error("/{prefix} is longer than the {bits} bits of an address")]
    Prefix { prefix: u8, bits: u8 },
    #[error("{address}/{prefix} has bits behind its prefix; the range is {range}")]
    BitsBehindPrefix { address: IpAddr, prefix: u8, range: IpRange },
}

/// Converts an address of either family to a 128-bit number.
fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(u32::from(address)),
        IpAddr::V6(address) => u128::from(address),
    }
}

fn bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

impl IpRange {
    /// `0.0.0.0/0`.
    pub const ALL_IPV4: Self = Self { first: IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), prefix: 0 };

    /// Creates a range from its first address.
    pub fn new(first: IpAddr, prefix: u8) -> Result<Self, RangeError> {
        let range = Self::around(first, prefix)?;
        if range.first == first {
            Ok(range)
        } else {
            Err(RangeError::BitsBehindPrefix { address: first, prefix, range })
        }
    }

    /// The range with this prefix length that contains `address`.
    pub fn around(address: IpAddr, prefix: u8) -> Result<Self, RangeError> {
        let bits = bits(address);
        if prefix > bits {
            return Err(RangeError::Prefix { prefix, bits });
        }
        let behind = u32::from(bits - prefix);
        let first = number(address).checked_shr(behind).unwrap_or(0).checked_shl(behind).unwrap_or(0);
        Ok(Self { first: address_of(address.is_ipv4(), first), prefix })
    }

    pub fn first(self) -> IpAddr {
        self.first
    }

    pub fn last(self) -> IpAddr {
        address_of(self.first.is_ipv4(), number(self.first).saturating_add(self.size() - 1))
    }

    pub fn prefix(self) -> u8 {
        self.prefix
    }

    pub fn is_ipv4(self) -> bool {
        self.first.is_ipv4()
    }

    /// The number of addresses; for the entire IPv6 space, one fewer.
    pub fn size(self) -> u128 {
        // A decoded range has not passed `new`, so its prefix may be too long.
        1u128.checked_shl(u32::from(bits(self.first).saturating_sub(self.prefix))).unwrap_or(u128::MAX)
    }

    /// The address at index `place`, starting at 0; `None` if the range is smaller.
    pub fn nth(self, place: u128) -> Option<IpAddr> {
        if place >= self.size() {
            return None;
        }
        Some(address_of(self.first.is_ipv4(), number(self.first).saturating_add(place)))
    }

    /// The index of an address in the range.
    pub fn place_of(self, address: IpAddr) -> Option<u128> {
        self.contains(address).then(|| number(address) - number(self.first))
    }

    pub fn contains(self, address: IpAddr) -> bool {
        let within = number(self.first)..=number(self.last());
        address.is_ipv4() == self.is_ipv4() && within.contains(&number(address))
    }

    /// Whether this range contains every address of `other`.
    pub fn covers(self, other: Self) -> bool {
        self.prefix <= other.prefix && self.contains(other.first)
    }

    /// The range's address, if it has exactly one.
    pub fn single(self) -> Option<IpAddr> {
        (self.size() == 1).then_some(self.first)
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.contains(other.first) || other.contains(self.first)
    }
}

impl From<IpAddr> for IpRange {
    fn from(first: IpAddr) -> Self {
        Self { first, prefix: bits(first) }
    }
}

/// The address with this number, or the last one: a decoded range can have bits behind its prefix.
fn address_of(is_ipv4: bool, number: u128) -> IpAddr {
    if is_ipv4 {
        IpAddr::V4(u32::try_from(number).unwrap_or(u32::MAX).into())
    } else {
        IpAddr::V6(number.into())
    }
}

impl fmt::Display for IpRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.first, self.prefix)
    }
}

impl FromStr for IpRange {
    type Err = RangeError;

    /// A bare address is parsed as the range that contains only that address.
    fn from_str(text: &str) -> Result<Self, RangeError> {
        let no_range = || RangeError::Text(text.chars().take(64).collect());
        let (address, prefix) = match text.trim().split_once('/') {
            Some((address, prefix)) => (address, Some(prefix.trim().parse::<u8>().map_err(|_| no_range())?)),
            None => (text.trim(), None),
        };
        let address: IpAddr = address.trim().parse().map_err(|_| no_range())?;
        Self::new(address, prefix.unwrap_or(bits(address)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(text: &str) -> IpRange {
        text.parse().expect(text)
    }

    #[test]
    fn a_range_has_its_first_and_its_last_address_and_none_beyond() {
        for (text, first, last, size) in [
            ("10.0.0.0/24", "10.0.0.0", "10.0.0.255", 256),
            ("10.0.0.7", "10.0.0.7", "10.0.0.7", 1),
            ("0.0.0.0/0", "0.0.0.0", "255.255.255.255", 1 << 32),
            (" fd53::/64 ", "fd53::", "fd53::ffff:ffff:ffff:ffff", 1 << 64),
            ("::/0", "::", "ffff:ffff:ffff:ffff:ffff:ffff:ffff:fffe", u128::MAX),
        ] {
            let range = range(text);
            let address = |text: &str| text.parse::<IpAddr>().expect("an address");
            assert_eq!((range.first(), range.last()), (address(first), address(last)), "{text}");
            assert_eq!(range.size(), size, "{text}");
            assert_eq!(range.nth(size), None);
            assert_eq!(range.nth(size - 1), Some(address(last)));
            assert_eq!(range.place_of(address(last)), Some(size - 1));
            assert_eq!(range.to_string().parse(), Ok(range));
        }
    }

    #[test]
    fn what_is_no_range_is_told_with_what_it_may_have_meant() {
        let told = |text: &str| text.parse::<IpRange>().expect_err(text).to_string();
        assert!(told("10.0.0.5/24").ends_with("the range is 10.0.0.0/24"));
        assert!(told("10.0.0.0/33").contains("32 bits"));
        for text in ["", "10.0.0/24", "10.0.0.0/", "10.0.0.0/x", "web", "10.0.0.0/24/8", "10.0.0.0/-1"] {
            assert!(told(text).contains("is not a range"), "{text}");
        }
    }

    #[test]
    fn ranges_overlap_when_one_begins_in_the_other() {
        for (a, b, overlap) in [
            ("10.0.0.0/24", "10.0.0.128/25", true),
            ("10.0.0.0/24", "10.0.1.0/24", false),
            ("10.0.0.0/8", "fd00::/8", false),
            ("0.0.0.0/0", "10.9.8.7", true),
        ] {
            assert_eq!(range(a).overlaps(range(b)), overlap, "{a} {b}");
            assert_eq!(range(b).overlaps(range(a)), overlap, "{b} {a}");
        }
    }
}
