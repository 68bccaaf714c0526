//! Admits the [workflows of a project](scp_workflow::project).

use scp_model::{Name, Subject, operation::Workflow};
use scp_workflow::project::import::ProjectImport;

use super::workflow::new;
use crate::{
    authorize::{Action, Scope},
    call::Call,
    v1::Problem,
};

pub(super) fn admit_import(call: &Call, import: &mut ProjectImport) -> Result<Workflow, Problem> {
    let project = call.find_project(&import.project)?;
    call.may(Action::ResourceManage, Scope::Project(project.id))?;
    // The names become arguments of client programs.
    import.description.check_names()?;
    Name::new(&import.mark).map_err(|error| Problem::invalid_field("mark", error.to_string()))?;
    import.project = project.id.to_string();
    let work = new(call, "project_import", Subject::Project(project.id), project.name.clone());
    Ok(Workflow { lock: Some(format!("import {}", project.id)), ..work })
}
