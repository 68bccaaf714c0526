//! API view of an event: a keyword, a sentence and details.

use scp_api_core::view::node_reference;
use scp_model::{
    Actor, Event, EventKind, NodeId, Subject, Text,
    compliance::approval::ApprovalEvent,
    message::english_or,
    node::{Evidence, disk::DiskChange},
    resource::trash::TrashEvent,
    texts as terms,
    unit::sandbox::Power,
    vm::VmPhase,
};
use scp_state::State;
use serde_json::{Map, Value, json};

use super::{app_notices, trash, vm_phase};
use crate::{texts, v1};

pub(crate) fn event(state: &State, event: &Event) -> v1::Event {
    event.codes.report();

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
        kind: word(&event.kind).into(),
        subject: v1::Subject { kind: event.subject.kind().into(), id: event.subject.id() },
        actor: actor(event.actor),
        project: event.project.map(|project| project.to_string()),
        message: sentence(state, event).into(),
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

/// The kind and the name of a subject: `vm web`.
fn named(subject: Subject, name: &str) -> Text {
    match subject {
        Subject::City => terms::named_city(&name),
        Subject::Node(_) => terms::named_node(&name),
        Subject::JoinToken(_) => terms::named_join_token(&name),
        Subject::Department(_) => terms::named_department(&name),
        Subject::Project(_) => terms::named_project(&name),
        Subject::User(_) => terms::named_user(&name),
        Subject::Keypair(_) => terms::named_keypair(&name),
        Subject::Flavor(_) => terms::named_flavor(&name),
        Subject::Image(_) => terms::named_image(&name),
        Subject::Vm(_) => terms::named_vm(&name),
        Subject::Resource(key) => key.kind.named(&name),
        Subject::ApiToken(_) => terms::named_api_token(&name),
    }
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
        EventKind::LogRetentionSet => "log_retention_set",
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
        EventKind::Renamed { .. } => "renamed",
        EventKind::VmResized { .. } => "vm_resized",
        EventKind::VmSnapshotTaken { .. } => "vm_snapshot_taken",
        EventKind::VmReverted { .. } => "vm_reverted",
        EventKind::Labelled => "labelled",
        EventKind::Activated => "activated",
        EventKind::ShareGrown { .. } => "share_grown",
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

/// The subject's current name. One that no longer exists has the name that the event records, or its id.
fn subject_name(state: &State, event: &Event) -> String {
    match (state.name_of(event.subject), &event.kind) {
        (Some(name), _) => name.to_string(),
        (
            None,
            EventKind::NodeRemoved { name }
            | EventKind::ResourceDeleted { name }
            | EventKind::Trash(TrashEvent::Purged { name, .. }),
        ) => name.to_string(),
        (None, _) => event.subject.id(),
    }
}

/// Describes what happened.
fn sentence(state: &State, event: &Event) -> Text {
    let subject_name = subject_name(state, event);
    let subject = &named(event.subject, &subject_name);
    let node = |id: &NodeId| node_reference(state, *id).name;

    match &event.kind {
        EventKind::CityInitialised { .. } => texts::event_founded(subject),
        EventKind::SettingsChanged => texts::event_has_new_settings(subject),
        EventKind::NodeAdmitted { .. } => terms::event_joined(subject),
        EventKind::NodeChanged => texts::event_updated_details(subject),
        EventKind::NodeSchedulableSet { schedulable: true } => texts::event_takes_new_vms(subject),
        EventKind::NodeSchedulableSet { schedulable: false } => {
            texts::event_cordoned_takes_no_new_vms(subject)
        }
        EventKind::NodeDrainStarted => texts::event_draining_vms_move_away(subject),
        EventKind::NodeDown { evidence } => down_sentence(subject, evidence),
        EventKind::NodeUp => texts::event_up_again(subject),
        EventKind::NodeRemoved { .. } => texts::event_left_city(subject),
        EventKind::JoinTokenUsed { node: id } => texts::event_used_by_node(subject, &node(id)),
        EventKind::JoinRequested { name } => texts::event_presented_by_server_which_needs(subject, name),
        EventKind::JoinApproved { name } => texts::event_approved_for_server(subject, name),
        EventKind::JoinTokenRevoked | EventKind::ApiTokenRevoked => terms::event_revoked(subject),
        EventKind::ProjectQuotaSet => texts::event_has_new_quota(subject),
        EventKind::LogRetentionSet => texts::event_has_new_log_retention(subject),
        EventKind::UserChanged | EventKind::ResourceChanged | EventKind::ImageChanged => {
            terms::event_changed(subject)
        }
        EventKind::JoinTokenCreated
        | EventKind::ApiTokenCreated { .. }
        | EventKind::DepartmentCreated { .. }
        | EventKind::ProjectCreated { .. }
        | EventKind::UserCreated { .. }
        | EventKind::KeypairCreated { .. }
        | EventKind::FlavorCreated { .. }
        | EventKind::ImageCreated { .. }
        | EventKind::VmCreated { .. }
        | EventKind::ResourceCreated { .. } => texts::event_created(subject),
        EventKind::DepartmentDeleted
        | EventKind::ProjectDeleted
        | EventKind::UserDeleted
        | EventKind::KeypairDeleted
        | EventKind::FlavorDeleted
        | EventKind::ImageDeleted
        | EventKind::VmDeleted
        | EventKind::ResourceDeleted { .. } => texts::event_deleted(subject),
        EventKind::ImageAssigned { node: id } => texts::event_being_copied_to_node(subject, &node(id)),
        EventKind::ImageReplicated { node: id } => texts::event_replicated_to_node(subject, &node(id)),
        EventKind::ImageReplicaFailed { node: id, message } => {
            texts::event_could_not_be_copied_to(subject, &node(id), message)
        }
        EventKind::ImageUnassigned { node: id } => texts::event_being_removed_from_node(subject, &node(id)),
        EventKind::ImageReplicaGone { node: id } => texts::event_removed_from_node(subject, &node(id)),
        EventKind::VmBound { node: id, .. } => texts::event_placed_on_node(subject, &node(id)),
        EventKind::VmEvacuated { node: id, .. } => texts::event_evacuated_from_node(subject, &node(id)),
        EventKind::VmPowerSet { power: Power::Running } => texts::event_to_be_running(subject),
        EventKind::VmPowerSet { power: Power::Stopped } => texts::event_to_be_stopped(subject),
        EventKind::VmRebootAsked => texts::event_to_be_rebooted(subject),
        // This event lacks the former name.
        EventKind::VmRenamed { name } => {
            texts::event_renamed_to(&named(event.subject, &event.subject.id()), name)
        }
        EventKind::Renamed { name, former } => {
            texts::event_renamed_to(&named(event.subject, former.as_str()), name)
        }
        EventKind::VmResized { flavor } => texts::event_resized_to_effective_at_next(subject, flavor),
        EventKind::Labelled => texts::event_has_new_labels(subject),
        EventKind::Activated => texts::event_was_activated(subject),
        EventKind::ShareGrown { size_mib } => texts::event_share_grew(subject, size_mib),
        EventKind::Annotated => texts::event_has_new_annotations(subject),
        EventKind::VmSnapshotTaken { name } => texts::event_has_new_snapshot(subject, name),
        EventKind::VmReverted { name } => texts::event_reverted_to_snapshot(subject, name),
        EventKind::ReplicaAccepted { node: id } => {
            texts::event_accepts_damaged_replica_on(subject, &node(id))
        }
        EventKind::VmPhaseChanged { to, message, .. } => {
            phase_sentence(&subject_name, *to, message.as_deref())
        }
        EventKind::VmDeletionStarted => terms::event_being_deleted(subject),
        EventKind::Trash(event) => trash::sentence(subject, event),
        EventKind::Approval(event) => super::access::approval_sentence(subject, event),
        EventKind::ProjectErasureStarted => texts::event_being_erased(subject),
        EventKind::Rerouted { changes } => {
            texts::event_affected_by_new_setting_city(subject, &english_or(changes, ""))
        }
        EventKind::AuthorityReplaced => texts::event_has_new_ca(subject),
        EventKind::RecoveryCodeUsed => texts::event_logged_in_with_recovery_code(subject),
        EventKind::Vm(event) => super::vm_control::event_sentence(subject, event),
        EventKind::App(event) => app_notices::sentence(state, subject, event),
        EventKind::RouterAddressMoved { node } => {
            texts::event_has_router_address_on_node(subject, &node_reference(state, *node).name)
        }
        EventKind::VmForcedOff { .. } => scp_workflow::texts::event_did_not_shut_down_switched(subject),
        EventKind::GuestForcedOff { vm } => terms::event_switched_vm_off_by_force(subject, vm),
        EventKind::EvictionFulfilled { node: id } => texts::event_removed_from_node(subject, &node(id)),
        EventKind::NetworkRepaired { what } => texts::event_had_networks_repaired(subject, what),
        EventKind::VolumeOpened { node: id, .. } => {
            texts::event_opened_for_writing_on_node(subject, &node(id))
        }
        EventKind::ReplicaAssigned { node: id } => texts::event_assigned_replica_on_node(subject, &node(id)),
        EventKind::ReplicaInSync { node: id } => texts::event_has_in_sync_replica_on(subject, &node(id)),
        EventKind::ReplicaStale { node: id } => texts::event_has_stale_replica_on_node(subject, &node(id)),
        EventKind::ReplicaUnassigned { node: id } => {
            texts::event_no_longer_has_replica_on(subject, &node(id))
        }
        EventKind::MemberAssigned { node: id } => texts::event_assigned_member_on_node(subject, &node(id)),
        EventKind::MemberConfirmed { node: id } => texts::event_has_in_sync_replica_on(subject, &node(id)),
        EventKind::MemberUnconfirmed { node: id } => {
            texts::event_has_stale_replica_on_node_commits(subject, &node(id))
        }
        EventKind::MemberUnassigned { node: id } => texts::event_no_longer_has_member_on(subject, &node(id)),
        EventKind::PrimaryHalted { node: id, is_planned: true } => {
            texts::event_started_switchover_from_primary_on(subject, &node(id))
        }
        EventKind::PrimaryHalted { node: id, is_planned: false } => {
            texts::event_lost_primary_on_node_failover(subject, &node(id))
        }
        EventKind::PrimaryChosen { node: id } => texts::event_has_primary_on_node(subject, &node(id)),
        EventKind::DiskChanged { disk, to } => disk_sentence(subject, disk, to),
        EventKind::LevelRaised { level } => terms::event_at_all_servers_upgraded(subject, level),
        EventKind::TimeCorrected { .. } => texts::event_had_time_set_back_which(subject),
        EventKind::DataRulesSet { is_in_force: true } => texts::event_has_new_rules_for_data(subject),
        EventKind::DataRulesSet { is_in_force: false } => texts::event_gets_new_rules_for_data(subject),
        EventKind::DataClassSet { class: Some(class) } => terms::event_holds_data(subject, class),
        EventKind::DataClassSet { class: None } => texts::event_inherits_project_data_class(subject),
        EventKind::LegalBasisSet { country } => texts::event_has_another_legal_basis_for(subject, country),
        EventKind::CityBegunAgain { backup_of } => {
            texts::event_restored_from_backup(subject, &v1::Time::from(*backup_of))
        }
    }
}

fn disk_sentence(subject: &Text, disk: &str, to: &DiskChange) -> Text {
    match to {
        DiskChange::Added => terms::event_added_disk_for_volumes(subject, &disk),
        DiskChange::Leaving => texts::event_draining_disk(subject, &disk),
        DiskChange::Removed => texts::event_no_longer_uses_disk(subject, &disk),
        DiskChange::Failed { why } => texts::event_cannot_use_disk(subject, &disk, why),
        DiskChange::Back => texts::event_can_use_disk_again(subject, &disk),
    }
}

fn down_sentence(subject: &Text, evidence: &Evidence) -> Text {
    let silent = evidence.observers.iter().filter(|(_, silence)| silence.is_some()).count();
    texts::event_declared_down_silent_for_ms(
        subject,
        &evidence.leader_silence_ms,
        &silent,
        &evidence.observers.len(),
    )
}

fn phase_sentence(name: &str, phase: VmPhase, message: Option<&str>) -> Text {
    let word = json!(vm_phase(phase));
    let is_in_phase = terms::vm(&name, &word.as_str().unwrap_or_default());
    match message {
        Some(why) if phase == VmPhase::Crashed => terms::vm_is_crashed(&name, &why),
        Some(why) => is_in_phase.colon(&why),
        None => is_in_phase,
    }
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
        EventKind::Renamed { name, former } => json!({ "name": name, "former": former }),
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
