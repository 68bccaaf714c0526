//! Live migration: a running guest moves to another node. See
//! [decision 55](../../../../docs/decisions/0055-one-commit-hands-a-guest-over.md).
//!
//! ```text
//!  MigrateVm            Ready                 HandOver                the guest runs
//! ──────────▶ Preparing ─────▶ Copying ──────────────────▶ Resuming ────────────────▶ Done
//!                 └───────────────┴──▶ Failed ◀────────────────┘
//! ```
//! The source owns the VM until the hand-over, and the destination from then on. The destination's instance, the *arrival*,
//! and its heads have the epoch of the migration.

use std::{collections::BTreeSet, net::SocketAddr};

use serde::{Deserialize, Serialize};

use crate::{Epoch, NodeId, ResourceId, Resources, Since, Timestamp, VmId, message::Codes, op::EnsureVm};

/// How long the destination node has to prepare for a migration, in milliseconds. It may have to fetch the
/// image in the VM's CD drive.
pub const PREPARE_MS: u64 = 120_000;
/// Failed migrations of a VM count as consecutive if they are at most this many milliseconds apart.
pub const FAILURES_REMEMBERED_MS: u64 = 30 * 60_000;

/// A VM's migration in progress, or its last one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    pub from: NodeId,
    pub to: NodeId,
    /// The Raft index of the command that started the migration.
    pub epoch: Epoch,
    /// The VM's generation when the migration began. Any change of the VM cancels the migration.
    pub generation: u64,
    /// Resources reserved on the destination node until it takes over the VM.
    pub takes: Resources,
    pub phase: MigrationPhase,
    /// When the phase began.
    pub since: Timestamp,
    /// Number of consecutive failed attempts to migrate the VM from its current placement, before this attempt.
    pub earlier_failures: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationPhase {
    /// The destination creates the VM's files, tap devices and volume heads.
    Preparing,
    /// The source sends the guest's memory.
    Copying,
    /// The destination owns the VM, and has not reported it as running yet.
    Resuming,
    Done,
    Failed(String),
}

impl Migration {
    /// Whether the migration is in progress and the source still owns the VM.
    pub fn is_before_handover(&self) -> bool {
        matches!(self.phase, MigrationPhase::Preparing | MigrationPhase::Copying)
    }

    pub fn is_in_progress(&self) -> bool {
        self.is_before_handover() || self.phase == MigrationPhase::Resuming
    }

    /// The time at which the leader cancels an unfinished migration. A working source node aborts a stalled
    /// migration much earlier.
    pub fn deadline(&self) -> Option<Timestamp> {
        match self.phase {
            MigrationPhase::Preparing => Some(self.since.plus_ms(PREPARE_MS)),
            // This deadline only catches a hung source, because the source itself ends a migration that
            // stalls. It allows three passes over the memory at 100 Mbit/s.
            MigrationPhase::Copying => Some(self.since.plus_ms(600_000 + self.takes.memory_mib * 300)),
            MigrationPhase::Resuming | MigrationPhase::Done | MigrationPhase::Failed(_) => None,
        }
    }
}

/// Starts or cancels a live migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrateVm {
    pub vm: VmId,
    pub step: MigrationStep,
    /// The codes of the step's `why`.
    #[serde(default, with = "Since::<5>")]
    pub codes: Codes,
}

impl MigrateVm {
    /// A step without codes.
    pub fn new(vm: VmId, step: MigrationStep) -> Self {
        Self { vm, step, codes: Codes::default() }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationStep {
    Begin {
        to: NodeId,
    },
    /// Cancels the migration; refused after the hand-over.
    Cancel {
        epoch: Epoch,
        why: String,
    },
}

/// What a node reports about a migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationReport {
    /// The destination can receive the guest.
    Ready,
    /// The destination has received the guest's complete state, and the guest and its volume heads have
    /// stopped on the source. `closed` lists the volumes whose heads shut down cleanly.
    HandOver {
        closed: BTreeSet<ResourceId>,
    },
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationOp {
    /// Defines the VM on the destination node, and accepts its migration from the node `from`.
    Receive { order: EnsureVm, from: NodeId },
    /// Starts sending the guest to the destination, at most once per migration. The driver reports the outcome asynchronously.
    Send(SendVm),
    /// Stop sending, and forget the migration. The guest runs on unless it was sent already.
    Abort { vm: VmId, epoch: Epoch },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendVm {
    pub vm: VmId,
    /// Epoch of the VM's placement on the source node.
    pub instance: Epoch,
    /// Epoch of the migration.
    pub epoch: Epoch,
    pub memory_mib: u64,
    pub to: NodeId,
    /// Address of the destination node's TLS gateway.
    pub address: SocketAddr,
}

impl MigrationOp {
    /// The VM and the epoch of the migration.
    pub fn key(&self) -> (VmId, Epoch) {
        match self {
            Self::Receive { order, .. } => (order.vm, order.epoch),
            Self::Send(send) => (send.vm, send.epoch),
            Self::Abort { vm, epoch } => (*vm, *epoch),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationFact {
    pub vm: VmId,
    pub epoch: Epoch,
    pub run: MigrationRun,
}

/// Progress of a migration. A later variant supersedes an earlier one of the same migration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MigrationRun {
    Receiving,
    Sending,
    /// The guest's process on the source has ended, and the destination has its final state.
    Sent,
    Failed(String),
    Aborted,
}
