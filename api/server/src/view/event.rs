//! API view of an event: a keyword, a sentence and details.

use scp_model::{
    Actor, Event, EventKind, NodeId, Subject,
    compliance::approval::ApprovalEvent,
    message::english_or,
    node::{Evidence, disk::DiskChange},
    unit::sandbox::Power,
    vm::VmPhase,
};
use scp_state::State;
use serde_json::{Map, Value, json};

use super::{app_notices, node_reference, trash, vm_phase};
use crate::v1;

pub(crate) fn event(state: &State, event: &Event) -> v1::Event {
    let what = subject_text(state, &event.subject);
    let details = match details(state, &event.kind) {
        Value::Object(details) => details,
        _ => Map::new(),
    };

    let messages = match &event.kind {
        EventKind::Rerouted { changes: messages }
        | EventKind::Approval(ApprovalEvent::Requested { messages, .. }) => {
            messages.iter().map(Into::into).collect()
        }
        _ => Vec::new(),
    };

    v1::Event {
        sequence: event.sequence,
        index: event.index,
        time: event.time.into(),
        kind: word(&event.kind).to_owned(),
        subject: v1::Subject { kind: event.subject.kind().to_owned(), id: event.subject.id() },
        actor: actor(event.actor),
        project: event.project.map(|project| project.to_string()),
        message: format!("{what} {}", clause(state, &event.kind)),
        details,
        messages,
    }
}

fn actor(actor: Actor) -> v1::Actor {
    let (kind, id) = match actor {
        Actor::User(id, _) | Actor::Program { user: id, .. } => ("user", id.to_string()),
        Actor::Node(id) => ("node", id.to_string()),
        Actor::Leader(id) => ("leader", id.to_string()),
        Actor::Local(id) => ("local", id.to_string()),
    };
    v1::Actor { kind: kind.to_owned(), id }
}

/// Describes the subject, by its current name if it still exists.
fn subject_text(state: &State, subject: &Subject) -> String {
    let name = state.name_of(*subject).map_or_else(|| subject.id(), ToString::to_string);
    format!("{} {}", subject.kind().replace('_', " "), name)
}

