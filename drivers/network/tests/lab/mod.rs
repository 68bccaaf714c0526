//! A network lab on one machine: servers from `scp-servers`, a driver on each, and namespaces as guests.
//!
//! ```text
//! namespace scp-RUN-GUEST ── veth ── router ── transit link ── server scp-RUN-n1 ── bridge ── n2, outside
//! ```
//! A driver's threads run in its server's namespaces, so one process holds several drivers and a test can inspect them all.
#![allow(dead_code, reason = "each test program uses its own part")]

pub mod ovs;
pub mod tenants;

use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead, BufReader, Read, Write},
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    os::{fd::AsFd, unix::fs::PermissionsExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering},
    },
    time::Duration,
};

use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};
use scp_network::{Config, Networks};
use scp_servers::{Options, Server, Servers, output, pause, run, wait_until};
use tokio::runtime::{Builder, Runtime};

use self::tenants::Tenants;

/// Timeout for events that take milliseconds. It is generous, because the machine may be loaded.
pub const SOON: Duration = Duration::from_secs(30);
/// Timeout for a reply. It is short, because a packet is either answered immediately or dropped.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

pub struct Lab {
    // Declared before the servers, so that the drivers are dropped first.
    pub nodes: Vec<Node>,
    pub servers: Servers,
}

/// A driver on a server.
pub struct Node {
    pub networks: Option<Networks>,
    runtime: Runtime,
    config: Config,
    pub address: IpAddr,
}

/// Enters a server's namespaces, with the calling thread only.
fn enter(network: &File, mounts: &File) -> io::Result<()> {
    move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
    // SAFETY: the thread keeps its file descriptors; only its root and working directory become its own.
    #[allow(unsafe_code, reason = "a thread that shares its root with others cannot change it")]
    unsafe {
        unshare_unsafe(UnshareFlags::FS)?;
    }
    Ok(move_into_link_name_space(mounts.as_fd(), Some(LinkNameSpaceType::Mount))?)
}

impl Lab {
    pub fn new(count: usize) -> Self {
        let options = Options { count, libvirt: false };
        let mut servers =
            Servers::build(&options).expect("servers can be built: root and iproute2 are there");
        let nodes = servers.servers.iter_mut().map(Node::switch_on).collect();
        Self { nodes, servers }
    }

    /// Cuts a server's power, and restarts it with its disks.
    pub fn lose_power(&mut self, node: usize) {
        // Drop the driver first, because its threads are in the server's namespaces.
        drop(self.nodes.remove(node));
        let server = &mut self.servers.servers[node];
        server.kill_everything().expect("all die");
        self.nodes.insert(node, Node::switch_on(server));
    }

    fn name(&self, what: &str) -> String {
        format!("scp-{}-{what}", self.servers.run.id)
    }

    /// Creates a namespace without a link. `suffix` distinguishes several namespaces of one port.
    pub fn sandbox(&self, port: &tenants::Port, suffix: &str) -> Guest {
        Guest::new(&self.name(&format!("{}{suffix}", port.name)), port.name)
    }

    /// Adds a host that is not a server to the servers' own network.
    pub fn outsider(&self, name: &str, address: &str) -> Guest {
        let guest = Guest::new(&self.name(name), name);
        let (network, link) = (self.name("net"), format!("o-{name}"));
        ip(&format!("-n {network} link add {link} type veth peer name eth0 netns {}", guest.namespace));
        ip(&format!("-n {network} link set {link} master br0 up"));
        guest.ip(&format!("address add {address} dev eth0"));
        guest.ip("link set eth0 up");

        // Wait until the bridge port forwards. The kernel enables it in the background, and a lost ARP
        // request is repeated only after a second.
        let switch = self.switch();
        until(&format!("{link} forwards"), || {
            switch.says(&format!("ip -d link show {link}")).contains("state forwarding")
        });
        guest
    }

    /// The switch between the servers.
    pub fn switch(&self) -> Guest {
        Guest { name: "switch".into(), namespace: self.name("net") }
    }

