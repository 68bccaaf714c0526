//! Probes a server's kernel to find out whether the server is up although its `scpd` does not answer.
//!
//! ```text
//!   scpd exits, the server is up    the kernel refuses the connection: the VMs still run
//!   scpd hangs, the server is up    the kernel accepts and queues the connection: the VMs still run
//!   the server loses power          no answer: the VMs are lost
//! ```
//! A server announces a graceful reboot beforehand; its VMs then stay assigned to it as if it were up.
//!
//! Only the leader probes, and only nodes that are silent or have been down for a short time.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, ErrorKind},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use futures::future::BoxFuture;
use scp_model::{
    NodeId, Timestamp,
    node::{GRACE_MS, Liveness, Node},
};
use scp_state::State;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream},
    time::Instant,
};

/// A node's server is probed after this much silence. That is long before the node is declared down, so the
/// result is ready by then.
const SILENCE_MS_MIN: u64 = 300;
/// Interval between two probes of one server.
const INTERVAL: Duration = Duration::from_millis(250);
/// Timeout of a probe. A kernel responds within a millisecond, and a lost packet is retransmitted after a
/// second.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(1_200);
/// A server that has responded to none of several probes for this long counts as gone.
const GONE_AFTER: Duration = Duration::from_millis(1_500);

/// Maximum gap between the leader's checks, which run several times a second. A longer gap means that it was
/// stalled or not the leader.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Length of the HTTPS port's accept queue: the default of `net.core.somaxconn`. A kernel ignores connections to
/// a full queue, so the queue of a hung `scpd` must hold all probes of [`GRACE_MS`], and its clients' connections.
const BACKLOG: u32 = 4096;

/// Opens the HTTPS port, which the leader probes.
pub fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Probes the kernel of the server at an address.
pub type AskKernel = Arc<dyn Fn(NodeId, SocketAddr) -> BoxFuture<'static, bool> + Send + Sync>;

/// Probes by a TCP connection to `scpd`'s HTTPS port: a live kernel accepts or refuses it even if `scpd` is
/// down. Loopback addresses prove nothing, because there all servers are processes on this machine.
pub fn by_tcp() -> AskKernel {
    Arc::new(|_, address| {
        Box::pin(async move { !address.ip().is_loopback() && kernel_answers(address).await })
    })
}

async fn kernel_answers(address: SocketAddr) -> bool {
    match tokio::time::timeout(ANSWER_TIMEOUT, TcpStream::connect(address)).await {
        Ok(Ok(_)) => true,
        Ok(Err(error)) => matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset),
        Err(_) => false,
    }
}

/// The address for probing a node's kernel: its HTTPS port, at the address where the others reach it.
pub fn address_of(node: &Node) -> SocketAddr {
    SocketAddr::new(node.profile.mesh_address.ip(), node.profile.api_address.port())
}

/// A node that announced a restart is expected to go down within this many milliseconds. A later outage is
/// treated as unrelated.
const GONE_WITHIN_MS: u64 = 60_000;

/// The leader's checks of the servers of unresponsive nodes.
#[derive(Clone)]
pub struct ServerChecks {
    ask: AskKernel,
    checks: Arc<Mutex<Checks>>,
}

#[derive(Debug, Default)]
struct Checks {
    /// When the leader last checked.
    looked_at: Option<Instant>,
    by_node: BTreeMap<NodeId, Check>,
    /// When nodes announced that their servers restart.
    announced: BTreeMap<NodeId, Timestamp>,
}

#[derive(Debug, Clone, Copy)]
struct Check {
    asked_at: Instant,
    /// When the server last responded; initially, when the first probe was sent.
    responded_at: Instant,
}

impl ServerChecks {
    pub fn new(ask: AskKernel) -> Self {
        Self { ask, checks: Arc::default() }
    }

    fn checks(&self) -> MutexGuard<'_, Checks> {
        self.checks.lock().expect("nothing panics while it holds this lock")
    }

    /// Records that the node's server is about to restart, and that its VMs will start there again.
    pub fn announce(&self, node: NodeId, now: Timestamp) {
        self.checks().announced.insert(node, now);
    }

    /// Nodes whose servers respond, or have not been probed for long enough to conclude otherwise. Probes
    /// again where due; called several times a second.
    pub fn servers_there(
        &self,
        state: &State,
        silences: &[(NodeId, u64)],
        time: Timestamp,
    ) -> BTreeSet<NodeId> {
        let now = Instant::now();
        let silent: BTreeMap<NodeId, u64> = silences.iter().copied().collect();
        let needs_check = |node: &&Node| match node.liveness {
            Liveness::Up => silent.get(&node.id).is_some_and(|silence| *silence >= SILENCE_MS_MIN),
            Liveness::Down { since, .. } => time.since_ms(since) < GRACE_MS,
        };

        let mut checks = self.checks();
        // If this node itself was stalled, do not count the missed responses against any server.
        let has_run_steadily = checks.looked_at.is_some_and(|at| now - at < PAUSE_MAX);
        checks.looked_at = Some(now);

        let before = std::mem::take(&mut checks.by_node);
        for node in state.nodes.values().filter(needs_check) {
            let known = if has_run_steadily { before.get(&node.id) } else { None };
            let is_due = known.is_none_or(|check| now - check.asked_at >= INTERVAL);
            let mut check = known.copied().unwrap_or(Check { asked_at: now, responded_at: now });
            if is_due {
                check.asked_at = now;
                self.start_check(node.id, address_of(node));
            }
            checks.by_node.insert(node.id, check);
        }

        checks.announced.retain(|node, announced| {
            let gone_at = match state.nodes.get(node).map(|node| &node.liveness) {
                Some(Liveness::Up) => time,
                Some(Liveness::Down { since, .. }) => *since,
                None => return false,
            };
            gone_at.since_ms(*announced) < GONE_WITHIN_MS
        });

        let responsive = checks.by_node.iter().filter(|(_, check)| now - check.responded_at < GONE_AFTER);
        responsive.map(|(node, _)| *node).chain(checks.announced.keys().copied()).collect()
    }

    fn start_check(&self, node: NodeId, address: SocketAddr) {
        let answer = (self.ask)(node, address);
        let checks = self.checks.clone();
        tokio::spawn(async move {
            if answer.await
                && let Ok(mut checks) = checks.lock()
                && let Some(check) = checks.by_node.get_mut(&node)
            {
                check.responded_at = Instant::now();
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_kernel_answers_whether_or_not_anybody_listens() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        assert!(kernel_answers(address).await, "somebody listens");
        drop(listener);
        assert!(kernel_answers(address).await, "the connection is refused");
        assert!(!by_tcp()(NodeId(1), address).await, "loopback says nothing about a server");
    }

    #[tokio::test]
    async fn the_kernel_of_a_hung_scpd_answers_for_the_whole_grace_period() {
        let listener = listen(([127, 0, 0, 1], 0).into()).expect("a free port");
        let address = listener.local_addr().expect("it is bound");
        for probe in 0..u128::from(GRACE_MS) / INTERVAL.as_millis() {
            assert!(kernel_answers(address).await, "probe {probe} has no answer");
        }
    }
}
