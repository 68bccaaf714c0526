//! The lines of a script that change users and their roles.

use std::collections::{BTreeMap, BTreeSet};

use scp_model::{
    Command, ProjectId, UserId,
    command::*,
    tenancy::{CityRole, ProjectRole},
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
            Command::CreateUser(create)
        }
        "update-user" => Command::UpdateUser(UpdateUser {
            id: UserId::from_u128(world.number("user", line.subject(0))),
            password_hash: line.setting("hash").map(text),
            person: Default::default(),
            city_roles: line.setting("roles").map(city_roles),
            grants: grants(world, line.setting("grants").unwrap_or("")),
            enabled: line.setting("enabled").map(|enabled| enabled == "yes"),
            revoke_tokens: line.subjects.get(1) == Some(&"revoke"),
        }),
        "delete-user" => {
            let id = UserId::from_u128(world.number("user", line.subject(0)));
            Command::DeleteUser(DeleteUser { id })
        }
        _ => return None,
    })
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

/// `p:member,q:-`.
fn grants(world: &mut World, text: &str) -> BTreeMap<ProjectId, Option<ProjectRole>> {
    let mut grants = BTreeMap::new();
    for part in text.split(',').filter(|part| !part.is_empty()) {
        let (project, role) = part.split_once(':').expect("project:role");
        let role = (role != "-").then(|| project_role(role));
        grants.insert(ProjectId::from_u128(world.number("project", project)), role);
    }
    grants
}
