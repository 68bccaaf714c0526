//! The network driver's handle. Each call runs on a blocking thread, and completes even if its caller is cancelled.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex as StdMutex, Weak},
};

use scp_host::lock;
use scp_model::{
    ResourceId, VmId,
    network::{
        egress::InterfaceAddress,
        node::{NetNumber, NodeNetwork},
    },
};
use tokio::{
    net::{TcpSocket, TcpStream, UdpSocket},
    sync::{Mutex, mpsc},
    task::JoinSet,
    time::Instant,
};

use crate::{
    Config, Counters, Missing, NetworkError, Repair, TunnelStatus, arp,
    driver::{Driver, Shared},
    metadata::{VISITS_MAX, Visit},
    node::Held,
    probes::{ProbeRound, Probed, Probes},
    seen,
};

/// The tenants' networks on this node.
#[derive(Debug, Clone)]
pub struct Networks {
    driver: Arc<Mutex<Driver>>,
    shared: Shared,
    /// The probes' state. It is outside the driver's lock, so that taking over a floating IP does not wait for a probe.
    probes: Arc<Mutex<Probes>>,
    visits: Arc<StdMutex<Option<mpsc::Receiver<Visit>>>>,
    /// Background tasks, which end when the last handle is dropped.
    _tasks: Arc<JoinSet<()>>,
}

impl Networks {
    /// Adopts what an earlier process of the same server left running. Touches nothing.
    pub async fn open(config: Config) -> Result<Self, NetworkError> {
        let (sender, visits) = mpsc::channel(VISITS_MAX);
        let shared =
            Shared { held: Held::default(), deferred: Arc::default(), known: Arc::default(), visits: sender };
        let probes = Arc::new(Mutex::new(Probes::new(config.own_address)));

        let (driver, arp) = blocking({
            let shared = shared.clone();
            move || {
                let arp = arp::listen().map_err(|error| NetworkError::arp(&error))?;
                Ok((Driver::open(config, shared)?, arp))
            }
        })
        .await?;

        let driver = Arc::new(Mutex::new(driver));
        let mut tasks = JoinSet::new();

        // Wrap the ARP socket as a UDP socket, because Tokio reads all datagram sockets the same way.
        let arp = UdpSocket::from_std(arp.into()).map_err(|error| NetworkError::arp(&error))?;
        tasks.spawn(yield_announced_ips(arp, shared.held.clone(), Arc::downgrade(&driver)));
        let visits = Arc::new(StdMutex::new(Some(visits)));
        Ok(Self { driver, shared, probes, visits, _tasks: Arc::new(tasks) })
    }

    /// Applies the node's desired network state. Idempotent. Returns the changes by other programs that it has reverted.
    pub async fn apply(&self, order: &NodeNetwork) -> Result<Vec<Repair>, NetworkError> {
        let order = order.clone();
        self.with_driver(move |driver| driver.apply(&order)).await
    }

    /// Like [`Self::apply`], for calls every few seconds. While the desired state is unchanged and the kernel reports no change,
    /// the server's own namespace is read only twice a minute.
    pub async fn maintain(&self, order: &NodeNetwork) -> Result<Vec<Repair>, NetworkError> {
        let order = order.clone();
        self.with_driver(move |driver| driver.maintain(order)).await
    }

    /// Probes the uplinks and firewalls once, and repeats the gratuitous ARP announcements that are due. To
    /// be called every [`crate::PROBE_INTERVAL`].
    pub async fn probe(&self, round: ProbeRound) -> Result<Probed, NetworkError> {
        let mut probes = self.probes.clone().lock_owned().await;
        let shared = self.shared.clone();
        blocking(move || probes.run(&round, &shared)).await
    }

    /// Whether this node answers ARP for a floating IP.
    pub fn holds(&self, address: Ipv4Addr) -> bool {
        lock(&self.shared.held).contains_key(&address)
    }

    /// The floating IPs that this node leaves to another machine because of [`NodeNetwork::defers_addresses`].
    pub fn deferred(&self) -> BTreeSet<Ipv4Addr> {
        lock(&self.shared.deferred).clone()
    }

    /// Ensures that the port's tap is in the server's own namespace, where a hypervisor can open it, and
    /// returns its name. Call it before each start of the guest.
    pub async fn prepare(&self, port: ResourceId) -> Result<String, NetworkError> {
        self.with_driver(move |driver| driver.prepare(port)).await
    }

    /// Moves a port's tap behind its router, after the guest has opened it and before the guest runs. For an
    /// application instance it is called without [`Self::prepare`], once the host end of its veth pair is in
    /// the server's namespace.
    pub async fn plug(&self, port: ResourceId) -> Result<(), NetworkError> {
        self.with_driver(move |driver| driver.plug(port)).await
    }

    /// Removes a tap that no guest will open again. A missing tap is not an error.
    pub async fn remove_tap(&self, port: ResourceId) -> Result<(), NetworkError> {
        self.with_driver(move |driver| driver.remove_tap(port)).await
    }

