//! The state of one peer: its address, its connections, and reconnection.
//!
//! ```text
//!            request, no link                    dialed, checked, hello
//!   Idle ───────────────────────▶ Dialing ─────────────────────────────▶ Linked
//!    ▲                              │  failed: retry after an exponential backoff with jitter
//!    └──────────────────────────────┘                                      │
//!    ▲                       link closed, or the peer moved                │
//!    └─────────────────────────────────────────────────────────────────────┘
//! ```
//!
//! # Guarantees
//! - The mutex is held only for a table lookup, never across an await: an unresponsive peer blocks only its own callers, each
//!   for its own timeout.
//! - Only one dial runs at a time; every waiting caller gets the outcome of an attempt that ended after its request.
//! - Two nodes that dial each other simultaneously keep both connections until the one dialed by the smaller id has won on both
//!   ends; the other is closed when it is no longer in use.

use std::{
    net::SocketAddr,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use scp_model::{NodeId, backoff::Backoff};
use tokio::{
    sync::{Semaphore, watch},
    time::Instant,
};

use crate::{
    certificate::Certificate,
    lane::{Lane, STREAMS_MAX},
    pulse::Pulse,
    tls::Standing,
    transport::MeshError,
};

/// Two connections in opposite directions that start within this time count as a simultaneous dial. A later
/// one means that the peer has lost the earlier connection.
const SIMULTANEOUS: Duration = Duration::from_secs(3);
/// A connection that allows only certificate renewal is closed after this time. It equals the interval
/// between renewal attempts, so that the next attempt still finds the peer among the connected nodes.
const RENEWING: Duration = Duration::from_secs(5);
/// Reconnection backoff. A restarting process is back within the first few pauses, and a peer that returns is
/// found within a second.
const BACKOFF: Backoff = Backoff::from_millis(50, 1_000);

/// Close codes of our connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CloseCode {
    Goodbye,
    NotAMember,
    Superseded,
    /// A certificate was or may have been renewed: reconnect with the new one.
    Reauthenticate,
    Busy,
    /// The peer has sent no sign of life.
    Silent,
}

impl CloseCode {
    pub(crate) const fn number(self) -> u32 {
        match self {
            Self::Goodbye => 0,
            Self::NotAMember => 1,
            Self::Superseded => 2,
            Self::Reauthenticate => 3,
            Self::Busy => 4,
            Self::Silent => 5,
        }
    }
}

/// An authenticated connection to a peer.
pub(crate) struct Link {
    pub(crate) connection: quinn::Connection,
    pub(crate) peer: NodeId,
    /// The certificate that the peer presented.
    pub(crate) certificate: Certificate,
    pub(crate) dialed_by_us: bool,
    pub(crate) standing: Standing,
    established: Instant,
    uses: AtomicUsize,
    pulse: Mutex<Pulse>,
    /// KiB of requests being read and served for this connection.
    pub(crate) inflight_kib: Arc<Semaphore>,
}

/// Maximum total size of the requests being served for one connection, in KiB. It fits four requests of the largest size.
const INFLIGHT_KIB_MAX: usize = 64 << 10;

/// A guard that marks a link as in use until it is dropped.
pub(crate) struct LinkUse(Arc<Link>);

