//! The four fixed roles, and their assignments.
//!
//! A user has one role in a project, which includes the lower ones. `admin` is the city role, wherever it is assigned.

use axum::{
    extract::Path,
    http::{Method, StatusCode},
};
use scp_model::{
    ProjectId, Subject,
    tenancy::{ProjectRole, User},
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{catalog::Fixed, check_domain, domain_reference, projects, reference, users};
use crate::{
    server::{
        Action, Identity, Scope, authorize,
        openstack::{Envelope, Fault, Os, Query, Reply, Result, V1, empty},
        view,
    },
    v1,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Role {
    Reader = 1,
    Member,
    Manager,
    Admin,
}

impl Role {
    pub(super) const ALL: [Self; 4] = [Self::Reader, Self::Member, Self::Manager, Self::Admin];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Member => "member",
            Self::Manager => "manager",
            Self::Admin => "admin",
        }
    }

    pub(super) fn id(self) -> String {
        format!("{:032x}", self as u8)
    }

    pub(super) fn reference(self) -> Value {
        json!({ "id": self.id(), "name": self.name() })
    }

    fn view(self) -> Value {
        json!({ "id": self.id(), "name": self.name(), "domain_id": null, "description": null, "options": {} })
    }

    pub(super) fn in_project(self) -> v1::ProjectRole {
        match self {
            Self::Reader => v1::ProjectRole::Reader,
            Self::Member => v1::ProjectRole::Member,
            Self::Manager | Self::Admin => v1::ProjectRole::Manager,
        }
    }

    /// The roles whose permissions a caller has.
    pub(super) fn effective(identity: &Identity, scope: Scope) -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().filter(move |role| {
            let (action, scope) = match role {
                Self::Reader => (Action::ProjectRead, scope),
                Self::Member => (Action::VmManage, scope),
                Self::Manager => (Action::GrantManage, scope),
                Self::Admin => (Action::UserManage, Scope::City),
            };
            authorize(identity, action, scope).is_ok()
        })
    }

    /// A user's role in a project, or in the city.
    fn assigned(user: &User, project: Option<ProjectId>) -> Option<Self> {
        let admin = users::is_admin(user).then_some(Self::Admin);
        let Some(project) = project else { return admin };
        let granted = match user.grants.get(&project)? {
            ProjectRole::Reader => Self::Reader,
            ProjectRole::Member => Self::Member,
            ProjectRole::Manager => admin.unwrap_or(Self::Manager),
        };
        Some(granted)
    }

    /// The same for the caller. A project's manager does not learn who has a city role.
    fn shown(os: &Os, user: &User, project: Option<ProjectId>) -> Option<Self> {
        let most = if os.allowed(Action::UserRead, Scope::City) { Self::Admin } else { Self::Manager };
        Self::assigned(user, project).map(|role| role.min(most))
    }
}

pub(super) const ROLES: Fixed = Fixed {
    plural: "roles",
    singular: "role",
    filters: &["name", "domain_id"],
    views: |_| Role::ALL.map(Role::view).into(),
};

pub(super) async fn create(os: Os, body: Envelope) -> Reply {
    os.may(Action::UserManage, Scope::City)?;
    let role: Value = body.open("role")?;
    match Role::ALL.iter().find(|known| role["name"] == known.name()) {
        Some(known) => Err(Fault::conflict(format!("The role {} exists.", known.name()))),
        None => {
            Err(Fault::forbidden("The roles of this cloud are fixed: reader, member, manager and admin."))
        }
    }
}

/// The parameters of the routes for projects, the domain and the system.
#[derive(Deserialize)]
pub(super) struct Assignment {
    id: Option<String>,
    domain: Option<String>,
    user: String,
    role: Option<String>,
}

impl Assignment {
    /// The user, and the project unless the assignment is for the city.
    fn target<'a>(&self, os: &'a Os) -> Result<(&'a User, Option<ProjectId>)> {
        let project =
            self.id.as_deref().map(|id| projects::find(os, id)).transpose()?.map(|project| project.id);
        match project {
            Some(project) => os.may(Action::GrantManage, Scope::Project(project))?,
            None => os.may(Action::UserManage, Scope::City)?,
        }
        check_domain(self.domain.as_deref())?;
        Ok((users::by_id(os, &self.user)?, project))
    }
}

