//! Authorises and validates requests for the [workflows of a project](scp_workflow::project).

use scp_model::{
    Name, Subject,
    operation::{OperationKind, Workflow},
};
use scp_workflow::{
    dump::DatabaseLogin,
    project::{export::ProjectDump, import::ProjectImport},
};

use super::workflow::{Admitted, new, on_database};
use crate::{
    authorize::{Action, Scope},
    call::Call,
    v1::Problem,
};

pub(super) fn admit_export(call: &Call, dump: &mut ProjectDump) -> Result<Admitted, Problem> {
    let (name, database) = (dump.name.clone(), Some(dump.database.clone()));
    let mut login = DatabaseLogin { name, database, ..Default::default() };
    let (work, size_mib) = on_database(call, OperationKind::ProjectExport, &mut login)?;
    dump.name = login.name;
    Ok(Admitted { work, output_bytes: size_mib.saturating_mul(1 << 20) })
}

pub(super) fn admit_import(call: &Call, import: &mut ProjectImport) -> Result<Workflow, Problem> {
    let project = call.find_project(&import.project)?;
    call.may(Action::ResourceManage, Scope::Project(project.id))?;
    // Validate the names, because they become arguments of the database's client programs.
    import.description.check_names()?;
    Name::new(&import.mark).map_err(|error| Problem::invalid_field("mark", error.to_string()))?;
    import.project = project.id.to_string();
    let work = new(call, OperationKind::ProjectImport, Subject::Project(project.id), project.name.clone());
    Ok(Workflow { lock: Some(format!("import {}", project.id)), ..work })
}
