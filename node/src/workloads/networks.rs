//! Tenant networks on this server. One loop reconciles them with the state, and the hypervisor gets its guests' NICs
//! from this module.
//!
//! ```text
//!   state ─▶ node_network ─▶ Networks::apply ─▶ applied ─▶ the hypervisor connects a guest whose ports are applied
//!                  at each change, and every few seconds: external changes are repaired and reported in an event
//! ```

mod probes;

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
    sync::{Arc, PoisonError, RwLock},
    time::Duration,
};

use async_trait::async_trait;
use scp_agent::network::{is_same, node_network};
use scp_model::{
    Actor, Command, Report, ResourceId, VmId,
    fact::ReportBatch,
    network::{
        lan::ETHERNET_MTU,
        node::{NetNumber, NodeNetwork},
        tunnel::{NodeTunnels, TunnelEncryption},
    },
    node::Compute,
};
use scp_network::{Blocked, Missing, NetworkError, Networks, Repair};
use scp_state::{State, limits::INTERFACES_MAX};
use scp_vm::{Connections, DriverError, connections::Tap};
use tokio::{
    net::TcpStream,
    sync::{Mutex, watch},
    time::{Instant, timeout},
};
use tokio_util::sync::CancellationToken;

pub use self::probes::NetworkProbes;
use crate::{
    consensus::{freshness, machine::Published, proposer::Proposer},
    startup::services::Service,
    workloads::metadata::{self, Visits},
};

/// Check interval. Manual changes are reverted within this time, plus the time that the repair takes.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// How often the addresses of this server's interfaces are compared with those in the state.
const REPORT_INTERFACES_EVERY: Duration = Duration::from_secs(30);
/// A report that has not appeared in the state after this time is assumed lost, and sent again.
const REPEAT_REPORT_AFTER: Duration = Duration::from_secs(10);
/// Poll interval until this node first learns the city's desired state.
const STARTUP_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for a guest's ports to be created, after which its start is retried later.
const IN_FORCE_WITHIN: Duration = Duration::from_secs(20);
/// Connection timeout. A guest in the same city responds sooner if it is listening.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);

/// A port of a guest that runs here.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Port {
    id: ResourceId,
    router: NetNumber,
    addresses: Vec<IpAddr>,
    is_bridged: bool,
    /// The port's guest is being migrated to this node.
    is_arriving: bool,
}

/// The most recently applied configuration.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct InForce {
    ports: BTreeMap<VmId, Vec<Port>>,
    instance_ports: BTreeSet<ResourceId>,
    /// Why the latest desired state could not be applied.
    trouble: Option<String>,
}

/// The networks of this server, whichever city it belongs to.
pub struct TenantNetworks {
    driver: Networks,
    own_address: IpAddr,
    /// The state of the city that this server belongs to.
    published: RwLock<Option<Published>>,
    in_force: watch::Sender<InForce>,
    /// The configuration that was last passed to the network driver. The next field has the network paths
    /// that the driver's probes found blocked.
    applied: watch::Sender<Option<NodeNetwork>>,
    blocked: watch::Sender<Vec<Blocked>>,
    /// What this server lacks for tenant networks.
    missing: watch::Sender<Option<String>>,
    /// Guests' connections to the metadata service. The task that serves them takes the receiver.
    visits: Mutex<Option<Visits>>,
}

impl InForce {
    fn of(order: &NodeNetwork, trouble: Option<String>) -> Self {
        let mut in_force = Self { trouble, ..Self::default() };
        for (number, router) in &order.routers {
            let is_bridged = router.lan.is_some();
            for local in router.segments.values().flat_map(|segment| &segment.here) {
                let Some(vm) = local.vm else {
                    in_force.instance_ports.insert(local.id);
                    continue;
                };
                let addresses = local.addresses.clone();
                let port = Port { id: local.id, router: *number, addresses, is_bridged, is_arriving: false };
                in_force.ports.entry(vm).or_default().push(port);
            }
        }

        for (number, router) in &order.routers {
            for (id, vm) in &router.arriving {
                let addresses = Vec::new();
                let is_bridged = router.lan.is_some();
                let port = Port { id: *id, router: *number, addresses, is_bridged, is_arriving: true };
                in_force.ports.entry(*vm).or_default().push(port);
            }
        }
        in_force
    }
}

