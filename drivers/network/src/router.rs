//! Reconciles a router's namespace on this node with its desired state.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    net::{IpAddr, Ipv4Addr},
    path::{Path, PathBuf},
    sync::Arc,
};

use scp_model::network::{
    lan::ETHERNET_MTU,
    node::{Floating, NetNumber, Router},
    tunnel::TunnelEncryption,
};
use tokio::sync::mpsc;

use crate::{
    NetworkError, conntrack, dns,
    dnsmasq::{Dnsmasq, Failure},
    links::{ENTRANCE_MARK, Kind, Links, RouterContext, Steps},
    metadata::{self, Listener, Visit},
    names,
    namespace::{NAMES, Namespace},
    presence::Presence,
    rules::{
        self,
        kept::{Kept, Scope, Since},
    },
    seen, settings, tools,
    tunnel::TunnelLayer,
    watch::Watch,
};

/// Number of reconciliations after which the router's whole state is reread even if the kernel reported no
/// change: once a minute.
const UNREAD_MAX: u32 = 12;
const DNS_PORT: u16 = 53;

#[derive(Debug)]
pub(crate) struct LiveRouter {
    pub(crate) number: NetNumber,
    pub(crate) namespace: Arc<Namespace>,
    metadata: Option<Listener>,
    tunnels: Arc<dyn TunnelLayer>,
    encryption: TunnelEncryption,
    dnsmasq: Dnsmasq,
    rules: Kept,
    /// The last desired state.
    order: Option<Router>,
    /// The links as they were last left or read; `None` if unknown.
    known: Option<Links>,
    watch: Watch,
    /// Number of times that reading the state was skipped because the kernel reported no change.
    unread: u32,
    presence: Presence,
}

impl LiveRouter {
    /// Opens the router's namespace, existing or new. `files` is the directory of its dnsmasq.
    pub(crate) fn open(
        number: NetNumber,
        files: PathBuf,
        tunnels: Arc<dyn TunnelLayer>,
    ) -> Result<Self, NetworkError> {
        let dnsmasq = Dnsmasq::new(files);
        let name = names::namespace(number);
        let of_dnsmasq = || {
            let (pid, _) = dnsmasq.process()?;
            Namespace::of_process(pid).ok()
        };
        let namespace = match Namespace::open(&name).ok().or_else(of_dnsmasq) {
            Some(namespace) => namespace,
            None => create_namespace(number, &name)?,
        };

        let watch = inside(number, &namespace, || {
            Watch::begin().map_err(|error| NetworkError::namespace(&name, &error))
        })?;

        Ok(Self {
            number,
            watch,
            unread: 0,
            presence: Presence::default(),
            namespace: Arc::new(namespace),
            metadata: None,
            tunnels,
            encryption: TunnelEncryption::Off,
            dnsmasq,
            rules: Kept::new(Scope::All),
            order: None,
            known: None,
        })
    }

    /// Runs a closure in the router's namespace.
    pub(crate) fn inside<T: Send>(
        &self,
        work: impl FnOnce() -> Result<T, NetworkError> + Send,
    ) -> Result<T, NetworkError> {
        inside(self.number, &self.namespace, work)
    }

    /// Makes the next [`Self::apply`] read and compare the router's entire state.
    pub(crate) fn distrust(&mut self) {
        self.unread = UNREAD_MAX;
    }

    /// Sets the tunnel encryption. The next [`Self::apply`] uses the MTU that follows from it.
    pub(crate) fn set_encryption(&mut self, encryption: TunnelEncryption) {
        if std::mem::replace(&mut self.encryption, encryption) != encryption {
            self.distrust();
        }
    }

    /// The MTU that is advertised to the router's guests.
    fn mtu(&self, order: &Router, node: IpAddr) -> u32 {
        if order.lan.is_some() { ETHERNET_MTU } else { self.encryption.guest_mtu(node) }
    }

