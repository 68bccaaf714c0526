//! Floating IPs on the node: decides which ones the node answers for, and builds their routing.
//!
//! ```text
//! outside ── who has 10.77.0.200? ─▶ proxy entry ── route (table 53000) ─▶ transit link ─▶ router: NAT ─▶ guest
//! outside ◀── uplink's gateway ◀── table of the uplink (53001 …) ◀── rule: from 10.77.0.200 ◀── router ◀──┘
//! ```
//! The server's own floating IP has a local route instead of the proxy entry and the route to a router. That address is on no
//! interface, so nothing mistakes it for one of the server's addresses or chooses it as a source.
//!
//! # Which node answers
//! The desired state may be stale: a node can be partitioned from the city and still reach the address's network. Therefore:
//! - The node immediately claims and announces an address that is new in the desired state, or has a new target.
//! - When another machine announces an address that the node holds, the node yields it until its desired state changes.
//! - The node claims a yielded address only when no machine answers for it. The same holds after a power cut for each address
//!   whose desired state is unchanged.
//!
//! A rebuilt city whose original may still run probes every address instead (see `node::deference`).
//!
//! The desired and the yielded addresses are therefore stored on disk.
//!
//! # Caveats
//! - A partitioned node that finds the new owner's server dead reclaims the address: the old guest is better than none.
//! - If the new owner's server returns first, it leaves the address to the partitioned node until that node rejoins.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    net::Ipv4Addr,
};

use scp_model::network::node::{Floating, LeadsTo, NetNumber, NodeNetwork, OwnFloating, Uplink};
use serde::{Deserialize, Serialize};

use crate::{
    entries::Entries,
    handover::Listener,
    names::{self, End},
};

/// The routing table for floating IPs, which is consulted before all others.
pub(crate) const TABLE: u32 = 53000;
const PRIORITY: u32 = 530;
/// Priority of the rules that route replies back to their uplink.
const PRIORITY_BACK: u32 = 531;
/// Maximum number of uplinks with a routing table.
const UPLINKS_MAX: u32 = 900;

/// Metric that distinguishes the route of the server's own floating IP from the kernel's routes in the table
/// `local`.
pub(crate) const LOCAL_METRIC: u32 = 53000;

/// The desired state of an address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ordered {
    pub(crate) uplink: usize,
    /// The interface on which the node answers for the address.
    pub(crate) device: String,
    /// The tenant's destination, or `None` if the address leads to the server itself. The field is flattened
    /// to match the file format of release 0.2.
    #[serde(flatten)]
    behind: Option<Behind>,
}

/// The destination behind a tenant's floating IP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Behind {
    router: NetNumber,
    leads_to: LeadsTo,
}

/// The interface of each uplink; `None` if this server has none for it.
pub(crate) type Devices = Vec<Option<String>>;

impl Ordered {
    /// Where the address's connections end, provided that it leads to the server itself or to a service.
    pub(crate) fn listener(&self) -> Option<Listener> {
        let Some(Behind { router, leads_to }) = &self.behind else { return Some(Listener::Server) };
        match leads_to {
            LeadsTo::Forwards(forwards) => Some(Listener::Service(*router, forwards.first()?.to)),
            LeadsTo::Port(_) => None,
        }
    }
}

/// The addresses that the node is to answer for.
pub(crate) fn ordered(order: &NodeNetwork, devices: &Devices) -> BTreeMap<Ipv4Addr, Ordered> {
    let of_tenants = order.routers.iter().flat_map(|(number, router)| {
        router.answered().filter_map(move |floating| behind(*number, floating, devices))
    });
    of_tenants.chain(order.own.as_ref().and_then(|own| on_server(own, devices))).collect()
}

/// The addresses of services, including those for which the node stands by.
pub(crate) fn of_services(order: &NodeNetwork, devices: &Devices) -> BTreeMap<Ipv4Addr, Ordered> {
    let services = order.routers.iter().flat_map(|(number, router)| {
        let with_duty =
            router.floating.iter().filter(|floating| router.duties.contains_key(&floating.address));
        with_duty.filter_map(move |floating| behind(*number, floating, devices))
    });
    services.collect()
}

fn behind(router: NetNumber, floating: &Floating, devices: &Devices) -> Option<(Ipv4Addr, Ordered)> {
    let device = devices.get(floating.uplink)?.clone()?;
    let behind = Some(Behind { router, leads_to: floating.leads_to.clone() });
    Some((floating.address, Ordered { uplink: floating.uplink, device, behind }))
}

pub(crate) fn on_server(own: &OwnFloating, devices: &Devices) -> Option<(Ipv4Addr, Ordered)> {
    let device = devices.get(own.uplink)?.clone()?;
    Some((own.address, Ordered { uplink: own.uplink, device, behind: None }))
}

/// The key of the route that delivers an address to the server itself.
pub(crate) fn local_route(address: impl Display) -> String {
    format!("local {address} table local metric {LOCAL_METRIC}")
}

/// A floating IP that the desired state assigns to this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Claim {
    ordered: Ordered,
    /// Another machine has the address.
    is_lost: bool,
}

