//! Applies a node's desired network state step by step. All calls block, so they run on a blocking thread.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    path::PathBuf,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use scp_host::lock;
use scp_model::{
    ResourceId,
    network::{
        node::{NetNumber, NodeNetwork, Router},
        tunnel::TunnelEncryption,
    },
};
use tokio::{sync::mpsc, time::Instant};

use crate::{
    Config, Counters, Missing, NetworkError, Repair,
    lan::{self, Lans},
    metadata::Visit,
    missing, names,
    namespace::{NAMES, Namespace},
    node::{Held, NodeSide},
    router::{LiveRouter, ordered_taps, remove_taps},
    seen,
    transport::{Transport, TunnelStatus},
    uplinks,
    watch::Watch,
};

/// Number of routers that are processed concurrently. Each mostly waits for programs.
const CONCURRENT_ROUTERS: usize = 4;
/// Interval at which the node's state is reread in any case, because the kernel does not report changes of
/// sysctls, proxy ARP entries and WireGuard's peers.
const READ_EVERY: Duration = Duration::from_secs(30);

/// State that can be read while the desired state is being applied.
#[derive(Debug, Clone)]
pub(crate) struct Shared {
    pub(crate) held: Held,
    /// The floating IPs that a rebuilt city leaves to another machine.
    pub(crate) deferred: Arc<Mutex<BTreeSet<Ipv4Addr>>>,
    pub(crate) known: Arc<Mutex<Known>>,
    pub(crate) visits: mpsc::Sender<Visit>,
}

/// Lookup tables derived from the last desired state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Known {
    namespaces: BTreeMap<NetNumber, Arc<Namespace>>,
    /// The port of each tap.
    taps: BTreeMap<String, ResourceId>,
}

impl Shared {
    fn known(&self) -> MutexGuard<'_, Known> {
        lock(&self.known)
    }

    pub(crate) fn namespace(&self, router: NetNumber) -> Option<Arc<Namespace>> {
        self.known().namespaces.get(&router).cloned()
    }

    /// Traffic counters of each port whose tap is behind its router.
    pub(crate) fn counters(
        &self,
        is_wanted: impl Fn(&NetNumber) -> bool,
    ) -> Result<BTreeMap<ResourceId, Counters>, NetworkError> {
        let known = self.known().clone();
        let mut counters = BTreeMap::new();
        for (router, namespace) in known.namespaces.iter().filter(|(router, _)| is_wanted(router)) {
            let devices = namespace.run(seen::devices);
            let devices =
                devices.map_err(|error| NetworkError::namespace(&names::namespace(*router), &error))??;
            // What a tap receives is what its guest has sent.
            counters.extend(devices.into_iter().filter_map(|(name, (sent_bytes, received_bytes))| {
                Some((*known.taps.get(&name)?, Counters { received_bytes, sent_bytes }))
            }));
        }

        Ok(counters)
    }
}

#[derive(Debug)]
pub(crate) struct Driver {
    config: Config,
    /// The node's own namespace.
    home: Namespace,
    node: NodeSide,
    lans: Lans,
    transport: Transport,
    routers: BTreeMap<NetNumber, LiveRouter>,
    shared: Shared,
    /// The router of each port in the last desired state.
    ports: BTreeMap<ResourceId, NetNumber>,
    /// Whether a check has once found all prerequisites present.
    is_equipped: bool,
    /// Receives the kernel's change notifications for the node's own namespace.
    watch: Watch,
    /// The desired state that was last applied in full and without an error, and when.
    settled: Option<(NodeNetwork, Instant)>,
}

impl Driver {
    /// Opens the driver, adopting what an earlier process left.
    pub(crate) fn open(config: Config, shared: Shared) -> Result<Self, NetworkError> {
        scp_host::file::make_private_dir(&config.dir)
            .map_err(|error| NetworkError::file(&config.dir, &error))?;
        scp_host::file::make_dir(&config.run_dir)
            .map_err(|error| NetworkError::file(&config.run_dir, &error))?;

        let home = Namespace::own().map_err(|error| NetworkError::namespace("of this process", &error))?;
        let transport = Transport::new(&config);
        let mut routers = BTreeMap::new();

        // The directory is missing if no namespace was ever created.
        for entry in std::fs::read_dir(NAMES).into_iter().flatten().flatten() {
            if let Some(number) = entry.file_name().to_str().and_then(names::router_of) {
                let files = files(&config, &number.0.to_string());
                routers.insert(number, LiveRouter::open(number, files, transport.layer.clone())?);
            }
        }

        let node = NodeSide::open(config.clone(), shared.held.clone());
        let lans = Lans::new(&config);
        let ports = BTreeMap::new();
        let watch = Watch::begin().map_err(|error| NetworkError::namespace("of this process", &error))?;
        let driver = Self {
            config,
            home,
            node,
            lans,
            transport,
            routers,
            shared,
            ports,
            is_equipped: false,
            watch,
            settled: None,
        };

        driver.publish();
        Ok(driver)
    }