    /// Applies the desired state, and returns what another program had changed. `node` is this node's
    /// address.
    pub(crate) fn apply(&mut self, order: &Router, node: IpAddr) -> Result<Vec<String>, NetworkError> {
        let mut repairs = self.ensure_name()?;
        // Any difference from the last completely applied desired state was caused by another program.
        let is_known = self.known.is_some() && self.order.is_some();
        let is_new = self.order.as_ref() != Some(order);
        let news = self.watch.news();
        let is_full_read_due = self.unread >= UNREAD_MAX;
        self.unread = if is_full_read_due { 0 } else { self.unread + 1 };

        let mut touched = self.inside(|| {
            let mut touched = Vec::new();
            for (name, value) in settings::ROUTER {
                if settings::ensure(name, value)? {
                    touched.push(format!("setting {name} was changed"));
                }
            }
            Ok(touched)
        })?;

        let since = match (news.rules, is_full_read_due) {
            (true, _) => Since::Touched,
            (false, true) => Since::Unknown,
            (false, false) => Since::Untouched,
        };

        // Load the rules before any link, so that no traffic passes unfiltered.
        if (!is_known || is_new || since != Since::Untouched) && self.apply_rules(order, node, since)? {
            touched.push("rules were changed".into());
        }

        // While a tap remains that is not in the desired state, reread the links to find out whether its guest has closed it.
        let has_leftover_tap = |known: &Links| !known.ports().is_subset(&ordered_taps(order));
        let must_reread = news.links || is_full_read_due || self.known.as_ref().is_some_and(has_leftover_tap);

        if !is_known || is_full_read_due {
            // dnsmasq's health check uses the loopback interface.
            self.inside(|| tools::batch("ip", &["link set dev lo up".into()]))?;
        }
        if !is_known || is_new || must_reread {
            touched.extend(self.connect(order, node, must_reread)?);
        }

        // Discard the notifications of our own changes. If that hides another program's change, the periodic
        // reread finds it within a minute.
        self.watch.news();
        touched.extend(self.ensure_dnsmasq(order, node)?.map(|failure| format!("dnsmasq {failure}")));

        if !order.shared.is_empty() {
            let presence = &mut self.presence;
            inside(self.number, &self.namespace, || presence.locate(order))?;
        }
        if is_known {
            repairs.extend(touched);
        }
        Ok(repairs)
    }

    /// Applies the desired firewall rules, and returns whether another program had changed them.
    fn apply_rules(&mut self, order: &Router, node: IpAddr, since: Since) -> Result<bool, NetworkError> {
        let wanted = rules::router::rules(order, self.mtu(order, node));

        // Check whether another node may have been forwarding this router's ports. Connections that came
        // through that node have conntrack entries here, which would conflict with new ones.
        let was_elsewhere = self.order.as_ref().is_none_or(|old| old.entrance.is_some());
        let moved = moved(self.order.as_ref().unwrap_or(order), order);
        let kept = &mut self.rules;
        inside(self.number, &self.namespace, || {
            let is_touched = kept.ensure(&wanted, since)?;
            // Delete the tracked connections, or they would stay with the address's previous target.
            conntrack::delete_to(&moved)?;
            if was_elsewhere && order.entrance.is_none() {
                conntrack::delete(&["--mark", ENTRANCE_MARK])?;
            }
            Ok(is_touched)
        })
    }

    /// Applies the desired links, and returns what another program had done to them. With `must_reread`, the
    /// links are reread even if they are known.
    fn connect(
        &mut self,
        order: &Router,
        node: IpAddr,
        must_reread: bool,
    ) -> Result<Vec<String>, NetworkError> {
        let (repairs, mut seen) = match self.known.take() {
            Some(known) if !must_reread => (vec![], known),
            known => {
                let seen = self.inside(|| seen::router_links(self.number, &*self.tunnels))?;
                (known.map(|known| known.differences(&seen)).unwrap_or_default(), seen)
            }
        };

        // Treat undesired taps that are down as abandoned: the tap of a guest that never arrived was never
        // up, so the kernel does not show that no process has it open.
        let ordered = ordered_taps(order);
        let unused = seen.ports().into_iter().filter(|tap| !seen.links[tap].is_up && !ordered.contains(tap));
        seen.abandoned.extend(unused.collect::<Vec<_>>());

        let taps = seen.ports();
        let mtu = self.encryption.guest_mtu(node);
        let wanted = Links::of_router(&RouterContext { router: self.number, node, mtu, taps: &taps }, order);
        let steps = wanted.steps_from(&seen);

        self.order = Some(order.clone());
        if let Err(error) = self.carry_out(&steps) {
            if self.inside(|| seen::vanished(&taps))?.is_empty() {
                return Err(error);
            }
            // The steps failed because a veth vanished with its sandbox. Reread the links and try again.
            return self.connect(order, node, true).map(|_| repairs);
        }

        self.known = Some(wanted.beside_ports_of(&seen));
        Ok(repairs)
    }

