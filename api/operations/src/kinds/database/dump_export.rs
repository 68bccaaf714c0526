//! The [dump](scp_workflow::dump) of a database into an archive.

use async_trait::async_trait;
use scp_api_core::{call::Call, run::Run};
use scp_client::v1::Problem;
use scp_model::operation::{OperationKind, Workflow};
use scp_workflow::{Request, dump::DumpExport};
use serde_json::Value;

use super::on_database;
use crate::{
    Steps,
    kinds::request::{self, Admitted},
};

pub(crate) struct DumpExportSteps;

#[async_trait]
impl Steps for DumpExportSteps {
    const KIND: OperationKind = OperationKind::DumpExport;
    type Parameters = Request;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        let parameters = Self::parameters(run, work)?;
        request::run(run, work, &parameters).await
    }
}

pub(crate) fn admit(call: &Call, export: &mut DumpExport) -> Result<Admitted, Problem> {
    let (work, size_mib) = on_database(call, DumpExportSteps::KIND, &mut export.from)?;
    Ok(Admitted { work, output_bytes: size_mib.saturating_mul(1 << 20) })
}
