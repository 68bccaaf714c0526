//! Describes what an audited command changes. No description has a secret, or the digest of one.

use std::collections::BTreeSet;

use scp_backend::audit::AuditEntry;
use scp_model::{
    Command, ImageId, Kind, Name, ProjectId, ResourceId, ResourceKey, Subject, VmId,
    app::settings::AppSettings,
    command::{Amend, CreateApiToken, ImageChange, UpdateUser},
    image::Visibility,
    resource::{Spec, annotation::AnnotationChange, label::Labels},
    site::Route,
    tenancy::{CityRole, ProjectRole},
};
use scp_state::{
    State,
    audit::{AuditDiff, AuditPrevious, DIGEST_PREFIX},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    audit_diff::{self, Reader, unamended},
    audit_snapshots::reverted_to,
};
use crate::{audit_visibility::may_read_project, v1};

/// Maximum number of changes listed for one entry. Further ones are only counted.
const CHANGES_MAX: usize = 20;
/// Maximum length of a value that is shown. A longer one, such as a certificate, is omitted.
const VALUE_BYTES_MAX: usize = 200;

/// What an entry changed, or else what its command requested.
pub(super) fn changes(reader: &Reader<'_>, entry: &AuditEntry) -> Vec<String> {
    let command = unamended(&entry.proposal.command);
    let values = match &entry.note.diff {
        Some(AuditDiff::Nothing) => return vec!["nothing changed".to_owned()],
        Some(AuditDiff::Changed { old, new }) => Some((old, new)),
        None => None,
    };

    let recorded =
        values.and_then(|(old, new)| audit_diff::changes(reader, command, &old.settings, &new.settings));
    let mut all = recorded.unwrap_or_else(|| requested(reader, command, entry.note.previous.as_ref()));
    if let Some(image) = reverted_to(entry) {
        all.retain(|line| !line.starts_with("image = ") && !line.starts_with("reverts = "));
        all.insert(0, format!("to \"{image}\""));
    }
    for line in &mut all {
        *line = with_names(reader, line);
    }

    if let Command::Amend(amend) = &entry.proposal.command {
        all.extend(labels(amend, values.map(|(old, _)| &old.labels)));
        all.extend(amend.annotations.iter().flat_map(|change| annotations(change)));
        if amend.protects {
            all.push("protect".to_owned());
        }
        if amend.activity.is_quiet() {
            all.push("quiet".to_owned());
        }
    }
    shortened(all)
}

/// Replaces each quoted id with its object's present name. The id stays if the object is gone or hidden from the reader.
fn with_names(reader: &Reader<'_>, line: &str) -> String {
    let parts = line.split('"').map(|part| visible_name(reader, part).map_or(part, |name| name.as_str()));
    parts.collect::<Vec<_>>().join("\"")
}

fn visible_name<'a>(reader: &Reader<'a>, text: &str) -> Option<&'a Name> {
    let state = reader.state;
    let id: ResourceId = text.parse().ok()?;
    let image = state.compute.images.get(&ImageId(id.0));
    if let Some(image) = image.filter(|image| image.visibility == Visibility::Public) {
        return Some(&image.name);
    }

    let resources = Kind::ALL.into_iter().map(|kind| Subject::Resource(ResourceKey { kind, id }));
    let mut subjects = resources.chain([Subject::Vm(VmId(id.0)), Subject::Image(ImageId(id.0))]);
    let subject = subjects.find(|subject| {
        state.project_of(*subject).is_some_and(|project| may_read_project(reader.identity, project))
    })?;
    state.name_of(subject)
}

