//! Databases on a node: their members, each in a sandbox with its own disk, and the proxy for their clients.
//!
//! ```text
//!  scpd: driver.rs ──roles───▶ member.rs ──▶ engine in its sandbox        postgres
//!                  ──starts──▶ proxy.rs      one per node                 database-proxy
//!
//!  client ─▶ proxy ══▶ gateway of the primary's node ─▶ primary           TLS, between members of the city only
//!  replica ─▶ proxy ══▶ gateway of the primary's node ─▶ primary
//! ```
//! This path is a member's only network access: nothing else on any network can reach the member.
//!
//! # Guarantees
//! - A transaction reported as committed is on the primary and a confirmed replica: see `scp_state::apply::database`.
//! - A primary that may have been replaced answers no client: see `lease`.
//! - Members and proxy keep running when `scpd` exits, and a new `scpd` adopts them.
//!
//! # Failure paths
//! - An engine exits: the next check, about 250 ms later, restarts it.
//! - The proxy exits: its clients are disconnected and reconnect; `scpd` restarts it.
//! - A former primary returns: its unacknowledged transactions are rolled back, or it is cloned again.

mod added_disk;
mod backup;
mod clients;
pub mod driver;
mod engine;
mod engine_log;
mod lease;
mod mariadb;
mod member;
pub mod paths;
mod place;
mod postgres;
pub mod proof;
pub mod proxy;
pub mod reach;
mod route;
mod secrets;
mod session;
pub mod silence;
mod storage;
mod tls;
mod version;
mod witness;

pub use backup::{FetchedBackup, NewestBackup, sealed};
pub use driver::{Config, Databases};
pub use paths::Paths;

/// The program as the proxy, if its command line says so; none: it is something else.
pub fn run(arguments: &[String]) -> Option<std::io::Result<()>> {
    let [word, config] = arguments else { return None };
    (word == driver::PROXY).then(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(proxy::run(serde_json::from_str(config)?))
    })
}