    /// Runs DHCP and DNS. Returns the reason if dnsmasq had to be replaced.
    fn ensure_dnsmasq(&mut self, order: &Router, node: IpAddr) -> Result<Option<Failure>, NetworkError> {
        if order.segments.is_empty() {
            return self.dnsmasq.remove().map(|()| None);
        }

        let place =
            dns::DnsmasqContext { router: self.number, mtu: self.mtu(order, node), dir: self.dnsmasq.dir() };
        let files = dns::of_router(&place, order);
        let subnets = order.segments.values().flat_map(|segment| &segment.subnets);
        let own = |gateway| if order.lan.is_some() { names::METADATA.into() } else { gateway };
        let listener = subnets.map(|subnet| (own(subnet.gateway), DNS_PORT).into()).min();
        let dnsmasq = &mut self.dnsmasq;
        inside(self.number, &self.namespace, || dnsmasq.ensure(&files, listener))
    }

    /// Sends gratuitous ARP for bridged guests that are new on this node. The router's link to the LAN must
    /// already be connected to the uplink.
    pub(crate) fn announce(&mut self) -> Result<(), NetworkError> {
        let bridged = self.order.as_ref().filter(|order| order.lan.is_some());
        let Some(order) = bridged else { return Ok(()) };
        let Some(known) = &self.known else { return Ok(()) };
        let presence = &mut self.presence;
        inside(self.number, &self.namespace, || presence.announce(order, &known.ports()))
    }

    /// Whether this node answers for a floating IP of the router.
    pub(crate) fn serves(&self, order: &Router, floating: &Floating) -> bool {
        self.presence.serves(order, floating)
    }

    /// Listens for guests' metadata requests.
    pub(crate) fn listen(
        &mut self,
        order: &Router,
        visits: &mpsc::Sender<Visit>,
    ) -> Result<(), NetworkError> {
        if order.segments.is_empty() {
            self.metadata = None;
            return Ok(());
        }

        if self.metadata.is_none() {
            self.metadata = Some(Listener::start(self.inside(metadata::listen)?, visits.clone()));
        }
        self.metadata.iter().for_each(|listener| listener.know(order));
        Ok(())
    }

    /// Moves a tap to the node's namespace `home`, where a hypervisor opens it. A missing tap is created.
    pub(crate) fn give_back(&mut self, tap: &str, home: &str) -> Result<(), NetworkError> {
        let is_home = seen::devices()?.contains_key(tap);
        let is_here = self.inside(seen::devices)?.contains_key(tap);
        let step = match (is_home, is_here) {
            (true, false) => return Ok(()),
            (false, true) => format!("link set dev {tap} netns {home}"),
            // Both namespaces have a tap of this name. Delete the router's, which no process has open,
            // because its guest is about to be started.
            (true, true) => format!("link del dev {tap}"),
            (false, false) => {
                // Create the tap with the flags that QEMU uses for a virtio NIC.
                let words = ["tuntap", "add", "dev", tap, "mode", "tap", "vnet_hdr"];
                return tools::run("ip", &words, "").map(drop);
            }
        };

        self.forget(tap);
        self.inside(|| tools::batch("ip", &[step]))
    }

