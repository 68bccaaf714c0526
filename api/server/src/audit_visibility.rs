//! Access control for audit log entries.
//!
//! | subject of the entry | visible to |
//! |---|---|
//! | a project and its resources | its members, auditors, administrators |
//! | a user | the user, auditors, administrators |
//! | an API token | the user who created or used it, auditors, administrators |
//! | servers, join tokens, flavors, external networks | operators, auditors, administrators |
//! | anything else in the city | auditors, administrators |
//!
//! The members of another project that an entry concerns, such as one in which a user gets a role, read only that project's part.

use scp_api_core::authorize::{Action, Identity, Scope, authorize};
use scp_backend::audit::AuditEntry;
use scp_model::{Actor, Kind, ProjectId, ResourceKey, Subject, UserId};

use crate::view::audit_diff::concerned_projects;

pub(crate) fn is_visible(identity: &Identity, entry: &AuditEntry) -> bool {
    is_fully_visible(identity, entry)
        || concerned_projects(entry).into_iter().any(|project| may_read_project(identity, project))
}

pub(crate) fn may_read_project(identity: &Identity, project: ProjectId) -> bool {
    authorize(identity, Action::AuditRead, Scope::Project(project)).is_ok()
}

pub(crate) fn is_fully_visible(identity: &Identity, entry: &AuditEntry) -> bool {
    let may = |action, scope| authorize(identity, action, scope).is_ok();
    match (entry.note.project, entry.note.subject) {
        (Some(project), _) => may_read_project(identity, project),
        (None, Subject::User(user)) if identity.user() == Some(user) => true,
        (None, Subject::ApiToken(_)) if identity.user().is_some_and(|user| is_by(user, entry)) => true,
        (None, subject) if is_of_machines(subject) => may(Action::NodeRead, Scope::City),
        (None, _) => may(Action::AuditRead, Scope::City),
    }
}

fn is_by(user: UserId, entry: &AuditEntry) -> bool {
    entry.proposal.actor.without_address() == Actor::User(user, None)
}

/// Whether the subject is infrastructure that operators manage. A tenant's objects never count, even after their deletion.
fn is_of_machines(subject: Subject) -> bool {
    match subject {
        Subject::Node(_) | Subject::JoinToken(_) | Subject::Flavor(_) => true,
        Subject::Resource(ResourceKey { kind, .. }) => kind == Kind::ExternalNetwork,
        Subject::City
        | Subject::Department(_)
        | Subject::Project(_)
        | Subject::User(_)
        | Subject::ApiToken(_)
        | Subject::Keypair(_)
        | Subject::Image(_)
        | Subject::Vm(_) => false,
    }
}
