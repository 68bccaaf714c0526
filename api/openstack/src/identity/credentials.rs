//! Application credentials are the platform's API tokens. A credential's secret is the token, so it also works with `/v1`.

use axum::http::StatusCode;
use scp_api_core::authorize::{Action, Identity, Scope, WithToken};
use scp_client::v1;
use scp_model::{ApiTokenId, Subject, resource::annotation::AnnotationChange, tenancy::ApiToken};
use scp_state::NameScope;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{check_name, links, roles::Role, token_project, users};
use crate::{Envelope, Fault, Id, Ids, Os, Query, Reply, Result, V1, created, empty, hex, names, ok, time};

/// Attribute that stores the expiry exactly as the client wrote it, because the API token's lifetime is
/// rounded down to whole seconds.
const EXPIRES_AT: &str = "expires_at";

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CredentialBody {
    name: String,
    description: Option<String>,
    expires_at: Option<String>,
    roles: Option<Vec<NamedRole>>,
    secret: Option<String>,
    unrestricted: Option<bool>,
    access_rules: Option<Vec<Value>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NamedRole {
    id: Option<String>,
    name: Option<String>,
}

fn view(os: &Os, token: &ApiToken) -> Value {
    let subject = Subject::ApiToken(token.id);
    let id = hex(token.id.0);
    let user = hex(token.user.0);
    let annotations = os.state.annotations(subject);

    let limited = WithToken { id: token.id, limits: token.limits };
    let owner = os.state.tenancy.users.get(&token.user).map(|owner| Identity::of(owner, Some(limited)));
    let scope = token.limits.project.map_or(Scope::City, Scope::Project);
    let roles: Value =
        owner.iter().flat_map(|owner| Role::effective(owner, scope)).map(Role::reference).collect();

    let expires_at =
        annotations.attribute(EXPIRES_AT).map(str::to_owned).or(token.expires_at.map(time::micros));
    json!({
        "links": links(os, &format!("users/{user}/application_credentials"), &id),
        "id": id,
        "user_id": user,
        "name": os.state.display_name(subject),
        "description": annotations.description,
        "project_id": token.limits.project.map(|project| hex(project.0)),
        "expires_at": expires_at,
        "roles": roles,
        "unrestricted": false,
    })
}

/// Lists the user's application credentials that the caller may see. A caller whose token is limited to one
/// project sees only that project's credentials.
fn visible<'a>(os: &'a Os, user: &str) -> Result<impl Iterator<Item = &'a ApiToken> + use<'a>> {
    let tokens = os.state.api_tokens_of(users::find(os, user)?.id);
    let only = if os.is_admin() { None } else { token_project(os) };
    Ok(tokens.filter(move |token| only.is_none() || token.limits.project == only))
}

fn find<'a>(os: &'a Os, user: &str, id: &str) -> Result<&'a ApiToken> {
    let wanted = id.parse::<ApiTokenId>().ok();
    let token = visible(os, user)?.find(|token| Some(token.id) == wanted);
    token.ok_or_else(|| Fault::not_found("Application credential", id))
}

pub(super) async fn list(os: Os, Id(user): Id, query: Query) -> Reply {
    let views = visible(&os, &user)?.map(|token| view(&os, token)).collect();
    os.list("application_credentials", query, views, &["name"])
}

pub(super) async fn show(os: Os, Ids(user, id): Ids) -> Reply {
    ok(&json!({ "application_credential": view(&os, find(&os, &user, &id)?) }))
}

pub(super) async fn delete(mut os: Os, Ids(user, id): Ids) -> Reply {
    let id = find(&os, &user, &id)?.id;
    os.run(V1::delete(format!("/v1/api-tokens/{id}"))).await?;
    empty(StatusCode::NO_CONTENT)
}

/// Chooses a new credential's role: the highest of the requested roles, all of which the caller must have. If
/// none is requested, uses the caller's current role.
fn choose_role(os: &Os, requested: &[NamedRole]) -> Result<Option<Role>> {
    let held: Vec<Role> = Role::effective(&os.identity, Scope::Project(os.project)).collect();
    let mut highest = None;
    for named in requested {
        let is_named =
            |role: &&Role| named.id == Some(role.id()) || named.name.as_deref() == Some(role.name());
        let role = held
            .iter()
            .find(is_named)
            .ok_or_else(|| Fault::bad_request("The user lacks a requested role."))?;
        highest = highest.max(Some(*role));
    }

    Ok(highest.or(held.last().copied()))
}

pub(super) async fn create(mut os: Os, Id(user): Id, body: Envelope) -> Reply {
    let is_own = user.parse() == Ok(os.user);
    let project = match token_project(&os) {
        Some(project) if is_own => project,
        _ => {
            return Err(Fault::forbidden(
                "Users create only their own application credentials, with a token for a project.",
            ));
        }
    };
    os.may(Action::ApiTokenManage, Scope::User(os.user))?;

    let body: CredentialBody = body.open("application_credential")?;
    let unsupported = [
        (body.secret.is_some_and(|secret| !secret.is_empty()), "A secret that the client chooses"),
        (body.unrestricted == Some(true), "An unrestricted application credential"),
        (body.access_rules.is_some_and(|rules| !rules.is_empty()), "An access rule"),
    ];

    if let Some((_, what)) = unsupported.iter().find(|(is_requested, _)| *is_requested) {
        return Err(Fault::unsupported(what));
    }

    let names =
        os.state.api_tokens_of(os.user).map(|token| os.state.display_name(Subject::ApiToken(token.id)));
    check_name("application credential", &body.name, names)?;

    let expires_at = body.expires_at.as_deref().map(|text| time::parse(EXPIRES_AT, text)).transpose()?;
    let request = v1::ApiTokenCreate {
        name: names::free(&os.state, NameScope::ApiTokens(os.user), &body.name).into(),
        project: Some(project.to_string()),
        role: choose_role(&os, &body.roles.unwrap_or_default())?.map(Role::in_project),
        lifetime_s: expires_at.map(|end| end.0.saturating_sub(os.cluster().now().0) / 1000),
        ..Default::default()
    };

    let annotations = AnnotationChange::default().display_name(Some(body.name)).description(body.description);
    let request =
        V1::post("/v1/api-tokens", &request).annotations(annotations.attribute(EXPIRES_AT, body.expires_at));
    let issued: v1::ApiTokenCreated = os.fetch(request).await?;
    let mut view = view(&os, find(&os, &user, &issued.id)?);
    view["secret"] = issued.token.into();
    created(&json!({ "application_credential": view }))
}