/// The name of the event kind.
fn word(kind: &EventKind) -> &'static str {
    match kind {
        EventKind::CityInitialised { .. } => "city_initialised",
        EventKind::SettingsChanged => "settings_changed",
        EventKind::NodeAdmitted { .. } => "node_admitted",
        EventKind::NodeChanged => "node_changed",
        EventKind::NodeSchedulableSet { .. } => "node_schedulable_set",
        EventKind::NodeDrainStarted => "node_drain_started",
        EventKind::NodeDown { .. } => "node_down",
        EventKind::NodeUp => "node_up",
        EventKind::NodeRemoved { .. } => "node_removed",
        EventKind::JoinTokenCreated => "join_token_created",
        EventKind::JoinTokenUsed { .. } => "join_token_used",
        EventKind::JoinRequested { .. } => "join_requested",
        EventKind::JoinApproved { .. } => "join_approved",
        EventKind::JoinTokenRevoked => "join_token_revoked",
        EventKind::ApiTokenCreated { .. } => "api_token_created",
        EventKind::ApiTokenRevoked => "api_token_revoked",
        EventKind::DepartmentCreated { .. } => "department_created",
        EventKind::DepartmentDeleted => "department_deleted",
        EventKind::ProjectCreated { .. } => "project_created",
        EventKind::ProjectQuotaSet => "project_quota_set",
        EventKind::ProjectErasureStarted => "project_erasure_started",
        EventKind::ProjectDeleted => "project_deleted",
        EventKind::UserCreated { .. } => "user_created",
        EventKind::UserChanged => "user_changed",
        EventKind::Rerouted { .. } => "app_sources_changed",
        EventKind::AuthorityReplaced => "authority_replaced",
        EventKind::RecoveryCodeUsed => "recovery_code_used",
        EventKind::UserDeleted => "user_deleted",
        EventKind::KeypairCreated { .. } => "keypair_created",
        EventKind::KeypairDeleted => "keypair_deleted",
        EventKind::FlavorCreated { .. } => "flavor_created",
        EventKind::FlavorDeleted => "flavor_deleted",
        EventKind::ImageCreated { .. } => "image_created",
        EventKind::ImageAssigned { .. } => "image_assigned",
        EventKind::ImageReplicated { .. } => "image_replicated",
        EventKind::ImageReplicaFailed { .. } => "image_replica_failed",
        EventKind::ImageUnassigned { .. } => "image_unassigned",
        EventKind::ImageReplicaGone { .. } => "image_replica_gone",
        EventKind::ImageChanged => "image_changed",
        EventKind::ImageDeleted => "image_deleted",
        EventKind::VmCreated { .. } => "vm_created",
        EventKind::VmBound { .. } => "vm_bound",
        EventKind::VmEvacuated { .. } => "vm_evacuated",
        EventKind::VmPowerSet { .. } => "vm_power_set",
        EventKind::VmRebootAsked => "vm_reboot_asked",
        EventKind::VmPhaseChanged { .. } => "vm_phase_changed",
        EventKind::VmDeletionStarted => "vm_deletion_started",
        EventKind::VmDeleted => "vm_deleted",
        EventKind::VmForcedOff { .. } | EventKind::GuestForcedOff { .. } => "vm_forced_off",
        EventKind::EvictionFulfilled { .. } => "eviction_fulfilled",
        EventKind::LevelRaised { .. } => "level_raised",
        EventKind::TimeCorrected { .. } => "time_corrected",
        EventKind::CityBegunAgain { .. } => "city_begun_again",
        EventKind::VmRenamed { .. } => "vm_renamed",
        EventKind::VmResized { .. } => "vm_resized",
        EventKind::VmSnapshotTaken { .. } => "vm_snapshot_taken",
        EventKind::VmReverted { .. } => "vm_reverted",
        EventKind::Labelled => "labelled",
        EventKind::Annotated => "annotated",
        EventKind::Trash(event) => trash::word(event),
        EventKind::Approval(event) => super::access::approval_word(event),
        EventKind::Vm(event) => super::vm_control::event_word(event),
        EventKind::App(event) => app_notices::word(event),
        EventKind::RouterAddressMoved { .. } => "router_address_moved",
        EventKind::ResourceCreated { .. } => "created",
        EventKind::ResourceChanged => "changed",
        EventKind::ResourceDeleted { .. } => "deleted",
        EventKind::NetworkRepaired { .. } => "network_repaired",
        EventKind::VolumeOpened { .. } => "volume_opened",
        EventKind::ReplicaAssigned { .. } => "replica_assigned",
        EventKind::ReplicaInSync { .. } => "replica_in_sync",
        EventKind::ReplicaStale { .. } => "replica_stale",
        EventKind::ReplicaAccepted { .. } => "replica_accepted",
        EventKind::ReplicaUnassigned { .. } => "replica_unassigned",
        EventKind::PrimaryHalted { .. } => "primary_halted",
        EventKind::PrimaryChosen { .. } => "primary_chosen",
        EventKind::MemberAssigned { .. } => "member_assigned",
        EventKind::MemberConfirmed { .. } => "member_confirmed",
        EventKind::MemberUnconfirmed { .. } => "member_unconfirmed",
        EventKind::MemberUnassigned { .. } => "member_unassigned",
        EventKind::DataRulesSet { .. } => "data_rules_set",
        EventKind::DataClassSet { .. } => "data_class_set",
        EventKind::LegalBasisSet { .. } => "legal_basis_set",
        EventKind::DiskChanged { to, .. } => disk_word(to),
    }
}

fn disk_word(to: &DiskChange) -> &'static str {
    match to {
        DiskChange::Added => "disk_added",
        DiskChange::Leaving => "disk_leaves",
        DiskChange::Removed => "disk_removed",
        DiskChange::Failed { .. } => "disk_failed",
        DiskChange::Back => "disk_back",
    }
}

