//! The members of groups, and assignments of the directory's roles to users and groups.
//!
//! These roles appear in tokens for use by external services. Only administrators assign them, since their effect is unknown.

use axum::{
    extract::Path,
    http::{Method, StatusCode},
};
use scp_api_core::authorize::{Action, Scope};
use scp_model::{
    ProjectId, Subject,
    tenancy::directory::{Assignment, Entry, EntryKey, EntryKind, GroupMember, Holder},
};
use scp_state::State;
use serde_json::{Value, json};

use super::{
    directory::{GROUPS, ROLES, store},
    domains, projects, reference,
    roles::Role,
    users,
};
use crate::{Fault, Id, Ids, Os, Query, Reply, Result, empty};

/// Checks, creates or removes a group membership or a role assignment, depending on the HTTP method.
async fn handle_relation(mut os: Os, method: &Method, key: EntryKey, entry: Entry) -> Reply {
    if method != Method::PUT && os.state.entry(&key).is_none() {
        return Err(Fault::new(404, format!("The {} does not exist.", key.kind.word())));
    }

    if !method.is_safe() {
        let entry = (method == Method::PUT).then_some(entry);
        store(&mut os, &key, |_| Ok(entry.clone())).await?;
    }

    empty(StatusCode::NO_CONTENT)
}

pub(super) async fn membership(os: Os, method: Method, Ids(group_id, user): Ids) -> Reply {
    os.may(Action::UserRead, Scope::City)?;
    GROUPS.find(&os, &group_id)?;
    let membership = GroupMember { group_id, user_id: users::by_id(&os, &user)?.id };
    handle_relation(os, &method, membership.key(), Entry::Membership(membership)).await
}

pub(super) async fn list_members(os: Os, Id(group): Id, query: Query) -> Reply {
    os.may(Action::UserRead, Scope::City)?;
    GROUPS.find(&os, &group)?;
    users::list_some(&os, query, |user| os.state.is_in_group(user, &group))
}

pub(super) async fn list_of_user(os: Os, Id(user): Id, query: Query) -> Reply {
    let user = users::find(&os, &user)?.id;
    GROUPS.list(&os, query, |group| os.state.is_in_group(user, group))
}

pub(super) async fn assign(os: Os, method: &Method, assignment: Assignment) -> Reply {
    os.may(Action::UserRead, Scope::City)?;
    ROLES.find(&os, &assignment.role_id)?;
    handle_relation(os, method, assignment.key(), Entry::Assignment(assignment)).await
}

fn project_and_group(os: &Os, project: &str, group: String) -> Result<(ProjectId, Holder)> {
    os.may(Action::UserRead, Scope::City)?;
    GROUPS.find(os, &group)?;
    Ok((projects::find(os, project)?.id, Holder::Group(group)))
}

pub(super) async fn assignment(os: Os, method: Method, Path(path): Path<[String; 3]>) -> Reply {
    let [project, group, role_id] = path;
    let (project_id, holder) = project_and_group(&os, &project, group)?;
    match Role::by_id(&role_id) {
        None => assign(os, &method, Assignment { project_id, holder, role_id }).await,
        Some(role) if method == Method::PUT => Err(Fault::forbidden(format!(
            "A group cannot have the role {}: the platform grants access to users only. Assign it to each member.",
            role.name()
        ))),
        Some(_) => Err(Fault::new(404, "The assignment does not exist.")),
    }
}

pub(super) async fn list_roles(os: Os, Ids(project, group): Ids, query: Query) -> Reply {
    let (project, holder) = project_and_group(&os, &project, group)?;
    os.list("roles", query, roles_of(&os, project, &holder), &[])
}

/// Lists the Keystone directory roles that are assigned directly to a user or group in the project. Empty if
/// the caller may not see them.
pub(super) fn roles_of(os: &Os, project: ProjectId, holder: &Holder) -> Vec<Value> {
    if !os.allowed(Action::UserRead, Scope::City) {
        return Vec::new();
    }

    let mut views = Vec::new();
    for assignment in os.state.assignments() {
        if assignment.project_id == project
            && assignment.holder == *holder
            && let Ok(role) = ROLES.find(os, &assignment.role_id)
        {
            views.push(ROLES.view(os, &assignment.role_id, role));
        }
    }
    views
}

pub(super) fn role_reference(state: &State, id: &str) -> Value {
    json!({ "id": id, "name": state.entry(&EntryKind::Role.key(id)).and_then(Entry::unique_name) })
}

/// An item of the list of role assignments.
pub(super) fn assignment_view(state: &State, assignment: &Assignment, holder: &Holder) -> Value {
    let (key, holder) = match holder {
        Holder::User(user) => ("user", reference(state, Subject::User(*user), user.0)),
        Holder::Group(id) => match state.entry(&EntryKind::Group.key(id)) {
            Some(Entry::Group(group)) => {
                let domain = domains::reference(state, &group.domain_id);
                ("group", json!({ "id": id, "name": group.name, "domain": domain }))
            }
            _ => ("group", json!({ "id": id })),
        },
    };

    let project = reference(state, Subject::Project(assignment.project_id), assignment.project_id.0);
    json!({ "role": role_reference(state, &assignment.role_id), key: holder, "scope": { "project": project } })
}

/// Expands the holder of a role assignment to users: a group's members, or the user itself.
pub(super) fn users_of(state: &State, holder: &Holder) -> Vec<Holder> {
    let Holder::Group(group) = holder else { return vec![holder.clone()] };
    let members = state.entries(EntryKind::Membership).filter_map(|(_, entry)| match entry {
        Entry::Membership(membership) if membership.group_id == *group => {
            Some(Holder::User(membership.user_id))
        }
        _ => None,
    });
    members.collect()
}
