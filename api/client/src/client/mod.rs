//! The typed API client: one method per route. Most of them come from the [route table](crate::routes).
//!
//! # Guarantees
//! - Any node can serve a request. The client tries the addresses in turn, starting with the last one that responded.
//! - Every write carries an idempotency key and, if it creates an object, an id; both are generated once per call. The client
//!   therefore retries after a lost connection or a 503 (with backoff, until the deadline) without applying a change twice.
//! - The client trusts only the city's certificate authority (CA). It does not matter which node responds, so a certificate is
//!   not bound to an address and a node's address can change; see [`tls`].
//!
//! # Errors
//! [`ClientError::Problem`] is the server's error response, with its remedy. [`ClientError::Unreachable`] means that no node
//! received the request. [`ClientError::Lost`] means that the request was sent and its outcome is unknown.

mod approvals;
mod apps;
mod backup_targets;
mod batcher;
mod calls;
mod console;
mod disks;
mod local_calls;
mod login;
mod operations;
mod project_export;
mod recorder;
mod resume;
mod send;
mod settings;
mod tenancy;
mod tls;
mod tokens;
mod trash;
mod upload;
mod vaults;
mod vm_snapshots;
mod watch;

use std::{
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use rustls::time_provider::TimeProvider;
use scp_model::RequestId;

use self::batcher::Batcher;
pub use self::{
    calls::collect,
    console::{Console, ConsoleInput, ConsoleOutput},
    operations::Routes,
    tls::{client_config, crypto_provider},
    upload::{FilePart, Upload},
    watch::{Watch, Watched},
};
pub(crate) use self::{calls::id_or_new, send::Call};
use crate::v1::{Consistency, Problem};

/// Default total time for a call, including retries.
pub const DEADLINE_DEFAULT: Duration = Duration::from_secs(30);

/// A connection to a city. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
    batcher: Arc<Batcher>,
    token: Option<Arc<str>>,
    consistency: Consistency,
    wants_verdicts: bool,
    deadline: Duration,
    quorum_deadline: Duration,
    attempt_timeout_min: Duration,
    request: Option<RequestId>,
    city: Option<Arc<str>>,
    observer: Option<operations::Observer>,
    routes: Option<Arc<dyn Routes>>,
}

struct Shared {
    http: reqwest::Client,
    door: Door,
    /// Index of the address that responded last.
    preferred: AtomicUsize,
    /// Age of the node's copy of the city's state when it served the last response, in milliseconds.
    age_ms: AtomicU64,
}

enum Door {
    Https { addresses: Vec<String>, tls: Arc<rustls::ClientConfig> },
    Unix { path: PathBuf },
}

/// Why a call got no response.
#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    /// The server refused the request, with this problem.
    #[error("{0}")]
    Problem(Box<Problem>),
    /// No node was reachable, so nothing was sent.
    #[error("no node could be reached: {}", tried.join("; "))]
    Unreachable { tried: Vec<String> },
    /// Sent, but not answered before the deadline: it may or may not have happened. Repeating it with
    /// [`Client::with_request`] and this id is safe.
    #[error("the answer was lost: {why}")]
    Lost { why: String, request: Option<RequestId> },
    /// The peer does not speak this protocol.
    #[error("the response is invalid: {why}")]
    BadAnswer { why: String },
    #[error("{why}")]
    Config { why: String },
    /// An error on a local file.
    #[error("{doing}: {source}")]
    Io { doing: String, source: std::io::Error },
}

impl ClientError {
    /// Whether another node, or the same one later, may succeed.
    fn is_transient(&self) -> bool {
        match self {
            Self::Unreachable { .. } | Self::Lost { .. } => true,
            Self::Problem(problem) => matches!(problem.status, 502..=504),
            Self::BadAnswer { .. } | Self::Config { .. } | Self::Io { .. } => false,
        }
    }

    /// The server's problem details, if any.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Self::Problem(problem) => Some(problem),
            Self::Unreachable { .. }
            | Self::Lost { .. }
            | Self::BadAnswer { .. }
            | Self::Config { .. }
            | Self::Io { .. } => None,
        }
    }

    /// The problem's code, or a code for the transport error.
    pub fn code(&self) -> &str {
        match self {
            Self::Problem(problem) => &problem.code,
            Self::Unreachable { .. } => "unreachable",
            Self::Lost { .. } => "answer_lost",
            Self::BadAnswer { .. } => "bad_answer",
            Self::Config { .. } => "bad_configuration",
            Self::Io { .. } => "file_error",
        }
    }
}

