//! The listening TCP sockets. What a socket serves is looked up for each connection, so a change does not rebind it.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt, io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use rustix::{io::Errno, net::sockopt};
use scp_model::network::IpRange;
use serde::{Deserialize, Serialize};
use tokio::{
    net::{TcpListener, TcpStream},
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;

use super::{
    ACCEPT_RETRY_DELAY, Server,
    http::{self, Origin, Scheme},
    sockets::namespace_id,
    table::Table,
    tcp, udp,
};

const BACKLOG: u32 = 4096;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Endpoint {
    pub namespace: Option<String>,
    pub address: SocketAddr,
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "port {} of {}", self.address.port(), self.address.ip())?;
        if let Some(name) = &self.namespace {
            write!(f, " in the namespace {name}")?;
        }
        Ok(())
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Service {
    Web(Scheme),
    /// Byte streams to a pool, for the clients in `sources`, or for all.
    Pool {
        name: String,
        sources: Option<BTreeSet<IpRange>>,
        /// The container's port behind a published one.
        service_port: Option<u16>,
    },
}

impl Service {
    pub fn refuses(&self, client: IpAddr) -> bool {
        match self {
            Self::Pool { sources: Some(sources), .. } => !sources.iter().any(|range| range.contains(client)),
            Self::Pool { sources: None, .. } | Self::Web(_) => false,
        }
    }
}

#[derive(Clone)]
pub(super) struct Bound {
    pub socket: Arc<TcpListener>,
    pub namespace_id: Option<u64>,
}

struct Listener {
    bound: Bound,
    task: AbortOnDropHandle<()>,
}

#[derive(Default)]
pub(super) struct Listeners {
    open: BTreeMap<Endpoint, Listener>,
    /// Listeners inherited from the previous process, kept until the first configuration.
    pub inherited: BTreeMap<Endpoint, Bound>,
    udp: udp::Listeners,
    problems: Vec<String>,
}

impl Listeners {
    pub fn problems(&self) -> &[String] {
        &self.problems
    }

    pub fn bound(&self) -> Vec<(Endpoint, Bound)> {
        self.open.iter().map(|(endpoint, listener)| (endpoint.clone(), listener.bound.clone())).collect()
    }

    /// Closes the sockets that are no longer configured, and binds the missing ones.
    pub async fn reconcile(&mut self, server: &Arc<Server>) {
        let table = server.table();
        let wanted = if server.retired.is_cancelled() { BTreeMap::new() } else { wanted_endpoints(&table) };

        let is_stale = |(endpoint, listener): &(&Endpoint, &Listener)| {
            wanted.get(endpoint) != Some(&listener.bound.namespace_id)
        };
        let stale: Vec<Endpoint> =
            self.open.iter().filter(is_stale).map(|(endpoint, _)| endpoint.clone()).collect();
        for endpoint in stale {
            if let Some(Listener { task, .. }) = self.open.remove(&endpoint) {
                task.abort();
                // Wait for the listener to close: its port may be needed right away.
                let _ = task.await;
            }
        }

        let mut inherited = std::mem::take(&mut self.inherited);
        inherited.retain(|endpoint, bound| wanted.get(endpoint) == Some(&bound.namespace_id));
        self.problems = self.udp.reconcile(server).await;

        for (endpoint, namespace_id) in wanted {
            if self.open.contains_key(endpoint) {
                continue;
            }

            let socket = match inherited.remove(endpoint) {
                Some(bound) => Ok(bound.socket),
                None => bind(server, endpoint).await.map(Arc::new),
            };

            match socket {
                Ok(socket) => {
                    let task = tokio::spawn(accept(server.clone(), endpoint.clone(), socket.clone()));
                    let bound = Bound { socket, namespace_id };
                    let task = AbortOnDropHandle::new(task);
                    self.open.insert(endpoint.clone(), Listener { bound, task });
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // The kernel has no IPv6.
                Err(error) if Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => {}
                Err(error) => self.problems.push(describe(endpoint, &error)),
            }
        }
    }
}

/// The configured endpoints, each with the current id of its namespace. Omits those whose namespace does not exist.
fn wanted_endpoints(table: &Table) -> BTreeMap<&Endpoint, Option<u64>> {
    let mut ids = BTreeMap::new();
    let mut wanted = BTreeMap::new();
    for endpoint in table.services.keys() {
        let Some(namespace) = endpoint.namespace.as_deref() else {
            wanted.insert(endpoint, None);
            continue;
        };

        let id = *ids.entry(namespace).or_insert_with(|| namespace_id(namespace));
        if id.is_some() {
            wanted.insert(endpoint, id);
        }
    }
    wanted
}

fn describe(endpoint: &Endpoint, error: &io::Error) -> String {
    if error.kind() != io::ErrorKind::AddrInUse {
        return format!("the router cannot listen on {endpoint}: {error}");
    }

    let namespace = endpoint.namespace.as_ref().map(|name| format!(" -N {name}")).unwrap_or_default();
    let port = endpoint.address.port();
    format!(
        "the router cannot listen on {endpoint}: the port is in use; `ss{namespace} -ltnp sport = :{port}` shows by which program"
    )
}

async fn bind(server: &Server, endpoint: &Endpoint) -> io::Result<TcpListener> {
    let socket = server.sockets.create(endpoint.namespace.as_deref(), endpoint.address).await?;
    socket.set_reuseaddr(true)?;

    // Allow binding an address that is not local yet, because a floating IP is bound before it moves here.
    if endpoint.address.is_ipv4() {
        sockopt::set_ip_freebind(&socket, true)?;
    } else {
        sockopt::set_ipv6_freebind(&socket, true)?;
        // Listen on IPv6 only, because IPv4 has its own socket.
        sockopt::set_ipv6_v6only(&socket, true)?;
    }

    // Accepted sockets inherit these options. Keepalive probes detect a client that has vanished.
    socket.set_nodelay(true)?;
    socket.set_keepalive(true)?;
    sockopt::set_tcp_keepidle(&socket, Duration::from_secs(60))?;
    sockopt::set_tcp_keepintvl(&socket, Duration::from_secs(10))?;
    socket.bind(endpoint.address)?;
    socket.listen(BACKLOG)
}

async fn accept(server: Arc<Server>, endpoint: Endpoint, socket: Arc<TcpListener>) {
    loop {
        let Ok((stream, from)) = socket.accept().await else {
            sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };

        let address = from.ip().to_canonical();
        let runtime = server.workers.choose();

        // Enter the chosen worker's runtime, so that the stream is registered there and its task runs there.
        let _entered = runtime.enter();
        let Ok(stream) = stream.into_std().and_then(TcpStream::from_std) else { continue };
        match server.table().services.get(&endpoint).filter(|service| !service.refuses(address)) {
            Some(Service::Web(scheme)) => {
                http::spawn(&server, Box::new(stream), *scheme, Origin { address, app: None })
            }
            Some(Service::Pool { name, service_port, .. }) => {
                tcp::spawn(&server, stream, endpoint.clone(), name.clone(), from, *service_port)
            }
            None => {}
        }
    }
}
