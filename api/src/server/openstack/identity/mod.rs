//! Keystone v3: tokens, the catalog, projects, users, roles and application credentials.
//!
//! A city is one domain and one region. A token is signed and has a [scope](crate::server::token_scope); it is not stored.

mod auth;
mod catalog;
mod credentials;
mod projects;
mod roles;
mod tokens;
mod users;

use axum::{
    Router,
    routing::{get, post},
};
use scp_model::{ProjectId, Subject};
use scp_state::State;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::{Cloud, Fault, Id, Os, Query, Result, hex};
use crate::server::problem::shown;

const DOMAIN_ID: &str = "default";
const DOMAIN_NAME: &str = "Default";
/// The attribute of a user that gives the scope of a login without one.
const DEFAULT_PROJECT: &str = "default_project_id";

pub(super) fn routes() -> Router<Cloud> {
    let mut router = Router::new()
        .route("/auth/tokens", post(auth::issue).get(tokens::validate).delete(tokens::revoke))
        .route("/auth/catalog", get(catalog::show))
        .route("/auth/projects", get(projects::list_own))
        .route("/projects", get(projects::list).post(projects::create))
        .route("/projects/{id}", get(projects::show).patch(projects::update).delete(projects::delete))
        .route("/users", get(users::list).post(users::create))
        .route("/users/{id}", get(users::show).patch(users::update).delete(users::delete))
        .route("/users/{id}/password", post(users::change_password))
        .route("/users/{id}/projects", get(projects::list_of_user))
        .route("/users/{id}/application_credentials", get(credentials::list).post(credentials::create))
        .route(
            "/users/{id}/application_credentials/{credential}",
            get(credentials::show).delete(credentials::delete),
        )
        .route("/roles", post(roles::create))
        .route("/role_assignments", get(roles::list_assignments));
    for target in ["/projects/{id}", "/domains/{domain}", "/system"] {
        let one = get(roles::assignment).put(roles::assignment).delete(roles::assignment);
        router = router
            .route(&format!("{target}/users/{{user}}/roles"), get(roles::list_of_user))
            .route(&format!("{target}/users/{{user}}/roles/{{role}}"), one);
    }
    for fixed in [catalog::DOMAINS, catalog::REGIONS, catalog::SERVICE_LIST, catalog::ENDPOINTS, roles::ROLES]
    {
        let list = get(move |os: Os, query: Query| async move { fixed.list(&os, query) });
        let show = get(move |os: Os, id: Id| async move { fixed.show(&os, &id) });
        router = router
            .route(&format!("/{}", fixed.plural), list)
            .route(&format!("/{}/{{{}}}", fixed.plural, fixed.singular), show);
    }
    router
}

/// A domain in a login.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Domain {
    id: Option<String>,
    name: Option<String>,
}

impl Domain {
    fn is_default(&self) -> bool {
        self.id.iter().chain(&self.name).all(|text| text.eq_ignore_ascii_case(DOMAIN_ID))
    }
}

fn domain_reference() -> Value {
    json!({ "id": DOMAIN_ID, "name": DOMAIN_NAME })
}

/// A user or project inside another object.
fn reference(state: &State, subject: Subject, id: Uuid) -> Value {
    json!({ "id": hex(id), "name": state.display_name(subject), "domain": domain_reference() })
}

fn links(os: &Os, collection: &str, id: &str) -> Value {
    json!({ "self": os.url(&format!("/identity/v3/{collection}/{id}")) })
}

fn token_project(os: &Os) -> Option<ProjectId> {
    Some(os.project).filter(|project| !project.0.is_nil())
}

fn check_domain(id: Option<&str>) -> Result<()> {
    id.filter(|id| *id != DOMAIN_ID).map_or(Ok(()), |id| Err(Fault::not_found("Domain", id)))
}

/// Clients repeat the domain when they look up one object.
fn finish_lookup(mut query: Query) -> Result<()> {
    check_domain(query.take("domain_id").as_deref())?;
    query.finish()
}

fn check_no_options(options: Option<&Map<String, Value>>) -> Result<()> {
    let set =
        options.into_iter().flatten().find(|(_, value)| !matches!(value, Value::Null | Value::Bool(false)));
    set.map_or(Ok(()), |(key, _)| Err(Fault::unsupported(&format!("The option {}", shown(key)))))
}

/// Keystone's names are not empty, and unique regardless of case.
fn check_name<'a>(noun: &str, name: &str, mut taken: impl Iterator<Item = &'a str>) -> Result<()> {
    if name.trim().is_empty() {
        return Err(Fault::bad_request(format!("Invalid input for name: the {noun} needs one.")));
    }
    match taken.any(|other| other.eq_ignore_ascii_case(name)) {
        true => Err(Fault::conflict(format!("Another {noun} has the name {}.", shown(name)))),
        false => Ok(()),
    }
}