    /// Opens a TCP connection to a guest on this node, from the guest's gateway.
    pub async fn connect(&self, router: NetNumber, to: SocketAddr) -> Result<TcpStream, NetworkError> {
        let namespace = self.shared.namespace(router).ok_or(NetworkError::UnknownRouter { router })?;
        let failed = move |error: io::Error| NetworkError::Unreached { router, to, why: error.to_string() };
        // Create the socket inside the router's network namespace. It stays in that namespace afterwards.
        let new_socket = if to.is_ipv4() { TcpSocket::new_v4 } else { TcpSocket::new_v6 };
        let socket =
            blocking(move || namespace.run(new_socket).and_then(|created| created).map_err(failed)).await?;
        socket.connect(to).await.map_err(failed)
    }

    /// The tracked connections of these addresses behind a router, for [`Self::track`] on another node.
    pub async fn tracked(&self, router: NetNumber, addresses: Vec<IpAddr>) -> Result<String, NetworkError> {
        self.in_namespace(router, move || crate::conntrack::list(&addresses)).await
    }

    pub async fn track(&self, router: NetNumber, connections: String) -> Result<(), NetworkError> {
        self.in_namespace(router, move || crate::conntrack::insert(&connections)).await
    }

    /// Resets those of a migrated guest's connections that ended at the old node's router. The guest must be running.
    pub async fn reset_local(&self, router: NetNumber, connections: String) -> Result<(), NetworkError> {
        let failed = move |error: io::Error| NetworkError::namespace(&router.namespace(), &error);
        self.in_namespace(router, move || crate::conntrack::reset_local(&connections).map_err(failed)).await
    }

    async fn in_namespace<T: Send + 'static>(
        &self,
        router: NetNumber,
        work: impl FnOnce() -> Result<T, NetworkError> + Send + 'static,
    ) -> Result<T, NetworkError> {
        let namespace = self.shared.namespace(router).ok_or(NetworkError::UnknownRouter { router })?;
        let failed = move |error: io::Error| NetworkError::namespace(&router.namespace(), &error);
        blocking(move || namespace.run(work).map_err(failed)?).await
    }

    /// Returns the receiver of guests' connections to 169.254.169.254:80, each with the guest's port. It can
    /// be taken only once.
    pub fn metadata(&self) -> Option<mpsc::Receiver<(TcpStream, ResourceId, VmId)>> {
        lock(&self.visits).take()
    }

    /// Bytes received and sent by each port's guest, since its tap was made.
    pub async fn counters(&self) -> Result<BTreeMap<ResourceId, Counters>, NetworkError> {
        let shared = self.shared.clone();
        blocking(move || shared.counters(|_| true)).await
    }

    /// Returns the traffic counters of the ports behind these routers only. Each router costs a switch into
    /// its namespace.
    pub async fn counters_behind(
        &self,
        routers: BTreeSet<NetNumber>,
    ) -> Result<BTreeMap<ResourceId, Counters>, NetworkError> {
        let shared = self.shared.clone();
        blocking(move || shared.counters(|router| routers.contains(router))).await
    }

    /// The IPv4 addresses of the server's own interfaces.
    pub async fn interfaces(&self) -> Result<BTreeSet<InterfaceAddress>, NetworkError> {
        blocking(|| Ok(seen::interfaces(&seen::links()?))).await
    }

    /// Returns the tunnels' back end, and whether they can be encrypted. Generates this node's WireGuard key if it has none.
    pub async fn tunnels(&self) -> Result<TunnelStatus, NetworkError> {
        self.with_driver(|driver| Ok(driver.tunnels())).await
    }

    /// What this node lacks, each with the command that fixes it; empty if nothing.
    pub async fn missing(&self) -> Vec<Missing> {
        // The call fails only while the process exits, when the result does not matter.
        self.with_driver(|driver| Ok(driver.missing())).await.unwrap_or_default()
    }

    async fn with_driver<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Driver) -> Result<T, NetworkError> + Send + 'static,
    ) -> Result<T, NetworkError> {
        let mut driver = self.driver.clone().lock_owned().await;
        blocking(move || work(&mut driver)).await
    }
}

/// Stops answering ARP for floating IPs that another machine announces, or wants back from a rebuilt city.
async fn yield_announced_ips(arp: UdpSocket, held: Held, driver: Weak<Mutex<Driver>>) {
    let mut packet = [0; 64];
    loop {
        let message = match arp.recv(&mut packet).await {
            Ok(length) => arp::parse(&packet[..length]),
            // One interface has gone down, but the socket still receives from the other interfaces.
            Err(error) if error.kind() == ErrorKind::NetworkDown => None,
            Err(error) => {
                tracing::warn!(%error, "nothing is heard of who takes floating addresses over");
                return;
            }
        };

        let Some(message) = message else { continue };
        let announced = message.is_announcement.then_some(message.address);
        let Some(address) = announced.or(message.reclaims) else { continue };
        let own = lock(&held).get(&address).map(|(_, mac)| *mac);
        if own.is_none_or(|own| own == message.mac || own == message.to) {
            continue;
        }

        let received_at = Instant::now();
        let Some(driver) = driver.upgrade() else { return };
        let mut driver = driver.lock_owned().await;
        let give_up = if message.is_announcement { Driver::lose } else { Driver::give_back };
        if let Err(error) = blocking(move || give_up(&mut driver, address, received_at)).await {
            tracing::warn!(%address, %error, "another machine has this floating address, and so does this node");
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, NetworkError> + Send + 'static,
) -> Result<T, NetworkError> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done,
        Err(error) => match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(NetworkError::Ending),
        },
    }
}
