//! The driver of VMs, the node's store of images, and the [`Driver`] trait with its router.
//!
//! A driver executes [`Op`]s on a real engine and returns [`Fact`]s. It receives a complete specification and makes no decisions.
//! It never reads the state. `scp-volume` and `scp-database` implement the trait too, and volumes start from the images here.
//!
//! ```text
//!                         ┌▶ Images      chunks, manifests, base files; fetches over ChunkSource
//! Op ──▶ Drivers (router) ┤
//!                         └▶ Hypervisor  one of: libvirt::Libvirt    real guests
//! Fact ◀──────────────────│                      hypervisor::Absent  no VMs here, and why
//!                         │                      fake::Fake          tests and simulation only
//!                         ├▶ volumes     scp-volume; see its crate
//!                         └▶ databases   scp-database; see its crate
//! ```
//!
//! Modules:
//! - [`images`]: imports and verifies images, fetches them from peers, serves chunks.
//! - [`probe`]: detects which accelerator works and what resources the server has.
//! - [`domain_xml`], [`seed`]: pure builders of a guest's configuration.
//! - [`firmware`]: the files with a guest's UEFI variables and TPM state.
//! - [`libvirt`]: executes VM ops; [`console`]: serial consoles and their logs.
//! - `suite`: the contract that every [`Hypervisor`] passes, fake and real alike.

pub mod connections;
pub mod console;
pub mod disk;
pub mod domain_xml;
pub mod encrypted;
#[cfg(feature = "fake")]
pub mod fake;
pub mod firmware;
pub mod freeze;
#[cfg(test)]
mod golden;
pub mod hypervisor;
pub mod images;
#[cfg(feature = "libvirt")]
pub mod libvirt;
pub mod probe;
pub mod record;
pub mod relay;
pub mod router;
pub mod seed;
#[cfg(feature = "fake")]
pub mod suite;

use std::sync::Arc;

use async_trait::async_trait;
pub use scp_host::process;
use scp_model::{Fact, NodeId, Op, Text, Timestamp, texts};
use tokio::sync::mpsc;

pub use connections::Connections;
pub use hypervisor::{Hypervisor, HypervisorConfig, VmStats};
pub use images::Images;
pub use router::Drivers;

/// The clock for the timestamps in an instance's record.
pub type Clock = Arc<dyn Fn() -> Timestamp + Send + Sync>;

/// A driver: an engine that ops are carried out on.
///
/// # Guarantees
/// - Idempotent: carrying an op out twice is the same as once; a crash between two steps is fixed by
///   carrying it out again.
/// - An op with an epoch lower than that of what is there is refused with [`DriverError::Fenced`].
/// - Facts are read back from the engine, never from memory.
#[async_trait]
pub trait Driver: Send + Sync + 'static {
    /// Executes one op. Ops on the same subject run one after another, and ops on different subjects
    /// concurrently.
    async fn carry_out(&self, op: &Op) -> Result<Vec<Fact>, DriverError>;

    /// Returns the facts about everything on this node.
    async fn observe(&self) -> Result<Vec<Fact>, DriverError>;

    /// Returns the engine's notifications, such as a guest's crash. The receiver can be taken only once.
    /// Events are only hints: if one is lost, the next observation finds the change.
    fn events(&self) -> Option<mpsc::Receiver<Fact>>;
}

/// Why an op failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DriverError {
    /// A transient failure. Retry with backoff.
    #[error("{}", texts::explanation(doing, why))]
    Retryable { doing: String, why: Text },
    /// The node's disk is full. The op is retried like any other, and an uploader gets the error immediately.
    #[error("{}", texts::explanation(doing, why))]
    DiskFull { doing: String, why: Text },
    /// A retry will not help. `why` says what a person has to do.
    #[error("{}", texts::explanation(doing, why))]
    Terminal { doing: String, why: Text },
    /// The node has a unit with a higher epoch.
    #[error("{doing}: fenced, epoch {granted} is here and the order has {got}")]
    Fenced { doing: String, got: u64, granted: u64 },
}

impl DriverError {
    pub fn retryable(doing: impl Into<String>, why: impl std::fmt::Display) -> Self {
        Self::Retryable { doing: doing.into(), why: Text::of(&why) }
    }

    pub fn terminal(doing: impl Into<String>, why: impl std::fmt::Display) -> Self {
        Self::Terminal { doing: doing.into(), why: Text::of(&why) }
    }
}

/// Describes what is wrong with some XML. The error's own text names only the kind of fault.
fn xml_fault(error: &quick_xml::Error) -> String {
    std::error::Error::source(error).unwrap_or(error).to_string()
}

/// Where image chunks come from: the other nodes, over the mesh.
#[async_trait]
pub trait ChunkSource: Send + Sync + 'static {
    /// Fetches the content with this digest from a node, at most `bytes_max` long. The result is not
    /// verified.
    async fn fetch(
        &self,
        from: NodeId,
        digest: scp_model::Digest,
        bytes_max: u64,
    ) -> Result<bytes::Bytes, DriverError>;
}
