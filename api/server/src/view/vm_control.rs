//! The actions on VMs, as events and in the audit log.

use scp_api_core::view::node_reference;
use scp_model::{
    Text,
    vm::{
        control::{VmAction, VmEvent},
        migration::{Migration, MigrationPhase, MigrationStep},
    },
};
use scp_state::State;
use serde_json::{Value, json};

use crate::{texts, v1};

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

pub(super) fn event_sentence(subject: &Text, event: &VmEvent) -> Text {
    match event {
        VmEvent::Paused => texts::event_to_be_paused(subject),
        VmEvent::Unpaused => texts::event_to_be_resumed(subject),
        VmEvent::Locked => texts::event_locked(subject),
        VmEvent::Unlocked => texts::event_unlocked(subject),
        VmEvent::Rebuilt { image } => texts::event_rebuilt_from_image(subject, image),
        VmEvent::ResizeConfirmed => texts::event_keeps_new_size(subject),
        VmEvent::ResizeReverted => texts::event_returns_to_previous_size(subject),
        VmEvent::HardwareChanged => texts::event_has_other_hardware_or_another(subject),
        VmEvent::MigrationStarted { to } => texts::event_being_migrated_to(subject, to),
        VmEvent::Migrated { from: Some(from), to } => texts::event_has_moved_live_from_to(subject, from, to),
        VmEvent::Migrated { from: None, to } => texts::event_has_moved_live_to(subject, to),
        VmEvent::MigrationFailed { why } => texts::event_has_not_moved_live(subject, why),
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
