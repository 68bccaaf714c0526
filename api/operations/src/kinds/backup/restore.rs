//! The [restore](crate::restore) of an object or a project from a backup target.

use async_trait::async_trait;
use scp_api_core::run::Run;
use scp_client::v1::Problem;
use scp_model::operation::{OperationKind, Workflow};
use serde_json::Value;

use crate::{
    Steps,
    restore::{self, Request},
};

pub(crate) struct BackupRestoreSteps;

#[async_trait]
impl Steps for BackupRestoreSteps {
    const KIND: OperationKind = OperationKind::BackupRestore;
    type Parameters = Request;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        let request = Self::parameters(run, work)?;
        restore::execute(run, work, request).await
    }
}
