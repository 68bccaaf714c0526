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
//! - An engine exits: it is restarted immediately.
//! - An engine is slow: it is waited for while it makes progress, see `engine::vitals`.
//! - A member's file system fails, as on a full disk: the engine is killed, and the image is mounted again.
//! - The proxy exits: its clients are disconnected and reconnect; `scpd` restarts it.
//! - A former primary returns: its unacknowledged transactions are rolled back, or it is cloned again.

mod added_disk;
mod admission;
mod backup;
mod clients;
mod conversion;
pub mod driver;
mod engine;
mod engine_log;
#[doc(hidden)]
pub mod fuzz;
mod gate;
mod lease;
mod mariadb;
mod member;
mod no_space;
mod paced;
pub mod paths;
mod place;
mod postgres;
mod probe;
pub mod proof;
pub mod proxy;
pub mod reach;
mod route;
mod secrets;
mod session;
mod shutdown;
pub mod silence;
mod statement_shape;
mod storage;
pub mod texts;
mod tls;
mod usage;
mod version;
mod witness;

pub use admission::BoundLogin;
pub use backup::{
    ArchiveListing, BackupFolders, Chain, ChainFile, ChainRange, FetchedBackup, OutOfRange, sealed,
};
pub use driver::{Config, Databases};
pub use paths::Paths;

/// Runs the proxy, or stops the engines, if the command line says so.
pub fn run(arguments: &[String]) -> Option<std::io::Result<()>> {
    let [word, argument] = arguments else { return None };
    (word == driver::PROXY || word == shutdown::COMMAND).then(|| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        match word == driver::PROXY {
            true => runtime.block_on(proxy::run(serde_json::from_str(argument)?)),
            false => runtime.block_on(shutdown::stop_engines(argument.as_ref())),
        }
    })
}
