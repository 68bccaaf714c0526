//! State shared by all requests to one node's API: limits, caches and counters.

use std::{path::PathBuf, sync::Arc, time::Duration};

use axum::Router;
use scp_backend::{Cluster, ClusterError, Jobs, restore::Restores};
use scp_host::space::SystemDisk;
use tokio::sync::Semaphore;

use crate::{
    attempts, cities,
    dry_run::DryCluster,
    event_cache::EventCache,
    login_limits,
    meter::Meter,
    password::{PasswordCost, Passwords},
    reader,
    runners::Runners,
    session,
    signature_cache::SignatureCache,
    slots::Slots,
    staging,
    throttle::Throttle,
    totp,
    translation::Translation,
    upload::Sessions,
};

/// Prepares a client for a server outside the city, given that server's own CA.
type HttpClient = fn(Option<&str>) -> std::io::Result<reqwest::ClientBuilder>;

/// Limits of one node's API.
#[derive(Debug, Clone)]
pub struct Options {
    pub password_cost: PasswordCost,
    /// Maximum number of concurrent requests, beyond which they get status 503. Each holds at most one body.
    pub requests_max: usize,
    /// Maximum number of concurrent event streams of one user. Here and below, others get a third more.
    pub watches_max: usize,
    /// Maximum number of concurrent uploads of one project. Each buffers up to two chunks.
    pub uploads_max: usize,
    /// Maximum number of concurrent consoles, tunnels and terminals of one user.
    pub consoles_max: usize,
    /// Timeout of every request except uploads and streams.
    pub request_timeout: Duration,
    /// An upload or console may be silent for this long.
    pub idle_timeout: Duration,
    /// Serve `/metrics` to anybody: for a scraper within the operators' own network.
    pub open_metrics: bool,
    /// Directory in which uploaded packages are stored and unpacked.
    pub staging_dir: PathBuf,
    /// The disk of that directory, and of the node's images.
    pub system_disk: Arc<SystemDisk>,
    /// Directory for the logouts that wait for a quorum. If `None`, a restart forgets them.
    pub logouts_dir: Option<PathBuf>,
    /// Starts the process that reads tenants' files. If `None`, a thread of this process reads them.
    pub reader: Option<reader::Program>,
    /// Runs imports and exports of dumps; `None` if this node runs none.
    pub jobs: Option<Arc<dyn Jobs>>,
    /// Reads backup targets; `None` if this node reads none.
    pub restores: Option<Arc<dyn Restores>>,
    /// Builds the client for OpenID providers; `None` if this node contacts none.
    pub http_client: Option<HttpClient>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            password_cost: PasswordCost::default(),
            requests_max: 1024,
            watches_max: 4096,
            uploads_max: 12,
            consoles_max: 256,
            request_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(60),
            open_metrics: false,
            staging_dir: std::env::temp_dir(),
            system_disk: SystemDisk::new(std::env::temp_dir()),
            logouts_dir: None,
            reader: None,
            jobs: None,
            restores: None,
            http_client: None,
        }
    }
}

pub struct Shared {
    pub cluster: Arc<dyn Cluster>,
    /// In a dry run, the same as `cluster`.
    pub(crate) dry_run: Option<Arc<DryCluster>>,
    pub translation: Arc<dyn Translation>,
    /// The routes of `/v1`, without their middleware.
    v1_routes: Router<Server>,
    pub options: Options,
    pub passwords: Passwords,
    pub signatures: SignatureCache,
    pub throttle: Throttle,
    pub providers: login_limits::Limits,
    pub(crate) budgets: attempts::Budgets,
    pub codes: totp::Codes,
    pub logouts: session::Logouts,
    pub(crate) visits: cities::Visits,
    pub event_cache: EventCache,
    pub meter: Meter,
    pub staging: Arc<staging::Staging>,
    pub runners: Runners,
    pub resumable: Sessions,
    pub requests: Arc<Semaphore>,
    /// The slots of the requests whose caller is known.
    pub(crate) callers: Slots,
    pub watches: Slots,
    pub(crate) uploads: Slots,
    pub consoles: Slots,
    /// The bytes of the files that are arriving, which count against their projects' quotas.
    pub(crate) arriving: Slots,
}

/// The listener on which a request arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Door {
    Network,
    /// The unix socket, which only root can open.
    Local,
    /// A link with another city.
    City,
}

/// State shared by all routes.
#[derive(Clone)]
pub struct Server {
    pub shared: Arc<Shared>,
    pub door: Door,
}

impl Server {
    /// The routes of `/v1` without their middleware, for the steps of operations.
    pub fn v1_routes(&self) -> Router {
        self.shared.v1_routes.clone().with_state(self.clone())
    }

    pub fn is_dry_run(&self) -> bool {
        self.shared.dry_run.is_some()
    }

    /// Guards an effect that does not pass through the cluster. A request that reaches it has no dry run.
    pub fn deny_dry_run(&self) -> Result<(), ClusterError> {
        self.shared.dry_run.as_ref().map_or(Ok(()), |cluster| cluster.deny())
    }
}

impl Shared {
    pub fn new(
        cluster: Arc<dyn Cluster>,
        options: Options,
        translation: Arc<dyn Translation>,
        v1_routes: Router<Server>,
    ) -> Self {
        Self {
            cluster,
            dry_run: None,
            translation,
            v1_routes,
            passwords: Passwords::new(options.password_cost),
            signatures: SignatureCache::default(),
            throttle: Throttle::default(),
            providers: login_limits::Limits::default(),
            budgets: attempts::Budgets::default(),
            codes: totp::Codes::default(),
            logouts: session::Logouts::default(),
            visits: cities::Visits::default(),
            event_cache: EventCache::default(),
            meter: Meter::new(),
            staging: Arc::new(staging::Staging::new(
                reader::Reader { program: options.reader, directory: options.staging_dir.clone() },
                options.system_disk.clone(),
            )),
            runners: Runners::default(),
            resumable: Sessions::default(),
            requests: Arc::new(Semaphore::new(options.requests_max)),
            callers: Slots::new((options.requests_max * 3).div_ceil(4)),
            watches: Slots::new(options.watches_max),
            uploads: Slots::new(options.uploads_max),
            consoles: Slots::new(options.consoles_max),
            arriving: Slots::unlimited(),
            options,
        }
    }

    /// The private server of a dry run. It keeps only the staging area, whose limits must count all requests.
    pub(crate) fn for_dry_run(&self, cluster: Arc<DryCluster>) -> Self {
        let options = Options {
            password_cost: PasswordCost::LOWEST,
            logouts_dir: None,
            http_client: None,
            ..self.options.clone()
        };
        Self {
            dry_run: Some(cluster.clone()),
            staging: self.staging.clone(),
            ..Self::new(cluster, options, self.translation.clone(), self.v1_routes.clone())
        }
    }
}
