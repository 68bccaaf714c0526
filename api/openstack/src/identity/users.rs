//! Users and their passwords.

use axum::http::StatusCode;
use data_encoding::HEXLOWER;
use scp_api_core::authorize::{Action, Scope};
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_model::{
    Subject, UserId,
    resource::annotation::AnnotationChange,
    tenancy::{CityRole, User},
};
use scp_state::NameScope;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{DEFAULT_PROJECT, check_name, check_no_options, domains, links, projects};
use crate::{Envelope, Fault, Id, Os, Query, Reply, Result, V1, created, empty, hex, input, ok};

const EMAIL: &str = "email";
/// Attribute for a user's `project_id`, which Keystone stores and does not interpret.
const PROJECT_ID: &str = "project_id";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UserBody {
    name: Option<String>,
    password: Option<String>,
    enabled: Option<bool>,
    description: Option<String>,
    email: Option<String>,
    default_project_id: Option<String>,
    project_id: Option<String>,
    domain_id: Option<String>,
    options: Option<Map<String, Value>>,
}

impl UserBody {
    fn annotations(&self, os: &Os) -> Result<AnnotationChange> {
        check_no_options(self.options.as_ref())?;
        if let Some(email) = &self.email {
            input::check_length(EMAIL, email)?;
        }
        if let Some(project_id) = &self.project_id {
            input::check_length(PROJECT_ID, project_id)?;
        }
        if let Some(password) = self.password.as_deref() {
            v1::password_is_acceptable(password).map_err(|why| Problem::invalid_field("password", why))?;
        }

        let change = AnnotationChange::default()
            .description(self.description.clone())
            .attribute(EMAIL, self.email.clone())
            .attribute(PROJECT_ID, self.project_id.clone());
        Ok(match self.default_project_id.as_deref() {
            None => change,
            Some("") => change.remove_attribute(DEFAULT_PROJECT),
            Some(id) => change.attribute(DEFAULT_PROJECT, Some(hex(projects::find(os, id)?.id.0))),
        })
    }
}

pub(super) fn is_admin(user: &User) -> bool {
    user.city_roles.contains(&CityRole::Admin)
}

fn view(os: &Os, user: &User) -> Value {
    let subject = Subject::User(user.id);
    let id = hex(user.id.0);
    let annotations = os.state.annotations(subject);
    let mut view = json!({
        "links": links(os, "users", &id),
        "id": id,
        "name": os.state.display_name(subject),
        "description": annotations.description,
        "domain_id": domains::of(&os.state, subject),
        "enabled": user.enabled,
        "password_expires_at": null,
        "options": {},
    });

    for key in [EMAIL, PROJECT_ID, DEFAULT_PROJECT] {
        if let Some(value) = annotations.attribute(key) {
            view[key] = value.into();
        }
    }

    view
}

/// Looks up a user without a permission check.
pub(super) fn by_id<'a>(os: &'a Os, id: &str) -> Result<&'a User> {
    let user = id.parse().ok().and_then(|id: UserId| os.state.tenancy.users.get(&id));
    user.ok_or_else(|| Fault::not_found("User", id))
}

pub(super) fn find<'a>(os: &'a Os, id: &str) -> Result<&'a User> {
    os.may(Action::UserRead, id.parse().map_or(Scope::City, Scope::User))?;
    by_id(os, id)
}

pub(super) async fn list(os: Os, query: Query) -> Reply {
    os.may(Action::UserRead, Scope::City)?;
    list_some(&os, query, |_| true)
}

/// Lists users without a permission check.
pub(super) fn list_some(os: &Os, query: Query, keep: impl Fn(UserId) -> bool) -> Reply {
    let users = os.state.tenancy.users.values().filter(|user| keep(user.id));
    os.list("users", query, users.map(|user| view(os, user)).collect(), &["name", "domain_id", "enabled"])
}

pub(super) async fn show(os: Os, Id(id): Id, query: Query) -> Reply {
    let view = view(&os, find(&os, &id)?);
    super::finish_lookup(query, &view)?;
    ok(&json!({ "user": view }))
}

pub(super) async fn create(mut os: Os, body: Envelope) -> Reply {
    os.may(Action::UserManage, Scope::City)?;
    let body: UserBody = body.open("user")?;
    let annotations = domains::joined(&os.state, body.domain_id.as_deref(), body.annotations(&os)?)?;
    let name = body.name.unwrap_or_default();

    // Without a password, use a random one, so that the user cannot log in until one is set.
    let password = body.password.unwrap_or_else(|| HEXLOWER.encode(&rand::random::<[u8; 32]>()));
    let id = os
        .create(NameScope::Users, &name, |os, free| {
            let users = os.state.tenancy.users.values();
            let names =
                users.flat_map(|user| [user.name.as_str(), os.state.display_name(Subject::User(user.id))]);
            check_name("user", &name, names)?;
            Ok(V1::post("/v1/users", &json!({ "name": free, "password": password }))
                .annotations(annotations.clone()))
        })
        .await?;

    if body.enabled == Some(false) {
        os.run(V1::patch(format!("/v1/users/{id}"), &json!({ "enabled": false }))).await?;
    }

    created(&json!({ "user": view(&os, by_id(&os, &hex(id))?) }))
}

pub(super) async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    os.may(Action::UserManage, Scope::City)?;
    let user = find(&os, &id)?.id;
    let body: UserBody = body.open("user")?;
    if body.name.as_ref().is_some_and(|name| name != os.state.display_name(Subject::User(user))) {
        return Err(Fault::unsupported("Renaming a user"));
    }

    domains::check_unchanged(body.domain_id.as_deref(), domains::of(&os.state, Subject::User(user)))?;
    let annotations = body.annotations(&os)?;

    if let Some(password) = body.password {
        os.run(V1::put(format!("/v1/users/{user}/password"), &json!({ "password": password }))).await?;
    }

    // Revoke on disabling: as in Keystone, tokens and application credentials do not return when the user is
    // enabled again.
    let change = json!({ "enabled": body.enabled, "revoke_tokens": body.enabled == Some(false) });
    let change = V1::patch(format!("/v1/users/{user}"), &change);
    os.run(change.annotations(annotations)).await?;
    ok(&json!({ "user": view(&os, by_id(&os, &id)?) }))
}

pub(super) async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let user = find(&os, &id)?.id;
    os.run(V1::delete(format!("/v1/users/{user}"))).await?;
    empty(StatusCode::NO_CONTENT)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PasswordChange {
    password: String,
    original_password: String,
}

pub(super) async fn change_password(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    if id.parse() != Ok(os.user) {
        return Err(Fault::forbidden("Users change only their own password with this request."));
    }

    os.may(Action::PasswordSet, Scope::User(os.user))?;
    let PasswordChange { password, original_password } = body.open("user")?;
    let body = v1::PasswordSet { password, current_password: Some(original_password) };
    let changed = os.run(V1::put(format!("/v1/users/{}/password", os.user), &body)).await;
    changed.map_err(|fault| if fault.is(Code::Forbidden) { fault.with_status(401) } else { fault })?;
    empty(StatusCode::NO_CONTENT)
}