/// This node's status for each floating IP that is assigned to it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claims(BTreeMap<Ipv4Addr, Claim>);

impl Claims {
    /// Returns the addresses that another machine may hold, and that need an ARP probe before this node claims them. `held` has
    /// those that the kernel answers ARP for; `is_first` means that nothing was applied since this process started.
    pub(crate) fn doubtful(
        &self,
        ordered: &BTreeMap<Ipv4Addr, Ordered>,
        held: &BTreeSet<Ipv4Addr>,
        is_first: bool,
    ) -> BTreeSet<Ipv4Addr> {
        let is_doubtful = |(address, wanted): &(&Ipv4Addr, &Ordered)| {
            let known = self.0.get(*address).filter(|claim| claim.ordered == **wanted);
            known.is_some_and(|claim| claim.is_lost || (is_first && !held.contains(*address)))
        };
        ordered.iter().filter(is_doubtful).map(|(address, _)| *address).collect()
    }

    /// Adopts the assigned addresses. `lost` holds the probed addresses that another machine answers for.
    pub(crate) fn renew(&mut self, ordered: &BTreeMap<Ipv4Addr, Ordered>, lost: &BTreeSet<Ipv4Addr>) {
        let claim = |(address, ordered): (&Ipv4Addr, &Ordered)| {
            (*address, Claim { ordered: ordered.clone(), is_lost: lost.contains(address) })
        };
        self.0 = ordered.iter().map(claim).collect();
    }

    /// Records that another machine has the address.
    pub(crate) fn lose(&mut self, address: Ipv4Addr) {
        if let Some(claim) = self.0.get_mut(&address) {
            claim.is_lost = true;
        }
    }

    /// Forgets the addresses that another machine has, so that they are claimed like new ones.
    pub(crate) fn forget_lost(&mut self) {
        self.0.retain(|_, claim| !claim.is_lost);
    }

    /// Returns all assigned addresses, including those lost to another machine.
    pub(crate) fn known(&self) -> BTreeSet<Ipv4Addr> {
        self.0.keys().copied().collect()
    }

    /// The addresses that the node must answer for.
    pub(crate) fn answered(&self) -> impl Iterator<Item = (Ipv4Addr, &Ordered)> {
        let ours = self.0.iter().filter(|(_, claim)| !claim.is_lost);
        ours.map(|(address, claim)| (*address, &claim.ordered))
    }
}

/// The routes, rules and proxy ARP entries that the node's own namespace needs for floating IPs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Ways {
    pub(crate) routes: Entries,
    pub(crate) rules: Entries,
    pub(crate) proxies: Entries,
    /// Local routes: the kernel answers ARP for them, as it does for proxy entries.
    pub(crate) locals: Entries,
}

impl Ways {
    /// Builds the entries. `kept` has the addresses that have moved to another server, but are still
    /// delivered here for their open connections.
    pub(crate) fn of(
        claims: &Claims,
        kept: &BTreeMap<Ipv4Addr, Ordered>,
        uplinks: &[Uplink],
        devices: &Devices,
        routers: &BTreeSet<NetNumber>,
    ) -> Self {
        let mut ways = Self::default();
        let mut used_uplinks = BTreeSet::new();
        let kept = kept.iter().map(|(address, ordered)| (*address, ordered));
        for (address, ordered) in claims.answered().chain(kept) {
            used_uplinks.insert(ordered.uplink);
            let table = table(ordered.uplink);
            ways.rules.insert(format!("pref {PRIORITY_BACK} from {address} lookup {table}"), String::new());

            let Some(Behind { router, .. }) = ordered.behind else {
                ways.locals.insert(local_route(address), "dev lo scope host".into());
                continue;
            };

            let next_hop =
                format!("via {} dev {}", names::transit_address(router, End::Router), names::transit(router));
            ways.routes.insert(format!("{address} table {TABLE}"), next_hop);
            ways.proxies.insert(format!("proxy {address} dev {}", ordered.device), String::new());
        }

        if !used_uplinks.is_empty() {
            ways.rules.insert(format!("pref {PRIORITY} lookup {TABLE}"), String::new());
            // Add a route to each local router, or replies to this node's guests would leave by the uplink's gateway.
            for router in routers {
                let address = names::transit_address(*router, End::Router);
                let link = names::transit(*router);
                ways.routes.insert(format!("{address} table {TABLE}"), format!("dev {link} scope link"));
            }
        }

        for place in used_uplinks {
            let (Some(uplink), Some(Some(device))) = (uplinks.get(place), devices.get(place)) else {
                continue;
            };
            let table = table(place);

            // Strip `/32`, to match how `ip` prints a single address.
            let range = uplink.range.to_string();
            let range = range.trim_end_matches("/32");
            ways.routes.insert(format!("{range} table {table}"), format!("dev {device} scope link"));

            if let Some(gateway) = uplink.gateway {
                // Use `onlink`, because the server may have no address in the gateway's network other than its own floating IP.
                ways.routes
                    .insert(format!("default table {table}"), format!("via {gateway} dev {device} onlink"));
            }
        }

        ways
    }
}

fn table(uplink: usize) -> u32 {
    TABLE + 1 + u32::try_from(uplink).unwrap_or(u32::MAX).min(UPLINKS_MAX)
}