/// Describes what prevents networks on this server, and how to fix it.
fn describe(missing: &[Missing]) -> Option<String> {
    if missing.is_empty() {
        return None;
    }

    let items: Vec<String> =
        missing.iter().map(|missing| format!("{} (as root: {})", missing.what, missing.command)).collect();
    Some(format!("VMs could not be connected here: this server lacks {}", items.join(", ")))
}

impl TenantNetworks {
    pub async fn open(config: scp_network::Config) -> Result<Self, NetworkError> {
        let own_address = config.own_address;
        let driver = Networks::open(config).await?;
        let missing = watch::Sender::new(describe(&driver.missing().await));
        let visits = Mutex::new(driver.metadata());
        Ok(Self {
            driver,
            own_address,
            published: RwLock::default(),
            in_force: watch::Sender::default(),
            applied: watch::Sender::default(),
            blocked: watch::Sender::default(),
            missing,
            visits,
        })
    }

    /// Reports the server as unable to run VMs while its tenant networks do not work, because a VM that
    /// nobody can reach is useless.
    pub fn compute(&self, mut of_hypervisor: watch::Receiver<Compute>) -> watch::Receiver<Compute> {
        let mut missing = self.missing.subscribe();
        let combine = |compute: &Compute, missing: &Option<String>| match missing {
            Some(reason) if compute.runs_vms() => Compute::None { reason: reason.clone() },
            Some(_) | None => compute.clone(),
        };

        let first = combine(&of_hypervisor.borrow_and_update(), &missing.borrow_and_update());
        let (compute, follow) = watch::channel(first);
        tokio::spawn(async move {
            loop {
                // Keep running if `of_hypervisor` closes: the hypervisor drops that sender once its capabilities
                // are final, but the networks' status can still change.
                tokio::select! {
                    Ok(()) = of_hypervisor.changed() => {}
                    Ok(()) = missing.changed() => {}
                    () = compute.closed() => return,
                }
                let now = combine(&of_hypervisor.borrow_and_update(), &missing.borrow_and_update());
                compute.send_if_modified(|known| std::mem::replace(known, now.clone()) != now);
            }
        });
        follow
    }

    /// The service that reconciles the networks with the state. They stay unchanged when it ends, and guests
    /// notice nothing.
    pub fn service(
        self: Arc<Self>,
        proposer: Proposer,
        fresh: watch::Receiver<Option<Instant>>,
    ) -> NetworkConfiguration {
        *self.published.write().unwrap_or_else(PoisonError::into_inner) = Some(proposer.published.clone());
        let applied = proposer.published.applied();
        let known = proposer.published.state();
        NetworkConfiguration {
            networks: self,
            proposer,
            fresh,
            applied,
            known,
            order: None,
            report_at: Instant::now(),
            tunnels_reported: None,
        }
    }

    /// Reports this server's interfaces. Other servers block these addresses for their guests, and
    /// `network trace` needs their subnets.
    async fn report_interfaces(&self, proposer: &Proposer) {
        // A server that lacks `ip` runs no VMs, and reports that instead.
        let Ok(interfaces) = self.driver.interfaces().await else { return };
        let interfaces = interfaces.into_iter().take(INTERFACES_MAX).collect();
        let state = proposer.published.state();
        if state.nodes.get(&proposer.me()).is_some_and(|node| node.interfaces != interfaces) {
            report(proposer, Report::Interfaces(interfaces));
        }
    }

