//! Operations on databases.

pub(crate) mod dump_export;
pub(crate) mod dump_import;
pub mod restore;
pub mod upgrade;

use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
};
use scp_client::v1::Problem;
use scp_model::{
    Kind, Subject,
    operation::{OperationKind, Workflow},
    texts as terms,
};
use scp_workflow::dump::DatabaseLogin;

use crate::workflow;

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
        return Err(Problem::invalid_field("password", terms::needed_term()));
    }

    // Refuse names that the database's client programs would parse as options or as a connection string.
    if login
        .database
        .as_ref()
        .is_some_and(|database| database.starts_with('-') || database.contains(['=', '`', '"', '/']))
    {
        return Err(Problem::invalid_field("database", "is not the name of a database"));
    }

    login.name = found.id.to_string();
    let size_mib =
        call.state.storage.databases.get(&found.id).map_or(1, |status| status.backup.size_mib.max(1));
    Ok((workflow::new(call, kind, Subject::Resource(found.key()), found.name.clone()), size_mib))
}
