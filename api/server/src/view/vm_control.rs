//! The actions on VMs, as events and in the audit log.

use scp_model::vm::{
    control::{VmAction, VmEvent},
    migration::{Migration, MigrationPhase, MigrationStep},
};
use scp_state::State;
use serde_json::{Value, json};

use super::node_reference;
use crate::v1;

pub(super) fn migration(state: &State, migration: &Migration) -> v1::VmMigration {
    let (phase, error) = match &migration.phase {
        MigrationPhase::Preparing => (v1::MigrationPhase::Preparing, None),
        MigrationPhase::Copying => (v1::MigrationPhase::Copying, None),
        MigrationPhase::Resuming => (v1::MigrationPhase::Resuming, None),
        MigrationPhase::Done => (v1::MigrationPhase::Done, None),
        MigrationPhase::Failed(why) => (v1::MigrationPhase::Failed, Some(why.clone())),
    };

    let from = node_reference(state, migration.from);
    let to = node_reference(state, migration.to);
    v1::VmMigration { epoch: migration.epoch.0, from, to, phase, since: migration.since.into(), error }
}

pub(super) fn migration_verb(step: &MigrationStep) -> &'static str {
    match step {
        MigrationStep::Begin { .. } => "migrate",
        MigrationStep::Cancel { .. } => "cancel migration of",
    }
}

pub(super) fn event_word(event: &VmEvent) -> &'static str {
    match event {
        VmEvent::Paused => "vm_paused",
        VmEvent::Unpaused => "vm_unpaused",
        VmEvent::Locked => "vm_locked",
        VmEvent::Unlocked => "vm_unlocked",
        VmEvent::Rebuilt { .. } => "vm_rebuilt",
        VmEvent::ResizeConfirmed => "vm_resize_confirmed",
        VmEvent::ResizeReverted => "vm_resize_reverted",
        VmEvent::HardwareChanged => "vm_hardware_changed",
        VmEvent::MigrationStarted { .. } => "vm_migration_started",
        VmEvent::Migrated { .. } => "vm_migrated",
        VmEvent::MigrationFailed { .. } => "vm_migration_failed",
    }
}

pub(super) fn event_clause(event: &VmEvent) -> String {
    match event {
        VmEvent::Paused => "is to be paused".into(),
        VmEvent::Unpaused => "is to be resumed".into(),
        VmEvent::Locked => "was locked".into(),
        VmEvent::Unlocked => "was unlocked".into(),
        VmEvent::Rebuilt { image } => format!("is rebuilt from image {image}"),
        VmEvent::ResizeConfirmed => "keeps its new size".into(),
        VmEvent::ResizeReverted => "returns to its previous size".into(),
        VmEvent::HardwareChanged => "has other hardware, or another CD".into(),
        VmEvent::MigrationStarted { to } => format!("is being migrated to {to}"),
        VmEvent::Migrated { from: Some(from), to } => format!("has moved live from {from} to {to}"),
        VmEvent::Migrated { from: None, to } => format!("has moved live to {to}"),
        VmEvent::MigrationFailed { why } => format!("has not moved live: {why}"),
    }
}

pub(super) fn event_details(event: &VmEvent) -> Value {
    match event {
        VmEvent::Rebuilt { image } => json!({ "image": image }),
        VmEvent::MigrationStarted { to } => json!({ "to": to }),
        VmEvent::Migrated { from, to } => json!({ "from": from, "to": to }),
        VmEvent::MigrationFailed { why } => json!({ "why": why }),
        _ => json!({}),
    }
}

pub(super) fn verb(action: &VmAction) -> &'static str {
    match action {
        VmAction::Pause => "pause",
        VmAction::Unpause => "unpause",
        VmAction::HardReboot => "hard reboot",
        VmAction::PowerOff => "power off",
        VmAction::SetShutdownTimeout(_) => "set shutdown timeout of",
        VmAction::RestoreFirmware(_) => "restore firmware of",
        VmAction::Lock => "lock",
        VmAction::Unlock => "unlock",
        VmAction::Rebuild(..) => "rebuild",
        VmAction::SetUp(_) => "change",
        VmAction::Resize(_) => "resize",
        VmAction::ConfirmResize => "confirm resize of",
        VmAction::RevertResize => "revert resize of",
        VmAction::AddOwnGroup(_) => "add security group to",
        VmAction::AddPort(_) => "add port to",
        VmAction::RemovePort(_) => "remove port of",
    }
}
