//! The node's own namespace: firewall rules between guests and servers, transit link ends, and floating IPs.

mod deference;
mod moves;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::Ipv4Addr,
    path::PathBuf,
    sync::{Arc, Mutex},
};

use scp_host::lock;
use scp_model::network::{
    egress::Perimeter,
    node::{ForwardProtocol, Mac, NetNumber, NodeNetwork, OwnFloating, Uplink},
};
use tokio::time::Instant;

use self::deference::Deference;
use crate::{
    Config, NetworkError,
    arp::{self, Speaker},
    conntrack, dns,
    dnsmasq::Dnsmasq,
    driver,
    entries::{Entries, Verbs, changes, differences},
    floating::{self, Claims, Ordered, Ways},
    handover::{Handover, Place},
    links::{self, Link, Links},
    names::{self, End},
    router,
    rules::{
        self,
        kept::{Kept, Scope, Since},
        node::{RESOLVER_PORT, Surroundings},
    },
    seen::{self, LinkRow},
    settings, tools,
    tunnel::Tunnels,
    uplinks::{self, Found},
};

/// The addresses that this node answers ARP for, each with the time at which it took the address and the MAC
/// that it answers with.
pub(crate) type Held = Arc<Mutex<BTreeMap<Ipv4Addr, (Instant, Mac)>>>;

#[derive(Debug)]
pub(crate) struct NodeSide {
    config: Config,
    rules: Kept,
    /// The links as they were last created.
    links: Option<Links>,
    ways: Option<Ways>,
    claims: Claims,
    deference: Option<Deference>,
    uplinks: Vec<Uplink>,
    routers: BTreeSet<NetNumber>,
    found: Found,
    held: Held,
    resolver: Dnsmasq,
    /// The server's own floating IP in the last desired state.
    own: Option<OwnFloating>,
    /// The floating IPs of services in the last desired state.
    services: BTreeMap<Ipv4Addr, Ordered>,
    pub(crate) handover: Handover,
}

