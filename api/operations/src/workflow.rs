//! What all workflows share: their record, its sealed parameters, their start and their end.

use std::time::Duration;

use axum::response::Response;
use scp_api_core::{call::Call, run::Run};
use scp_backend::{Credentials, internal};
use scp_client::v1::{OperationReport, Problem};
use scp_model::{
    Name, OperationId, ProjectId, Subject,
    encryption::secret::key_of,
    operation::{OperationKind, OperationUpdate, Work, Workflow},
};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Prefer, codes, kinds};

/// How long to wait for the encryption keys, which a restarted server gets from the other servers within
/// seconds.
const UNLOCKED_WITHIN_S: u32 = 120;

/// Encodes a value for an operation's record, encrypted with the project's key if there is one.
pub async fn seal(
    cluster: &dyn Credentials,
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
    cluster: &dyn Credentials,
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

    let result = codes::recorded(run.live.clone(), kinds::run(run, work)).await?;
    let report = OperationReport { result, ..run.live.borrow().report.clone() };
    let stored = codes::stored_report(&run.live.borrow(), &report);
    run.update(OperationUpdate::Succeed(seal(run.call.cluster(), work.project, &stored).await?)).await
}
