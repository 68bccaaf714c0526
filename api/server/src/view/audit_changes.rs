//! Describes what an audited command changes. No description has a secret, or the digest of one.

use std::collections::BTreeSet;

use scp_api_core::view::project_reference;
use scp_model::{
    Command, ProjectId,
    app::settings::AppSettings,
    command::{Amend, CreateApiToken, ImageChange, UpdateUser},
    resource::Spec,
    tenancy::{CityRole, ProjectRole},
};
use scp_state::{
    State,
    audit::{AuditPrevious, DIGEST_PREFIX},
};
use serde::Serialize;
use serde_json::Value;

use crate::v1;

/// Maximum number of changes listed for one entry. Further ones are only counted.
const CHANGES_MAX: usize = 20;
/// Maximum length of a value that is shown. A longer one, such as a certificate, is omitted.
const VALUE_BYTES_MAX: usize = 200;

pub(super) fn changes(state: &State, command: &Command, previous: Option<&AuditPrevious>) -> Vec<String> {
    let all = match (command, previous) {
        (Command::Amend(amend), _) => amended(state, amend, previous),
        (Command::CreateUser(create), _) => {
            let grants = create.grants.iter().map(|(project, role)| grant(state, *project, Some(*role)));
            city_roles(&BTreeSet::new(), &create.city_roles).into_iter().chain(grants).collect()
        }
        (Command::UpdateUser(change), _) => user(state, change, previous),
        (Command::ChangeLogins(change), _) => super::providers::changes(state, change),
        (Command::CreateApiToken(create), _) => api_token(state, create),
        (Command::ChangeResource(change), Some(AuditPrevious::Spec(before))) => {
            // Unwrap the spec, which is serialised as a JSON object whose only key is its kind.
            let inner = |spec: Value| spec.as_object().and_then(|object| object.values().next().cloned());
            compared(&inner(json(before)).unwrap_or_default(), &inner(json(&change.spec)).unwrap_or_default())
        }
        (Command::CreateResource(create), _) => match &create.spec {
            Spec::AppSettings(settings) => compared(&json(&AppSettings::default()), &json(settings)),
            _ => Vec::new(),
        },
        (Command::ReplaceAuthority(change), _) => {
            change.stolen.iter().map(|node| format!("remove node {node}")).collect()
        }
        (Command::SetQuota(change), Some(AuditPrevious::Quota(before))) => {
            compared(&json(before), &json(&change.quota.of(*before)))
        }
        (Command::SetQuota(change), _) => compared(&Value::Null, &json(&change.quota)),
        (Command::ChangeSettings(change), _) => compared(&Value::Null, &json(change)),
        (Command::SetOvercommit(change), _) => compared(&Value::Null, &json(&change.overcommit)),
        (Command::SetResourceQuota(change), _) => vec![format!("{} = {}", change.kind.word(), change.limit)],
        (Command::SetDataRules(change), _) => {
            let classes = listed(&change.rules.classes, ",");
            let clauses = listed(&change.rules.policy.clauses, " ");
            vec![format!("classes = {classes}"), format!("policy = {clauses}")]
        }
        (Command::SetDataClass(change), _) => vec![format!("class = {}", listed(change.class, ""))],
        (Command::SetLegalBasis(change), _) => {
            vec![format!(
                "{} = {}",
                change.country,
                change.basis.map_or("default".into(), |basis| basis.to_string())
            )]
        }
        (Command::SetJoinApproval(change), _) => vec![format!("required = {}", change.is_required)],
        (Command::SetTunnelEncryption(change), _) => vec![format!("encrypted = {}", change.is_on)],
        (Command::ChangeTarget(change), _) => super::backup_targets::changes(change),
        (Command::ChangeVault(command), _) => {
            let details =
                json(&command.change).as_object().and_then(|object| object.values().next().cloned());
            let details = details.map(|details| compared(&Value::Null, &details)).unwrap_or_default();
            std::iter::once(format!("city = {}", command.city)).chain(details).collect()
        }
        (Command::SetTrashRetention(change), _) => vec![format!("retention_s = {}", change.retention_s)],
        (Command::AllowDatabaseExtension(change), _) => {
            vec![format!("{} {}", if change.is_allowed { "allow" } else { "disallow" }, change.extension)]
        }
        (Command::ChangeEgress(change), _) => {
            let allowed = change.allow.iter().map(|allowance| format!("allow {}", json(allowance)));
            allowed
                .chain(change.revoke.iter().map(|allowance| format!("revoke {}", json(allowance))))
                .collect()
        }
        (Command::ChangeVm(change), _) => {
            let name = change.name.iter().map(|name| format!("name = {name}"));
            name.chain(change.size.iter().map(|size| format!("flavor = {}", size.flavor))).collect()
        }
        (Command::ChangeImage(command), _) => {
            let is_setting = |change: &&ImageChange| {
                !matches!(change, ImageChange::Source(_) | ImageChange::Progress { .. })
            };
            command.changes.iter().filter(is_setting).filter_map(|change| shown(&json(change))).collect()
        }
        (Command::CountersignAudit(change), _) => {
            let theirs = change.witness.theirs;
            vec![format!("its entry {} has the hash {}", theirs.index, theirs.hash)]
        }
        _ => approval(state, command),
    };
    shortened(all)
}

fn approval(state: &State, command: &Command) -> Vec<String> {
    match command {
        Command::SetTwoPersonRule(change) if !change.approvers.is_empty() => {
            let users = change.approvers.iter().map(|id| state.title(scp_model::Subject::User(*id)));
            vec![format!("approvers = {}", listed(users, ", "))]
        }
        Command::RequestApproval(request) => [request.need.english(), request.reason.clone()]
            .into_iter()
            .filter(|text| !text.is_empty())
            .collect(),
        Command::DecideApproval(decision) => vec![format!("request {}", decision.number)],
        Command::OpenEmergencyAccess(access) => {
            vec![format!("{} s", access.duration_s), access.reason.clone()]
        }
        _ => Vec::new(),
    }
}

