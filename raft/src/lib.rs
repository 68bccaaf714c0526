//! Raft consensus, built on openraft: one replicated log, applied in the same order on every node.
//!
//! ```text
//!              write ─┐                                   ┌─▶ Machine (port): apply, snapshot, restore
//!  linearizable ─────▶│ Raft ──▶ openraft ──▶ applier ────┤
//!  status ◀───────────┘   ▲         │                     └─▶ snapshots ──┐
//!                         │         ├──▶ log: segments, group commit ─────┴─▶ Disk (port)
//!            answer(from) │         └──▶ peers: codec frames ───────────────▶ Network (port)
//!                         └───────────────────────────────────────────────────┘
//! ```
//!
//! This crate handles bytes, not VMs, and node ids, not addresses.
//!
//! # Flow of a write
//! [`Raft::write`] on the leader → openraft appends → the leader and its peers sync the entry in parallel
//! → a majority has it: committed → every node applies it in order → the state machine's response is returned.
//!
//! # Guarantees
//! - *An acknowledged write is never lost*: it is synced on a majority, and later corruption is
//!   an error, not a gap ([`log`]).
//! - *Reads see acknowledged writes*: [`Raft::linearizable`], on any node, returns when every write acknowledged before the
//!   call is applied there. This does not rely on clocks.
//! - *At most one leader commits*: a partitioned leader commits nothing, and its reads fail.
//! - *A returning node causes no disruption*: it polls its peers before it starts an election (pre-vote).
//! - *A full disk stops writes, not the node*: see `keeper`. A failed disk is reopened automatically.
//! - *A leader that stops gracefully hands over first*; a failed leader is replaced in a third to half of a second ([`config`]).
//! - *A slow group keeps its leader, and can elect one*: the timeouts follow the observed delays (`delays`).
//!
//! # Assumptions
//! - Peers are authenticated and not malicious; a message sent in another node's name is refused.
//! - A directory belongs to one node permanently ([`StartError::Identity`]). A node that lost its disk
//!   returns under a new id.
//!
//! # Not here
//! Voter selection (the scheduler), peer addresses (the mesh), forwarding of writes to the leader (the
//! node), and the meaning and deduplication of commands (the state).

mod answer;
mod applier;
pub mod config;
mod core;
mod delays;
pub mod disk;
pub mod error;
#[doc(hidden)]
pub mod fuzz;
mod idle_thread;
mod keeper;
mod lease;
pub mod log;
pub mod machine;
mod membership;
pub mod network;
mod peers;
pub mod raft;
mod reads;
mod returning;
mod roles;
mod seed;
mod silence;
#[cfg(any(test, feature = "sim"))]
pub mod sim;
mod snapshot;
pub mod status;
#[cfg(test)]
mod store_test;
pub mod texts;
mod ticks;
mod types;
mod wire;
mod worker;
mod writes;

pub use config::{COMMAND_BYTES_MAX, Config};
pub use disk::{Disk, DiskError, DiskFile, FileDisk};
pub use error::{ChangeError, ReadError, StartError, TooNew, TransferError, WriteError};
pub use log::LogError;
pub use machine::{Machine, MachineSnapshot};
pub use network::{Network, REQUEST_BYTES_MAX, Unreachable};
pub use raft::{Applied, Ports, Raft};
pub use returning::OldCopy;
pub use seed::seed;
pub use status::{Peer, Role, Status};
pub use writes::Written;