/// Describes what happened, as the clause that follows the subject.
fn clause(state: &State, kind: &EventKind) -> String {
    let node = |id: &NodeId| node_reference(state, *id).name;
    match kind {
        EventKind::CityInitialised { .. } => "was founded".into(),
        EventKind::SettingsChanged => "has new settings".into(),
        EventKind::NodeAdmitted { .. } => "joined".into(),
        EventKind::NodeChanged => "has a new profile".into(),
        EventKind::NodeSchedulableSet { schedulable } => cordon_clause(*schedulable).into(),
        EventKind::NodeDrainStarted => "is draining: its VMs move away".into(),
        EventKind::NodeDown { evidence } => down_clause(evidence),
        EventKind::NodeUp => "is up again".into(),
        EventKind::NodeRemoved { name } => format!("left the city; its name was {name}"),
        EventKind::JoinTokenUsed { node: id } => format!("was used by node {}", node(id)),
        EventKind::JoinRequested { name } => format!("was presented by server {name}, which needs approval"),
        EventKind::JoinApproved { name } => format!("was approved for server {name}"),
        EventKind::JoinTokenRevoked | EventKind::ApiTokenRevoked => "was revoked".into(),
        EventKind::ProjectQuotaSet => "has a new quota".into(),
        EventKind::UserChanged | EventKind::ResourceChanged | EventKind::ImageChanged => "was changed".into(),
        EventKind::JoinTokenCreated
        | EventKind::ApiTokenCreated { .. }
        | EventKind::DepartmentCreated { .. }
        | EventKind::ProjectCreated { .. }
        | EventKind::UserCreated { .. }
        | EventKind::KeypairCreated { .. }
        | EventKind::FlavorCreated { .. }
        | EventKind::ImageCreated { .. }
        | EventKind::VmCreated { .. }
        | EventKind::ResourceCreated { .. } => "was created".into(),
        EventKind::DepartmentDeleted
        | EventKind::ProjectDeleted
        | EventKind::UserDeleted
        | EventKind::KeypairDeleted
        | EventKind::FlavorDeleted
        | EventKind::ImageDeleted
        | EventKind::VmDeleted => "was deleted".into(),
        EventKind::ResourceDeleted { name } => format!("was deleted; its name was {name}"),
        EventKind::ImageAssigned { node: id } => format!("is being copied to node {}", node(id)),
        EventKind::ImageReplicated { node: id } => format!("was replicated to node {}", node(id)),
        EventKind::ImageReplicaFailed { node: id, message } => {
            format!("could not be copied to node {}: {message}", node(id))
        }
        EventKind::ImageUnassigned { node: id } => format!("is being removed from node {}", node(id)),
        EventKind::ImageReplicaGone { node: id } => format!("was removed from node {}", node(id)),
        EventKind::VmBound { node: id, .. } => format!("was placed on node {}", node(id)),
        EventKind::VmEvacuated { node: id, .. } => format!("was evacuated from node {}", node(id)),
        EventKind::VmPowerSet { power } => format!("is to be {}", power_word(*power)),
        EventKind::VmRebootAsked => "is to be rebooted".into(),
        EventKind::VmRenamed { name } => format!("was renamed to {name}"),
        EventKind::VmResized { flavor } => format!("was resized to {flavor}, effective at its next start"),
        EventKind::Labelled => "has new labels".into(),
        EventKind::Annotated => "has new annotations".into(),
        EventKind::VmSnapshotTaken { name } => format!("has the new snapshot {name}"),
        EventKind::VmReverted { name } => format!("was reverted to snapshot {name}"),
        EventKind::ReplicaAccepted { node: id } => format!("accepts its damaged replica on {}", node(id)),
        EventKind::VmPhaseChanged { to, message, .. } => phase_clause(*to, message.as_deref()),
        EventKind::VmDeletionStarted => "is being deleted".into(),
        EventKind::Trash(event) => trash::clause(event),
        EventKind::Approval(event) => super::access::approval_clause(event),
        EventKind::ProjectErasureStarted => "is being erased".into(),
        EventKind::Rerouted { changes } => {
            format!("is affected by a new setting of the city: {}", english_or(changes, ""))
        }
        EventKind::AuthorityReplaced => "has a new CA".into(),
        EventKind::RecoveryCodeUsed => "logged in with a recovery code".into(),
        EventKind::Vm(event) => super::vm_control::event_clause(event),
        EventKind::App(event) => app_notices::clause(state, event),
        EventKind::RouterAddressMoved { node } => {
            format!("has its router's address on node {}", node_reference(state, *node).name)
        }
        EventKind::VmForcedOff { .. } => "did not shut down, and was switched off by force".into(),
        EventKind::GuestForcedOff { vm } => format!("switched VM {vm} off by force"),
        EventKind::EvictionFulfilled { node: id } => format!("was removed from node {}", node(id)),
        EventKind::NetworkRepaired { what } => format!("had its networks repaired: {what}"),
        EventKind::VolumeOpened { node: id, .. } => format!("was opened for writing on node {}", node(id)),
        EventKind::ReplicaAssigned { node: id } => format!("was assigned a replica on node {}", node(id)),
        EventKind::ReplicaInSync { node: id } => format!("has an in-sync replica on node {}", node(id)),
        EventKind::ReplicaStale { node: id } => format!("has a stale replica on node {}", node(id)),
        EventKind::ReplicaUnassigned { node: id } => format!("no longer has a replica on node {}", node(id)),
        EventKind::MemberAssigned { node: id } => format!("was assigned a member on node {}", node(id)),
        EventKind::MemberConfirmed { node: id } => format!("has an in-sync replica on node {}", node(id)),
        EventKind::MemberUnconfirmed { node: id } => {
            format!("has a stale replica on node {}, and commits do not wait for it", node(id))
        }
        EventKind::MemberUnassigned { node: id } => format!("no longer has a member on node {}", node(id)),
        EventKind::PrimaryHalted { node: id, is_planned: true } => {
            format!("started a switchover from its primary on node {}", node(id))
        }
        EventKind::PrimaryHalted { node: id, is_planned: false } => {
            format!("lost its primary on node {}: failover started", node(id))
        }
        EventKind::PrimaryChosen { node: id } => format!("has its primary on node {}", node(id)),
        EventKind::DiskChanged { disk, to } => disk_clause(disk, to),
        EventKind::LevelRaised { level } => format!("is at {level}: all servers are upgraded"),
        EventKind::TimeCorrected { .. } => {
            "had its time set back, which was ahead of its servers' clocks".into()
        }
        EventKind::DataRulesSet { is_in_force: true } => {
            "has new rules for its data, which are in force".into()
        }
        EventKind::DataRulesSet { is_in_force: false } => {
            "gets new rules for its data, which is moved first".into()
        }
        EventKind::DataClassSet { class: Some(class) } => format!("holds {class} data"),
        EventKind::DataClassSet { class: None } => "inherits its project's data class".into(),
        EventKind::LegalBasisSet { country } => format!("has another legal basis for data in {country}"),
        EventKind::CityBegunAgain { backup_of } => {
            format!("was restored from a backup of {}", v1::Time::from(*backup_of))
        }
    }
}