    pub(crate) fn maintain(&mut self, order: NodeNetwork) -> Result<Vec<Repair>, NetworkError> {
        // Read the kernel's notifications first, so that any change during this reconciliation, even the
        // driver's own, makes the next one a full reconciliation.
        let news = self.watch.news();
        let settled = self.settled.take();
        let is_idle = settled.as_ref().is_some_and(|(last, at)| *last == order && at.elapsed() < READ_EVERY)
            && !(news.links || news.rules || self.needs_polling(&order));
        if !is_idle {
            let repairs = self.apply(&order)?;
            self.settled = Some((order, Instant::now()));
            return Ok(repairs);
        }

        let mut repairs = Vec::new();
        for (number, done) in self.apply_routers(&order, &BTreeSet::new()) {
            repairs.extend(done?.into_iter().map(|what| Repair { router: Some(number), what }));
        }

        self.lans.claim()?;
        self.routers.values_mut().try_for_each(LiveRouter::announce)?;
        repairs.extend(self.node.ensure_resolver()?.map(|what| Repair { router: None, what }));
        self.node.handover.check_former_holders();
        self.settled = settled;
        Ok(repairs)
    }

    /// Whether a full reconciliation is needed even without a notification, because it depends on state whose
    /// changes the kernel does not report.
    fn needs_polling(&self, order: &NodeNetwork) -> bool {
        self.config.ovs.is_some()
            || self.node.has_yielded()
            || self.node.handover.has_expired()
            || !self.routers.keys().eq(order.routers.keys())
            || order.routers.values().any(|router| !router.shared.is_empty())
    }

    pub(crate) fn apply(&mut self, order: &NodeNetwork) -> Result<Vec<Repair>, NetworkError> {
        self.ports = ports(order);
        self.settled = None;

        let has_routers = !(order.routers.is_empty() && self.routers.is_empty());
        let needs_rules = order.own.is_some()
            || uplinks::has_vlan_in_use(order)
            || order.encryption == TunnelEncryption::On;
        if !has_routers && !needs_rules && self.node.is_unused() {
            // A server without tenant networks need not even have the tools, and has nothing to undo.
            return self.transport.encrypt(order).map(|_| vec![]);
        }
        if has_routers && !missing::has_bridge_filter() {
            return Err(NetworkError::Lacks(missing::bridge_filter()));
        }

        let (screened, mut failures) = lan::screen(order)?;
        let order = &*screened;
        // Load the node's firewall rules first. If that fails, return before any guest is connected.
        let protected = self.node.protect(order)?;

        let mut repairs = Vec::new();
        let mut record = |router, done: Result<Vec<String>, NetworkError>| match done {
            Ok(found) => repairs.extend(found.into_iter().map(|what| Repair { router, what })),
            Err(error) => failures.push(error),
        };
        record(None, Ok(protected));
        record(None, self.transport.encrypt(order));

        if has_routers {
            record(None, self.prepare_tunnels(order));
        }

        let mut refused = BTreeSet::new();
        for (number, router) in &order.routers {
            if let Err(error) = check(*number, router) {
                refused.insert(*number);
                record(Some(*number), Err(error));
            }
        }

        for number in order.routers.keys() {
            if !self.routers.contains_key(number) && !refused.contains(number) {
                let files = files(&self.config, &number.0.to_string());
                match LiveRouter::open(*number, files, self.transport.layer.clone()) {
                    Ok(router) => drop(self.routers.insert(*number, router)),
                    Err(error) => record(Some(*number), Err(error)),
                }
            }
        }

        record(None, self.hand_over(order).map(|()| vec![]));
        for (number, done) in self.apply_routers(order, &refused) {
            record(Some(number), done);
        }
        self.publish();

        let routers: BTreeSet<_> = self.routers.keys().copied().collect();
        let served = self.served(order);
        record(None, self.node.connect(&served, &routers));
        *lock(&self.shared.deferred) = self.node.deferred();
        record(None, self.lans.connect(order, self.config.own_address));
        record(None, self.lans.claim().map(|()| vec![]));

        for router in self.routers.values_mut() {
            record(Some(router.number), router.announce().map(|()| vec![]));
        }

        if routers.is_empty() {
            record(None, self.transport.release());
            let needs_rules = needs_rules || self.node.handover.kept_own().is_some();
            record(None, if needs_rules { self.node.stop_resolver() } else { self.node.leave() });
        }

        match failures.len() {
            0 => Ok(repairs),
            1 => Err(failures.remove(0)),
            _ => Err(NetworkError::Several(failures)),
        }
    }

