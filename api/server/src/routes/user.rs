//! Users, their passwords and their roles.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{IpAddr, Ipv4Addr},
};

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, Unusable, valid},
    labels,
};
use scp_model::{
    Command, ProjectId, Subject, UserId,
    command::{CreateUser, DeleteUser, UpdateUser},
    control_character, message,
    tenancy::{CityRole, ProjectRole, User, provider::Person},
};

use super::access::check_password;
use crate::{
    Code,
    body::{Body, Params},
    page::{ByProject, Filter, NoPhase},
    providers, texts,
    v1::{self, PASSWORD_BYTES_MAX, Problem},
    view,
};

/// Finds a user. Users see themselves, and administrators and auditors see all.
pub(super) fn find<'a>(call: &'a Call, text: &str) -> Result<&'a User, Problem> {
    let user = call.state.find_user(text);
    let visible = user.filter(|user| call.allowed(Action::UserRead, Scope::User(user.id)));
    visible.ok_or_else(|| Problem::not_found("user", text))
}

pub(super) fn shown(call: &Call, id: UserId) -> Answer {
    let user = call.made(call.state.tenancy.users.get(&id))?;
    call.one(Subject::User(id), &visible_part(call, user))
}

/// The part of a user that the caller may see. A project's manager sees who the user is, and their role there.
fn visible_part(call: &Call, user: &User) -> v1::User {
    let mut view = view::user(&call.state, user);
    if !call.allowed(Action::UserRead, Scope::User(user.id)) {
        view.city_roles.clear();
        view.labels.clear();
        view.annotations = None;
        view.has_totp = false;

        view.email.clear();
        view.directory = None;
        view.grants.retain(|grant| {
            let project: Result<ProjectId, _> = grant.project.parse();
            project.is_ok_and(|project| call.allowed(Action::GrantManage, Scope::Project(project)))
        });
    }

    view
}

fn unchanged(id: UserId) -> UpdateUser {
    UpdateUser {
        id,
        password_hash: None,
        city_roles: None,
        grants: BTreeMap::new(),
        enabled: None,
        revoke_tokens: false,
        person: None,
    }
}

fn city_roles(roles: &[v1::CityRole]) -> BTreeSet<CityRole> {
    let role = |role: &v1::CityRole| match role {
        v1::CityRole::Admin => CityRole::Admin,
        v1::CityRole::Operator => CityRole::Operator,
        v1::CityRole::Auditor => CityRole::Auditor,
    };
    roles.iter().map(role).collect()
}

pub(super) fn project_role(role: v1::ProjectRole) -> ProjectRole {
    match role {
        v1::ProjectRole::Reader => ProjectRole::Reader,
        v1::ProjectRole::Member => ProjectRole::Member,
        v1::ProjectRole::Manager => ProjectRole::Manager,
    }
}

fn person(invalid: &mut Invalid, full_name: &str, email: &str) -> Person {
    let full_name = full_name.trim().to_owned();
    let email = providers::folded(email);
    invalid.check(control_character(&full_name).is_none(), "full_name", texts::must_be_one_line());

    let is_address =
        email.split_once('@').is_some_and(|(name, domain)| !name.is_empty() && !domain.is_empty())
            && !email.contains(|c: char| c.is_whitespace() || c.is_control());
    invalid.check(email.is_empty() || is_address, "email", texts::not_mail_address());
    Person { full_name, email }
}

fn check_new_password(invalid: &mut Invalid, password: &str) {
    let judged = v1::password_is_acceptable(password);
    invalid.check(judged.is_ok(), "password", judged.err().unwrap_or_default());
}

pub(crate) async fn list(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    let project = query.project.as_deref().map(|text| call.find_project(text)).transpose()?;
    let project = project.map(|project| project.id);

    // A manager sees who has a role in the project, but not their labels.
    let is_manager =
        project.is_some_and(|project| call.allowed(Action::GrantManage, Scope::Project(project)));
    if !is_manager || query.label.is_some() {
        call.may(Action::UserRead, Scope::City)?;
    }

    let filter: Filter<UserId, NoPhase> = Filter::new(&call, &query, ByProject::Yes)?;
    call.ok(&filter.page(
        &call.state.tenancy.users,
        |user| {
            let granted = project.filter(|project| user.grants.contains_key(project));
            filter.keeps(Subject::User(user.id), &user.name, granted)
        },
        |user| visible_part(&call, user),
    ))
}

pub(crate) async fn show(call: Call, Path(user): Path<String>) -> Answer {
    let user = find(&call, &user)?.id;
    shown(&call, user)
}

pub(crate) async fn create(mut call: Call, Body(body): Body<v1::UserCreate>) -> Answer {
    call.may(Action::UserManage, Scope::City)?;
    let mut invalid = Invalid::default();
    let id = invalid.id(body.id.as_deref(), UserId(call.made_id()));

    // If the name is a mail address, store it as the mail address, and derive the name from it.
    let is_address = body.name.contains('@');
    let email = if is_address && body.email.is_empty() { &body.name } else { &body.email };
    let person = person(&mut invalid, &body.full_name, email);

    let name = match is_address {
        true => Some(providers::users::free_name(&call.state, &body.name)),
        false => invalid.name("name", &body.name),
    };
    check_new_password(&mut invalid, &body.password);

    let mut grants = BTreeMap::new();
    for (at, grant) in body.grants.iter().enumerate() {
        let project = call.find_project(&grant.project).map_err(Unusable::from);
        if let Some(project) = invalid.take(&format!("grants[{at}].project"), project) {
            grants.insert(project.id, project_role(grant.role));
        }
    }

    invalid.finish()?;
    let id = valid(id);
    let password_hash = call.server.shared.passwords.hash(body.password).await?;
    let city_roles = city_roles(&body.city_roles);
    let command = CreateUser { id, name: valid(name), password_hash, city_roles, grants, person };
    call.commit(Command::CreateUser(command)).await?;
    call.created(&view::user(&call.state, call.made(call.state.tenancy.users.get(&id))?))
}

