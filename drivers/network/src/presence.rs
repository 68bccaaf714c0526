//! Tracks guests' addresses whose location the desired state does not determine: announces bridged guests to
//! their LAN, and finds the holders of shared addresses. Runs in a router's namespace.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use scp_model::network::node::{Floating, LeadsTo, Mac, Router};

use crate::{
    NetworkError,
    arp::{self, Speaker},
    lan, names, seen,
};

/// Number of gratuitous ARP announcements for each guest. The second is sent with the next reconciliation, in
/// case the first is lost.
const ANNOUNCEMENTS: u8 = 2;

#[derive(Debug, Default)]
pub(crate) struct Presence {
    /// How often each bridged host was announced.
    announced: BTreeMap<(Mac, Ipv4Addr), u8>,
    /// The shared (virtual) addresses that a guest on this node holds, and that a floating IP leads to.
    held: BTreeSet<Ipv4Addr>,
}

impl Presence {
    /// Makes the LAN's switches learn that a guest is here now: it may send nothing itself after a failover.
    pub(crate) fn announce(&mut self, router: &Router, taps: &BTreeSet<String>) -> Result<(), NetworkError> {
        let hosts = lan::hosts(router, taps);
        self.announced.retain(|host, _| hosts.contains(host));

        for host in hosts {
            let count = self.announced.entry(host).or_default();
            if *count < ANNOUNCEMENTS {
                let Some(index) = index_of(names::LAN)? else { return Ok(()) };
                let (mac, address) = host;
                arp::announce_host(index, mac, address).map_err(|error| NetworkError::arp(&error))?;
                *count += 1;
            }
        }

        Ok(())
    }

    /// Forgets the announcements for a tap whose guest is starting again.
    pub(crate) fn forget(&mut self, router: &Router, tap: &str) {
        let hosts = lan::hosts(router, &[tap.to_owned()].into());
        self.announced.retain(|host, _| !hosts.contains(host));
    }

    /// Uses ARP to find which guests hold the shared addresses that floating IPs lead to. Without a reply,
    /// the last result stands.
    pub(crate) fn locate(&mut self, router: &Router) -> Result<(), NetworkError> {
        let targets: BTreeSet<_> =
            router.floating.iter().filter_map(|floating| shared_target(router, floating)).collect();
        self.held.retain(|address| targets.contains(address));

        for (number, segment) in &router.segments {
            for subnet in &segment.subnets {
                let in_subnet: BTreeSet<_> =
                    targets.iter().copied().filter(|at| subnet.range.contains((*at).into())).collect();
                if in_subnet.is_empty() {
                    continue;
                }
                let IpAddr::V4(address) = subnet.gateway else { continue };
                let Some(index) = index_of(&names::bridge(*number))? else { continue };

                let speaker = Speaker { index, mac: names::GATEWAY_MAC, address };
                for (target, mac) in
                    arp::ask(speaker, &in_subnet).map_err(|error| NetworkError::arp(&error))?
                {
                    let mut pairs = segment.here.iter().flat_map(|port| &port.filter.pairs);
                    match pairs.any(|(_, local)| *local == mac) {
                        true => self.held.insert(target),
                        false => self.held.remove(&target),
                    };
                }
            }
        }

        Ok(())
    }

    /// Whether this node answers for a floating IP of the router.
    pub(crate) fn serves(&self, router: &Router, floating: &Floating) -> bool {
        shared_target(router, floating).is_none_or(|target| self.held.contains(&target))
    }
}

fn shared_target(router: &Router, floating: &Floating) -> Option<Ipv4Addr> {
    match floating.leads_to {
        LeadsTo::Port(target) => router.shared.get(&target).copied(),
        LeadsTo::Forwards(_) => None,
    }
}

fn index_of(link: &str) -> Result<Option<u32>, NetworkError> {
    Ok(seen::links()?.iter().find(|row| row.name() == link).map(seen::LinkRow::index))
}
