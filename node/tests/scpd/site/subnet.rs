//! Reserves addresses that no concurrent test uses.

use std::net::{IpAddr, Ipv4Addr, TcpListener};

/// A reserved range of loopback addresses: 127.a.b.1 to 127.a.b.253.
pub struct Subnet {
    a: u8,
    b: u8,
    /// Listening on the last address reserves the whole range, at most until this process ends.
    _claim: TcpListener,
}

impl Subnet {
    /// Reserves the next free subnet. Each process starts its search at a different one.
    pub fn claim() -> Self {
        let first = std::process::id().wrapping_mul(31);
        (0..50_000u32)
            .map(|step| first.wrapping_add(step))
            .find_map(|number| {
                let (a, b) = ((number % 200 + 20) as u8, (number / 200 % 250) as u8);
                let claim = TcpListener::bind((Ipv4Addr::new(127, a, b, 254), 7599)).ok()?;
                Some(Self { a, b, _claim: claim })
            })
            .expect("one of 50,000 is free")
    }

    pub fn address(&self, number: u8) -> IpAddr {
        Ipv4Addr::new(127, self.a, self.b, number).into()
    }
}
