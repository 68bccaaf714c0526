//! Leaves floating IPs to another machine, in a rebuilt city whose original may still run.
//!
//! - The node claims an address only after several probes without a reply, as in RFC 5227, and goes on probing it.
//! - An original that returns from a power cut asks for its addresses before it announces them. The node recognises that
//!   request, gives the address up, and waits until the original has asked again.
//!
//! Replies of the city's own servers do not count. They are recognised by the MACs that the mesh uses, so on another
//! interface an address that moves within the city waits until its former holder is silent.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    time::Duration,
};

use scp_model::network::node::NodeNetwork;
use tokio::time::Instant;

use super::NodeSide;
use crate::{
    NetworkError, arp,
    floating::Ordered,
    names,
    seen::{self, LinkRow},
};

/// Number of unanswered probes before an address is claimed (RFC 5227's `PROBE_NUM`).
const PROBES: usize = 3;
/// How long an address stays free for the machine that asked for it. That machine asks every five seconds.
const RESERVE_TIME: Duration = Duration::from_secs(20);

/// Exists while [`NodeNetwork::defers_addresses`] is set.
#[derive(Debug, Default)]
pub(super) struct Deference {
    /// The addresses that another machine wants back, each with the time of its request.
    reserved: BTreeMap<Ipv4Addr, Instant>,
}

impl NodeSide {
    /// Starts or ends deferring. When it ends, the addresses that were left to another machine count as new.
    pub(super) fn follow_deference(&mut self, order: &NodeNetwork) {
        if order.defers_addresses {
            self.deference.get_or_insert_default();
        } else if self.deference.take().is_some() {
            self.claims.forget_lost();
        }
    }

    /// The addresses of the desired state that this node defers to another machine.
    pub(crate) fn deferred(&self) -> BTreeSet<Ipv4Addr> {
        if self.deference.is_none() {
            return BTreeSet::new();
        }

        let answered: BTreeSet<_> = self.claims.answered().map(|(address, _)| address).collect();
        &self.claims.known() - &answered
    }

    /// Gives up an address that another machine asked for at the instant `heard`, provided that this node defers.
    pub(crate) fn give_back(&mut self, address: Ipv4Addr, heard: Instant) -> Result<(), NetworkError> {
        let Some(deference) = &mut self.deference else { return Ok(()) };
        deference.reserved.insert(address, heard);
        self.lose(address, Instant::now())
    }

    /// Returns the `ordered` addresses that a machine outside the city answers for, or wants back.
    pub(super) fn used_elsewhere(
        &mut self,
        order: &NodeNetwork,
        ordered: &BTreeMap<Ipv4Addr, Ordered>,
        held: &BTreeSet<Ipv4Addr>,
    ) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
        let mut used = BTreeSet::new();
        if let Some(deference) = &mut self.deference {
            deference.reserved.retain(|_, heard| heard.elapsed() < RESERVE_TIME);
            used.extend(deference.reserved.keys().copied());
        }

        let mut own_macs = seen::neighbour_macs(&order.members)?;
        own_macs.extend(seen::links()?.iter().filter_map(LinkRow::mac).map(names::mac));
        let is_foreign = |mac| !own_macs.contains(&names::mac(mac));

        let mut silent: BTreeSet<Ipv4Addr> = ordered.keys().copied().collect();
        for _ in 0..PROBES {
            let speakers = self.speakers(&silent, |address| Some(&ordered.get(&address)?.device))?;
            for (speaker, addresses) in speakers {
                let replies = arp::ask_among(speaker, &addresses, is_foreign);
                used.extend(replies.map_err(|error| NetworkError::arp(&error))?.into_keys());
            }
            // One probe is enough for a held address, because the next reconciliation repeats it.
            silent.retain(|address| !used.contains(address) && !held.contains(address));
        }

        Ok(used)
    }
}
