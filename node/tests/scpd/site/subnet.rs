//! Reserves addresses that no concurrent test uses.

use std::net::{IpAddr, Ipv4Addr, TcpListener};

/// 127.a.b.1 to 127.a.b.253: the whole of 127/8 is this machine.
pub struct Subnet {
    a: u8,
    b: u8,
    /// Whoever listens on the last address owns them all, until its process ends.
    _claim: TcpListener,
}

impl Subnet {
    /// The next one that is free, beginning at another for each process.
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
