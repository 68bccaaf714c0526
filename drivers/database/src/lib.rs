//! Databases on a node: their members, each in a sandbox with a disk of its own, and the proxy through which clients reach
//! them.
//!
//! ```text
//!  scpd: driver.rs ──orders──▶ member.rs ──▶ engine in its sandbox        postgres
//!                  ──starts──▶ proxy.rs      one a node                   database-proxy
//!
//!  client ─▶ proxy ══▶ gate of the primary's node ─▶ primary              TLS, between members of the city only
//!  replica ─▶ proxy ══▶ gate of the primary's node ─▶ primary
//! ```
//! A member has no network but this way: nobody else on any network can speak with it.
//!
//! # Guarantees
//! - What a client was told is safe is on the primary and a confirmed replica: see `scp_state::apply::database`.
//! - A primary that may have been replaced answers no client: see `lease`.
//! - Members and proxy go on when `scpd` ends, and a new one finds them.
//!
//! # Failure paths
//! - An engine ends: it is started again at the next look, some 250 ms later.
//! - The proxy ends: its clients are cut off and come again; `scpd` restarts it.
//! - A former primary comes back: what it has that nobody was told of is taken back, or it is copied again.

mod backup;
mod clients;
pub mod driver;
mod engine;
mod lease;
mod mariadb;
mod member;
pub mod paths;
mod place;
mod postgres;
pub mod proxy;
pub mod reach;
mod route;
mod session;
mod storage;
mod tls;
mod version;
mod witness;

pub use backup::sealed;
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