fn cordon_clause(schedulable: bool) -> &'static str {
    if schedulable { "takes new VMs" } else { "is cordoned: it takes no new VMs" }
}

fn disk_clause(disk: &str, to: &DiskChange) -> String {
    match to {
        DiskChange::Added => format!("added disk {disk} for volumes"),
        DiskChange::Leaving => format!("is draining disk {disk}"),
        DiskChange::Removed => format!("no longer uses disk {disk}"),
        DiskChange::Failed { why } => format!("cannot use disk {disk}: {why}"),
        DiskChange::Back => format!("can use disk {disk} again"),
    }
}

fn down_clause(evidence: &Evidence) -> String {
    let silent = evidence.observers.iter().filter(|(_, silence)| silence.is_some()).count();
    format!(
        "was declared down: silent for {} ms at the leader, and at {silent} of {} observers",
        evidence.leader_silence_ms,
        evidence.observers.len()
    )
}

fn phase_clause(phase: VmPhase, message: Option<&str>) -> String {
    let word = json!(vm_phase(phase));
    let why = message.map(|message| format!(": {message}")).unwrap_or_default();
    format!("is {}{why}", word.as_str().unwrap_or_default())
}

fn power_word(power: Power) -> &'static str {
    match power {
        Power::Running => "running",
        Power::Stopped => "stopped",
    }
}

fn grant_details(state: &State, node: NodeId, epoch: scp_model::Epoch) -> Value {
    json!({ "node": node_reference(state, node), "epoch": epoch.0 })
}

fn down_details(evidence: &Evidence) -> Value {
    let observers = evidence.observers.iter();
    let observers: Vec<Value> =
        observers.map(|(id, silence)| json!({ "node": id.to_string(), "silence_ms": silence })).collect();
    json!({ "leader_silence_ms": evidence.leader_silence_ms, "observers": observers })
}

