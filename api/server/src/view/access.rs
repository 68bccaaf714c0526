//! Warnings about expiring tokens, servers that wait to join, and about networks that overlap the servers' or an external one; and the events
//! of the two-person rule.

use scp_model::{Kind, compliance::approval::ApprovalEvent, message::english_or, network::spec::Subnet};
use scp_state::State;

use super::{
    Names,
    warnings::{WARNINGS_EACH, Warnings},
};

/// Warns of long-lived tokens that are about to expire, because people forget them. Short-lived tokens are
/// rotated by programs, and need no warning.
fn warn_of_expiring_tokens(state: &State, names: Names, out: &mut Warnings) {
    const DAY_MS: u64 = 24 * 3600 * 1000;
    const NOTICE_MS: u64 = 14 * DAY_MS;
    const LIFETIME_MS_MIN: u64 = 60 * DAY_MS;

    let expiring = state.tenancy.api_tokens.values().filter_map(|token| {
        let end = token.expires_at.filter(|end| (1..NOTICE_MS).contains(&end.since_ms(state.time)))?;
        let is_in_use = state.time.since_ms(token.used_at?) < NOTICE_MS;
        (is_in_use && end.since_ms(token.created_at) >= LIFETIME_MS_MIN).then_some((token, end))
    });

    for (token, end) in expiring.take(WARNINGS_EACH) {
        let name = names.of(&token.name, token.id);
        let end = crate::v1::Time(end);
        let remedy =
            format!("Its owner gives the program a new token, then: scpctl token revoke {}", token.id);
        out.add("token_expiring", format!("API token {name} is in use, and expires at {end}"), remedy)
            .about(token.id);
    }
}

pub(super) fn warn(state: &State, names: Names, out: &mut Warnings) {
    warn_of_expiring_tokens(state, names, out);
    for (token, server) in state.applicants().take(WARNINGS_EACH) {
        let message = format!("server {} waits for an administrator's approval to join", server.name);
        let remedy = format!(
            "If its root may be an administrator: scpctl node approve {}. Otherwise: scpctl token revoke {}",
            server.node, token.id
        );
        out.add("join_waiting", message, remedy).about(token.id);
    }

    let subnets = state.each::<Subnet>();
    let overlapping =
        subnets.filter_map(|(resource, subnet)| Some((resource, subnet, state.subnet_conflict(subnet)?)));
    for (resource, subnet, conflict) in overlapping.take(WARNINGS_EACH) {
        let name = names.of(&resource.name, resource.id);
        let message = format!(
            "subnet {name} ({}) overlaps {conflict}: floating IPs behind its router do not answer clients from there",
            subnet.range
        );

        let remedy = format!(
            "Move its VMs to a network with another range, then: scpctl subnet delete {}",
            resource.id
        );
        let added = out.add("range_overlap", message, remedy).about(resource.id);
        if resource.project.is_some_and(|project| state.count_of(project, Kind::FloatingIp) > 0) {
            added.failure(format!("subnet {name} cuts off floating IPs"));
        }
    }
}

/// Returns the `status` notice that tells an upgraded city about join approval. It is shown until an
/// administrator turns that setting on or off.
pub(super) fn join_approval_note(state: &State) -> Option<&'static str> {
    let is_undecided = state.city.as_ref().is_some_and(|city| city.requires_join_approval.is_none());
    let note = "an operator can add a server, and root on a server is an administrator; recommended: scpctl node approval on";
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

pub(super) fn approval_clause(event: &ApprovalEvent) -> String {
    match event {
        ApprovalEvent::RuleSet { approvers: 0 } => "no longer has a two-person rule of its own".into(),
        ApprovalEvent::RuleSet { approvers } => format!("has a two-person rule with {approvers} approvers"),
        ApprovalEvent::Requested { number, what, messages } => {
            format!("has the new request {number}: {}", english_or(messages, what))
        }
        ApprovalEvent::Agreed { number, is_approved: true } => format!("has approved request {number}"),
        ApprovalEvent::Agreed { number, is_approved: false } => {
            format!("has one of two approvals for request {number}")
        }
        ApprovalEvent::Closed { number } => format!("has closed request {number}"),
        ApprovalEvent::Used { number } => format!("has used approval {number}"),
        ApprovalEvent::EmergencyAccess { who, reason, until, .. } => {
            format!("is open to {who} in an emergency until {}: {reason}", crate::v1::Time(*until))
        }
    }
}