    /// Forgets a tap or another link that disappeared legitimately.
    pub(crate) fn forget(&mut self, link: &str) {
        self.known.iter_mut().for_each(|known| known.forget(link));
    }

    /// Hands over the links that belong to another router, and returns which taps went where. `places` maps
    /// each link to its router.
    pub(crate) fn hand_over(
        &mut self,
        places: &BTreeMap<String, NetNumber>,
    ) -> Result<Vec<(String, NetNumber)>, NetworkError> {
        if self.known.is_none() {
            self.known = Some(self.inside(|| seen::router_links(self.number, &*self.tunnels))?);
        }

        let known = self.known.as_ref().expect("it was read above");
        let mut taps = Vec::new();
        let mut tunnels = Vec::new();
        let mut bridges = Vec::new();
        for (name, link) in &known.links {
            let Some(&owner) = places.get(name) else { continue };
            if owner == self.number {
                continue;
            }

            if names::is_tap(name) {
                taps.push((name.clone(), owner));
            } else if matches!(link.kind, Kind::Tunnel(_)) {
                tunnels.push(name.clone());
            } else {
                bridges.push(name.clone());
            }
        }

        let leaving: BTreeSet<String> = taps.iter().map(|(name, _)| name.clone()).collect();
        let moves: Vec<_> = taps
            .iter()
            .map(|(name, to)| format!("link set dev {name} netns {}", names::namespace(*to)))
            .collect();
        let deletions: Vec<_> = bridges.iter().map(|name| format!("link del dev {name}")).collect();
        self.inside(|| {
            clear_taps(&leaving, &moves)
                .and(tools::batch("ip", &deletions))
                .and(self.tunnels.remove(&tunnels))
        })?;

        for name in leaving.iter().chain(&tunnels).chain(&bridges) {
            self.forget(name);
        }
        Ok(taps)
    }

    /// Records a new tap that still has to be added to a bridge.
    pub(crate) fn add_tap(&mut self, tap: &str) {
        // The forwarding entry of an earlier link with this name was deleted with that link.
        self.forget(tap);
        self.known.iter_mut().for_each(|known| known.add_tap(tap));
    }

    /// Moves a tap that its guest has opened into the namespace and onto its bridge. Returns whether the tap
    /// exists.
    pub(crate) fn take_in(&mut self, tap: &str, node: IpAddr) -> Result<bool, NetworkError> {
        if seen::devices()?.contains_key(tap) {
            let taps = [tap.to_owned()].into();
            // Remove the veth of the port's previous sandbox, because the kernel deletes a namespace with a
            // delay.
            self.inside(|| remove_taps(&taps))?;
            clear_taps(&taps, &[format!("link set dev {tap} netns {}", names::namespace(self.number))])?;
            self.add_tap(tap);
        }

        let order = self.order.clone().ok_or(NetworkError::UnknownRouter { router: self.number })?;
        self.connect(&order, node, false)?;
        self.presence.forget(&order, tap);
        self.announce()?;
        Ok(self.inside(seen::devices)?.contains_key(tap))
    }

    fn carry_out(&self, steps: &Steps) -> Result<(), NetworkError> {
        if !(steps.remove.is_empty() && steps.old_tunnels.is_empty()) {
            self.inside(|| self.tunnels.remove(&steps.old_tunnels).and(tools::batch("ip", &steps.remove)))?;
        }
        self.tunnels.create(&steps.new_tunnels).and(tools::batch("ip", &steps.outside))?;
        if steps.ip.is_empty() && steps.bridge.is_empty() && steps.destinations == steps.old_destinations {
            return Ok(());
        }

        self.inside(|| {
            tools::batch("ip", &steps.ip)?;
            self.tunnels
                .forward(&steps.destinations, &steps.old_destinations)
                .and(tools::batch("bridge", &steps.bridge))
        })
    }