impl Drop for LinkUse {
    fn drop(&mut self) {
        self.0.uses.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Link {
    pub(crate) fn new(
        connection: quinn::Connection,
        certificate: Certificate,
        dialed_by_us: bool,
        standing: Standing,
    ) -> Arc<Self> {
        Arc::new(Self {
            connection,
            peer: certificate.node(),
            certificate,
            dialed_by_us,
            standing,
            established: Instant::now(),
            uses: AtomicUsize::new(0),
            pulse: Mutex::new(Pulse::new()),
            inflight_kib: Arc::new(Semaphore::new(INFLIGHT_KIB_MAX)),
        })
    }

    pub(crate) fn enter(self: &Arc<Self>) -> LinkUse {
        self.uses.fetch_add(1, Ordering::Relaxed);
        LinkUse(self.clone())
    }

    pub(crate) fn is_open(&self) -> bool {
        self.connection.close_reason().is_none()
    }

    pub(crate) fn close(&self, code: CloseCode, why: &str) {
        self.connection.close(code.number().into(), why.as_bytes());
    }

    /// Whether a request or a stream of either end is in progress.
    pub(crate) fn is_in_use(&self) -> bool {
        self.uses.load(Ordering::Relaxed) > 0
    }

    /// Whether a link that allows only certificate renewal is due to be closed. A connection keeps the
    /// certificates from its handshake, so only reconnecting lifts the restriction. This timeout covers a
    /// renewal during the handshake, and a missed notice that the peer has renewed.
    pub(crate) fn had_its_time(&self, now: Instant) -> bool {
        let age = now.saturating_duration_since(self.established);
        self.standing == Standing::RenewOnly && age >= RENEWING && !self.is_in_use()
    }

    pub(crate) fn pulse(&self) -> MutexGuard<'_, Pulse> {
        self.pulse.lock().expect("nothing panics while it holds this lock")
    }
}

/// Closes a redundant link once nothing has used it for a while. A link is redundant if a newer one replaced
/// it, or if both nodes dialed simultaneously and the other link was kept.
pub(crate) async fn retire(link: Arc<Link>) {
    /// Long enough for the other end to switch to the link that replaces this one.
    const LINGER: Duration = Duration::from_secs(2);
    loop {
        tokio::time::sleep(LINGER).await;
        if !link.is_open() {
            return;
        }
        if !link.is_in_use() {
            return link.close(CloseCode::Superseded, "another connection is in use");
        }
    }
}

struct State {
    address: Option<SocketAddr>,
    /// The open links. The first is the one to use.
    links: Vec<Arc<Link>>,
    dialing: bool,
    failures: u32,
    not_before: Option<Instant>,
}

/// The latest result of connecting to a peer, for callers that wait for a link.
#[derive(Debug, Clone, Default)]
pub(crate) struct Outcome {
    /// A counter that increases whenever a dial ends or an incoming link is accepted.
    pub(crate) count: u64,
    pub(crate) failure: Option<MeshError>,
}

pub(crate) struct Peer {
    us: NodeId,
    pub(crate) id: NodeId,
    state: Mutex<State>,
    outcome: watch::Sender<Outcome>,
    /// Notifies a dial in progress that the peer's address has changed.
    pub(crate) moved: watch::Sender<u64>,
    asking: [Arc<Semaphore>; Lane::ALL.len()],
    serving: [Arc<Semaphore>; Lane::ALL.len()],
    pub(crate) streams_out: Arc<Semaphore>,
    pub(crate) streams_in: Arc<Semaphore>,
}

/// What a caller without a link has to do.
pub(crate) enum Way {
    Link(Arc<Link>),
    /// Wait for the outcome of the dial that is in progress.
    Wait,
    /// Start this dial, then wait for its outcome.
    Dial(Dial),
    NoAddress,
}

/// One attempt to connect.
pub(crate) struct Dial {
    pub(crate) not_before: Option<Instant>,
}

impl Peer {
    pub(crate) fn new(us: NodeId, id: NodeId) -> Arc<Self> {
        let semaphores = || Lane::ALL.map(|lane| Arc::new(Semaphore::new(lane.limits().requests_max)));
        Arc::new(Self {
            us,
            id,
            state: Mutex::new(State {
                address: None,
                links: vec![],
                dialing: false,
                failures: 0,
                not_before: None,
            }),
            outcome: watch::Sender::new(Outcome::default()),
            moved: watch::Sender::new(0),
            asking: semaphores(),
            serving: semaphores(),
            streams_out: Arc::new(Semaphore::new(STREAMS_MAX)),
            streams_in: Arc::new(Semaphore::new(STREAMS_MAX)),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nothing panics while it holds this lock")
    }

    pub(crate) fn asking(&self, lane: Lane) -> Arc<Semaphore> {
        self.asking[lane.index()].clone()
    }

    pub(crate) fn serving(&self, lane: Lane) -> Arc<Semaphore> {
        self.serving[lane.index()].clone()
    }

    pub(crate) fn address(&self) -> Option<SocketAddr> {
        self.state().address
    }

    pub(crate) fn outcomes(&self) -> watch::Receiver<Outcome> {
        self.outcome.subscribe()
    }

    /// The link to use, or what has to be done to get one.
    pub(crate) fn way(&self) -> Way {
        let mut state = self.state();
        state.links.retain(|link| link.is_open());

        if let Some(link) = state.links.first() {
            return Way::Link(link.clone());
        }
        if state.address.is_none() {
            return Way::NoAddress;
        }
        if state.dialing {
            return Way::Wait;
        }

        state.dialing = true;
        Way::Dial(Dial { not_before: state.not_before })
    }

    /// Records the end of a dial: its link, or the error for the callers.
    pub(crate) fn dialed(&self, result: Result<Arc<Link>, MeshError>) -> Option<Arc<Link>> {
        self.state().dialing = false;
        match result {
            Ok(link) => self.adopt(link),
            Err(error) => {
                let mut state = self.state();
                let pause = BACKOFF.pause(state.failures).mul_f64(rand::random_range(0.5..1.0));
                state.failures = state.failures.saturating_add(1);
                state.not_before = Some(Instant::now() + pause);
                drop(state);
                self.publish_outcome(Some(error));
                None
            }
        }
    }

    /// Adopts a new link. Returns a link that has to be retired, if any.
    pub(crate) fn adopt(&self, link: Arc<Link>) -> Option<Arc<Link>> {
        let mut state = self.state();
        state.links.retain(|link| link.is_open());
        state.failures = 0;
        state.not_before = None;

        let loser = match state.links.first().cloned() {
            None => {
                state.links.push(link);
                None
            }
            Some(current) if self.prefers(&current, &link) => {
                state.links.push(link.clone());
                Some(link)
            }
            Some(current) => {
                state.links.insert(0, link);
                Some(current)
            }
        };

        drop(state);
        self.publish_outcome(None);

        // Only the dialer closes the redundant link. The accepting side could close the link that the dialer
        // has chosen to keep.
        loser.filter(|loser| loser.dialed_by_us)
    }

    /// Whether to keep using `current` now that `new` has been established.
    fn prefers(&self, current: &Link, new: &Link) -> bool {
        if current.standing != new.standing {
            return current.standing == Standing::Full;
        }

        let simultaneous = new.established.duration_since(current.established) < SIMULTANEOUS;
        if !simultaneous || current.dialed_by_us == new.dialed_by_us {
            return false;
        }

        // Both ends keep the link that the node with the smaller id has dialed.
        current.dialed_by_us == (self.us < self.id)
    }

    fn publish_outcome(&self, failure: Option<MeshError>) {
        self.outcome.send_modify(|outcome| {
            outcome.count += 1;
            outcome.failure = failure;
        });
    }

    /// Sets a new address, which is tried immediately. Returns the links to the old one, to be retired.
    pub(crate) fn set_address(&self, address: Option<SocketAddr>) -> Vec<Arc<Link>> {
        let mut state = self.state();
        let before = std::mem::replace(&mut state.address, address);
        if before == address {
            return vec![];
        }

        state.failures = 0;
        state.not_before = None;

        // If no address was known before, keep the links: the peer may have connected from another of its
        // addresses.
        let mut outdated = Vec::new();
        if before.is_some()
            && let Some(new) = address
        {
            outdated = state.links.extract_if(.., |link| link.connection.remote_address() != new).collect();
        }

        drop(state);
        self.moved.send_modify(|count| *count += 1);
        outdated
    }

    pub(crate) fn links(&self) -> Vec<Arc<Link>> {
        let mut state = self.state();
        state.links.retain(|link| link.is_open());
        state.links.clone()
    }
}