pub(super) async fn list_of_user(os: Os, Path(path): Path<Assignment>, query: Query) -> Reply {
    let (user, project) = path.target(&os)?;
    os.list("roles", query, Role::shown(&os, user, project).map(Role::view).into_iter().collect(), &[])
}

/// Checks, makes or removes one assignment.
pub(super) async fn assignment(mut os: Os, method: Method, Path(path): Path<Assignment>) -> Reply {
    let (user, project) = path.target(&os)?;
    let text = path.role.as_deref().unwrap_or_default();
    let role =
        Role::ALL.into_iter().find(|role| role.id() == text).ok_or_else(|| Fault::not_found("Role", text))?;
    if role == Role::Admin {
        os.may(Action::UserManage, Scope::City)?;
    }
    let (id, assigned) = (user.id, Role::assigned(user, project));
    let missing = || Fault::new(404, format!("The user is not assigned the role {} there.", role.name()));
    let mut city_roles = view::grants(user).0;
    city_roles.retain(|role| *role != v1::CityRole::Admin);
    let grant = project.map(|project| format!("/v1/users/{id}/grants/{project}"));
    match method {
        Method::PUT if project.is_none() && role != Role::Admin => {
            return Err(Fault::unsupported("A role other than admin on the domain or the system"));
        }
        Method::PUT => city_roles.push(v1::CityRole::Admin),
        Method::DELETE if assigned == Some(role) => {}
        Method::GET | Method::HEAD if assigned >= Some(role) => return empty(StatusCode::NO_CONTENT),
        _ => return Err(missing()),
    }
    if role == Role::Admin {
        os.run(V1::patch(format!("/v1/users/{id}"), &json!({ "city_roles": city_roles }))).await?;
    }
    if let Some(grant) = grant {
        os.change(|os| {
            let highest =
                Role::assigned(users::by_id(os, &path.user)?, project).map_or(role, |held| held.max(role));
            let request = match method {
                Method::PUT => V1::put(&*grant, &v1::GrantSet { role: highest.in_project() }),
                _ => V1::delete(&*grant),
            };
            Ok(request.if_match(os.state.tag(Subject::User(id))))
        })
        .await?;
    }
    empty(StatusCode::NO_CONTENT)
}

pub(super) async fn list_assignments(os: Os, mut query: Query) -> Reply {
    let sees_all = os.allowed(Action::UserRead, Scope::City);
    if !sees_all {
        os.may(Action::GrantManage, Scope::Project(os.project))?;
    }
    let is_effective = query.flag("effective")?.unwrap_or_default();
    // Names are always included.
    query.flag("include_names")?;
    let filters = [
        ("user.id", "/user/id"),
        ("role.id", "/role/id"),
        ("scope.project.id", "/scope/project/id"),
        ("scope.domain.id", "/scope/domain/id"),
    ];
    let filters = filters.map(|(key, pointer)| (pointer, query.take(key)));
    let only_system = query.take("scope.system").is_some();
    let mut views = Vec::new();
    for user in os.state.tenancy.users.values() {
        let project = |id: &ProjectId| {
            (Some(*id), json!({ "project": reference(&os.state, Subject::Project(*id), id.0) }))
        };
        let city = [json!({ "system": { "all": true } }), json!({ "domain": domain_reference() })];
        let scopes = user.grants.keys().map(project).chain(city.map(|scope| (None, scope)));
        for (project, scope) in scopes.filter(|(project, _)| sees_all || *project == Some(os.project)) {
            let assigned = Role::shown(&os, user, project);
            let roles = Role::ALL
                .into_iter()
                .filter(|it| Some(*it) == assigned || is_effective && Some(*it) < assigned);
            let user = reference(&os.state, Subject::User(user.id), user.id.0);
            views.extend(roles.map(|role| json!({ "role": role.reference(), "user": user, "scope": scope })));
        }
    }
    views.retain(|view| {
        let has =
            |pointer, wanted: &String| view.pointer(pointer).is_some_and(|id| *id == wanted.replace('-', ""));
        filters.iter().all(|(pointer, wanted)| wanted.iter().all(|wanted| has(pointer, wanted)))
            && (!only_system || view["scope"].get("system").is_some())
    });
    os.list("role_assignments", query, views, &[])
}
