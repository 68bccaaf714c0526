//! The [import of a dump](scp_workflow::dump) into a database.

use async_trait::async_trait;
use scp_api_core::{call::Call, run::Run};
use scp_client::v1::Problem;
use scp_model::operation::{OperationKind, Workflow};
use scp_workflow::{Request, dump::DumpImport};
use serde_json::Value;

use super::on_database;
use crate::{Steps, kinds::request};

pub(crate) struct DumpImportSteps;

#[async_trait]
impl Steps for DumpImportSteps {
    const KIND: OperationKind = OperationKind::DumpImport;
    type Parameters = Request;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        let parameters = Self::parameters(run, work)?;
        request::run(run, work, &parameters).await
    }
}

pub(crate) fn admit(call: &Call, import: &mut DumpImport) -> Result<Workflow, Problem> {
    let (work, _) = on_database(call, DumpImportSteps::KIND, &mut import.into)?;
    let inner = import.into.database.as_deref().unwrap_or(work.name.as_str());
    let lock = Some(format!("import {} {inner:.64}", import.into.name));
    Ok(Workflow { lock, ..work })
}
