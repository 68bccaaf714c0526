//! Live migration: a running guest moves to another node. See
//! [decision 55](../../../docs/decisions/0055-one-commit-hands-a-guest-over.md).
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

use crate::{Epoch, NodeId, ResourceId, Resources, Timestamp, VmId, op::EnsureVm};

/// How long the destination has to get ready, in milliseconds. It may have to fetch a CD.
pub const PREPARE_MS: u64 = 120_000;
/// Failures count as consecutive within this many milliseconds.
pub const FAILURES_REMEMBERED_MS: u64 = 30 * 60_000;

/// A VM's migration in progress, or its last one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Migration {
    pub from: NodeId,
    pub to: NodeId,
    /// The index at which the migration began.
    pub epoch: Epoch,
    /// The VM's generation when the migration began. Any change of the VM cancels the migration.
    pub generation: u64,
    /// Resources reserved on the destination until the hand-over.
    pub takes: Resources,
    pub phase: MigrationPhase,
    /// When the phase began.
    pub since: Timestamp,
    /// Migrations from the same placement that failed just before this one.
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

    /// When the leader cancels the migration. The source gives up much earlier if it can.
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
    /// The destination has the whole guest, and the source's guest and heads have ended. `closed` are the volumes whose heads
    /// ended gracefully.
    HandOver {
        closed: BTreeSet<ResourceId>,
    },
    Failed(String),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MigrationOp {
    /// Defines the arriving VM, and lets the source send the guest.
    Receive { order: EnsureVm, from: NodeId },
    /// Start sending the guest, once for each migration. The outcome is a later fact.
    Send(SendVm),
    /// Stop sending, and forget the migration. The guest runs on unless it was sent already.
    Abort { vm: VmId, epoch: Epoch },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendVm {
    pub vm: VmId,
    /// Epoch of the instance that is sent.
    pub instance: Epoch,
    /// Epoch of the migration.
    pub epoch: Epoch,
    pub memory_mib: u64,
    pub to: NodeId,
    /// Address of the destination's gateway.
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
