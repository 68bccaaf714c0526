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

/// Generous: the machine may be loaded; what is waited for takes milliseconds.
pub const SOON: Duration = Duration::from_secs(30);
/// What is to be answered is answered at once, and what is dropped never is.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);

pub struct Lab {
    // In this order: drivers let go of the servers before those end.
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

    /// Everything on a server is gone at once, and it comes back with its disks.
    pub fn lose_power(&mut self, node: usize) {
        // The driver's threads are on the server.
        drop(self.nodes.remove(node));
        let server = &mut self.servers.servers[node];
        server.kill_everything().expect("all die");
        self.nodes.insert(node, Node::switch_on(server));
    }

    fn name(&self, what: &str) -> String {
        format!("scp-{}-{what}", self.servers.run.id)
    }

    /// A namespace without a link yet; `suffix` tells several of one port apart.
    pub fn sandbox(&self, port: &tenants::Port, suffix: &str) -> Guest {
        Guest::new(&self.name(&format!("{}{suffix}", port.name)), port.name)
    }

    /// Somebody on the servers' own network, who is no server.
    pub fn outsider(&self, name: &str, address: &str) -> Guest {
        let guest = Guest::new(&self.name(name), name);
        let (network, link) = (self.name("net"), format!("o-{name}"));
        ip(&format!("-n {network} link add {link} type veth peer name eth0 netns {}", guest.namespace));
        ip(&format!("-n {network} link set {link} master br0 up"));
        guest.ip(&format!("address add {address} dev eth0"));
        guest.ip("link set eth0 up");
        // The kernel enables the port in the background, and a lost ARP request is repeated only after a second.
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

    /// A second cable of a server, to somebody outside. Its own end is up and has no address.
    pub fn cable(&self, node: usize, device: &str, name: &str, address: &str) -> Guest {
        let (guest, server) = (Guest::new(&self.name(name), name), self.name(&format!("n{}", node + 1)));
        ip(&format!("-n {server} link add {device} type veth peer name eth0 netns {}", guest.namespace));
        self.ip(node, &format!("link set {device} up"));
        guest.ip(&format!("address add {address} dev eth0"));
        guest.ip("link set eth0 up");
        guest
    }

    /// Gives a node its order; answers what was repaired.
    pub fn apply_to(&self, node: usize, tenants: &Tenants) -> Vec<String> {
        let servers: Vec<_> = self.nodes.iter().map(|node| node.address).collect();
        let order = tenants.order(node, &servers);
        let done = self.nodes[node].run(move |networks| async move { networks.apply(&order).await });
        done.expect("the order can be carried out").into_iter().map(|repair| repair.what).collect()
    }

    /// Gives every node its order, of which nobody changed anything.
    pub fn apply(&self, tenants: &Tenants) {
        for node in 0..self.nodes.len() {
            assert_eq!(self.apply_to(node, tenants), Vec::<String>::new());
        }
    }

    /// All guests, with their addresses as DHCP would give them; each serves port 80.
    pub fn guests(&self, tenants: &Tenants) -> BTreeMap<&'static str, Guest> {
        let guests = tenants.ports.iter().map(|port| {
            let guest = self.guest(port);
            guest.configure(tenants);
            guest.serve(80);
            (port.name, guest)
        });
        guests.collect()
    }

    /// What a command says in the namespace of a router.
    pub fn in_router(&self, node: usize, router: u32, words: &str) -> String {
        let mut command = self.servers.servers[node].command("nsenter").expect("the server is on");
        command.arg(format!("--net=/run/netns/scp-router-{router}")).args(words.split(' '));
        output(&mut command).expect("works")
    }

    /// What a command on a server says.
    pub fn on_server(&self, node: usize, words: &str) -> String {
        let mut words = words.split(' ');
        let program = words.next().expect("a command has a program");
        let mut command = self.servers.servers[node].command(program).expect("the server is on");
        output(command.args(words)).expect("works")
    }

    /// A server's own network, to speak from it.
    pub fn server(&self, node: usize) -> Guest {
        Guest { name: "server".into(), namespace: self.name(&format!("n{}", node + 1)) }
    }

    /// What a server's own `ip` says.
    pub fn ip(&self, node: usize, words: &str) -> String {
        let server = self.name(&format!("n{}", node + 1));
        output(Command::new("ip").args(["-n", &server]).args(words.split(' '))).expect("the server has links")
    }

    /// A guest on a node: its tap is prepared, opened, and plugged in.
    pub fn guest(&self, port: &tenants::Port) -> Guest {
        let guest = self.sandbox(port, "");
        self.boot(&guest, port);
        guest
    }

    /// A veth pair from the port's server to the guest.
    pub fn wire(&self, guest: &Guest, port: &tenants::Port) {
        let (tap, server) = (scp_network::tap(port.id()), self.name(&format!("n{}", port.node + 1)));
        let mac = port.mac_text();
        let peer = format!("peer name eth0 address {mac} mtu 1450 netns {}", guest.namespace);
        ip(&format!("link add {tap} netns {server} type veth {peer}"));
    }

