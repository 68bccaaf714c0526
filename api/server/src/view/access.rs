//! Warnings about expiring tokens, servers that wait to join, and about networks that overlap the servers' or an external one; and the events
//! of the two-person rule.

use scp_api_core::view::Names;
use scp_model::{
    Kind, Text, compliance::approval::ApprovalEvent, message::english_or, network::spec::Subnet,
};
use scp_state::State;

use super::{
    namesakes::Naming,
    warnings::{WARNINGS_EACH, Warnings},
};
use crate::{texts, v1};

/// Warns of long-lived tokens that are about to expire, because people forget them. Short-lived tokens are
/// rotated by programs, and need no warning.
fn warn_of_expiring_tokens(state: &State, names: Names, out: &mut Warnings) {
    const DAY_MS: u64 = 24 * 3600 * 1000;
    const NOTICE_MS: u64 = 14 * DAY_MS;
    const LIFETIME_MS_MIN: u64 = 60 * DAY_MS;

    let expiring = state.tenancy.api_tokens.values().filter_map(|token| {
        let end = token.expires_at.filter(|end| (1..NOTICE_MS).contains(&end.since_ms(state.time)))?;
        let is_in_use = state.time.since_ms(token.used_at?) < NOTICE_MS;
        let is_long_lived = end.since_ms(token.created_at) >= LIFETIME_MS_MIN;
        (is_in_use && is_long_lived).then_some((token, end))
    });

    for (token, end) in expiring.take(WARNINGS_EACH) {
        let name = names.of(&token.name, token.id);
        let end = v1::Time(end);
        let remedy =
            texts::owner_gives_program_new_token().colon(&format!("scpctl token revoke {}", token.id));
        out.add("token_expiring", texts::api_token_in_use_expires(&name, &end), remedy).about(token.id);
    }
}

pub(super) fn warn(state: &State, names: Naming<'_>, out: &mut Warnings) {
    warn_of_expiring_tokens(state, names.shown, out);
    warn_of_applicants(state, out);
    warn_of_overlapping_subnets(state, names, out);
}

fn warn_of_applicants(state: &State, out: &mut Warnings) {
    for (token, server) in state.applicants().take(WARNINGS_EACH) {
        let message = texts::server_waits_for_administrator_approval(&server.name);
        let approve =
            texts::if_root_may_be_administrator().colon(&format!("scpctl node approve {}", server.node));
        let revoke = texts::otherwise().colon(&format!("scpctl token revoke {}", token.id));
        let remedy = approve.then(&revoke);
        out.add("join_waiting", message, remedy).about(token.id);
    }
}

fn warn_of_overlapping_subnets(state: &State, names: Naming<'_>, out: &mut Warnings) {
    let subnets = state.each::<Subnet>();
    let overlapping =
        subnets.filter_map(|(resource, subnet)| Some((resource, subnet, state.subnet_conflict(subnet)?)));
    for (resource, subnet, conflict) in overlapping.take(WARNINGS_EACH) {
        let name = names.of(&resource.name, resource.id);
        let message = texts::subnet_overlaps_floating_ips_behind(&name, &subnet.range, &conflict);

        let remedy =
            texts::move_vms_to_network_with().colon(&format!("scpctl subnet delete {}", resource.id));
        let added = out.add("range_overlap", message, remedy).about(resource.id);
        if resource.project.is_some_and(|project| state.count_of(project, Kind::FloatingIp) > 0) {
            added.failure(format!("subnet {name} cuts off floating IPs"));
        }
    }
}

/// Returns the `status` notice that tells an upgraded city about join approval. It is shown until an
/// administrator turns that setting on or off.
pub(super) fn join_approval_note(state: &State) -> Option<Text> {
    let is_undecided = state.city.as_ref().is_some_and(|city| city.requires_join_approval.is_none());
    let note = texts::operator_can_add_server_root().colon(&"scpctl node approval on");
    is_undecided.then_some(note)
}

pub(super) fn approval_word(event: &ApprovalEvent) -> &'static str {
    match event {
        ApprovalEvent::RuleSet { .. } => "two_person_rule_set",
        ApprovalEvent::Requested { .. } => "approval_requested",
        ApprovalEvent::Agreed { .. } => "approval_given",
        ApprovalEvent::Closed { .. } => "approval_closed",
        ApprovalEvent::Used { .. } => "approval_used",
        ApprovalEvent::EmergencyAccess { .. } => "emergency_access",
    }
}

pub(super) fn approval_sentence(subject: &Text, event: &ApprovalEvent) -> Text {
    match event {
        ApprovalEvent::RuleSet { approvers: 0 } => texts::event_no_longer_has_two_person(subject),
        ApprovalEvent::RuleSet { approvers } => texts::event_has_two_person_rule_with(subject, approvers),
        ApprovalEvent::Requested { number, what, messages } => {
            texts::event_has_new_request(subject, number, &english_or(messages, what))
        }
        ApprovalEvent::Agreed { number, is_approved: true } => {
            texts::event_has_approved_request(subject, number)
        }
        ApprovalEvent::Agreed { number, is_approved: false } => {
            texts::event_has_one_two_approvals_for(subject, number)
        }
        ApprovalEvent::Closed { number } => texts::event_has_closed_request(subject, number),
        ApprovalEvent::Used { number } => texts::event_has_used_approval(subject, number),
        ApprovalEvent::EmergencyAccess { who, reason, until, .. } => {
            texts::event_open_to_in_emergency_until(subject, who, &v1::Time(*until), reason)
        }
    }
}
