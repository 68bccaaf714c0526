//! Domains. A non-default domain groups users, projects and groups, and a login has to name it. It has no roles of its own.

use scp_model::{
    Subject,
    resource::annotation::AnnotationChange,
    tenancy::directory::{DEFAULT_DOMAIN, Domain, Entry, EntryKind},
};
use scp_state::State;
use serde::Deserialize;
use serde_json::{Value, json};

use super::check_name;
use crate::{Fault, Result};

const DEFAULT_NAME: &str = "Default";
/// Attribute that stores the domain of a user or project outside the default domain.
const ATTRIBUTE: &str = "domain_id";

fn registered<'a>(state: &'a State, id: &str) -> Option<&'a Domain> {
    match state.entry(&EntryKind::Domain.key(id))? {
        Entry::Domain(domain) => Some(domain),
        _ => None,
    }
}

fn name<'a>(state: &'a State, id: &str) -> &'a str {
    registered(state, id).map_or(DEFAULT_NAME, |domain| domain.name.as_str())
}

/// The id of the domain of a user or project.
pub(super) fn of(state: &State, subject: Subject) -> &str {
    let id = state.annotations(subject).attribute(ATTRIBUTE);
    id.filter(|id| registered(state, id).is_some()).unwrap_or(DEFAULT_DOMAIN)
}

pub(super) fn reference(state: &State, id: &str) -> Value {
    json!({ "id": id, "name": name(state, id) })
}

pub(super) fn default_view(state: &State) -> Value {
    let city = state.city.as_ref().map(|city| city.name.as_str());
    json!({ "id": DEFAULT_DOMAIN, "name": DEFAULT_NAME, "description": city, "enabled": true })
}

pub(super) fn check_exists(state: &State, id: &str) -> Result<()> {
    match id == DEFAULT_DOMAIN || registered(state, id).is_some() {
        true => Ok(()),
        false => Err(Fault::not_found("Domain", id)),
    }
}

pub(super) fn check_unchanged(given: Option<&str>, current: &str) -> Result<()> {
    match given.is_none_or(|given| given == current) {
        true => Ok(()),
        false => Err(Fault::bad_request("Invalid input for domain_id: it cannot be changed.")),
    }
}

/// Adds the domain to the annotations of a new user or project.
pub(super) fn joined(state: &State, id: Option<&str>, change: AnnotationChange) -> Result<AnnotationChange> {
    let Some(id) = id.filter(|id| *id != DEFAULT_DOMAIN) else { return Ok(change) };
    match registered(state, id).ok_or_else(|| Fault::not_found("Domain", id))?.enabled {
        true => Ok(change.attribute(ATTRIBUTE, Some(id.to_owned()))),
        false => Err(Fault::forbidden("A disabled domain cannot have users or projects. Enable it first.")),
    }
}

/// Refuses to disable a domain that has users or projects: `/v1` has no domains, so their access would
/// continue.
pub(super) fn check(state: &State, id: &str, domain: &Domain) -> Result<()> {
    check_name("domain", &domain.name, [DEFAULT_NAME].into_iter())?;
    let users = state.tenancy.users.keys().copied().map(Subject::User);
    let mut all = users.chain(state.tenancy.projects.keys().copied().map(Subject::Project));
    match !domain.enabled && all.any(|subject| of(state, subject) == id) {
        true => {
            Err(Fault::forbidden("A domain with users or projects cannot be disabled. Delete them first."))
        }
        false => Ok(()),
    }
}

/// A reference to a domain in a login request.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NamedDomain {
    id: Option<String>,
    name: Option<String>,
}

impl NamedDomain {
    pub(super) fn is(&self, state: &State, id: &str) -> bool {
        self.id.iter().all(|given| given.eq_ignore_ascii_case(id))
            && self.name.iter().all(|given| given.eq_ignore_ascii_case(name(state, id)))
    }
}