fn shortened(mut all: Vec<String>) -> Vec<String> {
    if all.len() > CHANGES_MAX + 1 {
        let more = all.split_off(CHANGES_MAX).len();
        all.push(format!("{more} more"));
    }
    all
}

fn amended(state: &State, amend: &Amend, previous: Option<&AuditPrevious>) -> Vec<String> {
    let mut all = amend.command.as_ref().map(|command| changes(state, command, previous)).unwrap_or_default();
    all.extend(amend.labels.iter().map(|(key, value)| match value {
        Some(value) => format!("label {key} = {value}"),
        None => format!("remove label {key}"),
    }));
    if amend.protects {
        all.push("protect".to_owned());
    }
    all
}

fn user(state: &State, update: &UpdateUser, previous: Option<&AuditPrevious>) -> Vec<String> {
    let mut all = match (&update.city_roles, previous) {
        (None, _) => Vec::new(),
        (Some(roles), Some(AuditPrevious::CityRoles(before))) => city_roles(before, roles),
        (Some(roles), _) => vec![format!("city roles = {}", listed(roles.iter().map(word), ","))],
    };
    all.extend(update.grants.iter().map(|(project, role)| grant(state, *project, *role)));
    all.extend(update.enabled.map(|enabled| if enabled { "enable" } else { "disable" }.to_owned()));

    match update.password_hash {
        Some(_) => all.push("set password".into()),
        None if update.revoke_tokens => all.push("revoke all tokens".to_owned()),
        None => {}
    }

    all
}

fn city_roles(before: &BTreeSet<CityRole>, after: &BTreeSet<CityRole>) -> Vec<String> {
    let granted = after.difference(before).map(|role| format!("grant city role {}", word(role)));
    granted.chain(before.difference(after).map(|role| format!("revoke city role {}", word(role)))).collect()
}

fn grant(state: &State, project: ProjectId, role: Option<ProjectRole>) -> String {
    let project = project_reference(state, project).name;
    match role {
        Some(role) => format!("grant role {} in project {project}", word(role)),
        None => format!("revoke role in project {project}"),
    }
}

fn api_token(state: &State, token: &CreateApiToken) -> Vec<String> {
    let owner =
        state.tenancy.users.get(&token.user).map_or(token.user.to_string(), |user| user.name.to_string());
    let parts = [
        Some(format!("user = {owner}")),
        token.limits.project.map(|project| format!("project = {}", project_reference(state, project).name)),
        token.limits.role.map(|role| format!("role = {}", word(role))),
        token.limits.is_read_only.then(|| "read-only".to_owned()),
        token.expires_at.map(|at| format!("expires = {}", v1::Time(at))),
    ];
    parts.into_iter().flatten().collect()
}

fn word(role: impl std::fmt::Debug) -> String {
    format!("{role:?}").to_lowercase()
}

fn listed(items: impl IntoIterator<Item = impl ToString>, separator: &str) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { "none".into() } else { items.join(separator) }
}

fn json(value: &impl Serialize) -> Value {
    serde_json::to_value(value).unwrap_or_default()
}

fn compared(before: &Value, after: &Value) -> Vec<String> {
    let mut all = Vec::new();
    compare("", before, after, &mut all);
    all
}

/// Adds a line for each field below `path` that differs.
fn compare(path: &str, before: &Value, after: &Value, all: &mut Vec<String>) {
    if before == after {
        return;
    }

    let is_nested = |value: &Value| value.is_object() || value.is_null();
    if is_nested(before) && after.is_object() {
        let keys = [before, after].into_iter().filter_map(Value::as_object).flat_map(|object| object.keys());
        for key in keys.collect::<BTreeSet<_>>() {
            let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            compare(&path, &before[key], &after[key], all);
        }
        return;
    }

    // Do not compare arrays of numbers item by item: they are the bytes of digests or keys, which must not be shown.
    let items = |value: &Value| value.as_array().filter(|items| !items.iter().any(Value::is_number)).cloned();
    if let Some((before, after)) = items(before).zip(items(after)) {
        let item = |value: &Value| shown(value).unwrap_or_else(|| "an item".into());
        all.extend(
            after
                .iter()
                .filter(|element| !before.contains(element))
                .map(|element| format!("add {} to {path}", item(element))),
        );
        all.extend(
            before
                .iter()
                .filter(|element| !after.contains(element))
                .map(|element| format!("remove {} from {path}", item(element))),
        );

        return;
    }

    all.push(match (shown(before), shown(after)) {
        _ if after.is_null() => format!("remove {path}"),
        (Some(old), Some(new)) if !before.is_null() => format!("{path} = {new} (was {old})"),
        (_, Some(new)) => format!("{path} = {new}"),
        (_, None) => format!("set {path}"),
    });
}

fn shown(value: &Value) -> Option<String> {
    let is_bytes = value.as_array().is_some_and(|items| items.iter().any(Value::is_number));
    // Show only the URL of a mail relay or a mirror, and strip the digest of its credentials that follows.
    let url = value.as_str().and_then(|text| text.split_once(&format!(" {DIGEST_PREFIX}")));
    Some(url.map_or_else(|| value.to_string(), |(url, _)| Value::from(url).to_string()))
        .filter(|text| !is_bytes && text.len() <= VALUE_BYTES_MAX && !text.contains(DIGEST_PREFIX))
}
