//! Counts client connections, in all and for each address.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex},
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use scp_host::lock;
use scp_model::network::IpRange;

use crate::Limits;

const FILES_WANTED: u64 = 262_144;
/// File descriptors reserved for listeners, health checks, tunnels and logs.
const FILES_RESERVED: u64 = 512;

pub(super) struct Clients {
    total_max: usize,
    per_client_max: usize,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    total: usize,
    refused: u64,
    by_client: HashMap<IpAddr, usize>,
}

/// One counted connection.
pub(super) struct Permit {
    clients: Arc<Clients>,
    client: IpAddr,
    client_max: usize,
}

impl Clients {
    pub fn new(limits: &Limits) -> Arc<Self> {
        let affordable = (raise_file_limit().saturating_sub(FILES_RESERVED) / 2).try_into();
        Arc::new(Self {
            total_max: limits.connections.min(affordable.unwrap_or(usize::MAX)),
            per_client_max: limits.connections_per_client,
            counts: Mutex::default(),
        })
    }

    pub fn admit(self: &Arc<Self>, address: IpAddr, proxies: &[IpRange]) -> Option<Permit> {
        let client = match address {
            IpAddr::V4(_) => address,
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        };
        let is_proxy = address.is_loopback() || proxies.iter().any(|it| it.contains(address));
        self.permit(client, if is_proxy { usize::MAX } else { self.per_client_max })
    }

    fn permit(self: &Arc<Self>, client: IpAddr, client_max: usize) -> Option<Permit> {
        let mut counts = lock(&self.counts);
        let of_client = counts.by_client.get(&client).copied().unwrap_or(0);
        if counts.total >= self.total_max || of_client >= client_max {
            counts.refused += 1;
            return None;
        }
        counts.total += 1;
        counts.by_client.insert(client, of_client + 1);
        Some(Permit { clients: self.clone(), client, client_max })
    }

    pub fn count(&self) -> usize {
        lock(&self.counts).total
    }

    pub fn refused(&self) -> u64 {
        lock(&self.counts).refused
    }
}

impl Permit {
    /// A permit for an additional request on an HTTP/2 connection, which needs another connection to a
    /// backend.
    pub fn another(&self) -> Option<Self> {
        self.clients.permit(self.client, self.client_max)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = lock(&self.clients.counts);
        counts.total -= 1;
        if let Some(count @ 2..) = counts.by_client.remove(&self.client) {
            counts.by_client.insert(self.client, count - 1);
        }
    }
}

/// Raises the limit on open files, and returns the new one. Raising the hard limit needs a capability that a
/// container may lack.
fn raise_file_limit() -> u64 {
    let hard = getrlimit(Resource::Nofile).maximum.unwrap_or(FILES_WANTED);
    let set = |files| setrlimit(Resource::Nofile, Rlimit { current: Some(files), maximum: Some(files) });
    let _ = set(hard.max(FILES_WANTED)).or_else(|_| set(hard));
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX)
}
