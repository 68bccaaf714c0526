//! The configuration of a node's router, which a pure function derives from the state.
//!
//! ```text
//!   client ─▶ route (host, path) ─┐
//!   client ─▶ TCP listener ───────┴─▶ pool ─▶ backend here, or through the gateway on its node
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, SocketAddr},
};

use serde::{Deserialize, Serialize};

use crate::{
    Digest, Epoch, ImageId, ProjectId, ResourceId, ResourceKey,
    database::endpoint::NodeAddress,
    network::IpRange,
    site::{Monitor, ports::PublishedPort, staff::AccessRule},
};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Routing {
    /// Listen address for HTTP and HTTPS; `None` disables them.
    pub http: Option<SocketAddr>,
    pub https: Option<SocketAddr>,
    pub routes: Vec<HttpRoute>,
    pub listeners: Vec<TcpRoute>,
    #[serde(default)]
    pub ports: Vec<PortRoute>,
    /// Pools, keyed by names without blanks or slashes.
    pub pools: BTreeMap<String, Pool>,
    /// A host uses the first certificate that names it, and otherwise the first whose wildcard matches.
    pub certificates: Vec<HostCertificate>,
    /// ACME's HTTP-01 answers, by token.
    pub challenges: BTreeMap<String, String>,
    #[serde(default)]
    pub restricted: Vec<RestrictedSite>,
    /// The host name of the login page, if a site requires a login.
    #[serde(default)]
    pub login_host: Option<String>,
    #[serde(default)]
    pub trusted_proxies: Vec<IpRange>,
    /// The [accounts](crate::site::staff::Person::account) of disabled users, whose staff sessions are refused.
    #[serde(default)]
    pub disabled_accounts: BTreeSet<String>,
    /// Former host names, each with the host name to which it redirects. A route for the same name wins.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub redirects: BTreeMap<String, String>,
}