    /// Connects another NIC of a server to a new outside host. The server's end is up and has no address.
    pub fn cable(&self, node: usize, device: &str, name: &str, address: &str) -> Guest {
        let (guest, server) = (Guest::new(&self.name(name), name), self.name(&format!("n{}", node + 1)));
        ip(&format!("-n {server} link add {device} type veth peer name eth0 netns {}", guest.namespace));
        self.ip(node, &format!("link set {device} up"));
        guest.ip(&format!("address add {address} dev eth0"));
        guest.ip("link set eth0 up");
        guest
    }

    /// Applies a node's desired state, and returns the repairs.
    pub fn apply_to(&self, node: usize, tenants: &Tenants) -> Vec<String> {
        let servers: Vec<_> = self.nodes.iter().map(|node| node.address).collect();
        let order = tenants.order(node, &servers);
        let done = self.nodes[node].run(move |networks| async move { networks.apply(&order).await });
        done.expect("the order can be carried out").into_iter().map(|repair| repair.what).collect()
    }

    /// Applies every node's desired state, and asserts that nothing needed repair.
    pub fn apply(&self, tenants: &Tenants) {
        for node in 0..self.nodes.len() {
            assert_eq!(self.apply_to(node, tenants), Vec::<String>::new());
        }
    }

    /// Starts all guests, with the addresses that DHCP would assign. Each serves port 80.
    pub fn guests(&self, tenants: &Tenants) -> BTreeMap<&'static str, Guest> {
        let guests = tenants.ports.iter().map(|port| {
            let guest = self.guest(port);
            guest.configure(tenants);
            guest.serve(80);
            (port.name, guest)
        });
        guests.collect()
    }

    /// Runs a command in a router's namespace, and returns its output.
    pub fn in_router(&self, node: usize, router: u32, words: &str) -> String {
        let mut command = self.servers.servers[node].command("nsenter").expect("the server is on");
        command.arg(format!("--net=/run/netns/scp-router-{router}")).args(words.split(' '));
        output(&mut command).expect("works")
    }

    /// Runs a command on a server, and returns its output.
    pub fn on_server(&self, node: usize, words: &str) -> String {
        let mut words = words.split(' ');
        let program = words.next().expect("a command has a program");
        let mut command = self.servers.servers[node].command(program).expect("the server is on");
        output(command.args(words)).expect("works")
    }

    /// Returns a server's own network namespace, for sending packets from it.
    pub fn server(&self, node: usize) -> Guest {
        Guest { name: "server".into(), namespace: self.name(&format!("n{}", node + 1)) }
    }

    /// Runs `ip` in a server's namespace, and returns its output.
    pub fn ip(&self, node: usize, words: &str) -> String {
        let server = self.name(&format!("n{}", node + 1));
        output(Command::new("ip").args(["-n", &server]).args(words.split(' '))).expect("the server has links")
    }

    /// Starts a guest on its node: its tap is prepared, opened, and plugged in.
    pub fn guest(&self, port: &tenants::Port) -> Guest {
        let guest = self.sandbox(port, "");
        self.boot(&guest, port);
        guest
    }

    /// Creates a veth pair from the port's server to the guest.
    pub fn wire(&self, guest: &Guest, port: &tenants::Port) {
        let (tap, server) = (scp_network::tap(port.id()), self.name(&format!("n{}", port.node + 1)));
        let mac = port.mac_text();
        let peer = format!("peer name eth0 address {mac} mtu 1450 netns {}", guest.namespace);
        ip(&format!("link add {tap} netns {server} type veth {peer}"));
    }

    /// Connects the guest to its port, as a hypervisor or the instance driver would.
    pub fn boot(&self, guest: &Guest, port: &tenants::Port) {
        self.wire(guest, port);
        self.plug(guest, port);
    }

    pub fn plug(&self, guest: &Guest, port: &tenants::Port) {
        let (id, is_instance) = (port.id(), port.is_instance);
        self.nodes[port.node].run(move |networks| async move {
            if !is_instance {
                assert_eq!(networks.prepare(id).await.expect("the port is ordered"), scp_network::tap(id));
            }
            networks.plug(id).await.expect("goes behind its router");
        });
        guest.ip("link set eth0 up");
    }
}