impl NodeSide {
    pub(crate) fn open(config: Config, held: Held) -> Self {
        let path = claims_path(&config);
        let claims = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes).unwrap_or_else(|error| {
                tracing::warn!(path = %path.display(), %error, "not understood; floating addresses are taken as new");
                Claims::default()
            }),
            Err(_) => Claims::default(),
        };

        Self {
            resolver: Dnsmasq::new(driver::files(&config, "node")),
            handover: Handover::open(config.run_dir.join("handover.json")),
            config,
            rules: Kept::new(Scope::Table),
            links: None,
            ways: None,
            claims,
            deference: None,
            uplinks: vec![],
            routers: BTreeSet::new(),
            found: Found::default(),
            held,
            own: None,
            services: BTreeMap::new(),
        }
    }

    /// Whether the driver has created nothing in the node's namespace since boot, and has no floating IP on record. The DNS
    /// resolver's directory shows the former, because it is created before the firewall rules and removed after them.
    pub(crate) fn is_unused(&self) -> bool {
        !self.resolver.dir().exists() && self.claims.known().is_empty()
    }

    /// Stops the resolver after the last router is gone, while the server's own floating IP remains.
    pub(crate) fn stop_resolver(&mut self) -> Result<Vec<String>, NetworkError> {
        self.resolver.stop().map(|()| vec![])
    }

    /// Cleans up after the last router and the last address are gone. Only the changed kernel settings
    /// remain.
    pub(crate) fn leave(&mut self) -> Result<Vec<String>, NetworkError> {
        self.handover.stop_forwarding();
        self.rules.remove()?;
        self.resolver.remove()?;
        Ok(vec![])
    }

    /// Loads the firewall rules and removes what is no longer desired, before any guest is connected.
    pub(crate) fn protect(&mut self, order: &NodeNetwork) -> Result<Vec<String>, NetworkError> {
        let mark = self.resolver.dir();
        scp_host::file::make_dir(mark).map_err(|error| NetworkError::file(mark, &error))?;

        let rows = seen::links()?;
        let found = Found::of(order, &rows, self.config.own_address);
        // Withdraw the server's own floating IP before its firewall rules are removed, or all of the server's
        // ports would be reachable at it.
        self.withdraw(order, &found.devices)?;

        let opened = if order.routers.is_empty() {
            BTreeSet::new()
        } else {
            uplinks::open_up(&self.config, &rows, &found.devices)?
        };

        let own = order.own.as_ref().or(self.handover.kept_own()).cloned();
        let around = Surroundings { opened, own, ..surroundings(&self.config, order, &rows) };
        let is_touched = self.rules.ensure(&rules::node::rules(&around), Since::Unknown)?;
        Ok(if is_touched { vec!["rules of the node were changed".into()] } else { vec![] })
    }

    /// Configures the node's ends of its routers' transit links, and the floating IPs that lead to them.
    pub(crate) fn connect(
        &mut self,
        order: &NodeNetwork,
        routers: &BTreeSet<NetNumber>,
    ) -> Result<Vec<String>, NetworkError> {
        let rows = seen::links()?;
        let mut found = Found::of(order, &rows, self.config.own_address);
        let mut wanted = Links::default();
        let has_own = order.own.is_some() || self.handover.kept_own().is_some();
        if !routers.is_empty() || has_own || uplinks::has_vlan_in_use(order) {
            wanted.links = found.vlans.clone();
        }

        for router in routers {
            let name = names::transit(*router);
            let mtu = Some(order.encryption.guest_mtu(self.config.own_address));
            wanted.links.insert(name.clone(), Link { mtu, ..links::transit(*router, End::Node) });
            wanted.connect_transit(*router, End::Node, &name);
        }

        let seen = seen::ours(&rows, None, &Tunnels::new())?;
        let mut repairs = match self.links.take() {
            // Ignore the links of routers that have been removed, because those links were deleted with their routers.
            Some(last) => last.only(&wanted).differences(&seen),
            None => vec![],
        };
        let steps = wanted.steps_from(&seen);

        // Remove the taps prepared for guests that were never started.
        let ordered: BTreeSet<_> = order.routers.values().flat_map(router::ordered_taps).collect();
        let is_stray = |row: &&LinkRow| names::is_tap(row.name()) && !ordered.contains(row.name());
        router::remove_taps(&rows.iter().filter(is_stray).map(|row| row.name().into()).collect())?;

        // A VLAN that the kernel refuses must not keep other uplinks from getting their floating IPs.
        let refused = match tools::batch("ip", &[steps.remove, steps.ip].concat()) {
            Ok(()) => None,
            Err(error) => Some(found.drop_absent_vlans(&mut wanted, &error)?.ok_or(error)?),
        };

        for router in routers {
            let link = names::transit(*router);
            settings::ensure(&format!("ipv4/conf/{link}/forwarding"), "1")?;
            // Send no redirects, because guests reach floating IPs behind their own router by a detour
            // through the node.
            settings::ensure(&format!("ipv4/conf/{link}/send_redirects"), "0")?;
        }

        self.links = Some(wanted);
        self.uplinks = order.uplinks.clone();
        self.routers = routers.clone();
        self.found = found;

        let own_device = order.own.as_ref().and_then(|own| self.found.device(own.uplink)).map(String::from);
        if let Some(device) = &own_device {
            uplinks::settle_own(device)?;
        }

        // Claim the floating IPs first, so that their takeover does not wait for the DNS resolver's health check.
        let claimed = self.claim(order);
        repairs.extend(self.ensure_resolver()?);
        self.handover.check_former_holders();
        repairs.extend(claimed?);

        if let Some(error) = refused {
            return Err(error);
        }
        self.found.check(order)?;
        if let Some(device) = &own_device {
            uplinks::check_arp(device)?;
        }
        Ok(repairs)
    }

    /// Starts the resolver or checks its health. Returns why it had to be replaced.
    pub(crate) fn ensure_resolver(&mut self) -> Result<Option<String>, NetworkError> {
        let Some(router) = self.routers.first() else { return Ok(None) };
        let listener = (names::transit_address(*router, End::Node), RESOLVER_PORT).into();
        let failure = self.resolver.ensure(&dns::of_node(), Some(listener))?;
        Ok(failure.map(|failure| format!("the resolver {failure}")))
    }

    /// Whether another machine holds an address of this node's desired state.
    pub(crate) fn has_yielded(&self) -> bool {
        self.claims.answered().count() < self.claims.known().len()
    }

    fn claim(&mut self, order: &NodeNetwork) -> Result<Vec<String>, NetworkError> {
        let ordered = floating::ordered(order, &self.found.devices);
        let known = self.claims.known();
        if ordered.is_empty() && known.is_empty() && self.ways == Some(Ways::default()) {
            return Ok(vec![]);
        }

        let ours: BTreeSet<_> =
            known.into_iter().chain(ordered.keys().copied()).chain(self.handover.kept()).collect();
        let seen = seen::ways(&ours)?;

        let before = self.claims.clone();
        self.follow_deference(order);
        let lost = if order.defers_addresses {
            let answered = self.answered_in(&seen);
            self.used_elsewhere(order, &ordered, &answered)?
        } else {
            self.still_lost(&ordered, &addresses(&seen))?
        };

        self.claims.renew(&ordered, &lost);
        if self.claims != before {
            self.remember()?;
        }

        self.answer(&seen)
    }

    /// Probes the doubtful addresses, and returns those that another machine answers for.
    fn still_lost(
        &self,
        ordered: &BTreeMap<Ipv4Addr, Ordered>,
        held: &BTreeSet<Ipv4Addr>,
    ) -> Result<BTreeSet<Ipv4Addr>, NetworkError> {
        let doubtful = self.claims.doubtful(ordered, held, self.ways.is_none());
        let speakers = self.speakers(&doubtful, |address| Some(&ordered.get(&address)?.device))?;

        let mut lost = BTreeSet::new();
        for (speaker, addresses) in speakers {
            let replies = arp::reclaim(speaker, &addresses).map_err(|error| NetworkError::arp(&error))?;
            lost.extend(replies.into_keys());
        }
        Ok(lost)
    }

    /// Gives up an address that another machine announced, unless this node claimed it after `heard`.
    pub(crate) fn lose(&mut self, address: Ipv4Addr, heard: Instant) -> Result<(), NetworkError> {
        let since = lock(&self.held).get(&address).map(|(since, _)| *since);
        if since.is_none_or(|since| since > heard) {
            return Ok(());
        }

        tracing::warn!(%address, "another machine has this floating address; this node no longer answers for it");
        let seen = seen::ways(&self.claims.known().into_iter().chain(self.handover.kept()).collect())?;
        self.give_up(address, Place::Here);
        self.claims.lose(address);
        self.remember()?;
        self.answer(&seen).map(drop)
    }

    /// Installs the routes before claiming the addresses, so that a client that gets an ARP reply can reach
    /// the guest.
    fn answer(&mut self, seen: &Ways) -> Result<Vec<String>, NetworkError> {
        let before = self.answered_in(seen);
        self.take_over(&before)?;

        let wanted = Ways::of(&self.claims, &self.kept(), &self.uplinks, &self.found.devices, &self.routers);
        let repairs = match self.ways.take() {
            Some(done) => foreign_changes(done, &wanted, seen),
            None => Vec::new(),
        };

        let proxies = changes(Verbs::NEIGHBOUR, &wanted.proxies, &seen.proxies);
        let (gone_proxies, new_proxies): (Vec<_>, Vec<_>) =
            proxies.into_iter().partition(|line| line.starts_with(Verbs::NEIGHBOUR.remove));
        let routes = changes(Verbs::ROUTE, &wanted.routes, &seen.routes);
        let rules = changes(Verbs::RULE, &wanted.rules, &seen.rules);

        if !new_proxies.is_empty() {
            self.found.devices.iter().flatten().try_for_each(|device| uplinks::settle(device))?;
        }
        let (gone_locals, new_locals): (Vec<_>, Vec<_>) = changes(Verbs::ROUTE, &wanted.locals, &seen.locals)
            .into_iter()
            .partition(|line| line.starts_with(Verbs::ROUTE.remove));
        tools::batch("ip", &[gone_proxies, gone_locals, routes, rules, new_proxies, new_locals].concat())?;

        let now = self.answered_in(&wanted);
        let taken: BTreeSet<_> = now.difference(&before).copied().collect();
        self.hold(&now, &taken)?;

        // Delete the tracked connections, because packets that arrived before the route existed have left
        // entries that lead nowhere. Those to a service stay, so that a local client still hears from its former holder.
        let changed =
            before.symmetric_difference(&now).filter(|address| !self.services.contains_key(*address));
        conntrack::delete_to(&changed.copied().collect())?;
        self.ways = Some(wanted);
        Ok(repairs)
    }

    /// The addresses for which these entries make the node answer every ARP request.
    fn answered_in(&self, ways: &Ways) -> BTreeSet<Ipv4Addr> {
        addresses(ways).into_iter().filter(|address| !self.handover.keeps(*address)).collect()
    }

    /// Announces the newly `taken` addresses by ARP, and records all held ones for the task that listens for
    /// other machines' announcements.
    fn hold(&mut self, now: &BTreeSet<Ipv4Addr>, taken: &BTreeSet<Ipv4Addr>) -> Result<(), NetworkError> {
        let devices: BTreeMap<_, _> =
            self.claims.answered().map(|(address, ordered)| (address, ordered.device.clone())).collect();
        let speakers = self.speakers(now, |address| devices.get(&address))?;

        let mut held = lock(&self.held);
        let before = std::mem::take(&mut *held);
        for (speaker, addresses) in &speakers {
            let since = |address: &Ipv4Addr| match before.get(address) {
                Some((since, _)) if !taken.contains(address) => *since,
                Some(_) | None => Instant::now(),
            };
            held.extend(addresses.iter().map(|address| (*address, (since(address), speaker.mac))));
        }

        drop(held);
        for (speaker, addresses) in speakers {
            let new = addresses.intersection(taken).copied().collect();
            arp::announce(speaker, &new).map_err(|error| NetworkError::arp(&error))?;
        }

        Ok(())
    }

    /// Groups the addresses by the interface that answers ARP for them.
    fn speakers<'a>(
        &self,
        addresses: &BTreeSet<Ipv4Addr>,
        device: impl Fn(Ipv4Addr) -> Option<&'a String>,
    ) -> Result<Vec<(Speaker, BTreeSet<Ipv4Addr>)>, NetworkError> {
        let mut by_device: BTreeMap<&String, BTreeSet<Ipv4Addr>> = BTreeMap::new();
        for address in addresses {
            if let Some(device) = device(*address) {
                by_device.entry(device).or_default().insert(*address);
            }
        }

        if by_device.is_empty() {
            return Ok(vec![]);
        }

        let rows = seen::links()?;
        let speaker = |device| uplinks::speaker(device, &rows, self.config.own_address);
        Ok(by_device
            .into_iter()
            .filter_map(|(device, addresses)| Some((speaker(device)?, addresses)))
            .collect())
    }

    fn remember(&self) -> Result<(), NetworkError> {
        let path = claims_path(&self.config);
        let text = serde_json::to_vec(&self.claims).expect("addresses and numbers have a form in JSON");
        scp_host::file::replace(&path, &text).map_err(|error| NetworkError::file(&path, &error))
    }
}