/// Describes a command whose entry has no diff: an action, a rejected command, or one from below level 5.
fn requested(reader: &Reader<'_>, command: &Command, previous: Option<&AuditPrevious>) -> Vec<String> {
    let state = reader.state;
    match (command, previous) {
        (Command::CreateUser(create), _) => {
            let grants = create.grants.iter().map(|(project, role)| grant(reader, *project, Some(*role)));
            city_roles(&BTreeSet::new(), &create.city_roles).into_iter().chain(grants).collect()
        }
        (Command::UpdateUser(change), _) => user(reader, change, previous),
        (Command::ChangeLogins(change), _) => super::providers::changes(state, change),
        (Command::CreateApiToken(create), _) => api_token(reader, create),
        (Command::ChangeResource(change), Some(AuditPrevious::Spec(before))) => {
            let before = variant_content(before).unwrap_or_default();
            let after = variant_content(&change.spec).unwrap_or_default();
            compared(&before, &after)
        }
        (Command::CreateResource(create), _) => match &create.spec {
            Spec::AppSettings(settings) => compared(&json(&AppSettings::default()), &json(settings)),
            Spec::Alert(alert) => {
                compared(&Value::Null, &serde_json::json!({ "address": alert.address, "relay": alert.relay }))
            }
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
            let basis = change.basis.map_or("default".into(), |basis| basis.to_string());
            vec![format!("{} = {basis}", change.country)]
        }
        (Command::SetJoinApproval(change), _) => vec![format!("required = {}", change.is_required)],
        (Command::SetTunnelEncryption(change), _) => vec![format!("encrypted = {}", change.is_on)],
        (Command::ChangeTarget(change), _) => super::backup_targets::changes(change),
        (Command::ChangeVault(command), _) => {
            let mut lines = vec![format!("city = {}", command.city)];
            if let Some(details) = variant_content(&command.change) {
                lines.extend(compared(&Value::Null, &details));
            }
            lines
        }
        (Command::SetTrashRetention(change), _) => vec![format!("retention_s = {}", change.retention_s)],
        (Command::AllowDatabaseExtension(change), _) => {
            vec![format!("{} {}", if change.is_allowed { "allow" } else { "disallow" }, change.extension)]
        }
        (Command::ChangeEgress(change), _) => {
            let allowed = change.allow.iter().map(|allowance| format!("allow {}", plain(&json(allowance))));
            let revoked = change.revoke.iter().map(|allowance| format!("revoke {}", plain(&json(allowance))));
            allowed.chain(revoked).collect()
        }
        (Command::ChangeVm(change), _) => {
            let name = change.name.iter().map(|name| format!("name = {name}"));
            let flavor = change.size.iter().map(|size| format!("flavor = {}", size.flavor));
            name.chain(flavor).chain(compared(&Value::Null, &json(&change.hardware))).collect()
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
        (Command::SetController(change), _) => compared(&Value::Null, &json(change)),
        (Command::RecordVmSnapshot(record), _) => vec![format!("name = {}", record.name)],
        (Command::RevertVm(revert), _) => vec![format!("to \"{}\"", revert.snapshot)],
        (Command::HoldEvacuation(hold), _) => vec![format!("{} s", hold.duration_ms / 1000)],
        (Command::RestoreFromTrash(restore), _) => {
            restore.name.iter().map(|name| format!("name = {name}")).collect()
        }
        _ => approval(state, command),
    }
}

fn approval(state: &State, command: &Command) -> Vec<String> {
    match command {
        Command::SetTwoPersonRule(change) if !change.approvers.is_empty() => {
            let users = change.approvers.iter().map(|id| state.title(Subject::User(*id)));
            vec![format!("approvers = {}", listed(users, ", "))]
        }
        Command::RequestApproval(request) => [request.need.english(), request.reason.clone()]
            .into_iter()
            .filter(|text| !text.is_empty())
            .collect(),
        Command::DecideApproval(decision) => vec![format!("request {}", decision.number)],
        Command::NoteApprovalMail(note) => vec![format!("request {}", note.number)],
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

fn labels(amend: &Amend, before: Option<&Labels>) -> Vec<String> {
    let lines = amend.labels.iter().filter_map(|(key, new)| {
        let old = before.and_then(|labels| labels.get(key));
        if before.is_some() && old == new.as_ref() {
            return None;
        }

        let was = old.map(|old| format!(" (was {old})")).unwrap_or_default();
        Some(match new {
            Some(new) => format!("label {key} = {new}{was}"),
            None => format!("remove label {key}{was}"),
        })
    });
    lines.collect()
}

/// Names the annotations that a command sets. Their values are user data, of which an entry has only digests.
fn annotations(change: &AnnotationChange) -> Vec<String> {
    let mut all = Vec::new();
    all.extend(change.display_name.iter().map(|name| format!("display name = {name:?}")));
    for (is_requested, line) in [
        (change.description.is_some(), "set description"),
        (change.clears_metadata, "clear metadata"),
        (change.clears_tags, "clear tags"),
    ] {
        if is_requested {
            all.push(line.to_owned());
        }
    }

    for (key, value) in change.metadata.iter().chain(&change.attributes) {
        all.push(format!("{} {key:?}", if value.is_some() { "set" } else { "remove" }));
    }
    for (tag, is_added) in &change.tags {
        all.push(format!("{} tag {tag:?}", if *is_added { "add" } else { "remove" }));
    }
    all
}

fn user(reader: &Reader<'_>, update: &UpdateUser, previous: Option<&AuditPrevious>) -> Vec<String> {
    let mut all = match (&update.city_roles, previous) {
        (None, _) => Vec::new(),
        (Some(roles), Some(AuditPrevious::CityRoles(before))) => city_roles(before, roles),
        (Some(roles), _) => vec![format!("city roles = {}", listed(roles.iter().map(role_name), ","))],
    };
    all.extend(update.grants.iter().map(|(project, role)| grant(reader, *project, *role)));
    all.extend(update.enabled.map(|enabled| if enabled { "enable" } else { "disable" }.to_owned()));
    all.extend(compared(&Value::Null, &json(&update.person)));
    all.extend(credentials(update));
    all
}

pub(super) fn credentials(update: &UpdateUser) -> Option<String> {
    match update.password_hash {
        Some(_) => Some("set password".to_owned()),
        None if update.revoke_tokens => Some("revoke all tokens".to_owned()),
        None => None,
    }
}

pub(super) fn city_roles(before: &BTreeSet<CityRole>, after: &BTreeSet<CityRole>) -> Vec<String> {
    let granted = after.difference(before).map(|role| format!("grant city role {}", role_name(role)));
    let revoked = before.difference(after).map(|role| format!("revoke city role {}", role_name(role)));
    granted.chain(revoked).collect()
}

pub(super) fn grant(reader: &Reader<'_>, project: ProjectId, role: Option<ProjectRole>) -> String {
    let project = reader.paths.name(reader.state, project);
    match role {
        Some(role) => format!("grant role {} in project {project}", role_name(role)),
        None => format!("revoke role in project {project}"),
    }
}

fn api_token(reader: &Reader<'_>, token: &CreateApiToken) -> Vec<String> {
    let state = reader.state;
    let owner =
        state.tenancy.users.get(&token.user).map_or(token.user.to_string(), |user| user.name.to_string());

    let mut lines = vec![format!("user = {owner}")];
    if let Some(project) = token.limits.project {
        lines.push(format!("project = {}", reader.paths.name(state, project)));
    }
    if let Some(role) = token.limits.role {
        lines.push(format!("role = {}", role_name(role)));
    }
    if token.limits.is_read_only {
        lines.push("read-only".to_owned());
    }
    if let Some(expires_at) = token.expires_at {
        lines.push(format!("expires = {}", v1::Time(expires_at)));
    }
    lines
}

pub(super) fn role_name(role: impl std::fmt::Debug) -> String {
    format!("{role:?}").to_lowercase()
}

fn listed(items: impl IntoIterator<Item = impl ToString>, separator: &str) -> String {
    let items: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    if items.is_empty() { "none".into() } else { items.join(separator) }
}

fn json(value: &impl Serialize) -> Value {
    serde_json::to_value(value).unwrap_or_default()
}

/// The content of an enum's variant, which is serialised as a JSON object whose only key is the variant's name.
pub(super) fn variant_content(value: &impl Serialize) -> Option<Value> {
    json(value).as_object()?.values().next().cloned()
}

pub(super) fn compared(before: &Value, after: &Value) -> Vec<String> {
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

    if let (Some(old_items), Some(new_items)) = (before.as_array(), after.as_array())
        && !is_bytes(before)
        && !is_bytes(after)
    {
        if old_items.iter().all(|item| new_items.contains(item)) && old_items.len() == new_items.len() {
            all.push(format!("reorder {path}"));
        }

        let describe = |item: &Value| shown(item).unwrap_or_else(|| "an item".into());
        for added in new_items.iter().filter(|item| !old_items.contains(item)) {
            all.push(format!("add {} to {path}", describe(added)));
        }
        for removed in old_items.iter().filter(|item| !new_items.contains(item)) {
            all.push(format!("remove {} from {path}", describe(removed)));
        }
        return;
    }

    // A removed object or list may have the bytes of a key inside.
    let has_old_value = !is_nested(before) && !before.is_array() && before.as_str() != Some("");
    all.push(match (shown(before), shown(after)) {
        (Some(old), _) if after.is_null() && has_old_value => format!("remove {path} (was {old})"),
        _ if after.is_null() => format!("remove {path}"),
        (Some(old), Some(new)) if old == new => format!("set login or options of {path}"),
        (Some(old), Some(new)) if has_old_value => format!("{path} = {new} (was {old})"),
        (_, Some(new)) => format!("{path} = {new}"),
        (_, None) => format!("set {path}"),
    });
}

/// Whether the value is an array of numbers. These are the bytes of a digest or a key, which must not be shown.
fn is_bytes(value: &Value) -> bool {
    value.as_array().is_some_and(|items| items.iter().any(Value::is_number))
}

/// A value in the notation of the changes, with a route as users type it.
fn plain(value: &Value) -> String {
    match value {
        Value::Object(fields) => match Route::deserialize(value) {
            Ok(route) if fields.len() == 2 => Value::from(route.to_string()).to_string(),
            Ok(_) | Err(_) => {
                let present = fields.iter().filter(|(_, field)| !field.is_null());
                format!("({})", listed(present.map(|(key, field)| format!("{key} = {}", plain(field))), ", "))
            }
        },
        Value::Array(items) => format!("({})", listed(items.iter().map(plain), ", ")),
        _ => value.to_string(),
    }
}

/// The value as text, or `None` if it is too long or may be a secret.
fn shown(value: &Value) -> Option<String> {
    // Show only the URL of a mail relay or a mirror, and strip the digest of its credentials that follows.
    let url_and_digest = value.as_str().and_then(|text| text.split_once(&format!(" {DIGEST_PREFIX}")));
    let text = match url_and_digest {
        Some((url, _)) => Value::from(url).to_string(),
        None => plain(value),
    };

    let is_hidden = is_bytes(value) || text.len() > VALUE_BYTES_MAX || text.contains(DIGEST_PREFIX);
    if is_hidden { None } else { Some(text) }
}