impl Node {
    fn switch_on(server: &mut Server) -> Self {
        server.start().expect("switches on");
        // The server's root is `/proc/PID/root`, so its mount namespace is `/proc/PID/ns/mnt`.
        let mounts = server.path("").expect("is on").with_file_name("ns/mnt");
        Self::start(&server.network(), &mounts, &server.address)
    }

    fn start(network: &Path, mounts: &Path, address: &str) -> Self {
        // Open the namespaces now, because later threads are started from inside them.
        let [network, mounts] = [network, mounts].map(|path| File::open(path).expect("the server is on"));
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .on_thread_start(move || enter(&network, &mounts).expect("root may enter"))
            .build()
            .expect("a runtime starts");

        let address: IpAddr = address.parse().expect("servers have addresses");
        let config = Config {
            dir: PathBuf::from("/var/lib/scp/network"),
            run_dir: PathBuf::from("/run/scp/network"),
            own_address: address,
            ovs: None,
        };
        let mut node = Self { networks: None, runtime, config, address };
        node.restart();
        node
    }

    /// Restarts the driver with another mesh address.
    pub fn move_to(&mut self, address: IpAddr) {
        (self.address, self.config.own_address) = (address, address);
        self.restart();
    }

    /// Replaces the driver with a new one, as a restart of its process would.
    pub fn restart(&mut self) {
        self.networks = None;
        let config = self.config.clone();
        let opened = self.runtime.spawn(Networks::open(config));
        let opened = self.runtime.block_on(opened).expect("opening does not panic");
        self.networks = Some(opened.expect("what is there is adopted"));
    }

    /// Runs `work` with the driver, in the server's namespaces.
    pub fn run<T, F>(&self, work: impl FnOnce(Networks) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let networks = self.networks.clone().expect("the driver runs");
        let done = self.runtime.spawn(work(networks));
        self.runtime.block_on(done).expect("the driver does not panic")
    }
}

/// A network namespace that acts as a guest or any other host.
pub struct Guest {
    pub name: String,
    pub namespace: String,
}

impl Guest {
    fn new(namespace: &str, name: &str) -> Self {
        ip(&format!("netns add {namespace}"));
        let guest = Self { name: name.into(), namespace: namespace.into() };
        guest.ip("link set lo up");
        guest
    }

    pub fn ip(&self, words: &str) {
        ip(&format!("-n {} {words}", self.namespace));
    }

    /// Assigns the guest its port's addresses, as DHCP would.
    pub fn configure(&self, tenants: &Tenants) {
        let network = tenants.network(tenants.port(&self.name));
        let [address4, address6] = tenants.addresses(&self.name);
        self.ip(&format!("address add {address4}/{} dev eth0", network.range4.prefix()));
        self.ip(&format!("address add {address6}/{} dev eth0 nodad", network.range6.prefix()));
        self.ip(&format!("route add default via {}", network.range4.nth(1).expect("has room")));
        self.ip("-6 route replace default via fe80::1 dev eth0");
    }