/// Describes what other programs have changed since the last reconciliation, which installed `done`.
fn foreign_changes(done: Ways, wanted: &Ways, seen: &Ways) -> Vec<String> {
    let routes = expected(done.routes, &wanted.routes, &seen.routes);
    let proxies = expected(done.proxies, &wanted.proxies, &seen.proxies);
    let locals = expected(done.locals, &wanted.locals, &seen.locals);

    let mut repairs = Vec::new();
    repairs.extend(differences("route", &routes, &seen.routes));
    repairs.extend(differences("rule", &done.rules, &seen.rules));
    repairs.extend(differences("neighbour", &proxies, &seen.proxies));
    repairs.extend(differences("route", &locals, &seen.locals));
    repairs
}

/// Returns the entries that should still exist: those of the last reconciliation (`done`), except those that the current one has
/// already removed. Routes disappear with their router's link, and [`NodeSide::protect`] withdraws addresses early.
fn expected(mut done: Entries, wanted: &Entries, seen: &Entries) -> Entries {
    done.retain(|key, rest| seen.contains_key(key) || wanted.get(key) == Some(rest));
    done
}

fn claims_path(config: &Config) -> PathBuf {
    config.dir.join("floating.json")
}

/// The addresses of the proxy entries and local routes, whose keys start with `proxy ADDRESS` or `local ADDRESS`.
fn addresses(ways: &Ways) -> BTreeSet<Ipv4Addr> {
    ways.proxies
        .keys()
        .chain(ways.locals.keys())
        .filter_map(|key| key.split(' ').nth(1)?.parse().ok())
        .collect()
}