pub(crate) async fn update(
    mut call: Call,
    Path(user): Path<String>,
    Body(body): Body<v1::UserUpdate>,
) -> Answer {
    let User { id, person: before, .. } = find(&call, &user)?.clone();
    let is_described = body.full_name.is_some() || body.email.is_some();
    if is_described || body.city_roles.is_some() || body.enabled.is_some() || !body.labels.is_empty() {
        call.may(Action::UserManage, Scope::City)?;
    }
    call.may(Action::TokensRevoke, Scope::User(id))?;

    let mut invalid = Invalid::default();
    let keeps_a_detail = body.full_name.is_some() != body.email.is_some();
    let full_name = body.full_name.unwrap_or(before.full_name);
    let email = body.email.unwrap_or(before.email);
    let person = if is_described { Some(person(&mut invalid, &full_name, &email)) } else { None };
    call.labels = labels::changes(&body.labels, &mut invalid);
    invalid.finish()?;
    if keeps_a_detail {
        call.expect_unchanged(Subject::User(id));
    }

    let command = UpdateUser {
        city_roles: body.city_roles.as_deref().map(city_roles),
        enabled: body.enabled,
        person,
        revoke_tokens: body.revoke_tokens,
        ..unchanged(id)
    };

    call.commit(Command::UpdateUser(command)).await?;
    shown(&call, id)
}

pub(crate) async fn delete(mut call: Call, Path(user): Path<String>) -> Answer {
    call.may(Action::UserManage, Scope::City)?;
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }
    let id = find(&call, &user)?.id;
    call.commit(Command::DeleteUser(DeleteUser { id })).await?;
    call.no_content()
}

pub(crate) async fn set_password(
    mut call: Call,
    Path(user): Path<String>,
    Body(body): Body<v1::PasswordSet>,
) -> Answer {
    let user = find(&call, &user)?;
    let id = user.id;
    let name = user.name.to_string();
    let hash = user.password_hash.clone();
    call.may(Action::PasswordSet, Scope::User(id))?;

    if let Some(account) = &user.external {
        return Err(message::managed_by_provider(&name, &account.provider).invalid("user").into());
    }

    let own = call.identity.user() == Some(id);
    let mut invalid = Invalid::default();
    check_new_password(&mut invalid, &body.password);
    invalid.check(
        !own || body.current_password.is_some(),
        "current_password",
        texts::needed_change_your_own(),
    );

    let bounded = body.current_password.as_ref().is_none_or(|password| password.len() <= PASSWORD_BYTES_MAX);
    invalid.check(bounded, "current_password", texts::too_long_text());
    invalid.finish()?;

    if own
        && !call.is_dry_run()
        && let Some(current) = body.current_password
    {
        // Check the current password with throttling, so that a stolen token cannot be used to guess it.
        // Report a wrong password as 403, because the token is valid and 401 would make clients log in again.
        let wrong = |problem: Problem| match problem.code == Code::LoginFailed.text() {
            true => Problem::new(Code::Forbidden, texts::current_password_wrong()),
            false => problem,
        };
        check_password(&call.server, name.as_str(), IpAddr::V4(Ipv4Addr::UNSPECIFIED), Some(hash), current)
            .await
            .map_err(wrong)?;
    }

    let password_hash = Some(call.server.shared.passwords.hash(body.password).await?);
    let command = UpdateUser { password_hash, revoke_tokens: true, ..unchanged(id) };
    call.commit(Command::UpdateUser(command)).await?;
    shown(&call, id)
}

pub(crate) async fn set_grant(
    call: Call,
    Path((user, project)): Path<(String, String)>,
    Body(body): Body<v1::GrantSet>,
) -> Answer {
    grant(call, &user, &project, Some(project_role(body.role))).await
}

pub(crate) async fn remove_grant(call: Call, Path((user, project)): Path<(String, String)>) -> Answer {
    grant(call, &user, &project, None).await
}

async fn grant(mut call: Call, user: &str, project: &str, role: Option<ProjectRole>) -> Answer {
    let found = call.find_project(project)?;
    let project = found.id;
    call.may(Action::GrantManage, Scope::Project(project))?;

    // Managers may name users whom they cannot otherwise see, in order to grant them a role.
    let user = call.state.find_user(user).ok_or_else(|| Problem::not_found("user", user))?;
    if role.is_none() && !user.grants.contains_key(&project) && call.repeated().is_none() {
        let detail = texts::user_has_no_role_in_project(&user.name, &found.name);
        return Err(Problem::new(Code::NotFound, detail));
    }

    let user = user.id;
    let command = UpdateUser { grants: BTreeMap::from([(project, role)]), ..unchanged(user) };
    call.commit(Command::UpdateUser(command)).await?;
    shown(&call, user)
}
