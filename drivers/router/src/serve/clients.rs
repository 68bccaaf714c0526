//! Counts client connections: in all, for each address, and for each project.
//!
//! Only a request shows whose a connection to a web port is. It then counts for that project, also while it is idle.

use std::{
    collections::HashMap,
    hash::Hash,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex},
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use scp_host::lock;
use scp_model::{ProjectId, fair::Occupancy, network::IpRange};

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
    by_project: HashMap<ProjectId, usize>,
}

impl Counts {
    fn release(&mut self, project: Option<ProjectId>) {
        if let Some(project) = project {
            decrement(&mut self.by_project, project);
        }
    }
}

/// Lowers a count, and removes it when it reaches zero.
fn decrement<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: K) {
    if let Some(count) = counts.remove(&key)
        && count > 1
    {
        counts.insert(key, count - 1);
    }
}

/// One counted connection.
pub(super) struct Permit {
    clients: Arc<Clients>,
    client: IpAddr,
    client_max: usize,
    project: Mutex<Option<ProjectId>>,
}

impl Clients {
    pub fn new(limits: &Limits) -> Arc<Self> {
        // Each client needs two descriptors: its own connection, and one to a backend.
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
            // An IPv6 client can use any address of its /64.
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        };
        let is_proxy = address.is_loopback() || proxies.iter().any(|proxy| proxy.contains(address));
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
        Some(Permit { clients: self.clone(), client, client_max, project: Mutex::default() })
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

    /// Counts the connection for a project from now on. Returns false if that project has used up its share.
    pub fn charge(&self, project: Option<ProjectId>) -> bool {
        let Some(project) = project else { return true };
        let mut charged = lock(&self.project);
        if *charged == Some(project) {
            return true;
        }

        let mut counts = lock(&self.clients.counts);
        let held = counts.by_project.get(&project).copied().unwrap_or(0);
        let others = counts.total - 1;
        let occupancy =
            Occupancy { total: self.clients.total_max as u64, taken: others as u64, held: held as u64 };
        if !occupancy.admits(1) {
            counts.refused += 1;
            return false;
        }

        let previous = charged.replace(project);
        counts.release(previous);
        counts.by_project.insert(project, held + 1);
        true
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let project = *lock(&self.project);
        let mut counts = lock(&self.clients.counts);
        counts.total -= 1;
        counts.release(project);
        decrement(&mut counts.by_client, self.client);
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

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    #[test]
    fn one_project_leaves_a_quarter_of_the_connections_to_the_others() {
        let clients = Arc::new(Clients { total_max: 32, per_client_max: 32, counts: Mutex::default() });
        let connect = |project: u128| {
            let permit = clients.admit(Ipv4Addr::LOCALHOST.into(), &[])?;
            permit.charge(Some(ProjectId::from_u128(project))).then_some(permit)
        };
        let all_of = |project: u128| -> Vec<Permit> { std::iter::from_fn(|| connect(project)).collect() };

        let hung = all_of(1);
        let neighbour = all_of(2);
        assert_eq!([hung.len(), neighbour.len()], [24, 2]);
        assert!(hung[0].charge(Some(ProjectId::from_u128(1))), "an open connection may go on");

        // A proxy uses one connection for several projects.
        assert!(!neighbour[0].charge(Some(ProjectId::from_u128(1))));
        assert!(neighbour[0].charge(Some(ProjectId::from_u128(3))));
        assert!(connect(2).is_some());

        drop((hung, neighbour));
        assert!(lock(&clients.counts).by_project.is_empty());
    }
}
