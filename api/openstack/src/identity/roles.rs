//! The platform's four roles, and their assignments. Assignments of Keystone directory roles are in [`groups`].
//!
//! A user has one role in a project, which includes the lower ones. `admin` is the city role, wherever it is assigned.
//! `reader` on the system or the default domain is the city role auditor.

use axum::{
    extract::Path,
    http::{Method, StatusCode},
};
use scp_api_core::authorize::{Action, Identity, Scope, authorize};
use scp_client::v1;
use scp_model::{
    ProjectId, Subject,
    tenancy::{
        CityRole, ProjectRole, User,
        directory::{self, DEFAULT_DOMAIN, Holder},
    },
};
use scp_server::view;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{domains, groups, projects, reference, users};
use crate::{Fault, Os, Query, Reply, Result, V1, empty};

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

    pub(super) fn by_id(id: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.id() == id)
    }

    pub(super) fn reference(self) -> Value {
        json!({ "id": self.id(), "name": self.name() })
    }

    pub(super) fn view(self) -> Value {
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
        let auditor = user.city_roles.contains(&CityRole::Auditor).then_some(Self::Reader);
        let Some(project) = project else { return admin.or(auditor) };
        let granted = match user.grants.get(&project)? {
            ProjectRole::Reader => Self::Reader,
            ProjectRole::Member => Self::Member,
            ProjectRole::Manager => admin.unwrap_or(Self::Manager),
        };
        Some(granted)
    }

    /// A user's role as the caller may see it. A project's manager does not learn who has a city role.
    fn shown(os: &Os, user: &User, project: Option<ProjectId>) -> Option<Self> {
        let most = if os.allowed(Action::UserRead, Scope::City) { Self::Admin } else { Self::Manager };
        Self::assigned(user, project).map(|role| role.min(most))
    }
}

/// The path parameters of the role assignment routes for a project, the domain or the system.
#[derive(Deserialize)]
pub(super) struct Assignment {
    id: Option<String>,
    domain: Option<String>,
    user: String,
    role: Option<String>,
}

impl Assignment {
    /// Resolves the assignment's user and project. The project is `None` for a city-wide role.
    fn target<'a>(&self, os: &'a Os) -> Result<(&'a User, Option<ProjectId>)> {
        let project =
            self.id.as_deref().map(|id| projects::find(os, id)).transpose()?.map(|project| project.id);
        match project {
            Some(project) => os.may(Action::GrantManage, Scope::Project(project))?,
            None => os.may(Action::UserManage, Scope::City)?,
        }

        if let Some(domain) = self.domain.as_deref().filter(|domain| *domain != DEFAULT_DOMAIN) {
            domains::check_exists(&os.state, domain)?;
            return Err(Fault::forbidden(
                "Only the default domain has roles. Assign the role in each project.",
            ));
        }

        Ok((users::by_id(os, &self.user)?, project))
    }
}

pub(super) async fn list_of_user(os: Os, Path(path): Path<Assignment>, query: Query) -> Reply {
    let (user, project) = path.target(&os)?;
    let extra =
        project.into_iter().flat_map(|project| groups::roles_of(&os, project, &Holder::User(user.id)));
    let views = Role::shown(&os, user, project).map(Role::view).into_iter().chain(extra);
    os.list("roles", query, views.collect(), &[])
}

/// Checks, makes or removes one assignment.
pub(super) async fn assignment(mut os: Os, method: Method, Path(path): Path<Assignment>) -> Reply {
    let (user, project) = path.target(&os)?;
    let id = user.id;
    let role_id = path.role.clone().unwrap_or_default();
    let unsupported = || Fault::unsupported("A role other than admin and reader on the domain or the system");
    let role = match (Role::by_id(&role_id), project) {
        (Some(role), _) => role,
        (None, Some(project_id)) => {
            let assignment = directory::Assignment { project_id, holder: Holder::User(id), role_id };
            return groups::assign(os, &method, assignment).await;
        }
        (None, None) => return Err(unsupported()),
    };

    let city_role = match (role, project) {
        (Role::Admin, _) => Some(v1::CityRole::Admin),
        (Role::Reader, None) => Some(v1::CityRole::Auditor),
        _ => None,
    };
    if city_role.is_some() {
        os.may(Action::UserManage, Scope::City)?;
    }

    let assigned = Role::shown(&os, user, project);
    let is_held = match project {
        Some(_) => assigned == Some(role),
        None => city_role.is_some_and(|role| {
            let (city_roles, _) = view::grants(user);
            city_roles.contains(&role)
        }),
    };

    match method {
        Method::PUT if project.is_none() && city_role.is_none() => return Err(unsupported()),
        Method::PUT => {}
        Method::DELETE if is_held => {}
        Method::GET | Method::HEAD if assigned >= Some(role) => return empty(StatusCode::NO_CONTENT),
        _ => {
            return Err(Fault::new(404, format!("The user is not assigned the role {} there.", role.name())));
        }
    }

    if let Some(city_role) = city_role {
        os.change(|os| {
            let (mut roles, _) = view::grants(users::by_id(os, &path.user)?);
            roles.retain(|role| *role != city_role);
            if method == Method::PUT {
                roles.push(city_role);
            }
            let request = V1::patch(format!("/v1/users/{id}"), &json!({ "city_roles": roles }));
            Ok(request.if_match(os.state.tag(Subject::User(id))))
        })
        .await?;
    }

    if let Some(grant) = project.map(|project| format!("/v1/users/{id}/grants/{project}")) {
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

    // Ignore `include_names`, because the response always includes names.
    query.flag("include_names")?;

    let filters = [
        ("user.id", "/user/id"),
        ("group.id", "/group/id"),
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

        let domain = domains::reference(&os.state, DEFAULT_DOMAIN);
        let city = [json!({ "system": { "all": true } }), json!({ "domain": domain })];
        let scopes = user.grants.keys().map(project).chain(city.map(|scope| (None, scope)));
        for (project, scope) in scopes.filter(|(project, _)| sees_all || *project == Some(os.project)) {
            let assigned = Role::shown(&os, user, project);
            let roles = Role::ALL
                .into_iter()
                .filter(|role| Some(*role) == assigned || (is_effective && Some(*role) < assigned));
            let user = reference(&os.state, Subject::User(user.id), user.id.0);
            views.extend(roles.map(|role| json!({ "role": role.reference(), "user": user, "scope": scope })));
        }
    }

    if sees_all {
        for assignment in os.state.assignments() {
            let holders = if is_effective {
                groups::users_of(&os.state, &assignment.holder)
            } else {
                vec![assignment.holder.clone()]
            };
            views.extend(holders.iter().map(|holder| groups::assignment_view(&os.state, assignment, holder)));
        }
    }

    for (pointer, wanted) in filters {
        let Some(wanted) = wanted else { continue };
        // Views show ids without hyphens.
        let wanted = wanted.replace('-', "");
        views.retain(|view| view.pointer(pointer).is_some_and(|id| *id == wanted));
    }
    if only_system {
        views.retain(|view| view["scope"].get("system").is_some());
    }

    os.list("role_assignments", query, views, &[])
}
