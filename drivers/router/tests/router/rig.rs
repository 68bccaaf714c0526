//! A private network with two nodes, their gateways, and namespaces for backends.

use std::{
    fs,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    process::Command,
    time::{Duration, UNIX_EPOCH},
};

use rustix::{process::Pid, thread::UnshareFlags};
use scp_host::{gateway, namespace::NAMES, process};
use scp_mesh::{
    Identity, IdentityDirectory,
    authority::{Authority, Subject},
};
use scp_model::{
    CityId, ResourceId, Timestamp,
    database::endpoint::NodeAddress,
    site::routing::{Backend, HostCertificate, HttpRoute, Pool, Routing},
};
use scp_router::{Config, Limits, PoolStats, Router};
use tempfile::TempDir;
use tokio::{
    net::TcpListener,
    time::{sleep, timeout},
};

pub const HOST: &str = "shop.example.org";
pub const POOL: &str = "shop";
pub const OWNER: ResourceId = ResourceId::from_u128(7);
pub const HTTP: &str = "127.0.0.1:8080";
pub const HTTPS: &str = "127.0.0.1:8443";
pub const GATE_PORT: u16 = 7000;
pub const DEADLINE: Duration = Duration::from_secs(30);

pub struct Rig {
    pub dir: TempDir,
    /// The node to which clients connect.
    pub near: Node,
    pub far: Node,
}

pub struct Node {
    pub router: Router,
    pub config: Config,
    pub place: NodeAddress,
}