/// A project's connections in one direction may use at most 1/`TABLE_SHARES` of the server's connection
/// table.
const TABLE_SHARES: u32 = 16;

fn surroundings(config: &Config, order: &NodeNetwork, rows: &[LinkRow]) -> Surroundings {
    let own_address = config.own_address;
    let here = order.routers.values().flat_map(|router| &router.floating);
    let forwards =
        here.flat_map(|floating| floating.forwards().iter().map(|forward| (floating.address, forward)));
    let tcp = forwards.filter(|(_, forward)| forward.protocol == ForwardProtocol::Tcp);
    let mut tenants = order.tenants.clone();

    // `nf_conntrack_max` does not exist until the first firewall rules have loaded the conntrack module.
    if let Some(table_size) =
        settings::number("netfilter/nf_conntrack_max").filter(|size| *size >= TABLE_SHARES)
    {
        for tenant in tenants.values_mut() {
            tenant.connections_max = tenant.connections_max.min(table_size / TABLE_SHARES);
        }
    }

    Surroundings {
        own_address,
        encryption: order.encryption,
        has_ovs: config.ovs.is_some(),
        members: order.members.iter().copied().chain([own_address]).collect(),
        perimeter: Perimeter::new(order, own_address, &seen::interfaces(rows)),
        tenants,
        forwarded: tcp.map(|(address, forward)| (address, forward.port)).collect(),
        opened: BTreeSet::new(),
        own: order.own.clone(),
    }
}
