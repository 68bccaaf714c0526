//! The [import](scp_workflow::project::import) of an exported project.

use async_trait::async_trait;
use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
    run::Run,
};
use scp_client::v1::Problem;
use scp_model::{
    Name, Subject,
    operation::{OperationKind, Workflow},
};
use scp_workflow::{Request, project::import::ProjectImport};
use serde_json::Value;

use crate::{Steps, kinds::request};

pub(crate) struct ProjectImportSteps;

#[async_trait]
impl Steps for ProjectImportSteps {
    const KIND: OperationKind = OperationKind::ProjectImport;
    type Parameters = Request;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        let parameters = Self::parameters(run, work)?;
        request::run(run, work, &parameters).await
    }
}

pub(crate) fn admit(call: &Call, import: &mut ProjectImport) -> Result<Workflow, Problem> {
    let project = call.find_project(&import.project)?;
    call.may(Action::ResourceManage, Scope::Project(project.id))?;

    // Validate the names, because they become arguments of the database's client programs.
    import.description.check_names()?;
    Name::new(&import.mark).map_err(|error| Problem::invalid_field("mark", error.to_string()))?;
    import.project = project.id.to_string();

    let work = ProjectImportSteps::work(call, Subject::Project(project.id), project.name.clone());
    Ok(Workflow { lock: Some(format!("import {}", project.id)), ..work })
}