pub fn sh(script: &str) -> String {
    let output = Command::new("sh").args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

pub fn add_namespace(name: &str) {
    sh(&format!("ip netns add {name}; ip -n {name} link set lo up"));
}

/// Drops all packets to and from the far node, as when its server has died.
pub fn silence_far_node() {
    sh("nft 'add table inet t; add chain inet t c { type filter hook input priority 0; }; \
        add rule inet t c ip daddr 127.0.0.2 drop; add rule inet t c ip saddr 127.0.0.2 drop'");
}

pub async fn soon<T>(work: impl Future<Output = T>) -> T {
    timeout(DEADLINE, work).await.expect("it took too long")
}

pub async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let poll = async {
        while !holds().await {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(DEADLINE, poll).await.unwrap_or_else(|_| panic!("it never happened that {what}"));
}

impl Rig {
    pub fn new() -> Self {
        Self::with_limits(Limits::default())
    }

    /// Moves the test's thread, and with it all that it starts, into new namespaces.
    pub fn with_limits(limits: Limits) -> Self {
        #[allow(unsafe_code, reason = "rustix has no safe unshare")]
        // SAFETY: only unsharing the table of file descriptors is unsafe.
        unsafe { rustix::thread::unshare_unsafe(UnshareFlags::NEWNS | UnshareFlags::NEWNET) }.unwrap();
        sh(&format!(
            "mount --make-rprivate /; mkdir -p {NAMES}; mount -t tmpfs none {NAMES}; ip link set lo up"
        ));

        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("program");
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_scp-router"), &program).unwrap();

        let now = Timestamp(UNIX_EPOCH.elapsed().unwrap().as_millis().try_into().unwrap());
        let authority = Authority::create(CityId::from_u128(1), &"test".parse().unwrap(), now).unwrap();
        let [near, far] = [1, 2].map(|number| {
            let (name, address) = (format!("n{number}"), Ipv4Addr::new(127, 0, 0, number).into());
            fs::create_dir(dir.path().join(&name)).unwrap();

            let [run, logs, identity] = ["run", "logs", "identity"].map(|it| dir.path().join(&name).join(it));
            let directory = IdentityDirectory::open(&identity).unwrap();
            let key = directory.load_or_create_key().unwrap();
            let subject = Subject {
                public_key: key.public_key(),
                name: name.parse().unwrap(),
                addresses: vec![address],
            };
            let certificate = authority.issue(&subject, now).unwrap();
            directory.store(&Identity::new(key, &certificate, authority.certificate_pem()).unwrap()).unwrap();

            let (me, program) = (subject.node(), program.clone());
            let config = Config { program, run, logs, identity, me, gate_port: GATE_PORT };
            Node {
                router: Router::with_limits(config.clone(), limits),
                config,
                place: NodeAddress { node: me, address },
            }
        });

        Self { dir, near, far }
    }

    pub async fn apply(&self, routing: &Routing) {
        self.near.apply(routing).await;
    }

    /// Configures both nodes. The far node gets only the pools and no listeners, because both nodes share one
    /// network namespace in these tests.
    pub async fn apply_to_both(&self, routing: &Routing) {
        self.far.apply(&Routing { pools: routing.pools.clone(), ..Routing::default() }).await;
        self.near.apply(routing).await;
    }

    /// Installs another file as the program, as an upgrade does.
    pub fn install(&self, from: &str) {
        let program = self.near.config.program.display();
        sh(&format!("cp {from} {program}.new; mv {program}.new {program}"));
    }
}

impl Node {
    pub async fn apply(&self, routing: &Routing) {
        self.try_apply(routing).await.unwrap();
    }

    /// Applies the configuration, and retries after a timeout: a loaded machine may miss a probe.
    pub async fn try_apply(&self, routing: &Routing) -> std::io::Result<()> {
        let answered = async {
            loop {
                match self.router.apply(routing).await {
                    Err(error) if error.kind() == std::io::ErrorKind::TimedOut => {}
                    result => return result,
                }
            }
        };
        timeout(DEADLINE, answered).await.expect("the router answers")
    }

    pub fn pid(&self) -> Option<Pid> {
        process::find(&self.config.run.join("router.pid"))
    }

    pub fn pid_files(&self) -> Vec<PathBuf> {
        let files = fs::read_dir(&self.config.run).into_iter().flatten().flatten().map(|it| it.path());
        files.filter(|path| path.extension().is_some_and(|it| it == "pid")).collect()
    }

    pub async fn stats(&self) -> PoolStats {
        self.router.stats().await.unwrap().pools.remove(POOL).unwrap()
    }

    /// Starts a stand-in for the gateway process, which handles the router's requests.
    pub async fn start_gateway(&self) {
        let listener = TcpListener::bind(SocketAddr::new(self.place.address, GATE_PORT)).await.unwrap();
        let serve = async |config: Config, stream| {
            let (_, mut stream) = gateway::accept(&config.identity, stream).await?;
            let line = gateway::read_request(&mut stream).await?;
            assert!(scp_router::is_peer_request(&line));

            match scp_router::open_for_peer(&config.run, &line).await {
                Ok(opened) => {
                    gateway::reply(&mut stream, &Ok(())).await?;
                    gateway::pass_to_other(stream, opened).await
                }
                Err(error) => gateway::reply(&mut stream, &Err(error)).await,
            }
        };

        let config = self.config.clone();
        tokio::spawn(async move {
            loop {
                tokio::spawn(serve(config.clone(), listener.accept().await.unwrap().0));
            }
        });
    }

    /// The backend in the namespace of that name. All have the same address.
    pub fn backend(&self, name: &str) -> Backend {
        let (id, namespace, address) =
            (name.to_owned(), name.to_owned(), crate::origin::ADDRESS.parse().unwrap());
        Backend { id, place: self.place, namespace, address, is_draining: false }
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        for node in [&self.near, &self.far] {
            node.pid_files().iter().for_each(|file| process::signal_kill(file));
            let log = fs::read_to_string(node.config.run.join("router.log")).unwrap_or_default();
            assert!(std::thread::panicking() || !log.contains("panicked"), "{log}");
            eprint!("{log}");
        }
    }
}

pub fn certificate(host: &str) -> HostCertificate {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    HostCertificate {
        hosts: vec![host.to_owned()],
        chain: made.cert.pem(),
        key: made.signing_key.serialize_pem(),
    }
}

pub fn route(host: &str, path: &str, pool: &str) -> HttpRoute {
    HttpRoute { host: host.into(), path: path.into(), pool: pool.into(), allows_http: true, owner: OWNER }
}

/// A configuration that routes [`HOST`] to these backends, over HTTP and HTTPS.
pub fn routing(backends: impl Into<Vec<Backend>>) -> Routing {
    Routing {
        http: Some(HTTP.parse().unwrap()),
        https: Some(HTTPS.parse().unwrap()),
        routes: vec![route(HOST, "", POOL)],
        pools: [(POOL.to_owned(), Pool { backends: backends.into(), ..Pool::default() })].into(),
        certificates: vec![certificate(HOST)],
        ..Routing::default()
    }
}

pub fn pool(routing: &mut Routing) -> &mut Pool {
    routing.pools.get_mut(POOL).unwrap()
}
