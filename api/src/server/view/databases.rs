//! What needs a look at databases: those that take no writes, or would not after one more loss.

use scp_model::{
    NodeId,
    database::{Database, MemberPhase},
    resource::Resource,
};
use scp_state::State;

use super::Names;
use super::warnings::{WARNINGS_EACH, Warnings, plural};

/// A failover takes seconds, and a new member is copied within that time unless it is large.
const WHOLE_WITHIN_MS: u64 = 60_000;

pub(super) fn warn(state: &State, names: Names, out: &mut Warnings) {
    let (mut silent, mut few) = (Vec::new(), Vec::new());
    for (resource, database) in state.each::<Database>() {
        let Some(status) = state.storage.databases.get(&resource.id) else { continue };
        if status.is_lost() {
            let message = format!("database {} was lost with the servers that had it", resource.name);
            let remedy =
                format!("Make it anew from a dump that you have; first: scpctl db delete {}", resource.name);
            out.add("database_lost", message, remedy);
            continue;
        }
        let primary = status.primary.and_then(|primary| Some((primary, status.members.get(&primary)?)));
        let is_up = |node: &NodeId| state.nodes.get(node).is_some_and(|node| node.is_up());
        let serves =
            primary.is_some_and(|(node, member)| member.phase == MemberPhase::Serving && is_up(&node));
        let others = status.confirmed().filter(is_up).count();
        let is_safe = others > 0 || database.may_be_alone();
        let changes = status.members.values().map(|member| member.since).chain([resource.created_at]);
        let is_late = changes.max().is_some_and(|at| state.time.since_ms(at) >= WHOLE_WITHIN_MS);
        if !(serves && is_safe) {
            silent.push(resource);
        } else if is_late && others + 1 < usize::from(database.members).min(state.nodes.len()) {
            few.push(names.of(&resource.name, resource.id));
        }
        if let Some(message) = primary.and_then(|(_, member)| member.message.as_ref()) {
            let name = names.of(&resource.name, resource.id);
            let remedy = format!("See its members: scpctl db show {name}");
            let message = format!("database {name}: {}", names.words(message));
            out.add("database_needs_help", message, remedy).about(resource.id);
        }
    }
    for Resource { id, name, .. } in silent.into_iter().take(WARNINGS_EACH) {
        let name = names.of(name, id);
        let message = format!("database {name} takes no writes at the moment");
        let remedy = format!("See what its members wait for: scpctl db show {name}");
        out.add("database_unavailable", message, remedy).about(id).critical();
    }
    if let Some(first) = few.first() {
        let message = format!("{} on fewer servers than wanted", plural(few.len() as u64, "database"));
        let remedy = format!("Wait: members are being made. If it stays, see why: scpctl db explain {first}");
        out.add("database_under_replicated", message, remedy);
    }
}