    /// Reports this server's tunnel settings to the state. Other servers need its WireGuard public key, and
    /// the report shows administrators whether encryption is in force.
    async fn report_tunnels(&self, proposer: &Proposer, last: &mut Option<(Instant, NodeTunnels)>) {
        let Some(current) = self.driver.tunnels().await.ok().and_then(|tunnels| tunnels.report) else {
            return;
        };
        let is_pending = last
            .as_ref()
            .is_some_and(|(at, before)| *before == current && at.elapsed() < REPEAT_REPORT_AFTER);
        let state = proposer.published.state();
        if !is_pending
            && state.nodes.get(&proposer.me()).is_some_and(|node| node.tunnels.as_ref() != Some(&current))
        {
            *last = Some((Instant::now(), current.clone()));
            report(proposer, Report::Tunnels(current));
        }
    }

    /// Serves metadata to guests until cancelled.
    pub async fn inform(self: Arc<Self>, proposer: Proposer, stop: CancellationToken) {
        if let Some(visits) = &mut *self.visits.lock().await {
            metadata::serve(visits, &proposer, stop).await;
        }
    }

    async fn apply(&self, order: &NodeNetwork) -> Result<Vec<Repair>, NetworkError> {
        let mut missing = self.driver.missing().await;
        let is_equipped = missing.is_empty();

        // Continue without WireGuard: the node then gets no new guests, but must still apply the rules that
        // block unencrypted traffic.
        if order.encryption == TunnelEncryption::On {
            missing.extend(self.driver.tunnels().await?.lacks);
        }

        let missing = describe(&missing);
        self.missing.send_if_modified(|known| std::mem::replace(known, missing.clone()) != missing);
        if !is_equipped {
            return Ok(Vec::new());
        }

        let done = self.driver.maintain(order).await;
        self.applied.send_replace(Some(order.clone()));

        let trouble = done.as_ref().err().map(ToString::to_string);
        // Publish the configuration even after an error. Guests whose router works can continue, and the
        // driver refuses the others.
        self.in_force.send_replace(InForce::of(order, trouble));
        done
    }

    /// The MTU of a NIC that is created now in a network that uses the tunnels.
    pub fn mtu(&self) -> u32 {
        let published = self.published.read().unwrap_or_else(PoisonError::into_inner);
        let encryption = published.as_ref().map(|published| published.state().tunnel_encryption());
        encryption.unwrap_or_default().guest_mtu(self.own_address)
    }

    fn mtu_of(&self, port: &Port) -> u32 {
        if port.is_bridged { ETHERNET_MTU } else { self.mtu() }
    }

    /// Waits until an instance's port has been configured on this node.
    pub async fn await_port(&self, port: ResourceId) -> std::io::Result<()> {
        let mut in_force = self.in_force.subscribe();
        let has_port = |in_force: &InForce| in_force.instance_ports.contains(&port);
        if let Ok(Ok(_)) = timeout(IN_FORCE_WITHIN, in_force.wait_for(has_port)).await {
            return Ok(());
        }

        let trouble = self.in_force.borrow().trouble.clone();
        Err(std::io::Error::other(trouble.unwrap_or_else(|| "its port is not on this server".into())))
    }

    /// Connects an application instance's network interface to its port.
    pub async fn plug(&self, port: ResourceId) -> Result<(), NetworkError> {
        self.driver.plug(port).await
    }

    /// Splits a migrated guest's tracked connections by router, once its ports are configured.
    async fn by_router(&self, vm: VmId, connections: &str) -> BTreeMap<NetNumber, String> {
        let ports = self.ports("restoring connections", vm).await.unwrap_or_default();
        let lines_of = |port: &Port| {
            let prefix = format!("{} ", port.router.0);
            let lines = connections.split_inclusive('\n').filter_map(|line| line.strip_prefix(&prefix));
            (port.router, lines.collect::<String>())
        };
        ports.iter().map(lines_of).filter(|(_, lines)| !lines.is_empty()).collect()
    }

    /// Returns the ports of a VM that are configured now.
    fn current_ports(&self, vm: VmId) -> Vec<Port> {
        self.in_force.borrow().ports.get(&vm).cloned().unwrap_or_default()
    }