    /// Builds a command that runs in the guest's namespace.
    pub fn command(&self, words: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.namespace)).args(words.split(' '));
        command
    }

    /// Runs a command in the guest, and returns its output whatever its exit status.
    pub fn says(&self, words: &str) -> String {
        let done = self.command(words).output().expect("nsenter is installed");
        String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
    }

    /// Runs `work` in the guest's namespace.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let network = File::open(Path::new("/run/netns").join(&self.namespace)).expect("the guest is there");
        let inside = || {
            move_into_link_name_space(network.as_fd(), None).expect("root may enter");
            work()
        };
        std::thread::scope(|scope| scope.spawn(inside).join().expect("the guest's work does not panic"))
    }

    /// Whether an address answers the guest's pings.
    pub fn pings(&self, address: &str) -> bool {
        let program = if address.contains(':') { "ping6" } else { "ping" };
        run(&mut self.command(&format!("busybox {program} -c 1 -W 1 {address}"))).is_ok()
    }

    /// Listens on all addresses, and sends each client the guest's name and the client's address.
    pub fn serve(&self, port: u16) {
        let name = self.name.clone();
        let listener = self.inside(|| TcpListener::bind(("::", port)).expect("the port is free"));
        std::thread::spawn(move || {
            for mut visitor in listener.incoming().flatten() {
                let from = visitor.peer_addr().map(|address| address.ip().to_canonical().to_string());
                // Ignore the error: the client may already have disconnected.
                let _ = visitor.write_all(format!("{name} to {}", from.unwrap_or_default()).as_bytes());
            }
        });
    }

    /// Binds a UDP socket on all IPv4 addresses. Port 0 selects any free port.
    pub fn datagrams(&self, port: u16) -> UdpSocket {
        let socket = self.inside(|| UdpSocket::bind(("0.0.0.0", port))).expect("the port is free");
        socket.set_read_timeout(Some(SOON)).expect("a limit above zero");
        socket
    }

    /// Listens at the port, and sends data continuously to each client without reading any.
    pub fn stream(&self, port: u16) {
        let listener = self.inside(|| TcpListener::bind(("::", port)).expect("the port is free"));
        std::thread::spawn(move || {
            for mut visitor in listener.incoming().flatten() {
                std::thread::spawn(move || {
                    while visitor.write_all(b".").is_ok() {
                        pause(Duration::from_millis(20));
                    }
                });
            }
        });
    }

    /// Connects to a server that [`Self::stream`] has started.
    pub fn listen(&self, address: &str, port: u16) -> TcpStream {
        let address = SocketAddr::new(address.parse().expect("an address"), port);
        let stream = self.inside(|| TcpStream::connect_timeout(&address, SOON)).expect("somebody answers");
        stream.set_read_timeout(Some(SOON)).expect("a limit above zero");
        stream
    }

    /// Requests a DHCP lease, and returns its options as `name=value`. Empty if no server answers.
    pub fn dhcp(&self) -> Vec<String> {
        let dir = tempfile::tempdir().expect("there is room for a script");
        let script = dir.path().join("told");
        std::fs::write(&script, "#!/bin/sh\n[ \"$1\" = bound ] && env\nexit 0\n").expect("is written");
        std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).expect("can be run");

        let ask = format!(
            "busybox udhcpc -i eth0 -f -q -n -t 3 -T 1 -O mtu -O staticroutes -s {}",
            script.display()
        );
        let told = self.says(&ask);
        told.lines().filter(|line| line.contains('=')).map(Into::into).collect()
    }

    /// Whether a datagram with the source address `own` reaches `other` at `address`.
    pub fn is_heard_as(&self, own: &str, other: &Guest, address: &str) -> bool {
        let socket = |guest: &Guest, address: &str| {
            let address: IpAddr = address.parse().expect("an address");
            guest.inside(|| UdpSocket::bind((address, 0)).expect("the guest has the address"))
        };

        let (from, to) = (socket(self, own), socket(other, address));
        to.set_read_timeout(Some(ANSWER_WITHIN)).expect("a limit above zero");
        from.send_to(b"a", to.local_addr().expect("is bound")).expect("leaves the guest");
        to.recv(&mut [0]).is_ok()
    }

    /// Returns the name of the guest that answers at this address and port, if any.
    pub fn asks(&self, address: &str, port: u16) -> Option<String> {
        Some(self.hears(address, port)?.split(' ').next()?.to_string())
    }

    /// Returns this guest's source address as the server at `address` sees it, if that answers.
    pub fn is_seen_as(&self, address: &str, port: u16) -> Option<String> {
        Some(self.hears(address, port)?.split(' ').next_back()?.to_string())
    }

    fn hears(&self, address: &str, port: u16) -> Option<String> {
        let address = SocketAddr::new(address.parse().expect("an address"), port);
        self.inside(|| {
            let stream = TcpStream::connect_timeout(&address, ANSWER_WITHIN).ok()?;
            stream.set_read_timeout(Some(SOON)).expect("a limit above zero");
            io::read_to_string(stream).ok()
        })
    }
}

