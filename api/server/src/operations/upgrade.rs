//! Starts a database's upgrade or revert, and [follows](scp_workflow::upgrade) it.

use scp_model::{Command, command::StepDatabase, operation::Workflow};
use serde_json::Value;

use super::{Run, Runner, workflow::open};
use crate::{
    authorize::{Action, Scope},
    v1::Problem,
};

pub(super) async fn steps(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
    run.call.may(Action::ResourceManage, work.project.map_or(Scope::City, Scope::Project))?;
    let order: StepDatabase = open(run.call.cluster(), work.project, &work.parameters)?;
    let database = order.database.to_string();
    // Start the upgrade only once. The commit that starts it also sets `upgraded` in the operation's record,
    // so a later attempt skips this step.
    if run.record().is_none_or(|it| it.upgraded.is_none()) {
        run.commit(Command::StepDatabase(Box::new(order))).await?;
    }
    scp_workflow::upgrade::finish(&database, work.name.as_str(), &Runner::new(run, work)?).await?;
    Ok(Value::Null)
}