    /// Restores the namespace's name if it has lost it. Recreating the namespace would destroy its guests'
    /// taps.
    fn ensure_name(&self) -> Result<Vec<String>, NetworkError> {
        let name = names::namespace(self.number);
        let path = Path::new(NAMES).join(&name);
        if self.namespace.is_at(&path) {
            return Ok(vec![]);
        }

        let failed = |error: io::Error| NetworkError::namespace(&name, &error);
        fs::File::create(&path).map_err(failed)?;
        rustix::mount::mount_bind(self.namespace.path(), &path).map_err(|error| failed(error.into()))?;
        Ok(vec![format!("the name of namespace {name} was gone")])
    }

    /// Removes the router, unless a tap is still in it. The tap would be deleted with the namespace, and its
    /// guest would permanently lose its network.
    pub(crate) fn remove(&mut self) -> Result<bool, NetworkError> {
        let seen = self.inside(|| seen::router_links(self.number, &*self.tunnels))?;
        if !seen.ports().is_empty() {
            return Ok(false);
        }

        self.dnsmasq.remove()?;
        // Remove the links one by one: the kernel is slow to remove a namespace, and a tunnel's number would
        // not be free yet.
        self.carry_out(&Links::default().steps_from(&seen))?;
        tools::run("ip", &["netns", "del", &names::namespace(self.number)], "")?;
        Ok(true)
    }
}

fn create_namespace(number: NetNumber, name: &str) -> Result<Namespace, NetworkError> {
    let path = Path::new(NAMES).join(name);
    // A stale name without a namespace would prevent creating a new one.
    if path.exists() {
        fs::remove_file(&path).map_err(|error| NetworkError::file(&path, &error))?;
    }
    tools::run("ip", &["netns", "add", name], "")?;
    let namespace = Namespace::open(name).map_err(|error| NetworkError::namespace(name, &error))?;

    // Apply the sysctls before taps are moved into the namespace, or the taps would generate IPv6 addresses.
    let set = |(name, value): &(&str, &str)| settings::ensure(name, value).map(drop);
    inside(number, &namespace, || settings::ROUTER.iter().try_for_each(set))?;
    Ok(namespace)
}

/// The taps of the router's ports on this node, including arriving ones.
pub(crate) fn ordered_taps(order: &Router) -> BTreeSet<String> {
    let ports = order.segments.values().flat_map(|segment| &segment.here);
    ports.map(|port| port.id).chain(order.arriving.keys().copied()).map(names::tap).collect()
}

/// Deletes those of the taps that are in the calling thread's namespace.
pub(crate) fn remove_taps(taps: &BTreeSet<String>) -> Result<(), NetworkError> {
    let gone = seen::vanished(taps)?;
    clear_taps(taps, &taps.difference(&gone).map(|tap| format!("link del dev {tap}")).collect::<Vec<_>>())
}

/// Runs steps that take the taps out of the calling thread's namespace. A veth that vanished by itself is no failure.
fn clear_taps(taps: &BTreeSet<String>, steps: &[String]) -> Result<(), NetworkError> {
    match tools::batch("ip", steps) {
        Err(_) if seen::vanished(taps)? == *taps => Ok(()),
        done => done,
    }
}

/// Returns the floating IPs whose target has changed. A service's address still has its target when this node gains or loses
/// its duty, so the guests' connections to it continue.
fn moved(old: &Router, new: &Router) -> BTreeSet<Ipv4Addr> {
    let only = |one: &Router, other: &Router| -> Vec<Ipv4Addr> {
        let is_in_other =
            |address: &Ipv4Addr| other.floating.iter().any(|floating| floating.address == *address);
        let changed = one.floating.iter().filter(|floating| !other.floating.contains(floating));
        let addresses = changed.map(|floating| floating.address);
        addresses.filter(|address| !one.duties.contains_key(address) || is_in_other(address)).collect()
    };
    only(old, new).into_iter().chain(only(new, old)).collect()
}

fn inside<T: Send>(
    number: NetNumber,
    namespace: &Namespace,
    work: impl FnOnce() -> Result<T, NetworkError> + Send,
) -> Result<T, NetworkError> {
    let done = namespace.run(work);
    done.map_err(|error| NetworkError::namespace(&names::namespace(number), &error))?
}
