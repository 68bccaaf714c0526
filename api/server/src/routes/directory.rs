//! The route that lists the entries that administrators have registered through Keystone.

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
};
use scp_model::{
    Subject,
    tenancy::directory::{Entry, EntryKind, Holder, Registered},
};
use scp_state::State;

use crate::v1;

pub(crate) async fn show_directory(call: Call) -> Answer {
    call.may(Action::UserRead, Scope::City)?;
    let entries = call.state.tenancy.directory.iter().map(|(key, stored)| v1::DirectoryEntry {
        kind: key.kind.word().to_owned(),
        id: key.id.clone(),
        summary: summary(&call.state, stored),
    });
    call.ok(&v1::Directory { entries: entries.collect() })
}

fn summary(state: &State, registered: &Registered) -> String {
    let name = |kind: EntryKind, id: &str| match state.entry(&kind.key(id)) {
        Some(Entry::Service(service)) => service.r#type.clone(),
        other => other.and_then(Entry::unique_name).unwrap_or(id).to_owned(),
    };

    let user = |id| state.display_name(Subject::User(id));
    let (text, is_enabled) = match &registered.entry {
        Entry::Domain(domain) => (domain.name.clone(), domain.enabled),
        Entry::Region(region) => (region.description.clone().unwrap_or_default(), true),
        Entry::Service(service) => (
            service.name.iter().fold(service.r#type.clone(), |kind, name| format!("{name} ({kind})")),
            service.enabled,
        ),
        Entry::Endpoint(endpoint) => (
            format!(
                "{} {} {}",
                name(EntryKind::Service, &endpoint.service_id),
                endpoint.interface,
                endpoint.url
            ),
            endpoint.enabled,
        ),
        Entry::Role(role) => (role.name.clone(), true),
        Entry::Group(group) => (group.name.clone(), true),
        Entry::Membership(membership) => (
            format!("{} in {}", user(membership.user_id), name(EntryKind::Group, &membership.group_id)),
            true,
        ),
        Entry::Assignment(assignment) => {
            let holder = match &assignment.holder {
                Holder::User(id) => format!("user {}", user(*id)),
                Holder::Group(id) => format!("group {}", name(EntryKind::Group, id)),
            };
            let project = state.display_name(Subject::Project(assignment.project_id));
            (format!("{holder} is {} in {project}", name(EntryKind::Role, &assignment.role_id)), true)
        }
        Entry::Policy(policy) => (policy.r#type.clone(), true),
        Entry::Credential(credential) => {
            (format!("{} of {}", credential.r#type, user(credential.user_id)), !registered.is_suspended)
        }
    };

    if is_enabled { text } else { format!("{text}, disabled") }
}