/// A staff-only site. Its routes name no pool, so that they fail closed: a router of release 0.3 ignores this
/// record, and answers them with 503. A route to another port of a service names its own pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestrictedSite {
    pub owner: ResourceId,
    pub pool: String,
    pub access: AccessRule,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HttpRoute {
    /// Host name, in lower case.
    pub host: String,
    /// A path prefix of complete segments, such as `/market`; empty matches everything. The longest match
    /// wins, and the path is passed on unchanged.
    pub path: String,
    pub pool: String,
    /// Plain HTTP is served too, instead of being redirected to HTTPS.
    pub allows_http: bool,
    /// The resource whose log records the requests.
    pub owner: ResourceId,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TcpRoute {
    /// A named network namespace; `None` for the server's own.
    pub namespace: Option<String>,
    pub address: SocketAddr,
    pub pool: String,
    /// The ranges of the clients that are admitted; `None` admits all.
    #[serde(default)]
    pub sources: Option<BTreeSet<IpRange>>,
}

/// A published port. Its pool's backends expect a [greeting](super::ports::Greeting).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortRoute {
    pub port: PublishedPort,
    /// The addresses at which the router listens.
    pub addresses: BTreeSet<IpAddr>,
    pub pool: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pool {
    /// Without any backend, HTTP is answered with 503, and a TCP client waits a few seconds for one.
    pub backends: Vec<Backend>,
    pub check: Check,
    /// A cookie keeps a browser with its backend.
    pub is_sticky: bool,
    /// Backends speak TLS, with a certificate that is not verified.
    pub has_inner_tls: bool,
    /// Backends take turns, however busy they are.
    #[serde(default)]
    pub is_round_robin: bool,
    /// If `None`, the frequency of backend checks follows the traffic.
    #[serde(default)]
    pub monitor: Option<Monitor>,
    /// A client waits for a backend instead of failing, because the pool's backend restarts or pauses at times.
    #[serde(default)]
    pub holds_requests: bool,
    /// The ids of backends whose connections are about to break. They get new ones only if no other backend is usable.
    #[serde(default)]
    pub migrating: BTreeSet<String>,
    /// The project against whose share of the router the pool's clients count.
    #[serde(default)]
    pub project: Option<ProjectId>,
    /// The code of an application's live release, by which a router knows that pages may have been removed on purpose.
    #[serde(default)]
    pub code: Option<ImageId>,
    /// If set, only browsers that have opened one of these [links](crate::app::admin_only) are served. Others get the maintenance page.
    #[serde(default)]
    pub admin_links: Option<Vec<Digest>>,
    /// If set, HTTP connections to the backends start with a [greeting](super::ports::Greeting) that names this port.
    #[serde(default)]
    pub service_port: Option<u16>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Check {
    /// The port accepts connections.
    #[default]
    Connect,
    /// Any HTTP response counts as healthy, so an application stays in use while its database fails over. The
    /// HTTP check is sent only to a backend that has failed to respond to a client; other backends only have
    /// to accept a connection.
    Responds { host: String, path: String },
    /// An HTTP status of 2xx or 3xx counts as healthy.
    Succeeds { host: String, path: String },
}

/// One destination in a pool. Its connections are closed when it leaves the pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    /// An id that is unique in the city, without blanks or slashes.
    pub id: String,
    pub place: NodeAddress,
    /// The named network namespace on that node from which `address` is reached.
    pub namespace: String,
    pub address: SocketAddr,
    /// The backend gets no new requests; requests in progress may finish.
    pub is_draining: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostCertificate {
    /// Host names, or wildcards such as `*.example.org`.
    pub hosts: Vec<String>,
    /// Certificate chain in PEM.
    pub chain: String,
    pub key: String,
}

/// The name of the pool of an application or a load balancer.
pub fn pool_name(owner: ResourceKey) -> String {
    format!("{}-{}", owner.kind.word().replace('_', "-"), owner.id)
}

/// The id of a load balancer's backend (a member VM), derived from the epoch of the VM's placement.
pub fn member_id(balancer: ResourceId, placement: Epoch) -> String {
    format!("member-{}-{}", balancer.0.simple(), placement.0)
}

/// The cookie of a console session. Browsers send it to every port of a host, so the router removes it from
/// requests to applications.
pub const SESSION_COOKIE: &str = "__Host-scp-session";
/// Prefix of the names of the session cookie and of the cookies of staff logins.
pub const COOKIE_PREFIX: &str = "__Host-scp-";

/// The request headers that give a staff-only site its user's name, permanent id, full name, mail address and groups.
pub const USER_HEADERS: [&str; 5] = [
    "x-forwarded-user",
    "x-forwarded-user-id",
    "x-forwarded-name",
    "x-forwarded-email",
    "x-forwarded-groups",
];

/// Request headers that applications trust as a proxy's information about the client or the URL.
pub const PROXY_HEADERS: [&str; 20] = [
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-proto",
    "forwarded",
    // Common PHP code and libraries read the client's address from these headers, sometimes in preference to the standard ones.
    "client-ip",
    "x-client-ip",
    "x-cluster-client-ip",
    "x-forwarded",
    "forwarded-for",
    "x-real-ip",
    "true-client-ip",
    "cf-connecting-ip",
    // Headers for the scheme and the path. gunicorn accepts `SCRIPT_NAME` and `PATH_INFO` from loopback,
    // which is the router.
    "front-end-https",
    "x-url-scheme",
    "x-original-url",
    "x-rewrite-url",
    "script-name",
    "path-info",
    // CGI turns this header into `HTTP_PROXY`.
    "proxy",
];

/// Whether an application could read a header, named in lower case, as one of [`PROXY_HEADERS`] or `X-Forwarded-*`.
pub fn is_proxy_header(name: &str) -> bool {
    // CGI and WSGI turn every separator into `_`.
    let is_separator = |letter: char| !letter.is_ascii_alphanumeric();
    if name.contains(|letter: char| letter != '-' && is_separator(letter)) {
        return is_proxy_header(&name.replace(is_separator, "-"));
    }
    name.starts_with("x-forwarded-") || PROXY_HEADERS.contains(&name)
}
