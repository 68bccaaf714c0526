//! Admits, starts and executes the operations whose parameters are a request of the API.

use std::time::Duration;

use axum::{Router, response::Response};
use futures::{FutureExt, future::BoxFuture};
use scp_cluster::Cluster;
use scp_model::{
    ImageId, Kind, Name, OperationId, ProjectId, Subject,
    operation::{OperationKind, OperationUpdate, Work, Workflow},
    secret::key_of,
};
use scp_workflow::{Request, dump::DatabaseLogin};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Prefer, Run, host::Runner};
use crate::{
    Server,
    authorize::{Action, Scope},
    call::Call,
    errors::internal,
    v1::{OperationReport, Problem},
};

/// How long to wait for the encryption keys, which a restarted server gets from the other servers within
/// seconds.
const UNLOCKED_WITHIN_S: u32 = 120;

pub(crate) type Steps<'a> = BoxFuture<'a, Result<Value, Problem>>;

/// Callbacks through which operations reach the routes. Operations cannot import the routes, which are a higher layer.
pub(crate) struct Handlers {
    /// The routes of `/v1`, without their middleware.
    pub(crate) v1: fn(&Server) -> Router,
    /// Returns the steps of an operation kind that is implemented in a route's module; `None` for other kinds.
    pub(crate) steps: for<'a> fn(&'a mut Run, &'a Workflow) -> Option<Steps<'a>>,
}

/// Encodes a value for an operation's record, encrypted with the project's key if there is one.
pub async fn seal(
    cluster: &dyn Cluster,
    project: Option<ProjectId>,
    value: &(impl Serialize + Sync),
) -> Result<String, Problem> {
    let json = json!(value).to_string();
    // Do not encrypt for an operation without a project, such as a server restart. It has no tenant data, and
    // must also run while the encryption keys are unavailable.
    if project.is_none() {
        return Ok(json);
    }
    Ok(cluster.seal_secret(key_of(project), json).await?)
}

pub fn open<T: DeserializeOwned>(
    cluster: &dyn Cluster,
    project: Option<ProjectId>,
    sealed: &str,
) -> Result<T, Problem> {
    let json = cluster.open_secret(key_of(project), sealed.as_bytes())?;
    serde_json::from_slice(if json.is_empty() { b"{}" } else { &json }).map_err(|error| {
        internal(&format!("the record of an operation cannot be read at column {}", error.column()))
    })
}

/// Creates an operation's record without parameters, files or lock. The caller has checked the permission.
pub fn new(call: &Call, kind: OperationKind, subject: Subject, name: Name) -> Workflow {
    let project = call.state.project_of(subject);
    Workflow {
        kind,
        project,
        subject,
        name,
        lock: None,
        parameters: String::new(),
        files: Vec::new(),
        wait_s: 0,
        target: None,
    }
}

/// The id of the operation that this request starts, or has started before.
pub fn id(call: &Call) -> OperationId {
    OperationId(call.made_id())
}

/// Starts the operation. Returns `None` when it has succeeded, or a response for a client that does not wait.
pub async fn perform(
    call: &mut Call,
    mut work: Workflow,
    parameters: &(impl Serialize + Sync),
    prefer: Prefer,
) -> Result<Option<Response>, Problem> {
    work.parameters = seal(call.cluster(), work.project, parameters).await?;
    super::perform(call, id(call), Work::Workflow(work), prefer).await
}

pub(super) async fn execute(run: &mut Run, work: &Workflow) -> Result<(), Problem> {
    for _ in 0..UNLOCKED_WITHIN_S {
        if open::<Value>(run.call.cluster(), work.project, &work.parameters).is_ok() {
            break;
        }
        sleep(Duration::from_secs(1)).await;
    }
    let result = steps(run, work).await?;
    let report = OperationReport { result, ..run.live.borrow().report.clone() };
    run.update(OperationUpdate::Succeed(seal(run.call.cluster(), work.project, &report).await?)).await
}

