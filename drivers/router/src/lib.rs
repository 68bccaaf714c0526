//! The router of a node: HTTP, HTTPS and TCP from clients to applications, VMs and share servers.
//!
//! ```text
//!  scpd: Router::apply ──▶ router.sock ◀── NFS clients, sandboxes, the gateway (open_for_peer)
//!                              │
//!  client ─▶ listener ─▶ route ─▶ pool ─┬─▶ socket in the backend's namespace
//!                                       └─▶ tunnel ═TLS═▶ gateway ─▶ router of the backend's node
//! ```
//! The router is a process of its own (`scpd router-serve`), which keeps serving while `scpd` is away. Up to one thread for each
//! core serves connections, another creates sockets in namespaces, and logs are written in the background.
//!
//! # Guarantees
//! - A change of configuration closes only the connections to backends that have left their pools.
//! - A request that may have reached a backend is repeated only if it is a GET or HEAD without a body. All others get a new
//!   connection, so an idle one that the backend is just closing cannot fail them.
//! - A backend connection on which a client has logged in by NTLM, Negotiate or an unknown scheme serves only that client, and
//!   all of its requests.
//! - A staff-only site gets only requests that meet its rule, and no backend gets the platform's cookies.
//! - Bodies are buffered in memory only.
//! - A truncated response is never passed on as complete.
//! - Private keys are on no command line and in no file: they come through `router.sock`, which only root can open.
//! - Other nodes reach only the backends that the configuration places on this node.
//!
//! # Failures
//! | what | result |
//! |---|---|
//! | a backend refuses, or is silent for 1 s | the request goes to another; the backend is avoided until it passes a check |
//! | a server dies | its tunnel misses a ping within 1.5 s, its backends are avoided, and waiting GETs go elsewhere |
//! | all backends look unhealthy | they are tried anyway |
//! | a port is taken, a certificate is invalid | [`Router::apply`] reports it; the rest is served, and binding is retried |
//! | a namespace is missing or replaced | its listeners are bound when it is there |
//! | the log's disk is full or slow | log lines are dropped |
//! | `scpd` is away | recently verified staff sessions continue; logins and other sessions get 503 |
//! | the process dies or hangs | [`Router::apply`] replaces it |
//! | the program is upgraded | a new process inherits the listening sockets; the old one finishes its connections |

pub mod acme;
mod certificate;
mod control;
mod limits;
pub mod probe;
mod serve;
pub mod staff;
mod stats;
mod supervisor;
pub mod texts;

use std::io;

pub use certificate::{CertificateInfo, inspect, load as load_certificate};
pub use control::{is_peer_request, open_backend, open_for_peer, open_pool, socket};
pub use limits::Limits;
#[doc(hidden)]
pub use serve::fuzz;
pub use stats::{BackendStats, Health, PoolStats, Stats};
pub use supervisor::{Config, Router};

/// The first argument that makes the program the router.
pub const SERVE: &str = "router-serve";

/// Runs the router's process, if the arguments ask for it.
pub fn run(arguments: &[String]) -> Option<io::Result<()>> {
    let [command, settings] = arguments else { return None };
    (command == SERVE).then(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let result = runtime.block_on(serve::run(serde_json::from_str(settings)?));
        // Do not wait for blocking tasks, because a write to a hung disk must not keep the process from
        // exiting.
        runtime.shutdown_background();
        result
    })
}

/// 64 bits of SHA-256, in hexadecimal.
fn digest(bytes: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(&<sha2::Sha256 as sha2::Digest>::digest(bytes)[..8])
}
