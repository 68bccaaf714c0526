//! Probes each uplink's carrier and gateway, and repeats the gratuitous ARP of the floating IPs on it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr},
};

use scp_host::lock;
use scp_model::network::{IpRange, node::Uplink, uplink::UplinkState};

use super::ProbeRound;
use crate::{
    NetworkError,
    arp::{self, Speaker},
    node::Held,
    seen::{self, LinkRow},
    uplinks::{self, Found},
    watch::Watch,
};

/// Number of consecutive equal probe results needed to decide an uplink's state.
const VERDICT_ROUNDS: u32 = 4;
/// The probe rounds in which a floating IP is announced again, counted from its takeover or a link interruption. They
/// span two minutes, because a switch port can discard frames long after it has a carrier (spanning tree, LACP).
const ANNOUNCE_ROUNDS: [u32; 9] = [1, 2, 3, 5, 8, 12, 20, 30, 40];

#[derive(Debug, Default)]
pub(super) struct Uplinks {
    watch: Option<Watch>,
    rows: Vec<LinkRow>,
    histories: BTreeMap<IpRange, History>,
}

#[derive(Debug, Default)]
struct History {
    rounds: u32,
    last: Option<UplinkState>,
    /// Number of consecutive probes with the outcome `last`.
    streak: u32,
    /// The kernel's count of carrier changes, which also reveals a link interruption between two probes.
    carrier_changes: String,
    /// For each floating IP that this node holds, the number of probe rounds since its takeover or the last link interruption.
    ages: BTreeMap<Ipv4Addr, u32>,
}

impl Uplinks {
    pub(super) fn probe(
        &mut self,
        round: &ProbeRound,
        own: IpAddr,
        held: &Held,
    ) -> Result<Vec<Option<UplinkState>>, NetworkError> {
        let order = &round.order;
        if !round.is_current || order.uplinks.is_empty() {
            *self = Self::default();
            return Ok(vec![None; order.uplinks.len()]);
        }

        if self.watch.as_ref().is_none_or(|watch| watch.news().links) {
            let watch = self.watch.take().or_else(|| Watch::begin().ok());
            self.rows = seen::links()?;
            self.watch = watch;
        }

        self.histories.retain(|range, _| order.uplinks.iter().any(|uplink| uplink.range == *range));
        let mut verdicts = Vec::new();
        for (uplink, device) in order.uplinks.iter().zip(Found::of(order, &self.rows, own).devices) {
            let history = self.histories.entry(uplink.range).or_default();
            let row = self.rows.iter().find(|row| Some(row.name()) == device.as_deref());
            let link = row.zip(device.as_ref().and_then(|device| uplinks::speaker(device, &self.rows, own)));
            let outcome = match link {
                // The VLAN has not been created, or the interface does not use ARP.
                None if device.is_some() => UplinkState::Uncertain,
                Some((row, speaker)) if row.has_flag("LOWER_UP") => {
                    if let Err(error) = history.announce(uplink, row, speaker, held) {
                        tracing::debug!(%error, "floating IPs were not announced again");
                    }
                    probe_gateway(uplink, row, speaker)
                }
                None | Some(_) => UplinkState::NoCarrier,
            };
            verdicts.push(history.record(outcome));
        }

        Ok(verdicts)
    }
}

fn probe_gateway(uplink: &Uplink, row: &LinkRow, speaker: Speaker) -> UplinkState {
    let Some(gateway) = uplink.gateway else { return UplinkState::Working };
    let is_this_server = row.addresses().any(|(address, _)| address == gateway);
    if is_this_server {
        return UplinkState::Working;
    }

    // Send ARP from an address in the gateway's subnet, or else from none. Routers ignore a sender from
    // another subnet, but answer one without an address (RFC 5227).
    let in_subnet = row.addresses().find_map(|(address, prefix)| match address {
        IpAddr::V4(own) if IpRange::around(address, prefix).ok()?.contains(gateway.into()) => Some(own),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    });

    let speaker = Speaker { address: in_subnet.unwrap_or(Ipv4Addr::UNSPECIFIED), ..speaker };
    let is_answered = (0..2).any(|_| arp::is_answered(speaker, gateway).unwrap_or(false));
    if is_answered { UplinkState::Working } else { UplinkState::GatewaySilent }
}

impl History {
    fn record(&mut self, outcome: UplinkState) -> Option<UplinkState> {
        if self.last.replace(outcome) != Some(outcome) {
            self.streak = 0;
            self.ages.clear();
        }
        self.rounds = self.rounds.saturating_add(1);
        self.streak = self.streak.saturating_add(1);
        let verdict = if self.streak >= VERDICT_ROUNDS { outcome } else { UplinkState::Uncertain };
        (self.rounds >= VERDICT_ROUNDS).then_some(verdict)
    }

    fn announce(&mut self, uplink: &Uplink, row: &LinkRow, speaker: Speaker, held: &Held) -> io::Result<()> {
        let held_now = || -> BTreeSet<Ipv4Addr> {
            let held = lock(held);
            held.keys().copied().filter(|address| uplink.range.contains((*address).into())).collect()
        };

        let changes = fs::read_to_string(format!("/sys/class/net/{}/carrier_changes", row.name()));
        if let Ok(changes) = changes
            && changes != self.carrier_changes
        {
            self.carrier_changes = changes;
            self.ages.clear();
        }

        let older = |address| (address, self.ages.get(&address).map_or(1, |age| age.saturating_add(1)));
        self.ages = held_now().into_iter().map(older).collect();

        let due = self.ages.iter().filter(|(_, age)| ANNOUNCE_ROUNDS.contains(age));
        let due: BTreeSet<Ipv4Addr> = due.map(|(address, _)| *address).collect();
        if due.is_empty() {
            return Ok(());
        }

        // Probe first, because an announcement would take an address back from a node to which it has just
        // moved.
        let contested: BTreeSet<Ipv4Addr> = arp::ask(speaker, &due)?.into_keys().collect();
        let uncontested = &due - &contested;
        let still_held = &uncontested & &held_now();
        arp::announce(speaker, &still_held)
    }
}