    /// Prepares the tunnel back end, whose own tables can change without the kernel notifying the routers.
    fn prepare_tunnels(&mut self, order: &NodeNetwork) -> Result<Vec<String>, NetworkError> {
        let done = self.transport.prepare(order);
        if !done.as_ref().is_ok_and(Vec::is_empty) {
            self.routers.values_mut().for_each(LiveRouter::distrust);
        }
        done
    }

    pub(crate) fn tunnels(&mut self) -> TunnelStatus {
        self.transport.status()
    }

    /// Returns the desired state without the floating IPs that another node must serve: those that lead to a
    /// shared (virtual) address whose current holder is a guest on that node.
    fn served<'a>(&self, order: &'a NodeNetwork) -> Cow<'a, NodeNetwork> {
        let mut served = Cow::Borrowed(order);
        for (number, wanted) in order.routers.iter().filter(|(_, router)| !router.shared.is_empty()) {
            if let Some(router) = served.to_mut().routers.get_mut(number)
                && let Some(live) = self.routers.get(number)
            {
                router.floating.retain(|floating| live.serves(wanted, floating));
            }
        }
        served
    }

    /// Moves the taps of a network that has gained or lost a router to its new namespace. Its guests keep
    /// running.
    fn hand_over(&mut self, order: &NodeNetwork) -> Result<(), NetworkError> {
        let mut places = BTreeMap::new();
        for (number, router) in &order.routers {
            let segment_links = router.segments.keys().flat_map(|segment| names::segment_links(*segment));
            for link in segment_links.chain(ordered_taps(router)) {
                places.insert(link, *number);
            }
        }

        let mut moved_taps = Vec::new();
        for router in self.routers.values_mut() {
            moved_taps.extend(router.hand_over(&places)?);
        }

        for (tap, number) in moved_taps {
            if let Some(router) = self.routers.get_mut(&number) {
                router.add_tap(&tap);
            }
        }

        Ok(())
    }

    /// Applies the desired state of each router. A fault in one router does not hold up the others. A router
    /// in `refused` stays unchanged.
    fn apply_routers(
        &mut self,
        order: &NodeNetwork,
        refused: &BTreeSet<NetNumber>,
    ) -> Vec<(NetNumber, Result<Vec<String>, NetworkError>)> {
        let node = self.config.own_address;
        let empty = nothing();
        let mut routers: Vec<_> =
            self.routers.values_mut().filter(|router| !refused.contains(&router.number)).collect();
        let mut done = Vec::new();
        for chunk in routers.chunks_mut(CONCURRENT_ROUTERS) {
            std::thread::scope(|scope| {
                let threads: Vec<_> = chunk
                    .iter_mut()
                    .map(|router| {
                        router.set_encryption(order.encryption);
                        let order = order.routers.get(&router.number).unwrap_or(&empty);
                        scope.spawn(move || (router.number, router.apply(order, node)))
                    })
                    .collect();

                for thread in threads {
                    done.push(thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
                }
            });
        }

        for (number, order) in &order.routers {
            // Start the listeners here, because the threads above are outside the Tokio runtime.
            if !refused.contains(number)
                && let Some(router) = self.routers.get_mut(number)
                && let Err(error) = router.listen(order, &self.shared.visits)
            {
                done.push((*number, Err(error)));
            }
        }

        self.routers.retain(|number, router| {
            if order.routers.contains_key(number) {
                return true;
            }
            match router.remove() {
                Ok(is_removed) => !is_removed,
                Err(error) => {
                    done.push((*number, Err(error)));
                    true
                }
            }
        });
        done
    }

    fn publish(&self) {
        let namespaces = self.routers.iter().map(|(number, router)| (*number, router.namespace.clone()));
        let taps = self.ports.keys().map(|port| (names::tap(*port), *port));
        *self.shared.known() = Known { namespaces: namespaces.collect(), taps: taps.collect() };
    }

    /// Removes a port's tap from whichever namespace it is in. The port may no longer be in the desired
    /// state.
    pub(crate) fn remove_tap(&mut self, port: ResourceId) -> Result<(), NetworkError> {
        let tap = names::tap(port);
        self.routers.values_mut().for_each(|router| router.forget(&tap));
        let taps = [tap].into();
        let remove = || remove_taps(&taps);
        remove()?;
        self.routers.values().try_for_each(|router| router.inside(remove))
    }

    pub(crate) fn missing(&mut self) -> Vec<Missing> {
        // Keep this cheap, because it may be called before each change of the desired state.
        if self.is_equipped {
            return missing::find_again();
        }

        let mut missing = missing::find(&self.config);
        missing.extend(self.transport.layer.back_end().err());
        self.is_equipped = missing.is_empty();
        missing
    }

    /// Gives up a floating IP that another machine announced at the instant `heard`.
    pub(crate) fn lose(&mut self, address: Ipv4Addr, heard: Instant) -> Result<(), NetworkError> {
        self.node.lose(address, heard)
    }

    /// Handles another machine's request, at the instant `heard`, to have a floating IP back.
    pub(crate) fn give_back(&mut self, address: Ipv4Addr, heard: Instant) -> Result<(), NetworkError> {
        self.node.give_back(address, heard)
    }

    /// The router that the port is behind.
    fn router_of(&mut self, port: ResourceId) -> Result<&mut LiveRouter, NetworkError> {
        let number = self.ports.get(&port).ok_or(NetworkError::UnknownPort { port })?;
        self.routers.get_mut(number).ok_or(NetworkError::UnknownPort { port })
    }

    pub(crate) fn prepare(&mut self, port: ResourceId) -> Result<String, NetworkError> {
        let home = self.home.path();
        let tap = names::tap(port);
        self.router_of(port)?.give_back(&tap, &home)?;
        Ok(tap)
    }

    pub(crate) fn plug(&mut self, port: ResourceId) -> Result<(), NetworkError> {
        let node = self.config.own_address;
        match self.router_of(port)?.take_in(&names::tap(port), node)? {
            true => Ok(()),
            false => Err(NetworkError::NoTap { port }),
        }
    }
}