pub type Result<T, E = ClientError> = std::result::Result<T, E>;

impl Client {
    /// Connects over HTTPS to any of `addresses` (`host:port`), trusting only `ca_certificate` (PEM).
    pub fn https<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        ca_certificate: &str,
    ) -> Result<Self> {
        Self::over(addresses, client_config(ca_certificate)?)
    }

    /// Like `https`, for a city whose clock is not the operating system's: simulations and tests of time.
    pub fn https_at<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        ca_certificate: &str,
        clock: Arc<dyn TimeProvider>,
    ) -> Result<Self> {
        Self::over(addresses, tls::client_config_at(ca_certificate, clock)?)
    }

    fn over<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
        tls: Arc<rustls::ClientConfig>,
    ) -> Result<Self> {
        let addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
        if addresses.is_empty() {
            return Err(ClientError::Config { why: "the address of at least one node is needed".into() });
        }

        // Enable HTTP/2 on a copy of the TLS configuration. Console WebSockets need HTTP/1.1, so they use the original.
        let mut both = (*tls).clone();
        both.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        let http = send::builder().tls_backend_preconfigured(both);
        Self::open(http, Door::Https { addresses, tls })
    }

    /// Connects over this server's Unix socket, as the city's administrator.
    pub fn unix(path: impl AsRef<Path>) -> Result<Self> {
        let path = path.as_ref().to_owned();
        let http = send::builder().tls_backend_preconfigured(tls::nobody()?).unix_socket(path.clone());
        Self::open(http, Door::Unix { path })
    }

    fn open(http: reqwest::ClientBuilder, door: Door) -> Result<Self> {
        let http = http.build().map_err(|error| ClientError::Config { why: send::describe(&error) })?;
        let shared =
            Arc::new(Shared { http, door, preferred: AtomicUsize::new(0), age_ms: AtomicU64::new(0) });
        let consistency = Consistency::Linearizable;

        Ok(Self {
            shared,
            batcher: Arc::default(),
            token: None,
            consistency,
            wants_verdicts: false,
            deadline: DEADLINE_DEFAULT,
            quorum_deadline: Duration::MAX,
            attempt_timeout_min: Duration::ZERO,
            request: None,
            city: None,
            observer: None,
            routes: None,
        })
    }

    /// Authenticates requests with this access token.
    pub fn with_token(mut self, token: &str) -> Self {
        self.token = Some(token.into());
        self.batcher = Arc::default();
        self
    }

    /// Maximum age of the state from which the last response was read; 0 unless it was a stale read.
    pub fn last_age_ms(&self) -> u64 {
        self.shared.age_ms.load(Ordering::Relaxed)
    }

    /// Makes reads of services return their verdicts. Such a read waits for probes, which can take seconds.
    pub fn with_verdicts(mut self) -> Self {
        self.wants_verdicts = true;
        self.with_slow_answers()
    }

    /// Sets the consistency of reads.
    pub fn with_consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self.batcher = Arc::default();
        self
    }

    /// Whether [`Self::with_city`] has named a city.
    pub fn is_for_another_city(&self) -> bool {
        self.city.is_some()
    }

    /// Sends queries to another city through this one, which requires a treaty.
    pub fn with_city(mut self, city: &str) -> Self {
        self.city = Some(city.into());
        self.batcher = Arc::default();
        self
    }

    /// Raises the timeout of each attempt above a node's own time limit, so that a slow request is not
    /// retried on the next node too early.
    pub fn with_slow_answers(mut self) -> Self {
        self.attempt_timeout_min = send::SLOW_ATTEMPT_TIMEOUT;
        self
    }

    /// Ends a call before its deadline, once nodes have reported for this long that there is no quorum.
    pub fn with_quorum_deadline(mut self, deadline: Duration) -> Self {
        self.quorum_deadline = deadline;
        self
    }

    /// Sets the total time that a call may take.
    pub fn with_deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Makes writes carry this idempotency key instead of a new one, in order to repeat a call whose response
    /// was lost. Use it for one call only.
    pub fn with_request(mut self, request: RequestId) -> Self {
        self.request = Some(request);
        self
    }
}
