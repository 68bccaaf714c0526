//! Volumes on a node: copies on its disk, and heads that write to copies here and elsewhere.
//!
//! ```text
//!  scpd: driver.rs ──starts, orders──▶ head     one for each volume of a VM here     volume-head
//!                                      gate     one a node, for heads elsewhere      volume-gate
//!                                      copy     one for each copy here               qemu-storage-daemon
//!
//!  QEMU ─▶ head ─┬─▶ copy on this node
//!                └══▶ gate ─▶ copy on another node          TLS, between members only
//! ```
//!
//! # Guarantees
//! - What was acknowledged is in every copy that the city calls in sync: see [`core`].
//! - A copy takes writes of one head, the newest that it was ordered to serve: see [`copy`].
//! - All three go on when `scpd` ends, and a new one finds them. It never starts a head twice by the same grant.
//!
//! # Failure paths
//! - A copy's process ends: its head waits, and asks the city to go on without it; it is restarted within a second.
//! - The gate ends: it is restarted as soon; heads connect again, and tell copies what they may have forgotten.
//! - A head ends: its guest is paused. The city grants a new one, and the guest goes on.
//! - One of them hangs: it is killed after about six seconds without an answer, and then replaced as above.
//! - A replica's file was deleted, truncated or restored: it is not used, and is resynced in full from a verified one.

pub mod copy;
pub mod core;
pub mod disks;
pub mod driver;
pub mod frozen;
pub mod gate;
pub mod head;
mod marks;
mod nbd;
pub mod paths;
mod qmp;
pub mod read;
mod stamp;
pub mod store;

pub use driver::{Config, Volumes};
pub use paths::Paths;

/// The program as a head or the gate, if its command line says so; none: it is something else. `others` makes what else is
/// reached through the gate.
pub fn run(
    arguments: &[String],
    others: impl FnOnce(&Paths) -> Box<dyn gate::Others>,
) -> Option<std::io::Result<()>> {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    match arguments {
        [word, config] if word == driver::HEAD => {
            let run = || runtime()?.block_on(head::run(serde_json::from_str(config)?));
            Some(run())
        }
        [word, run, data, identity, address] if word == driver::GATE => {
            let run = || {
                let paths = Paths { data: data.into(), run: run.into() };
                let address = address.parse().map_err(std::io::Error::other)?;
                let others = others(&paths);
                let config = gate::Config { paths, identity: identity.into(), address };
                runtime()?.block_on(gate::run(config, others))
            };
            Some(run())
        }
        _ => None,
    }
}