async fn steps(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
    if matches!(work.kind, OperationKind::BackupRestore | OperationKind::BackupProof) {
        return super::restore::execute(run, work).boxed().await;
    }
    if work.kind == OperationKind::VolumeRestore {
        return super::restore::volume::from_schedule(run, work).boxed().await;
    }
    if work.kind == OperationKind::VaultRestore {
        return super::restore::volume::from_vault(run, work).boxed().await;
    }
    let steps_of = run.call.server.shared.handlers.steps;
    if let Some(steps) = steps_of(run, work) {
        return steps.await;
    }
    let server = &run.call.server;
    if matches!(work.kind, OperationKind::OpenStackServers | OperationKind::OpenStackCopy) {
        let v1 = (server.shared.handlers.v1)(server);
        return server.shared.translation.execute(run, work, v1).await.map(|()| Value::Null);
    }
    if work.kind == OperationKind::CityRecovery {
        return Box::pin(super::restore::city::steps(run, work)).await;
    }
    if work.kind == OperationKind::ExportDownload {
        return super::download::steps(run, work).boxed().await;
    }
    if work.kind == OperationKind::CityUpgrade {
        return Ok(super::city_upgrade::steps(run, work).boxed().await?);
    }
    if work.kind == OperationKind::DatabaseRestore {
        return super::point_in_time::steps(run, work).boxed().await;
    }
    if work.kind == OperationKind::DatabaseUpgrade {
        return super::upgrade::steps(run, work).await;
    }
    let request: Request = open(run.call.cluster(), work.project, &work.parameters)?;
    Ok(request.run(&Runner::new(run, work)?).await?)
}

/// A workflow request that has passed the permission check.
pub(crate) struct Admitted {
    pub(crate) work: Workflow,
    /// Expected size of the output of the workflow's jobs.
    pub(crate) output_bytes: u64,
}

/// Checks the permission, and replaces the names in the request with ids.
pub(crate) fn admit(call: &Call, request: &mut Request) -> Result<Admitted, Problem> {
    let mut output_bytes = 0;
    let work = match request {
        Request::NodeRestart(it) => super::restart::admit(call, it)?,
        Request::Push(push) => {
            let project = call.project_for(Action::ResourceManage, push.project.as_deref())?.id;
            call.may(Action::ResourceManage, Scope::Project(project))?;
            push.project = Some(project.to_string());
            let name =
                Name::new(&push.name).map_err(|error| Problem::invalid_field("name", error.to_string()))?;
            // List the package among the operation's files, so that it is not deleted during a long import.
            let files =
                push.change.package.iter().filter_map(|id| archive(call, Some(project), id).ok()).collect();
            Workflow {
                lock: Some(format!("push {project} {name}")),
                files,
                ..new(call, OperationKind::Push, Subject::Project(project), name)
            }
        }
        Request::ProjectImport(it) => super::project::admit_import(call, it)?,
        Request::ProjectExport(it) => return super::project::admit_export(call, it),
        Request::DumpImport(it) => {
            let (work, _) = on_database(call, OperationKind::DumpImport, &mut it.into)?;
            let inner = it.into.database.as_deref().unwrap_or(work.name.as_str());
            Workflow { lock: Some(format!("import {} {inner:.64}", it.into.name)), ..work }
        }
        Request::DumpExport(it) => {
            let (work, size_mib) = on_database(call, OperationKind::DumpExport, &mut it.from)?;
            output_bytes = size_mib.saturating_mul(1 << 20);
            work
        }
    };
    Ok(Admitted { work, output_bytes })
}

/// Authorises and validates a workflow request for a database. Also returns the size of the database's
/// backups, as an estimate of its dump's size.
pub(super) fn on_database(
    call: &Call,
    kind: OperationKind,
    login: &mut DatabaseLogin,
) -> Result<(Workflow, u64), Problem> {
    let found = call.find_resource(Kind::Database, &login.name, login.project.take().as_deref())?;
    call.may(Action::ResourceManage, found.project.map_or(Scope::City, Scope::Project))?;
    call.may_pass_here(Subject::Resource(found.key()))?;
    if login.user.is_some() && login.password.is_none() {
        return Err(Problem::invalid_field("password", "is needed"));
    }
    // Refuse names that the database's client programs would parse as options or as a connection string.
    if login.database.as_ref().is_some_and(|it| it.starts_with('-') || it.contains(['=', '`', '"', '/'])) {
        return Err(Problem::invalid_field("database", "is not the name of a database"));
    }
    login.name = found.id.to_string();
    let size_mib = call.state.storage.databases.get(&found.id).map_or(1, |it| it.backup.size_mib.max(1));
    Ok((new(call, kind, Subject::Resource(found.key()), found.name.clone()), size_mib))
}

/// Adds the request's uploaded files to its record.
pub(crate) fn attach_files(call: &Call, request: &mut Request, work: &mut Workflow) -> Result<(), Problem> {
    for id in request.files() {
        work.files.push(archive(call, work.project, id)?);
    }
    Ok(())
}

fn archive(call: &Call, project: Option<ProjectId>, id: &str) -> Result<ImageId, Problem> {
    let found = id.parse().ok().and_then(|id: ImageId| call.state.compute.images.get(&id));
    let own = found.filter(|it| it.is_archive && Some(it.project) == project).map(|it| it.id);
    own.ok_or_else(|| {
        Problem::not_found("file", id).remedy("Upload it again: a file waits an hour for its operation.")
    })
}