/// Rejects a router configuration that `ip`, `nft` or dnsmasq would interpret differently from us.
fn check(number: NetNumber, router: &Router) -> Result<(), NetworkError> {
    let refuse = |why| Err(NetworkError::Order { router: number, why });

    let numbers = router.segments.keys().chain([&number]);
    if let Some(number) = numbers.copied().find(|number| *number > NetNumber::MAX || number.0 == 0) {
        return refuse(format!("number {} is none from 1 to {}", number.0, NetNumber::MAX.0));
    }
    if names::domain(&router.domain).is_none() {
        return refuse(format!("{:?} is not a domain", router.domain));
    }

    let ports = router.segments.values().flat_map(|segment| &segment.here);
    match ports.into_iter().find(|port| port.policy >= router.policies.len()) {
        Some(port) => {
            refuse(format!("port {} has policy {}, which is none of the router's", port.id, port.policy))
        }
        None => Ok(()),
    }
}

/// The directory for the files of a router's or the node's dnsmasq.
pub(crate) fn files(config: &Config, of: &str) -> PathBuf {
    config.run_dir.join("dns").join(of)
}

/// An empty configuration, for a router that is no longer desired but still contains a guest's tap.
fn nothing() -> Router {
    Router { domain: "internal".into(), ..Router::default() }
}

fn ports(order: &NodeNetwork) -> BTreeMap<ResourceId, NetNumber> {
    let ports = order.routers.iter().flat_map(|(number, router)| {
        let here = router.segments.values().flat_map(|segment| &segment.here);
        here.map(|port| port.id).chain(router.arriving.keys().copied()).map(move |port| (port, *number))
    });
    ports.collect()
}
