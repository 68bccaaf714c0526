//! Events and warnings of the trash.

use scp_model::{
    EventKind, Timestamp,
    resource::trash::{PurgeReason, TrashEvent},
};
use scp_state::State;
use serde_json::{Value, json};

use super::warnings::Warnings;
use crate::{health::duration_ms, v1};

/// How long `status` reports an early purge: a day, so that the next shift sees it too.
const EARLY_PURGE_SHOWN_MS: u64 = 24 * 3_600_000;

/// Warns of entries that were purged before they expired.
pub(super) fn warn(state: &State, now: Timestamp, out: &mut Warnings) {
    let recent =
        state.events.iter().rev().take_while(|event| now.since_ms(event.time) < EARLY_PURGE_SHOWN_MS);
    let mut purges = recent.filter(|event| {
        matches!(event.kind, EventKind::Trash(TrashEvent::Purged { reason: PurgeReason::SpaceNeeded, .. }))
    });
    if let Some(last) = purges.next() {
        let message = "entries of the trash were purged early, to keep live data safe".to_owned();
        out.add(
            "trash_purged_early",
            message,
            "See which, and add disk space: scpctl events; scpctl storage list",
        )
        .since(Some(last.time));
    }
}

pub(super) fn word(event: &TrashEvent) -> &'static str {
    match event {
        TrashEvent::Entered { .. } => "trashed",
        TrashEvent::Restored => "restored",
        TrashEvent::Purged { .. } => "purged",
        TrashEvent::RetentionSet { .. } => "trash_retention_set",
        TrashEvent::ProtectionSet { .. } => "protection_set",
    }
}

/// The reason as a machine-readable code and as human-readable text.
fn words(reason: PurgeReason) -> (&'static str, &'static str) {
    match reason {
        PurgeReason::Requested => ("requested", "on request"),
        PurgeReason::Expired => ("expired", "because its retention ended"),
        PurgeReason::SpaceNeeded => ("space_needed", "early, because its disk space is needed"),
        PurgeReason::TooMany => ("too_many", "early, because the project's trash is full"),
        PurgeReason::ProjectDeleted => ("project_deleted", "because its project was deleted"),
        PurgeReason::StorageRemoved => ("storage_removed", "because its only server or disk was removed"),
    }
}

pub(super) fn clause(event: &TrashEvent) -> String {
    match event {
        TrashEvent::Entered { expires_at } => {
            format!("is in the trash until {}", v1::Time::from(*expires_at))
        }
        TrashEvent::Restored => "was restored from the trash".into(),
        TrashEvent::Purged { name, reason } => {
            format!("was purged from the trash {}; its name was {name}", words(*reason).1)
        }
        TrashEvent::RetentionSet { retention_s: 0 } => "has no trash: deletions are final".into(),
        TrashEvent::RetentionSet { retention_s } => {
            format!("keeps what is deleted for {}", duration_ms(retention_s.saturating_mul(1000)))
        }
        TrashEvent::ProtectionSet { is_protected: true } => "is protected against deletion".into(),
        TrashEvent::ProtectionSet { is_protected: false } => "is not protected any more".into(),
    }
}

pub(super) fn details(event: &TrashEvent) -> Value {
    match event {
        TrashEvent::Entered { expires_at } => json!({ "expires_at": v1::Time::from(*expires_at) }),
        TrashEvent::Restored => Value::Null,
        TrashEvent::Purged { name, reason } => json!({ "name": name, "reason": words(*reason).0 }),
        TrashEvent::RetentionSet { retention_s } => json!({ "retention_s": retention_s }),
        TrashEvent::ProtectionSet { is_protected } => json!({ "protected": is_protected }),
    }
}
