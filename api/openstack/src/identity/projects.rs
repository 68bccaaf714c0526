//! Projects. Their departments are not shown.

use axum::http::StatusCode;
use scp_api_core::authorize::{Action, Identity, Scope};
use scp_model::{
    ProjectId, Subject,
    resource::annotation::AnnotationChange,
    tenancy::{Project, directory::DEFAULT_DOMAIN},
};
use scp_state::NameScope;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::{check_name, check_no_options, domains, links, users};
use crate::{Envelope, Fault, Id, Os, Query, Reply, Result, V1, created, empty, hex, ok};

const FILTERS: &[&str] = &["name", "domain_id", "parent_id", "enabled", "is_domain", "tags"];

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ProjectBody {
    name: Option<String>,
    description: Option<String>,
    tags: Option<Vec<String>>,
    domain_id: Option<String>,
    parent_id: Option<String>,
    enabled: Option<bool>,
    is_domain: Option<bool>,
    options: Option<Map<String, Value>>,
}

impl ProjectBody {
    fn annotations(&self, domain: &str) -> Result<AnnotationChange> {
        domains::check_unchanged(self.domain_id.as_deref(), domain)?;
        check_no_options(self.options.as_ref())?;

        if self.parent_id.as_ref().is_some_and(|parent| parent != domain) || self.is_domain == Some(true) {
            return Err(Fault::unsupported("A hierarchy of projects"));
        }
        if self.enabled == Some(false) {
            return Err(Fault::unsupported("Disabling a project"));
        }

        let change = AnnotationChange::default().description(self.description.clone());
        Ok(match &self.tags {
            Some(tags) => change.replace_tags(tags.clone()),
            None => change,
        })
    }
}

fn view(os: &Os, project: &Project) -> Value {
    let subject = Subject::Project(project.id);
    let id = hex(project.id.0);
    let annotations = os.state.annotations(subject);
    let domain = domains::of(&os.state, subject);
    json!({
        "links": links(os, "projects", &id),
        "id": id,
        "name": os.state.display_name(subject),
        "description": annotations.description,
        "tags": annotations.tags,
        "domain_id": domain,
        "parent_id": domain,
        "enabled": true,
        "is_domain": false,
        "options": {},
    })
}

/// Finds a project. As in Keystone, only callers who may read all projects learn whether one exists.
pub(super) fn find<'a>(os: &'a Os, id: &str) -> Result<&'a Project> {
    let project = id.parse().ok().and_then(|id: ProjectId| os.state.tenancy.projects.get(&id));
    let visible = project.filter(|project| os.allowed(Action::ProjectRead, Scope::Project(project.id)));
    if visible.is_none() {
        os.may(Action::ProjectRead, Scope::City)?;
    }
    visible.ok_or_else(|| Fault::not_found("Project", id))
}

fn check_unique(os: &Os, name: &str, own: Option<ProjectId>) -> Result<()> {
    let others = os.state.tenancy.projects.keys().filter(|id| Some(**id) != own);
    check_name("project", name, others.map(|id| os.state.display_name(Subject::Project(*id))))
}

pub(super) async fn list(os: Os, query: Query) -> Reply {
    os.may(Action::ProjectRead, Scope::City)?;
    let views = os.state.tenancy.projects.values().map(|project| view(&os, project)).collect();
    os.list("projects", query, views, FILTERS)
}

/// The projects to which the caller can scope a token.
pub(super) async fn list_own(os: Os, query: Query) -> Reply {
    let user = hex(os.user.0);
    list_of_user(os, Id(user), query).await
}

pub(super) async fn list_of_user(os: Os, Id(user): Id, query: Query) -> Reply {
    let token_limit = match &os.identity {
        Identity::User { token: Some(token), .. } => token.limits.project,
        _ => None,
    };

    let user = if user.parse() == Ok(os.user) {
        os.state.tenancy.users.get(&os.user).expect("a verified token has a user")
    } else {
        users::find(&os, &user)?
    };

    let is_admin = users::is_admin(user);
    let assigned: Vec<_> = os.state.assignments_of(user.id).map(|assignment| assignment.project_id).collect();
    let has_role = |project: &&Project| {
        (is_admin || user.grants.contains_key(&project.id) || assigned.contains(&project.id))
            && token_limit.is_none_or(|id| id == project.id)
    };

    let views =
        os.state.tenancy.projects.values().filter(has_role).map(|project| view(&os, project)).collect();
    os.list("projects", query, views, FILTERS)
}

pub(super) async fn show(os: Os, Id(id): Id, query: Query) -> Reply {
    let view = view(&os, find(&os, &id)?);
    super::finish_lookup(query, &view)?;
    ok(&json!({ "project": view }))
}

/// Creates a project in the department of the token's project, or else in the only department.
pub(super) async fn create(mut os: Os, body: Envelope) -> Reply {
    os.may(Action::ProjectManage, Scope::City)?;
    let body: ProjectBody = body.open("project")?;
    let domain = body.domain_id.as_deref();
    let annotations = body.annotations(domain.unwrap_or(DEFAULT_DOMAIN))?;
    let annotations = domains::joined(&os.state, domain, annotations)?;
    let name = body.name.unwrap_or_default();

    let tenancy = &os.state.tenancy;
    let only_department =
        if tenancy.departments.len() == 1 { tenancy.departments.keys().next().copied() } else { None };
    let department = tenancy.projects.get(&os.project).map(|project| project.department).or(only_department);
    let department = department.ok_or_else(|| {
        Fault::bad_request(
            "The city has several departments. Use a token for a project of the new project's department.",
        )
    })?;

    let id = os
        .create(NameScope::Projects(department), &name, |os, free| {
            check_unique(os, &name, None)?;
            let body = json!({ "name": free, "department": department.to_string() });
            Ok(V1::post("/v1/projects", &body).annotations(annotations.clone()))
        })
        .await?;
    created(&json!({ "project": view(&os, find(&os, &hex(id))?) }))
}

pub(super) async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    os.may(Action::ProjectManage, Scope::City)?;
    let project = find(&os, &id)?.id;
    let body: ProjectBody = body.open("project")?;
    if let Some(name) = &body.name {
        check_unique(&os, name, Some(project))?;
    }

    let annotations =
        body.annotations(domains::of(&os.state, Subject::Project(project)))?.display_name(body.name);
    os.annotate(Subject::Project(project), annotations).await?;
    ok(&json!({ "project": view(&os, find(&os, &id)?) }))
}

pub(super) async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let project = find(&os, &id)?.id;
    os.run(V1::delete(format!("/v1/projects/{project}?purge=true"))).await?;
    empty(StatusCode::NO_CONTENT)
}