/// A process that pings continuously until this is dropped.
pub struct Pings {
    child: Child,
    heard: Arc<Heard>,
}

#[derive(Default)]
struct Heard {
    answers: AtomicU32,
    /// The sequence number of the last answered ping, starting at 0.
    last: AtomicU32,
}

impl Pings {
    pub fn begin(guest: &Guest, to: &str) -> Self {
        // Resolve ARP first. Pings that wait for it are answered in one burst, which can overflow the small buffer of `ping`.
        until(&format!("{to} answers {}", guest.name), || guest.pings(to));

        let mut command = guest.command(&format!("busybox ping -i 0.02 {to}"));
        let mut child = command.stdout(Stdio::piped()).spawn().expect("busybox is installed");
        let (heard, said) =
            (Arc::new(Heard::default()), child.stdout.take().expect("was asked to be a pipe"));
        let counted = heard.clone();
        std::thread::spawn(move || {
            let number = |line: &str| line.split_once("seq=")?.1.split(' ').next()?.parse().ok();
            for line in BufReader::new(said).lines().map_while(Result::ok) {
                if let Some(number) = number(&line) {
                    // Count first, or `lost` could see a reply's sequence number before its count.
                    counted.answers.fetch_add(1, Ordering::SeqCst);
                    counted.last.store(number, Ordering::SeqCst);
                }
            }
        });
        Self { child, heard }
    }

    pub fn answers(&self) -> u32 {
        self.heard.answers.load(Ordering::SeqCst)
    }

    /// The number of unanswered pings before the last answered one.
    pub fn lost(&self) -> u32 {
        // Read the sequence number first, so that a concurrent reply does not count as a loss.
        let last = self.heard.last.load(Ordering::SeqCst);
        (last + 1).saturating_sub(self.answers())
    }
}

impl Drop for Pings {
    fn drop(&mut self) {
        // Ignore the error: the process may already have exited.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn ip(words: &str) {
    run(Command::new("ip").args(words.split(' '))).expect("the machine makes links");
}

/// Waits until the condition holds.
pub fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    assert!(wait_until(SOON, || is_so().then_some(())).is_some(), "{what}, after {SOON:?}");
}

/// Waits until the guest `name` answers the client at port 80 of an address.
pub fn is_served(client: &Guest, address: &str, name: &str) {
    until(&format!("{name} answers {} at {address}", client.name), || {
        client.asks(address, 80).as_deref() == Some(name)
    });
}

/// Sends the data each way over TCP, and checks what arrives.
pub fn exchange(client: &Guest, server: &Guest, address: &str, data: &[u8]) {
    let listener = server.inside(|| TcpListener::bind("[::]:0")).expect("a port is free");
    let port = listener.local_addr().expect("it is bound").port();
    let to = SocketAddr::new(address.parse().expect("an address"), port);
    let near = client.inside(|| TcpStream::connect_timeout(&to, SOON)).expect("it is admitted");
    let far = listener.accept().expect("it has connected").0;
    for (mut from, mut to) in [(&near, &far), (&far, &near)] {
        from.set_write_timeout(Some(SOON)).and(to.set_read_timeout(Some(SOON))).expect("above zero");
        let mut received = vec![0; data.len()];
        std::thread::scope(|scope| {
            scope.spawn(|| from.write_all(data));
            to.read_exact(&mut received).expect("everything arrives");
        });
        assert!(received == data, "the data to or from {address} differs");
    }
}
