//! Volumes on a node: replicas on its disks, and frontends (heads) that write to local and remote replicas.
//!
//! ```text
//!  scpd: driver.rs ──starts, controls──▶ head      one per volume of a local VM      volume-head
//!                                        gate      one per node, for remote heads    volume-gate
//!                                        replica   one per local replica             volume-store, or qemu-storage-daemon
//!
//!  QEMU ─▶ head ─┬─▶ replica on this node                       the head moves it into its own process
//!                └══▶ gate ─▶ replica on another node          TLS, between members only
//! ```
//!
//! # Guarantees
//! - An acknowledged write is on every replica that the city records as in sync: see [`core`].
//! - A replica accepts writes from one head only, the newest that was assigned to it: see [`copy`].
//! - All three processes outlive `scpd`, and a new `scpd` adopts them. A head is never started twice with the same epoch.
//! - After an upgrade all three are replaced, a volume's replicas one at a time and without a resync.
//!
//! # Failure paths
//! - A replica's process exits: the head waits and asks the city to continue without it; the process restarts within a second.
//! - The gate exits: it restarts equally fast; heads reconnect and resend the writes that replicas may have lost.
//! - A head exits, and the replica in its process with it: its guest is paused. The city grants a new head, and the guest resumes.
//! - Any of these processes hangs: it is killed after five to eight seconds without an answer, and then replaced as above.
//! - A replica's file was deleted, truncated or restored: it is not used, and is resynced in full from a verified one.
//! - A block does not match its checksum: it is read from another replica, and repaired from there.

pub mod copy;
pub mod core;
mod daemon;
pub mod disks;
pub mod driver;
pub mod frozen;
#[doc(hidden)]
pub mod fuzz;
pub mod gate;
pub mod head;
mod marks;
mod native;
mod nbd;
pub mod paths;
mod qmp;
pub mod read;
mod sealed;
pub mod snapshots;
mod stamp;
pub mod store;
pub mod texts;
mod write;

pub use driver::{Config, Volumes};
pub use native::{
    Native, encrypt_unpacked,
    image_checksums::{ImageNeed, maintain_image},
    scrub_unpacked,
};
pub use nbd::{checksums::Checksums, map::Allocation};
pub use paths::Paths;
pub use read::{FrozenVolume, Lineage, Region, SEGMENT_BYTES, Segment, SegmentMap};
pub use write::VolumeWriter;

/// Returns freed memory to the kernel. The allocator does so only while it is in use, so an idle volume would
/// keep its buffers.
async fn return_memory() {
    const INTERVAL: std::time::Duration = std::time::Duration::from_secs(10);

    // SAFETY: this is the C library's signature, and the function has no preconditions.
    #[allow(unsafe_code, reason = "the C library's allocator has no safe interface")]
    unsafe extern "C" {
        safe fn malloc_trim(kept_bytes: usize) -> std::ffi::c_int;
    }

    loop {
        tokio::time::sleep(INTERVAL).await;
        mimalloc::collect(true);
        // Also trim the C library's heap, from which `scpd` allocates large blocks.
        malloc_trim(0);
    }
}

/// Runs the program as a head, the gateway or a replica's process, if its command line says so; otherwise
/// returns `None`. `others` creates the other services that are reached through the gateway.
pub fn run(
    arguments: &[String],
    others: impl FnOnce(&Paths) -> Box<dyn gate::Others>,
) -> Option<std::io::Result<()>> {
    let runtime = || {
        let built = tokio::runtime::Builder::new_current_thread().enable_all().build();
        built.inspect(|runtime| drop(runtime.spawn(return_memory())))
    };

    match arguments {
        [word, config] if word == driver::HEAD => {
            let run = || runtime()?.block_on(head::run(serde_json::from_str(config)?));
            Some(run())
        }
        [word, config] if word == driver::STORE => {
            let run = || {
                let runtime = runtime()?;
                let config = serde_json::from_str(config)?;
                runtime.block_on(async { tokio::task::LocalSet::new().run_until(daemon::run(config)).await })
            };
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
