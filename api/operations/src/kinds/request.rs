//! What the kinds of `POST /v1/operations` share. Their parameters are the client's request, and their steps are in [`scp_workflow`].

use scp_api_core::{call::Call, run::Run};
use scp_client::v1::Problem;
use scp_model::{ImageId, ProjectId, operation::Workflow};
use scp_workflow::Request;
use serde_json::Value;

use super::{app, city, database, project};
use crate::{Runner, texts};

/// A workflow request that has passed the permission check.
pub struct Admitted {
    pub work: Workflow,
    /// Expected size of the output of the workflow's jobs.
    pub output_bytes: u64,
}

/// Checks the permission, and replaces the names in the request with ids.
pub fn admit(call: &Call, request: &mut Request) -> Result<Admitted, Problem> {
    let without_output = |work| Admitted { work, output_bytes: 0 };
    match request {
        Request::NodeRestart(restart) => city::node_restart::admit(call, restart).map(without_output),
        Request::Push(push) => app::push::admit(call, push).map(without_output),
        Request::DumpImport(import) => database::dump_import::admit(call, import).map(without_output),
        Request::DumpExport(export) => database::dump_export::admit(call, export),
        Request::ProjectImport(import) => project::import::admit(call, import).map(without_output),
        Request::ProjectExport(dump) => project::export::admit(call, dump),
    }
}

/// Adds the request's uploaded files to its record.
pub fn attach_files(call: &Call, request: &mut Request, work: &mut Workflow) -> Result<(), Problem> {
    for id in request.files() {
        // A dump is uploaded only after its import has been confirmed, so a dry run may lack its id.
        if !(call.is_dry_run() && id.is_empty()) {
            work.files.push(archive(call, work.project, id)?);
        }
    }
    Ok(())
}

pub(super) fn archive(call: &Call, project: Option<ProjectId>, id: &str) -> Result<ImageId, Problem> {
    let found = id.parse().ok().and_then(|id: ImageId| call.state.compute.images.get(&id));
    let own = found.filter(|image| image.is_archive && Some(image.project) == project).map(|image| image.id);
    own.ok_or_else(|| {
        Problem::not_found("file", id)
            .remedy(texts::upload_again().colon(&"a file waits an hour for its operation."))
    })
}

pub(super) async fn run(run: &Run, work: &Workflow, request: &Request) -> Result<Value, Problem> {
    let host = Runner::new(run, work)?;
    Ok(request.run(&host).await?)
}