    /// As a hypervisor would do it, or the driver of instances.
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
        // The anchor's root is `/proc/PID/root`.
        let mounts = server.path("").expect("is on").with_file_name("ns/mnt");
        Self::start(&server.network(), &mounts, &server.address)
    }

    fn start(network: &Path, mounts: &Path, address: &str) -> Self {
        // Opened here: threads are started by threads that are inside already.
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

    /// The server is known to the others by another address.
    pub fn move_to(&mut self, address: IpAddr) {
        (self.address, self.config.own_address) = (address, address);
        self.restart();
    }

    /// The driver ends, as its process would, and another one begins.
    pub fn restart(&mut self) {
        self.networks = None;
        let config = self.config.clone();
        let opened = self.runtime.spawn(Networks::open(config));
        let opened = self.runtime.block_on(opened).expect("opening does not panic");
        self.networks = Some(opened.expect("what is there is adopted"));
    }

    /// Does something with the driver, on the server.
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

/// A network namespace that plays a guest, or anybody else.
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

    /// Has the addresses of its port, as DHCP would give them.
    pub fn configure(&self, tenants: &Tenants) {
        let network = tenants.network(tenants.port(&self.name));
        let [address4, address6] = tenants.addresses(&self.name);
        self.ip(&format!("address add {address4}/{} dev eth0", network.range4.prefix()));
        self.ip(&format!("address add {address6}/{} dev eth0 nodad", network.range6.prefix()));
        self.ip(&format!("route add default via {}", network.range4.nth(1).expect("has room")));
        self.ip("-6 route replace default via fe80::1 dev eth0");
    }

    /// A command on it.
    pub fn command(&self, words: &str) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{}", self.namespace)).args(words.split(' '));
        command
    }

    /// What a command there says, however it ends.
    pub fn says(&self, words: &str) -> String {
        let done = self.command(words).output().expect("nsenter is installed");
        String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned()
    }

    /// Does something in its namespace.
    pub fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let network = File::open(Path::new("/run/netns").join(&self.namespace)).expect("the guest is there");
        let inside = || {
            move_into_link_name_space(network.as_fd(), None).expect("root may enter");
            work()
        };
        std::thread::scope(|scope| scope.spawn(inside).join().expect("the guest's work does not panic"))
    }

    /// Whether an address answers its pings.
    pub fn pings(&self, address: &str) -> bool {
        let program = if address.contains(':') { "ping6" } else { "ping" };
        run(&mut self.command(&format!("busybox {program} -c 1 -W 1 {address}"))).is_ok()
    }

    /// Listens on all its addresses, and says to everybody who it is and who they are.
    pub fn serve(&self, port: u16) {
        let name = self.name.clone();
        let listener = self.inside(|| TcpListener::bind(("::", port)).expect("the port is free"));
        std::thread::spawn(move || {
            for mut visitor in listener.incoming().flatten() {
                let from = visitor.peer_addr().map(|address| address.ip().to_canonical().to_string());
                // Who leaves early needs no answer.
                let _ = visitor.write_all(format!("{name} to {}", from.unwrap_or_default()).as_bytes());
            }
        });
    }

    /// A socket for UDP on its IPv4 addresses; 0: on any port.
    pub fn datagrams(&self, port: u16) -> UdpSocket {
        let socket = self.inside(|| UdpSocket::bind(("0.0.0.0", port))).expect("the port is free");
        socket.set_read_timeout(Some(SOON)).expect("a limit above zero");
        socket
    }

    /// Speaks all the time to everybody who comes, and does not listen.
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

    /// Listens to what [`Self::stream`] says.
    pub fn listen(&self, address: &str, port: u16) -> TcpStream {
        let address = SocketAddr::new(address.parse().expect("an address"), port);
        let stream = self.inside(|| TcpStream::connect_timeout(&address, SOON)).expect("somebody answers");
        stream.set_read_timeout(Some(SOON)).expect("a limit above zero");
        stream
    }

    /// What it is told when it asks for an address, as `name=value`. Nothing: nobody answers.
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

    /// Whether a packet with that sender arrives at an address of another guest.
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

    /// Who answers there, if anybody does.
    pub fn asks(&self, address: &str, port: u16) -> Option<String> {
        Some(self.hears(address, port)?.split(' ').next()?.to_string())
    }

    /// As whom it is seen there, if anybody answers.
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

/// Pings all the time, as long as it lives.
pub struct Pings {
    child: Child,
    heard: Arc<Heard>,
}

#[derive(Default)]
struct Heard {
    answers: AtomicU32,
    /// The number of the last one that was answered; the first has 0.
    last: AtomicU32,
}

impl Pings {
    pub fn begin(guest: &Guest, to: &str) -> Self {
        // Requests that wait for ARP are answered in one burst, which can overflow the small buffer of `ping`.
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
                    // In this order, or `lost` could see an answer's number before its count.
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

    /// How many were not answered, though later ones were.
    pub fn lost(&self) -> u32 {
        // In this order: an answer that comes meanwhile is no loss.
        let last = self.heard.last.load(Ordering::SeqCst);
        (last + 1).saturating_sub(self.answers())
    }
}

impl Drop for Pings {
    fn drop(&mut self) {
        // Ended already is as good.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn ip(words: &str) {
    run(Command::new("ip").args(words.split(' '))).expect("the machine makes links");
}

/// Waits until something is so.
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
