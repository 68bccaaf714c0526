//! The actions on VMs, as events and in the audit log.

use scp_model::vm_control::{VmAction, VmEvent};
use serde_json::{Value, json};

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
    }
}

pub(super) fn event_details(event: &VmEvent) -> Value {
    if let VmEvent::Rebuilt { image } = event { json!({ "image": image }) } else { json!({}) }
}

pub(super) fn verb(action: &VmAction) -> &'static str {
    match action {
        VmAction::Pause => "pause",
        VmAction::Unpause => "unpause",
        VmAction::HardReboot => "hard reboot",
        VmAction::Lock => "lock",
        VmAction::Unlock => "unlock",
        VmAction::Rebuild(..) => "rebuild",
        VmAction::SetUp(_) => "change",
        VmAction::Resize(_) => "resize",
        VmAction::ConfirmResize => "confirm resize of",
        VmAction::RevertResize => "revert resize of",
        VmAction::AddPort(_) => "add port to",
        VmAction::RemovePort(_) => "remove port of",
    }
}
