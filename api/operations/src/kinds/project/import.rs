//! The restore of a project from an export. [The import's steps](scp_workflow::project::import) create the objects through the
//! routes, and it [ends](restore::verify) like any other restore.

use async_trait::async_trait;
use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
    run::Run,
    view::labels_of,
};
use scp_backend::internal;
use scp_client::v1::{self, Problem, ResourceKind};
use scp_model::{
    Kind, Name, ResourceKey, Subject,
    backup::target::SavedKind,
    operation::{OperationKind, Workflow},
    resource::activity::activation_command,
};
use scp_state::State;
use scp_workflow::{
    Request,
    project::import::{self, LABEL, ProjectImport},
};
use serde_json::{Value, json};

use crate::{
    Runner, Steps,
    restore::{self, Purpose},
    texts,
};

pub(crate) struct ProjectImportSteps;

#[async_trait]
impl Steps for ProjectImportSteps {
    const KIND: OperationKind = OperationKind::ProjectImport;
    type Parameters = Request;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        let Request::ProjectImport(request) = Self::parameters(run, work)? else {
            return Err(internal("the record of an import has another request"));
        };
        let imported = {
            let host = Runner::new(run, work)?;
            import::run(&request, &host).await?
        };

        restore::data::renew(run).await?;
        let services = services(&run.call.state, work, &request);
        if services.iter().any(|service| run.call.state.is_quiet(*service)) {
            let activate = activation_command(work.subject, work.name.as_str());
            restore::note(run, texts::restored_quietly(&work.name).colon(&activate));
        }

        let outcome = restore::verify::all(run, &Purpose::Copy(work.name.clone()), None, services, 0).await;
        // A failed operation has no result, but its objects stay, and so do their differences.
        if outcome.is_err() {
            for difference in &imported.differences {
                restore::note(run, format!("differs: {difference}"));
            }
        }
        outcome.map(|()| json!(imported))
    }
}

/// The request's services that came from the export, whichever run has completed them. One that the user has left out
/// does not count, even if an earlier run has imported it.
fn services(state: &State, work: &Workflow, request: &ProjectImport) -> Vec<Subject> {
    let wanted = request.description.services();
    let is_imported = |subject: Subject| {
        state.project_of(subject) == work.project
            && labels_of(state, subject).get(LABEL) == Some(&request.mark)
            && service_path(state, subject).is_some_and(|path| wanted.contains(&path))
    };
    state.tenancy.labels.keys().copied().filter(|subject| is_imported(*subject)).collect()
}

/// A service's `COLLECTION/NAME`. `None` for any other object, and for one that is deleted.
fn service_path(state: &State, subject: Subject) -> Option<String> {
    if matches!(subject, Subject::Resource(ResourceKey { kind: Kind::LoadBalancer, .. })) {
        return Some(format!("{}/{}", v1::LoadBalancer::PATH, state.name_of(subject)?));
    }

    let object = state.saved_object(subject)?;
    let collection = match object.kind {
        SavedKind::App => v1::App::PATH,
        SavedKind::Database => v1::Database::PATH,
        SavedKind::Share => v1::Volume::PATH,
        SavedKind::Vm => "vms",
        SavedKind::Volume | SavedKind::Project | SavedKind::City => return None,
    };
    Some(format!("{collection}/{}", object.name))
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
