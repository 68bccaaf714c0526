//! Keystone v3: tokens, the catalog, projects, users, roles, application credentials and the directory.
//!
//! A token is signed and has a [scope](scp_api_core::token_scope); it is not stored.

mod auth;
mod catalog;
mod credentials;
mod directory;
mod domains;
mod groups;
mod projects;
mod roles;
mod s3;
mod tokens;
mod users;

use axum::{
    Router,
    routing::{get, post},
};
use scp_client::problem::shown;
use scp_model::{ProjectId, Subject};
use scp_state::State;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::{Cloud, Fault, Os, Query, Result, hex};

/// User attribute that names the project to use when a login request specifies no scope.
const DEFAULT_PROJECT: &str = "default_project_id";

pub(super) fn routes() -> Router<Cloud> {
    let membership = get(groups::membership).put(groups::membership).delete(groups::membership);
    let of_group = get(groups::assignment).put(groups::assignment).delete(groups::assignment);
    let mut router = directory::routes()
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
        .route("/users/{id}/groups", get(groups::list_of_user))
        .route("/groups/{group}/users", get(groups::list_members))
        .route("/groups/{group}/users/{user}", membership)
        .route("/projects/{id}/groups/{group}/roles", get(groups::list_roles))
        .route("/projects/{id}/groups/{group}/roles/{role}", of_group)
        .route("/s3tokens", post(s3::validate))
        .route("/role_assignments", get(roles::list_assignments));
    for target in ["/projects/{id}", "/domains/{domain}", "/system"] {
        let of_user = get(roles::assignment).put(roles::assignment).delete(roles::assignment);
        router = router
            .route(&format!("{target}/users/{{user}}/roles"), get(roles::list_of_user))
            .route(&format!("{target}/users/{{user}}/roles/{{role}}"), of_user);
    }

    router
}

/// Builds the JSON reference to a user or project that other objects embed.
fn reference(state: &State, subject: Subject, id: Uuid) -> Value {
    let domain = domains::reference(state, domains::of(state, subject));
    json!({ "id": hex(id), "name": state.display_name(subject), "domain": domain })
}

fn links(os: &Os, collection: &str, id: &str) -> Value {
    json!({ "self": os.url(&format!("/identity/v3/{collection}/{id}")) })
}

fn token_project(os: &Os) -> Option<ProjectId> {
    Some(os.project).filter(|project| !project.0.is_nil())
}

/// Validates the remaining query parameters of a request for one object. Clients may send `domain_id`, which
/// must match the object's domain.
fn finish_lookup(mut query: Query, view: &Value) -> Result<()> {
    if query.take("domain_id").is_some_and(|domain| view["domain_id"] != domain) {
        return Err(Fault::new(404, "The object is not in this domain."));
    }
    query.finish()
}

fn check_no_options(options: Option<&Map<String, Value>>) -> Result<()> {
    let Some(options) = options else { return Ok(()) };
    match options.iter().find(|(_, value)| !matches!(value, Value::Null | Value::Bool(false))) {
        Some((key, _)) => Err(Fault::unsupported(&format!("The option {}", shown(key)))),
        None => Ok(()),
    }
}

/// Checks that a name is not empty and is unique regardless of case, as Keystone requires.
fn check_name<'a>(noun: &str, name: &str, mut taken: impl Iterator<Item = &'a str>) -> Result<()> {
    if name.trim().is_empty() {
        return Err(Fault::bad_request(format!("Invalid input for name: the {noun} needs one.")));
    }
    if taken.any(|other| other.eq_ignore_ascii_case(name)) {
        return Err(Fault::conflict(format!("Another {noun} has the name {}.", shown(name))));
    }
    Ok(())
}
