//! Starts a database's upgrade or revert, and [follows](scp_workflow::upgrade) it.

use async_trait::async_trait;
use scp_api_core::{
    authorize::{Action, Scope},
    run::Run,
};
use scp_client::v1::Problem;
use scp_model::{
    Command,
    command::StepDatabase,
    operation::{OperationKind, Workflow},
};
use serde_json::Value;

use crate::{Runner, Steps};

pub struct DatabaseUpgradeSteps;

#[async_trait]
impl Steps for DatabaseUpgradeSteps {
    const KIND: OperationKind = OperationKind::DatabaseUpgrade;
    type Parameters = StepDatabase;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        run.call.may(Action::ResourceManage, work.project.map_or(Scope::City, Scope::Project))?;
        let order = Self::parameters(run, work)?;
        let database = order.database.to_string();

        // Start the upgrade only once. The commit that starts it also sets `upgraded` in the operation's record,
        // so a later attempt skips this step.
        if run.record().is_none_or(|record| record.upgraded.is_none()) {
            run.commit(Command::StepDatabase(Box::new(order))).await?;
        }
        scp_workflow::upgrade::finish(&database, work.name.as_str(), &Runner::new(run, work)?).await?;
        Ok(Value::Null)
    }
}
