//! The dump of one database for a [project's export](scp_workflow::project::export).

use async_trait::async_trait;
use scp_api_core::{call::Call, run::Run};
use scp_client::v1::Problem;
use scp_model::operation::{OperationKind, Workflow};
use scp_workflow::{Request, dump::DatabaseLogin, project::export::ProjectDump};
use serde_json::Value;

use crate::{
    Steps,
    kinds::{
        database::on_database,
        request::{self, Admitted},
    },
};

pub(crate) struct ProjectExportSteps;

#[async_trait]
impl Steps for ProjectExportSteps {
    const KIND: OperationKind = OperationKind::ProjectExport;
    type Parameters = Request;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        let parameters = Self::parameters(run, work)?;
        request::run(run, work, &parameters).await
    }
}

pub(crate) fn admit(call: &Call, dump: &mut ProjectDump) -> Result<Admitted, Problem> {
    let name = dump.name.clone();
    let database = Some(dump.database.clone());
    let mut login = DatabaseLogin { name, database, ..Default::default() };
    let (work, size_mib) = on_database(call, ProjectExportSteps::KIND, &mut login)?;
    dump.name = login.name;
    Ok(Admitted { work, output_bytes: size_mib.saturating_mul(1 << 20) })
}
