//! Describes the old and new values that an audit entry records, and finds the projects that they concern.

use std::collections::BTreeSet;

use scp_api_core::authorize::Identity;
use scp_backend::audit::AuditEntry;
use scp_model::{
    Command, ProjectId, Subject,
    backup::target::TargetChange,
    command::{Access, ChangeLogins},
    tenancy::provider::MappedRole,
};
use scp_state::{
    State,
    audit::{AuditDiff, AuditSettings, AuditUser},
};
use serde_json::{Value, json};

use super::{
    audit_changes::{city_roles, compared, credentials, grant, role_name, variant_content},
    namesakes::ProjectPaths,
};
use crate::v1;

/// The caller who reads audit entries, and the projects that the caller asks about.
pub(crate) struct Reader<'a> {
    pub(crate) state: &'a State,
    pub(crate) identity: &'a Identity,
    /// The projects that the query names; empty for all.
    pub(crate) queried: &'a [ProjectId],
    pub(crate) paths: ProjectPaths,
}

pub(super) fn unamended(command: &Command) -> &Command {
    match command {
        Command::Amend(amend) => amend.command.as_ref().unwrap_or(command),
        _ => command,
    }
}

/// The projects in whose logs an entry is: the owner of its object, and those whose access or data it changed.
pub(crate) fn concerned_projects(entry: &AuditEntry) -> BTreeSet<ProjectId> {
    let mut projects = BTreeSet::from_iter(entry.note.project);
    if entry.note.result.is_err() {
        return projects;
    }

    match (&entry.note.diff, unamended(&entry.proposal.command)) {
        (Some(AuditDiff::Changed { old, new }), _) => {
            let mut candidates = named_projects(&old.settings);
            candidates.extend(named_projects(&new.settings));
            let differs =
                |project: &ProjectId| part(&old.settings, *project) != part(&new.settings, *project);
            projects.extend(candidates.into_iter().filter(differs));
        }
        (None, Command::CreateUser(create)) => projects.extend(create.grants.keys()),
        (None, Command::UpdateUser(update)) => projects.extend(update.grants.keys()),
        (None, Command::RecordAccess(record)) => {
            if let Access::Copy { project, .. } = record.access {
                projects.insert(project);
            }
        }
        (None, Command::ChangeTarget(command)) => {
            if let TargetChange::Forget { project, .. } = &command.change {
                projects.insert(*project);
            }
        }
        (Some(AuditDiff::Nothing) | None, _) => {}
    }
    projects
}

fn named_projects(settings: &AuditSettings) -> BTreeSet<ProjectId> {
    match settings {
        AuditSettings::User(user) => user.grants.keys().copied().collect(),
        AuditSettings::Image { settings, .. } => settings.members.keys().copied().collect(),
        AuditSettings::Provider(provider) => {
            let projects = provider.roles.iter().filter_map(|(_, role)| match role {
                MappedRole::Project(project, _) => Some(*project),
                MappedRole::City(_) => None,
            });
            projects.collect()
        }
        _ => BTreeSet::new(),
    }
}

/// The part of the settings that concerns a project which does not own them.
fn part(settings: &AuditSettings, project: ProjectId) -> Value {
    match settings {
        AuditSettings::User(user) => {
            user.grants.get(&project).map_or(Value::Null, |role| json!([role, user.is_disabled]))
        }
        AuditSettings::Image { settings, .. } => json!({ "membership": settings.members.get(&project) }),
        AuditSettings::Provider(provider) => {
            let groups = provider.roles.iter().filter_map(|(group, role)| match role {
                MappedRole::Project(id, role) if *id == project => {
                    Some(format!("{group}={}", role_name(role)))
                }
                MappedRole::Project(..) | MappedRole::City(_) => None,
            });
            json!({ "groups": groups.collect::<Vec<_>>() })
        }
        _ => Value::Null,
    }
}

/// What an entry changed in `projects`, for members who may not read the rest of it.
pub(super) fn changes_in(
    reader: &Reader<'_>,
    entry: &AuditEntry,
    projects: &BTreeSet<ProjectId>,
) -> Vec<String> {
    let Some(AuditDiff::Changed { old, new }) = &entry.note.diff else {
        let role = |project: &ProjectId| match unamended(&entry.proposal.command) {
            Command::CreateUser(create) => Some(grant(reader, *project, create.grants.get(project).copied())),
            Command::UpdateUser(update) => Some(grant(reader, *project, *update.grants.get(project)?)),
            _ => None,
        };
        return projects.iter().filter_map(role).collect();
    };

    if let Some((old, new)) = users(&old.settings, &new.settings) {
        let visible = |mut user: AuditUser| {
            user.grants.retain(|project, _| projects.contains(project));
            AuditUser { grants: user.grants, is_disabled: user.is_disabled, ..AuditUser::default() }
        };
        return user_changes(reader, &visible(old), &visible(new));
    }

    let of_project =
        |project: &ProjectId| compared(&part(&old.settings, *project), &part(&new.settings, *project));
    projects.iter().flat_map(of_project).collect()
}