    /// Returns a local VM's ports, once they have been configured.
    async fn ports(&self, doing: &str, vm: VmId) -> Result<Vec<Port>, DriverError> {
        let published = self.published.read().unwrap_or_else(PoisonError::into_inner).clone();
        let Some(published) = published else { return Ok(Vec::new()) };
        let wanted: Vec<ResourceId> = published.state().ports_of(vm).map(|(port, _)| port.id).collect();
        let may_be_arriving = published.state().migration_of(vm).is_some();
        let has_all_ports = |in_force: &InForce| {
            let here = in_force.ports.get(&vm).map(Vec::as_slice).unwrap_or_default();
            wanted
                .iter()
                .all(|id| here.iter().any(|port| port.id == *id && (may_be_arriving || !port.is_arriving)))
        };

        let mut in_force = self.in_force.subscribe();
        if let Ok(Ok(current)) = timeout(IN_FORCE_WITHIN, in_force.wait_for(has_all_ports)).await {
            return Ok(current.ports.get(&vm).cloned().unwrap_or_default());
        }

        let trouble = self.in_force.borrow().trouble.clone();
        let why = trouble.unwrap_or_else(|| "its ports are not on this server".into());
        Err(DriverError::retryable(doing, why))
    }
}

/// Service that applies the network configuration. A node that is not known to be up to date keeps its
/// current one, because VMs may have moved elsewhere with their addresses.
pub struct NetworkConfiguration {
    networks: Arc<TenantNetworks>,
    proposer: Proposer,
    fresh: watch::Receiver<Option<Instant>>,
    applied: watch::Receiver<u64>,
    /// The state from which the configuration was derived.
    known: Arc<State>,
    order: Option<NodeNetwork>,
    report_at: Instant,
    tunnels_reported: Option<(Instant, NodeTunnels)>,
}

impl Service for NetworkConfiguration {
    const NAME: &str = "tenant-networks";
    const FINISHES_ROUND: bool = true;

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        if freshness::is_caught_up(&self.fresh) {
            self.known = self.proposer.published.state();
            self.order = Some(node_network(&self.known, self.proposer.me()));
        }

        let Some(order) = &self.order else { return Ok(()) };
        let applied = self.networks.apply(order).await;

        if self.report_at <= Instant::now() {
            self.report_at = Instant::now() + REPORT_INTERFACES_EVERY;
            self.networks.report_interfaces(&self.proposer).await;
        }
        self.networks.report_tunnels(&self.proposer, &mut self.tunnels_reported).await;

        let repairs = applied?;
        if !repairs.is_empty() {
            report_repairs(&self.proposer, repairs);
        }

        Ok(())
    }

    async fn wait(&mut self) {
        if self.order.is_none() {
            return tokio::time::sleep(STARTUP_INTERVAL).await;
        }

        let changed = async {
            while self.applied.changed().await.is_ok()
                && is_same(&self.known, &self.proposer.published.state())
            {}
        };
        let _ = timeout(CHECK_INTERVAL, changed).await;
    }
}

fn report_repairs(proposer: &Proposer, repairs: Vec<Repair>) {
    let what: Vec<String> = repairs.into_iter().map(|repair| repair.what).collect();
    let what = what.join("; ");
    tracing::warn!(%what, "repaired the tenants' networks");
    report(proposer, Report::NetworkRepaired { what });
}

/// Proposes a report in the background. Without a quorum a proposal takes seconds, and waiting for it would
/// keep the network service from replacing hung processes.
fn report(proposer: &Proposer, report: Report) {
    let node = proposer.me();
    let proposer = proposer.clone();
    let batch = Command::Report(ReportBatch { node, reports: vec![report] });
    tokio::spawn(async move {
        if let Err(error) = proposer.command(Actor::Node(node), batch).await {
            tracing::debug!(%error, "a report about this server's networks was not committed");
        }
    });
}

