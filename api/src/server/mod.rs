//! The HTTP server: routes under `/v1`, `/metrics`, `/healthz`, `/errors/{code}`, [OpenStack's API](openstack), and the console at `/`.
//!
//! ```text
//! frame      request id, limits, timeout, metrics, problem+json for every error           frame.rs
//!   call     caller (token, cookie or local socket), state snapshot, idempotency          call.rs
//!     route  validates all fields together, authorises, fills in ids, times, hashes       routes/
//!       └──▶ Cluster::propose ─▶ wait until applied here ─▶ view of the result            view/
//! ```
//!
//! # Guarantees
//! - The server decides nothing: `state::apply` accepts or rejects a command, once, on every node.
//! - The response to a write is read from a state that includes the write.
//! - Every error outside OpenStack's API is `application/problem+json`, whatever its source.
//! - Every queue and every body is bounded ([`Options`]).
//!
//! # Caveats
//! - Permissions are checked against the state that the request sees, so a request in progress may still use a role that was
//!   just revoked. Streams and transfers are rechecked every second (`revocation.rs`).

#![allow(clippy::result_large_err, reason = "a problem is the rare path, and becomes an answer at once")]

mod assets;
mod attempts;
mod audit_visibility;
mod authorize;
mod batch_context;
mod body;
mod call;
mod cities;
mod city_status;
mod countersign;
pub(crate) mod credential;
mod errors;
mod event_cache;
pub(crate) mod event_visibility;
mod exposure;
mod faults;
mod frame;
#[cfg(fuzzing)]
#[doc(hidden)]
pub mod fuzz;
mod idempotency;
mod invalid;
mod labels;
pub mod listen;
mod look;
mod meter;
mod naming;
mod openapi;
mod openstack;
mod page;
pub mod password;
mod probes;
pub mod reader;
mod refusal;
mod resolve;
pub(crate) mod revocation;
mod routes;
mod session;
mod signature_cache;
mod staging;
mod tag;
mod throttle;
pub(crate) mod token;
mod token_scope;
mod totp;
mod unread;
mod view;

use std::{path::PathBuf, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::DefaultBodyLimit,
    http::{HeaderValue, header},
    middleware,
    response::IntoResponse,
    routing::get,
};
use scp_client::problem;
use tokio::sync::Semaphore;

pub use self::{
    assets::Bundle,
    authorize::{Action, Denial, Identity, Scope, WithToken, authorize},
    cities::{FromCity, Visitor},
    city_status::seen_here,
    countersign::exchange_audit_hashes,
    errors::release_node,
    password::PasswordCost,
    problem::Code,
    token::{Claims, TOKEN_CHARACTERS},
};
pub(crate) use self::{
    call::{derived, forbidden},
    naming::Asked,
    routes::keypair::{fingerprint, public_key},
    signature_cache::SignatureCache,
};
use self::{event_cache::EventCache, meter::Meter, password::Passwords, throttle::Throttle};
use crate::{
    cluster::Cluster,
    v1::{BODY_BYTES_MAX, Problem},
};

/// Bounds of one node's API.
#[derive(Debug, Clone)]
pub struct Options {
    pub password_cost: PasswordCost,
    /// Requests at once; beyond it they are turned away with 503. Each holds at most a body.
    pub requests_max: usize,
    /// Event streams at once.
    pub watches_max: usize,
    /// Uploads at once: each writes to disk as fast as it can.
    pub uploads_max: usize,
    /// Consoles at once.
    pub consoles_max: usize,
    /// Any request but uploads and streams is answered by then.
    pub request_timeout: Duration,
    /// An upload or console may be silent for this long.
    pub idle_timeout: Duration,
    /// Serve `/metrics` to anybody: for a scraper within the operators' own network.
    pub open_metrics: bool,
    /// Raw packages are kept and unpacked here, in files without names.
    pub staging_dir: PathBuf,
    /// Starts the process that reads tenants' files. None: a thread of this process reads them.
    pub reader: Option<reader::Program>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            password_cost: PasswordCost::default(),
            requests_max: 1024,
            watches_max: 4096,
            uploads_max: 8,
            consoles_max: 256,
            request_timeout: Duration::from_secs(30),
            idle_timeout: Duration::from_secs(60),
            open_metrics: false,
            staging_dir: std::env::temp_dir(),
            reader: None,
        }
    }
}

/// One node's API: a router for the network and one for the local socket, over the same bounds.
#[derive(Clone)]
pub struct Api {
    shared: Arc<Shared>,
    console: Option<Bundle>,
}

