//! The lines of a script that change users and their roles.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    Command, ProjectId, UserId,
    command::*,
    tenancy::{
        CityRole, ProjectRole,
        directory::Blob,
        provider::{ExternalAccount, MappedRole, Person, Provider, StaffNaming},
    },
};

use super::{
    Line, World,
    words::{name, own_name, text},
};

pub fn user(world: &mut World, line: &Line<'_>) -> Option<Command> {
    Some(match line.verb {
        "create-user" => {
            let (roles, grants) = (line.setting("roles").unwrap_or(""), line.setting("grants").unwrap_or(""));
            let mut create = create_user(world, line.subject(0), roles, grants);
            create.name = own_name(line);
            create.password_hash = text(line.setting("hash").unwrap_or("$argon2id$x"));
            create.person = line.setting("email").map(person).unwrap_or_default();
            Command::CreateUser(create)
        }
        "update-user" => Command::UpdateUser(UpdateUser {
            id: UserId::from_u128(world.number("user", line.subject(0))),
            password_hash: line.setting("hash").map(text),
            person: line.setting("email").map(person),
            city_roles: line.setting("roles").map(city_roles),
            grants: grants(world, line.setting("grants").unwrap_or("")),
            enabled: line.setting("enabled").map(|enabled| enabled == "yes"),
            revoke_tokens: line.subjects.get(1) == Some(&"revoke"),
        }),
        "provider" => Command::ChangeLogins(Box::new(logins(world, line))),
        "delete-user" => {
            let id = UserId::from_u128(world.number("user", line.subject(0)));
            Command::DeleteUser(DeleteUser { id })
        }
        _ => return None,
    })
}

fn person(email: &str) -> Person {
    Person { full_name: String::new(), email: email.into() }
}

/// Parses the login provider commands: `provider set roles=admin`, which gives those roles to the user group
/// named `it`, `provider sync USER password-changed=MS`, `provider staff USER name=NAME`, `provider leave USER`,
/// `provider try USER`, with a limit of two in a minute, `provider accept USER` and `provider remove`.
fn logins(world: &mut World, line: &Line<'_>) -> ChangeLogins {
    let town = name("town");
    let version = world.state.provider(&town).map_or(0, |it| it.version);
    let mut user = || UserId::from_u128(world.number("user", line.subject(1)));
    match line.subject(0) {
        "set" => {
            let roles = city_roles(line.setting("roles").unwrap_or("")).into_iter();
            let roles = roles.map(|role| ("it".to_owned(), MappedRole::City(role))).collect();
            let is_secondary = line.setting("secondary").is_some();
            let provider = Provider {
                roles,
                version,
                is_secondary,
                has_staff_names: is_secondary,
                secret: Blob("secret".into()),
                ..Provider::default()
            };
            ChangeLogins::SetProvider { name: town, provider }
        }
        "sync" => {
            let (login, groups) = (line.subject(1).to_owned(), ["it".to_owned()].into());
            let password_changed_at = line.number("password-changed").map(scp_model::Timestamp);
            let account = ExternalAccount {
                provider: town,
                subject: login.clone(),
                login,
                groups,
                has_left: false,
                password_changed_at,
            };

            ChangeLogins::Sync {
                user: user(),
                name: name(line.subject(1)),
                account,
                person: person("a@b"),
                version,
            }
        }
        "staff" => {
            let login = line.subject(1).to_owned();
            let groups = BTreeSet::new();
            ChangeLogins::NameStaff(StaffNaming {
                staff_name: line.setting("name").expect("name=NAME").to_owned(),
                account: ExternalAccount {
                    provider: town,
                    subject: login.clone(),
                    login,
                    groups,
                    has_left: false,
                    password_changed_at: None,
                },
                user: user(),
                name: name(line.subject(1)),
                person: person("a@b"),
            })
        }
        "try" => ChangeLogins::CountFailure { subject: line.subject(1).into(), limit: 2, window_ms: 60_000 },
        "accept" => ChangeLogins::ForgetFailures { subject: line.subject(1).into() },
        "leave" => ChangeLogins::Leave { user: user(), version },
        _ => ChangeLogins::RemoveProvider { name: town },
    }
}

pub fn create_user(world: &mut World, user: &str, roles: &str, granted: &str) -> CreateUser {
    let given = grants(world, granted).into_iter();
    CreateUser {
        id: UserId::from_u128(world.number("user", user)),
        name: name(user),
        password_hash: "$argon2id$x".into(),
        person: Default::default(),
        city_roles: city_roles(roles),
        grants: given.filter_map(|(project, role)| Some((project, role?))).collect(),
    }
}

fn city_roles(text: &str) -> BTreeSet<CityRole> {
    let role = |name| match name {
        "admin" => CityRole::Admin,
        "operator" => CityRole::Operator,
        "auditor" => CityRole::Auditor,
        other => panic!("{other} is no role"),
    };
    text.split(',').filter(|part| !part.is_empty() && *part != "none").map(role).collect()
}

pub fn project_role(text: &str) -> ProjectRole {
    match text {
        "reader" => ProjectRole::Reader,
        "member" => ProjectRole::Member,
        "manager" => ProjectRole::Manager,
        other => panic!("{other} is no role"),
    }
}

/// Parses project roles such as `p:member,q:-`, where `-` removes the role.
fn grants(world: &mut World, text: &str) -> BTreeMap<ProjectId, Option<ProjectRole>> {
    let mut grants = BTreeMap::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let (project, role) = part.split_once(':').expect("project:role");
        let role = (role != "-").then(|| project_role(role));
        grants.insert(ProjectId::from_u128(world.number("project", project)), role);
    }
    grants
}