#[async_trait]
impl Connections for TenantNetworks {
    async fn taps(&self, vm: VmId) -> Result<Vec<Tap>, DriverError> {
        let ports = self.ports(&format!("looking for the network cards of VM {vm}"), vm).await?;
        Ok(ports
            .iter()
            .map(|port| Tap { port: port.id, name: scp_network::tap(port.id), mtu: self.mtu_of(port) })
            .collect())
    }

    async fn prepare_one(&self, vm: VmId, port: ResourceId) -> Result<(), DriverError> {
        let doing = format!("preparing a network card of VM {vm}");
        self.driver.prepare(port).await.map(drop).map_err(|error| DriverError::retryable(doing, error))
    }

    async fn prepare(&self, vm: VmId) -> Result<Vec<Tap>, DriverError> {
        let doing = format!("preparing the network cards of VM {vm}");
        let mut taps = Vec::new();
        for port in self.ports(&doing, vm).await? {
            let prepared = self.driver.prepare(port.id).await;
            let name = prepared.map_err(|error| DriverError::retryable(&doing, error))?;
            taps.push(Tap { port: port.id, name, mtu: self.mtu_of(&port) });
        }

        Ok(taps)
    }

    async fn connect(&self, vm: VmId) -> Result<(), DriverError> {
        let doing = format!("connecting VM {vm}");
        for port in self.ports(&doing, vm).await? {
            self.driver.plug(port.id).await.map_err(|error| DriverError::retryable(&doing, error))?;
        }
        Ok(())
    }

    /// Lists the VM's tracked connections. Each line begins with the number of its router.
    async fn tracked(&self, vm: VmId) -> String {
        let ports = self.current_ports(vm);
        let mut connections = String::new();
        for Port { router, addresses, .. } in ports {
            let lines = self.driver.tracked(router, addresses).await.unwrap_or_default();
            connections.extend(lines.lines().map(|line| format!("{} {line}\n", router.0)));
        }
        connections
    }

    async fn track(&self, vm: VmId, connections: &str) {
        for (router, lines) in self.by_router(vm, connections).await {
            if let Err(error) = self.driver.track(router, lines).await {
                tracing::warn!(%vm, %error, "not all connections of a migrated guest are tracked");
            }
        }
    }

    async fn reset_lost(&self, vm: VmId, connections: &str) {
        for (router, lines) in self.by_router(vm, connections).await {
            if let Err(error) = self.driver.reset_local(router, lines).await {
                tracing::warn!(%vm, %error, "a migrated guest was not told of its lost connections");
            }
        }
    }

    async fn traffic(&self, vm: VmId) -> (u64, u64) {
        let ports = self.current_ports(vm);
        let routers = ports.iter().map(|port| port.router).collect();
        let known = self.driver.counters_behind(routers).await.unwrap_or_default();
        let counters = ports.iter().filter_map(|port| known.get(&port.id));
        counters.fold((0, 0), |(received, sent), counter| {
            (received + counter.received_bytes, sent + counter.sent_bytes)
        })
    }

    async fn open(&self, vm: VmId, port: u16) -> Result<TcpStream, DriverError> {
        let doing = format!("reaching port {port} of VM {vm}");
        let ports = self.current_ports(vm);
        let mut addresses: Vec<(NetNumber, IpAddr)> = Vec::new();
        for port in &ports {
            addresses.extend(port.addresses.iter().map(|address| (port.router, *address)));
        }

        let mut why =
            "this server knows no address of it; a VM without one gets it at its next start".to_owned();
        for (router, address) in addresses {
            let connect = self.driver.connect(router, SocketAddr::new(address, port));
            let failure = match timeout(CONNECT_WITHIN, connect).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => format!("{address}: {error}"),
                Err(_) => format!("{address} does not answer"),
            };

            // Keep a "connection refused" error: it shows that the guest is up, so it is more useful than
            // a later address's failure.
            if !why.contains("Connection refused") {
                why = failure;
            }
        }

        Err(DriverError::retryable(doing, why))
    }
}
