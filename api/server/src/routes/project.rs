//! Departments, projects and quotas.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, valid},
};
use scp_model::{
    Command, DepartmentId, Kind, ProjectId, Subject,
    command::{CreateDepartment, CreateProject, DeleteDepartment, DeleteProject, SetQuota, SetResourceQuota},
    tenancy::{Department, Project, Quota, QuotaChange},
};

use crate::{
    body::{Body, Params},
    page::{ByProject, Filter, NoPhase},
    problem::Code,
    texts,
    v1::{self, Problem, QUOTA_MAX, QuotaSet},
    view,
};

pub(crate) async fn list_departments(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    call.may(Action::DepartmentRead, Scope::City)?;
    let filter: Filter<DepartmentId, NoPhase> = Filter::new(&call, &query, ByProject::No)?;
    let keep =
        |department: &Department| filter.keeps(Subject::Department(department.id), &department.name, None);
    call.ok(&filter
        .page(&call.state.tenancy.departments, keep, |department| view::department(&call.state, department)))
}

pub(crate) async fn show_department(call: Call, Path(department): Path<String>) -> Answer {
    call.may(Action::DepartmentRead, Scope::City)?;
    let department = call.find_department(&department)?;
    call.one(Subject::Department(department.id), &view::department(&call.state, department))
}

pub(crate) async fn create_department(mut call: Call, Body(body): Body<v1::DepartmentCreate>) -> Answer {
    call.may(Action::DepartmentManage, Scope::City)?;
    let mut invalid = Invalid::default();
    let id = invalid.id(body.id.as_deref(), DepartmentId(call.made_id()));
    let name = invalid.name("name", &body.name);
    invalid.finish()?;

    let id = valid(id);
    call.commit(Command::CreateDepartment(CreateDepartment { id, name: valid(name) })).await?;
    call.created(&view::department(&call.state, call.made(call.state.tenancy.departments.get(&id))?))
}

pub(crate) async fn delete_department(mut call: Call, Path(department): Path<String>) -> Answer {
    call.may(Action::DepartmentManage, Scope::City)?;
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }
    let id = call.find_department(&department)?.id;
    call.commit(Command::DeleteDepartment(DeleteDepartment { id })).await?;
    call.no_content()
}

pub(crate) async fn list(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    let filter: Filter<ProjectId, NoPhase> = Filter::new(&call, &query, ByProject::No)?;
    let keep = |project: &Project| {
        filter.keeps(Subject::Project(project.id), &project.name, None)
            && call.allowed(Action::ProjectRead, Scope::Project(project.id))
    };
    call.ok(&filter.page(&call.state.tenancy.projects, keep, |project| view::project(&call.state, project)))
}

pub(crate) async fn show(call: Call, Path(project): Path<String>) -> Answer {
    let project = call.find_project(&project)?;
    call.one(Subject::Project(project.id), &view::project(&call.state, project))
}

pub(crate) async fn create(mut call: Call, Body(body): Body<v1::ProjectCreate>) -> Answer {
    call.may(Action::ProjectManage, Scope::City)?;
    let mut invalid = Invalid::default();
    let id = invalid.id(body.id.as_deref(), ProjectId(call.made_id()));
    let name = invalid.name("name", &body.name);

    let department = match &body.department {
        Some(text) => {
            call.find_department(text).map(|department| department.id).map_err(|problem| problem.detail)
        }
        None if call.state.tenancy.departments.len() == 1 => {
            Ok(*call.state.tenancy.departments.keys().next().expect("there is exactly one"))
        }
        None => Err("is needed: there is not exactly one".into()),
    };

    let department = invalid.take("department", department);
    let quota = validate_quota(Quota::default(), &body.quota.unwrap_or_default(), "quota.", &mut invalid);
    invalid.finish()?;

    let id = valid(id);
    let command = CreateProject { id, department: valid(department), name: valid(name), quota };
    call.commit(Command::CreateProject(command)).await?;
    call.created(&view::project(&call.state, call.made(call.state.tenancy.projects.get(&id))?))
}

/// Applies the given fields to `base`, and checks each against its bounds.
fn validate_quota(base: Quota, set: &QuotaSet, prefix: &str, invalid: &mut Invalid) -> Quota {
    let mut number = |field: &str, base: u64, set: Option<u64>| {
        invalid.number(&format!("{prefix}{field}"), set, base, 0..=QUOTA_MAX)
    };

    Quota {
        vms: number("vms", base.vms, set.vms),
        vcpus: number("vcpus", base.vcpus, set.vcpus),
        memory_mib: number("memory_mib", base.memory_mib, set.memory_mib),
        disk_mib: number("disk_mib", base.disk_mib, set.disk_mib),
        images: number("images", base.images, set.images),
        keypairs: number("keypairs", base.keypairs, set.keypairs),
    }
}

pub(crate) async fn delete(
    mut call: Call,
    Path(project): Path<String>,
    Params(query): Params<v1::ProjectDeleteQuery>,
) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }
    let id = call.find_project(&project)?.id;
    call.may(Action::ProjectManage, Scope::City)?;

    if query.purge != Some(true) && call.state.trash_of(id).next().is_some() {
        let problem = Problem::new(Code::InUse, texts::project_trash_would_be_lost());
        return Err(problem.remedy(format!(
            "To purge them with the project, add ?purge=true to the request, or run: scpctl project delete {id}"
        )));
    }

    call.commit(Command::DeleteProject(DeleteProject { id })).await?;
    call.no_content()
}

pub(crate) async fn show_quota(call: Call, Path(project): Path<String>) -> Answer {
    let project = call.find_project(&project)?;
    call.one(Subject::Project(project.id), &view::quota_usage(&call.state, project))
}

pub(crate) async fn set_quota(
    mut call: Call,
    Path(project): Path<String>,
    Body(body): Body<QuotaSet>,
) -> Answer {
    let project = call.find_project(&project)?;
    let id = project.id;
    let base = project.quota;
    call.may(Action::ProjectManage, Scope::City)?;

    let mut invalid = Invalid::default();
    validate_quota(base, &body, "", &mut invalid);
    invalid.finish()?;

    // Omit the limits that were not given instead of repeating them: another request may be changing them
    // right now.
    let QuotaSet { vms, vcpus, memory_mib, disk_mib, images, keypairs } = body;
    let quota = QuotaChange { vms, vcpus, memory_mib, disk_mib, images, keypairs };
    call.commit(Command::SetQuota(SetQuota { project: id, quota })).await?;

    let project = call.made(call.state.tenancy.projects.get(&id))?;
    call.one(Subject::Project(id), &view::quota_usage(&call.state, project))
}

pub(crate) async fn set_resource_quota(
    mut call: Call,
    Path((project, kind)): Path<(String, String)>,
    Body(body): Body<v1::ResourceQuotaSet>,
) -> Answer {
    let id = call.find_project(&project)?.id;
    call.may(Action::ProjectManage, Scope::City)?;

    let known = Kind::from_word(&kind.replace('-', "_")).filter(|kind| !kind.about().is_of_city);
    let kind = known.ok_or_else(|| Problem::not_found("kind of resource", &kind))?;
    let mut invalid = Invalid::default();
    let limit = invalid.number("limit", Some(body.limit), 0, 0..=QUOTA_MAX);
    invalid.finish()?;
    call.commit(Command::SetResourceQuota(SetResourceQuota { project: id, kind, limit })).await?;

    let project = call.made(call.state.tenancy.projects.get(&id))?;
    call.one(Subject::Project(id), &view::quota_usage(&call.state, project))
}
