//! The [restore](crate::operations::restore) of an object or a project from a backup target.

use async_trait::async_trait;
use scp_model::operation::{OperationKind, Workflow};
use serde_json::Value;

use crate::{
    operations::{
        Run, Steps,
        restore::{self, Request},
    },
    v1::Problem,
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
