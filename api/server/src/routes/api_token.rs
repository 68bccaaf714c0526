//! Routes for API tokens, with which clients act on behalf of a user.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Identity, Scope},
    call::{Answer, Call},
    credential::{api_token_text, new_secret},
    invalid::{Invalid, Unusable, valid},
};
use scp_model::{
    ApiTokenId, Command, Subject, UserId,
    command::{CreateApiToken, ResumeApiToken, RevokeApiToken},
    tenancy::{ApiToken, TokenLimits},
};

use super::{label, user::project_role};
use crate::{
    Code,
    body::{Body, Params},
    page::{ByProject, Filter, NoPhase},
    problem::shown,
    v1::{self, API_TOKEN_LIFETIME_S_MAX, Problem},
    view,
};

/// Maximum lifetime of an OpenID user's tokens and S3 keys. They must expire, because the provider does not
/// report departed users.
pub const OIDC_LIFETIME_S_MAX: u64 = 30 * 86_400;

/// Whether the caller may see a token. Users see their own, and administrators and auditors see all.
fn is_visible(call: &Call, token: &ApiToken) -> bool {
    call.allowed(Action::UserRead, Scope::User(token.user))
}

/// Finds a token by id or name. The caller's own tokens take precedence.
fn find(call: &Call, text: &str) -> Result<ApiTokenId, Problem> {
    let not_found = || Problem::not_found("api_token", text).remedy("List them: scpctl token list");
    let by_id = text.parse().ok().and_then(|id: ApiTokenId| call.state.tenancy.api_tokens.get(&id));
    if let Some(token) = by_id {
        return if is_visible(call, token) { Ok(token.id) } else { Err(not_found()) };
    }

    let tokens = call.state.tenancy.api_tokens.values();
    let named: Vec<&ApiToken> =
        tokens.filter(|token| token.name.as_str() == text && is_visible(call, token)).collect();
    let own = named.iter().find(|token| Some(token.user) == call.identity.user());
    match (own, &named[..]) {
        (Some(token), _) | (None, [token]) => Ok(token.id),
        (None, []) => Err(not_found()),
        (None, _) => {
            let problem = format!("{} users have an API token {}", named.len(), shown(text));
            Err(Problem::new(Code::Ambiguous, problem).remedy("Give its id: scpctl token list"))
        }
    }
}

pub(crate) async fn list_api_tokens(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    let filter: Filter<ApiTokenId, NoPhase> = Filter::new(&call, &query, ByProject::No)?;
    let keep = |token: &ApiToken| {
        is_visible(&call, token) && filter.keeps(Subject::ApiToken(token.id), &token.name, None)
    };
    call.ok(&filter.page(&call.state.tenancy.api_tokens, keep, |token| view::api_token(&call.state, token)))
}

pub(crate) async fn create_api_token(mut call: Call, Body(body): Body<v1::ApiTokenCreate>) -> Answer {
    let user = find_owner(&call, body.user.as_deref())?;
    call.may(Action::ApiTokenManage, Scope::User(user))?;
    call.has_fresh_proof()?;

    let mut invalid = Invalid::default();
    let id = invalid.id(body.id.as_deref(), ApiTokenId(call.made_id()));
    let name = invalid.name("name", &body.name);
    let project = body.project.as_deref().map(|text| call.find_project(text).map(|project| project.id));
    let project = invalid.take("project", project.transpose().map_err(Unusable::from));

    let provider = call.state.tenancy.users.get(&user).and_then(|user| call.state.provider_of(user));
    let must_expire = provider.is_some_and(|provider| provider.issuer().is_some());
    let longest_s = if must_expire { OIDC_LIFETIME_S_MAX } else { API_TOKEN_LIFETIME_S_MAX };
    let lifetime_s = invalid.number("lifetime_s", body.lifetime_s, longest_s, 60..=longest_s);
    invalid.finish()?;

    let id = valid(id);
    let (secret, secret_digest) = new_secret();
    let now = call.cluster().now().max(call.state.time);

    let command = CreateApiToken {
        id,
        user,
        name: valid(name),
        secret_digest,
        limits: TokenLimits {
            project: valid(project),
            role: body.role.map(project_role),
            is_read_only: body.read_only,
        },
        expires_at: (must_expire || body.lifetime_s.is_some()).then(|| now.plus_ms(lifetime_s * 1000)),
    };
    call.commit(Command::CreateApiToken(Box::new(command))).await?;

    let token = call.made(call.state.tenancy.api_tokens.get(&id))?;
    if token.secret_digest != secret_digest {
        let told = format!("API token {} exists, and its secret was already shown", token.name);
        return Err(Problem::new(Code::SecretTold, told)
            .reason("the secret is not stored, so it cannot be shown again")
            .remedy(format!("Revoke it (scpctl token revoke {id}) and make another.")));
    }

    call.created(&v1::ApiTokenCreated {
        id: id.to_string(),
        name: token.name.to_string(),
        token: api_token_text(id, &secret),
        expires_at: token.expires_at.map(Into::into),
    })
}

/// The user who will own the token.
fn find_owner(call: &Call, user: Option<&str>) -> Result<UserId, Problem> {
    match (user, &call.identity) {
        (Some(text), _) => {
            let user = call.state.find_user(text);
            let visible = user.filter(|user| call.allowed(Action::UserRead, Scope::User(user.id)));
            visible.map(|user| user.id).ok_or_else(|| Problem::not_found("user", text))
        }
        (None, Identity::User { id, .. }) => Ok(*id),
        (None, Identity::Local(_) | Identity::Visitor(_)) => Err(Problem::invalid_field(
            "user",
            "is needed: root on a server is no user who could own a token",
        )),
    }
}

fn show_token(call: &Call, id: ApiTokenId) -> Answer {
    let token = call.made(call.state.tenancy.api_tokens.get(&id))?;
    call.one(Subject::ApiToken(id), &view::api_token(&call.state, token))
}

fn find_managed(call: &Call, text: &str) -> Result<ApiTokenId, Problem> {
    let id = find(call, text)?;
    let token = call.made(call.state.tenancy.api_tokens.get(&id))?;
    call.may(Action::ApiTokenManage, Scope::User(token.user))?;
    Ok(id)
}

pub(crate) async fn get_api_token(call: Call, Path(token): Path<String>) -> Answer {
    show_token(&call, find(&call, &token)?)
}

pub(crate) async fn label_api_token(
    mut call: Call,
    Path(token): Path<String>,
    Body(body): Body<v1::LabelsChange>,
) -> Answer {
    let id = find_managed(&call, &token)?;
    label::set(&mut call, Subject::ApiToken(id), &body).await?;
    show_token(&call, id)
}

pub(crate) async fn resume_api_token(mut call: Call, Path(token): Path<String>) -> Answer {
    let id = find_managed(&call, &token)?;
    call.has_fresh_proof()?;
    call.commit(Command::ResumeApiToken(ResumeApiToken { id })).await?;
    show_token(&call, id)
}

pub(crate) async fn revoke_api_token(mut call: Call, Path(token): Path<String>) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }
    let id = find_managed(&call, &token)?;
    call.commit(Command::RevokeApiToken(RevokeApiToken { id })).await?;
    call.no_content()
}
