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
        Entry::Domain(it) => (it.name.clone(), it.enabled),
        Entry::Region(it) => (it.description.clone().unwrap_or_default(), true),
        Entry::Service(it) => {
            (it.name.iter().fold(it.r#type.clone(), |kind, name| format!("{name} ({kind})")), it.enabled)
        }
        Entry::Endpoint(it) => {
            (format!("{} {} {}", name(EntryKind::Service, &it.service_id), it.interface, it.url), it.enabled)
        }
        Entry::Role(it) => (it.name.clone(), true),
        Entry::Group(it) => (it.name.clone(), true),
        Entry::Membership(it) => {
            (format!("{} in {}", user(it.user_id), name(EntryKind::Group, &it.group_id)), true)
        }
        Entry::Assignment(it) => {
            let holder = match &it.holder {
                Holder::User(id) => format!("user {}", user(*id)),
                Holder::Group(id) => format!("group {}", name(EntryKind::Group, id)),
            };
            let project = state.display_name(Subject::Project(it.project_id));
            (format!("{holder} is {} in {project}", name(EntryKind::Role, &it.role_id)), true)
        }
        Entry::Policy(it) => (it.r#type.clone(), true),
        Entry::Credential(it) => (format!("{} of {}", it.r#type, user(it.user_id)), !registered.is_suspended),
    };

    if is_enabled { text } else { format!("{text}, disabled") }
}