/// Describes the difference. Returns `None` if the command says it all, as it does for a new object.
pub(super) fn changes(
    reader: &Reader<'_>,
    command: &Command,
    old: &AuditSettings,
    new: &AuditSettings,
) -> Option<Vec<String>> {
    let mut lines = heading(reader.state, command);
    if let Some((old, new)) = users(old, new) {
        lines.extend(user_changes(reader, &old, &new));
        if let Command::UpdateUser(update) = command {
            lines.extend(credentials(update));
        }
        return Some(lines);
    }

    if matches!(old, AuditSettings::InCommand | AuditSettings::Absent) {
        return None;
    }

    // These two commands cause an event even if they change no setting.
    if old == new && matches!(command, Command::ChangeTarget(_) | Command::ChangeVault(_)) {
        lines.push("no setting changed".to_owned());
    }
    lines.extend(compared(&fields(reader.state, command, old), &fields(reader.state, command, new)));
    Some(lines)
}

/// Names the part of the city that a command addresses.
fn heading(state: &State, command: &Command) -> Vec<String> {
    match command {
        Command::ChangeTarget(change) => vec![format!("target = {}", change.target)],
        Command::ChangeVault(change) => vec![format!("city = {}", change.city)],
        Command::ChangeLogins(change) => match &**change {
            ChangeLogins::SetProvider { name, .. } => vec![format!("directory={name}")],
            other => super::providers::changes(state, other),
        },
        _ => Vec::new(),
    }
}

/// The settings as fields, with the names that users know.
fn fields(state: &State, command: &Command, settings: &AuditSettings) -> Value {
    match (settings, command) {
        (AuditSettings::City { settings, region }, _) => {
            let mut fields = json!(settings);
            fields["maintenance_until"] = json!(settings.maintenance_until.map(v1::Time));
            fields["update_requested_at"] = json!(settings.update_requested_at.map(v1::Time));
            fields["time_zone"] = json!(region.time_zone);
            fields["locale"] = json!(region.locale);
            fields
        }
        (AuditSettings::Approvers(users), _) => {
            let names = users.iter().map(|id| state.title(Subject::User(*id)));
            json!({ "approvers": names.collect::<Vec<_>>() })
        }
        (AuditSettings::ResourceQuota { limit }, Command::SetResourceQuota(set)) => {
            json!({ (set.kind.word()): limit })
        }
        (AuditSettings::LegalBasis { basis }, Command::SetLegalBasis(set)) => {
            json!({ (set.country.to_string()): basis })
        }
        _ => variant_content(settings).unwrap_or_default(),
    }
}

/// The two versions of a user. A user who does not exist has no roles.
fn users(old: &AuditSettings, new: &AuditSettings) -> Option<(AuditUser, AuditUser)> {
    match (old, new) {
        (AuditSettings::User(old), AuditSettings::User(new)) => {
            Some((AuditUser::clone(old), AuditUser::clone(new)))
        }
        (AuditSettings::Absent, AuditSettings::User(new)) => {
            Some((AuditUser::default(), AuditUser::clone(new)))
        }
        (AuditSettings::User(old), AuditSettings::Absent) => {
            let deleted = AuditUser {
                is_disabled: old.is_disabled,
                person: old.person.clone(),
                ..AuditUser::default()
            };
            Some((AuditUser::clone(old), deleted))
        }
        _ => None,
    }
}

fn user_changes(reader: &Reader<'_>, old: &AuditUser, new: &AuditUser) -> Vec<String> {
    let mut lines = city_roles(&old.city_roles, &new.city_roles);

    for project in old.grants.keys().chain(new.grants.keys()).copied().collect::<BTreeSet<_>>() {
        let role = new.grants.get(&project).copied();
        match old.grants.get(&project) {
            Some(before) if Some(*before) == role => {}
            Some(before) => {
                lines.push(format!("{} (was {})", grant(reader, project, role), role_name(before)))
            }
            None => lines.push(grant(reader, project, role)),
        }
    }

    if old.is_disabled != new.is_disabled {
        lines.push(if new.is_disabled { "disable" } else { "enable" }.to_owned());
    }
    lines.extend(compared(&json!(old.person), &json!(new.person)));
    lines
}