fn phase_details(from: VmPhase, to: VmPhase, message: Option<&str>) -> Value {
    json!({ "from": vm_phase(from), "to": vm_phase(to), "message": message })
}

/// An event's additional details, by name.
fn details(state: &State, kind: &EventKind) -> Value {
    match kind {
        EventKind::CityInitialised { name }
        | EventKind::NodeAdmitted { name }
        | EventKind::JoinRequested { name }
        | EventKind::JoinApproved { name }
        | EventKind::NodeRemoved { name }
        | EventKind::DepartmentCreated { name }
        | EventKind::ProjectCreated { name }
        | EventKind::UserCreated { name }
        | EventKind::KeypairCreated { name }
        | EventKind::FlavorCreated { name }
        | EventKind::ImageCreated { name }
        | EventKind::VmCreated { name }
        | EventKind::VmRenamed { name }
        | EventKind::VmSnapshotTaken { name }
        | EventKind::VmReverted { name }
        | EventKind::ResourceCreated { name }
        | EventKind::ApiTokenCreated { name }
        | EventKind::ResourceDeleted { name } => json!({ "name": name }),
        EventKind::JoinTokenUsed { node: id }
        | EventKind::ImageAssigned { node: id }
        | EventKind::ImageReplicated { node: id }
        | EventKind::ImageUnassigned { node: id }
        | EventKind::ImageReplicaGone { node: id }
        | EventKind::ReplicaAssigned { node: id }
        | EventKind::ReplicaInSync { node: id }
        | EventKind::ReplicaStale { node: id }
        | EventKind::ReplicaAccepted { node: id }
        | EventKind::ReplicaUnassigned { node: id }
        | EventKind::MemberAssigned { node: id }
        | EventKind::MemberConfirmed { node: id }
        | EventKind::MemberUnconfirmed { node: id }
        | EventKind::MemberUnassigned { node: id }
        | EventKind::PrimaryChosen { node: id }
        | EventKind::VmForcedOff { node: id }
        | EventKind::EvictionFulfilled { node: id } => json!({ "node": node_reference(state, *id) }),
        EventKind::Trash(event) => trash::details(event),
        EventKind::Vm(event) => super::vm_control::event_details(event),
        EventKind::App(event) => app_notices::details(event),
        EventKind::RouterAddressMoved { node } => json!({ "node": node.to_string() }),
        EventKind::GuestForcedOff { vm } => json!({ "vm": vm.to_string() }),
        EventKind::NodeSchedulableSet { schedulable } => json!({ "schedulable": schedulable }),
        EventKind::NodeDown { evidence } => down_details(evidence),
        EventKind::VmBound { node: id, epoch }
        | EventKind::VmEvacuated { node: id, epoch }
        | EventKind::VolumeOpened { node: id, epoch } => grant_details(state, *id, *epoch),
        EventKind::ImageReplicaFailed { node, message } => {
            json!({ "node": node_reference(state, *node), "message": message })
        }
        EventKind::PrimaryHalted { node, is_planned } => {
            json!({ "node": node_reference(state, *node), "planned": is_planned })
        }
        EventKind::VmPowerSet { power } => json!({ "power": power_word(*power) }),
        EventKind::VmResized { flavor } => json!({ "flavor": flavor }),
        EventKind::NetworkRepaired { what } => json!({ "what": what }),
        EventKind::DiskChanged { disk, .. } => json!({ "disk": disk }),
        EventKind::LevelRaised { level } => json!({ "level": level.0 }),
        EventKind::CityBegunAgain { backup_of } => json!({ "backup_of": v1::Time::from(*backup_of) }),
        EventKind::TimeCorrected { from } => json!({ "from": v1::Time::from(*from) }),
        EventKind::DataRulesSet { is_in_force } => json!({ "in_force": is_in_force }),
        EventKind::DataClassSet { class } => json!({ "class": class }),
        EventKind::LegalBasisSet { country } => json!({ "country": country }),
        EventKind::VmPhaseChanged { from, to, message } => phase_details(*from, *to, message.as_deref()),
        _ => Value::Null,
    }
}