/// Whether a routing table belongs to this driver.
pub(crate) fn is_ours(table: u32) -> bool {
    (TABLE..=TABLE + 1 + UPLINKS_MAX).contains(&table)
}

/// Whether a routing rule has one of this driver's priorities.
pub(crate) fn is_our_rule(priority: u32) -> bool {
    [PRIORITY, PRIORITY_BACK].contains(&priority)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 200);

    fn to(last: u8) -> BTreeMap<Ipv4Addr, Ordered> {
        let leads_to = LeadsTo::Port(Ipv4Addr::new(10, 0, 0, last));
        let behind = Some(Behind { router: NetNumber(1), leads_to });
        [(ADDRESS, Ordered { uplink: 0, device: "eth0".into(), behind })].into()
    }

    #[test]
    fn claims_of_release_0_2_are_read_and_the_servers_own_is_stored_beside_them() {
        let stored = r#"{"10.77.0.200":{"ordered":
            {"router":1,"uplink":0,"device":"eth0","leads_to":{"Port":"10.0.0.5"}},"is_lost":true}}"#;
        let (mut claims, mut ordered) = (Claims::default(), to(5));
        claims.renew(&ordered, &[ADDRESS].into());
        assert_eq!(serde_json::from_str::<Claims>(stored).expect("is understood"), claims);

        ordered.insert([10, 77, 0, 210].into(), Ordered { uplink: 0, device: "eth0".into(), behind: None });
        claims.renew(&ordered, &BTreeSet::new());

        let stored = serde_json::to_string(&claims).expect("has a form in JSON");
        assert_eq!(serde_json::from_str::<Claims>(&stored).expect("is understood"), claims);
    }

    fn answers(claims: &Claims) -> bool {
        claims.answered().any(|(address, _)| address == ADDRESS)
    }

    #[test]
    fn an_address_that_is_new_in_the_order_is_taken_without_asking() {
        let mut claims = Claims::default();
        let (none, held) = (BTreeSet::new(), [ADDRESS].into());
        assert_eq!(claims.doubtful(&to(5), &none, true), none);
        claims.renew(&to(5), &none);
        assert!(answers(&claims));
        assert_eq!(claims.doubtful(&to(5), &none, false), none, "somebody deleted it here: it is still ours");
        assert_eq!(claims.doubtful(&to(5), &held, true), none, "the process restarted, the server did not");
    }

    #[test]
    fn an_address_that_another_machine_has_is_taken_again_when_the_order_is_new_or_nobody_answers() {
        let mut claims = Claims::default();
        let (none, ours): (BTreeSet<_>, BTreeSet<_>) = (BTreeSet::new(), [ADDRESS].into());
        claims.renew(&to(5), &none);
        claims.lose(ADDRESS);
        assert!(!answers(&claims));
        assert_eq!(claims.doubtful(&to(5), &none, false), ours);

        claims.renew(&to(5), &ours);
        assert!(!answers(&claims), "the other machine still answers");
        assert_eq!(claims.doubtful(&to(6), &none, false), none, "it leads elsewhere: a new order");

        claims.renew(&to(5), &none);
        assert!(answers(&claims), "nobody answers any more");
    }

    #[test]
    fn after_a_power_cut_an_address_is_taken_when_nobody_answers() {
        let mut claims = Claims::default();
        claims.renew(&to(5), &BTreeSet::new());
        assert_eq!(claims.doubtful(&to(5), &BTreeSet::new(), true), [ADDRESS].into());
        assert_eq!(
            claims.doubtful(&to(6), &BTreeSet::new(), true),
            BTreeSet::new(),
            "ordered again meanwhile"
        );
    }

    #[test]
    fn answers_leave_by_the_uplinks_gateway_and_other_floating_addresses_are_found_before() {
        let mut claims = Claims::default();
        claims.renew(&to(5), &BTreeSet::new());

        let uplink = Uplink {
            range: "10.77.0.0/24".parse().expect("a range"),
            gateway: Some(Ipv4Addr::new(10, 77, 0, 1)),
            interface: None,
            vlan: None,
            reaches_servers: false,
        };

        let ways = Ways::of(
            &claims,
            &BTreeMap::new(),
            &[uplink],
            &vec![Some("eth0".into())],
            &[NetNumber(1)].into(),
        );

        let lines =
            |entries: &Entries| entries.iter().map(|(key, rest)| format!("{key} {rest}")).collect::<Vec<_>>();
        assert_eq!(
            lines(&ways.routes),
            [
                "10.77.0.0/24 table 53001 dev eth0 scope link",
                "10.77.0.200 table 53000 via 100.64.0.10 dev scpr1",
                "100.64.0.10 table 53000 dev scpr1 scope link",
                "default table 53001 via 10.77.0.1 dev eth0 onlink"
            ]
        );
        assert_eq!(lines(&ways.rules), ["pref 530 lookup 53000 ", "pref 531 from 10.77.0.200 lookup 53001 "]);
        assert_eq!(lines(&ways.proxies), ["proxy 10.77.0.200 dev eth0 "]);
    }
}