pub(crate) struct Shared {
    pub(crate) cluster: Arc<dyn Cluster>,
    pub(crate) options: Options,
    pub(crate) passwords: Passwords,
    pub(crate) signatures: SignatureCache,
    pub(crate) throttle: Throttle,
    pub(crate) budgets: attempts::Budgets,
    pub(crate) codes: totp::Codes,
    pub(crate) logouts: session::Logouts,
    pub(crate) visits: cities::Visits,
    pub(crate) event_cache: EventCache,
    pub(crate) meter: Meter,
    pub(crate) staging: staging::Staging,
    pub(crate) exposure: exposure::Exposure,
    pub(crate) requests: Arc<Semaphore>,
    pub(crate) watches: Arc<Semaphore>,
    pub(crate) uploads: Arc<Semaphore>,
    pub(crate) consoles: Arc<Semaphore>,
}

/// Through which door a request came.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Door {
    Network,
    /// The unix socket, which only root can open.
    Local,
    /// A link with another city.
    City,
}

/// What every route works with.
#[derive(Clone)]
pub(crate) struct Server {
    pub(crate) shared: Arc<Shared>,
    pub(crate) door: Door,
}

impl Api {
    pub fn new(cluster: Arc<dyn Cluster>, options: Options) -> Self {
        let places = |count| Arc::new(Semaphore::new(count));
        let shared = Shared {
            cluster,
            passwords: Passwords::new(options.password_cost),
            signatures: SignatureCache::default(),
            throttle: Throttle::default(),
            budgets: attempts::Budgets::default(),
            codes: totp::Codes::default(),
            logouts: session::Logouts::default(),
            visits: cities::Visits::default(),
            event_cache: EventCache::default(),
            meter: Meter::new(),
            staging: staging::Staging::new(reader::Reader {
                program: options.reader,
                directory: options.staging_dir.clone(),
            }),
            exposure: exposure::Exposure::default(),
            requests: places(options.requests_max),
            watches: places(options.watches_max),
            uploads: places(options.uploads_max),
            consoles: places(options.consoles_max),
            options,
        };
        Self { shared: Arc::new(shared), console: None }
    }

    /// The HTTPS listener also serves the web console.
    pub fn with_console(self, bundle: Bundle) -> Self {
        Self { console: Some(bundle), ..self }
    }

    /// For the HTTPS listener. The peer's address is expected as `ConnectInfo<SocketAddr>` in the
    /// request's extensions, as [`listen::serve_tls`] puts it there.
    pub fn router(&self) -> Router {
        self.routes(Door::Network)
    }

    /// For the local socket: whoever can open it is the city's administrator.
    pub fn router_local(&self) -> Router {
        self.routes(Door::Local)
    }

    /// For links with other cities. The treaty of a link is expected as [`FromCity`] in the request's extensions.
    pub fn router_for_cities(&self) -> Router {
        let server = Server { shared: self.shared.clone(), door: Door::City };
        self.routes(Door::City).merge(countersign::route(server))
    }

    fn routes(&self, door: Door) -> Router {
        let server = Server { shared: self.shared.clone(), door };
        let (router, mut document) = routes::all().split_for_parts();
        let (of_many, document_of_many) = routes::of_many().split_for_parts();
        document.merge(document_of_many);
        let document: Arc<str> = openapi::finish(document).into();
        let console = self.console.filter(|_| door == Door::Network).map(assets::routes);
        let router = router
            .merge(console.unwrap_or_default())
            .route("/v1/openapi.json", get(move || openapi::serve(document.clone())))
            .route("/healthz", get(async || "ok\n"))
            .route("/metrics", get(routes::metrics::show))
            .route("/errors/{code}", get(routes::access::explain_code))
            .fallback(async |uri: axum::http::Uri| {
                Problem::new(Code::RouteUnknown, format!("there is no route {}", problem::shown(uri.path())))
                    .remedy("The routes: GET /v1/openapi.json")
            })
            .method_not_allowed_fallback(async |method: axum::http::Method, uri: axum::http::Uri| {
                let path = problem::shown(uri.path());
                Problem::new(Code::MethodNotAllowed, format!("{path} does not know {method}"))
                    .remedy("The routes: GET /v1/openapi.json")
            })
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .with_state(server.clone());
        let of_many = of_many
            .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
            .with_state(routes::Many { server: server.clone(), routes: router.clone() });
        let openstack = (door == Door::Network).then(|| openstack::routes(server.clone(), router.clone()));
        router
            .merge(of_many)
            .layer(middleware::from_fn_with_state(server.clone(), cities::doorkeeper))
            .merge(openstack.unwrap_or_default())
            .layer(middleware::from_fn_with_state(server, frame::frame))
    }
}

/// The API of a node, for its HTTPS listener.
pub fn router(cluster: Arc<dyn Cluster>, options: Options) -> Router {
    Api::new(cluster, options).router()
}

/// The API of a node, for its local socket.
pub fn router_local(cluster: Arc<dyn Cluster>, options: Options) -> Router {
    Api::new(cluster, options).router_local()
}

/// JSON text that is there already.
pub(crate) fn json_text(text: String) -> axum::response::Response {
    ([(header::CONTENT_TYPE, HeaderValue::from_static("application/json"))], text).into_response()
}
