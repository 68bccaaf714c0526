//! Creates a database from the backups of another one, for `POST /v1/databases` with `from`.
//!
//! The request returns once the database exists. It admits no clients until its primary serves the restored data, and the commit that
//! admits them publishes the operation. An undo therefore deletes no client's write.

use std::mem::take;

use async_trait::async_trait;
use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
    run::Run,
};
use scp_client::{problem::Code, v1::Problem};
use scp_model::{
    Command, Kind, OperationId, Rejection, ResourceKey, Subject,
    command::CreateResource,
    database::Database,
    operation::{OperationKind, Work, Workflow},
    resource::{Spec, label::LabelChanges},
};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{Prefer, Steps, restore_database::await_start, workflow};

#[derive(Serialize, Deserialize)]
pub(crate) struct Parameters {
    create: CreateResource,
    labels: LabelChanges,
    protects: bool,
}

/// Whether a creation request needs a restore operation. A retried request whose database already exists does not.
pub fn is_needed(call: &Call, create: &CreateResource) -> bool {
    matches!(&create.spec, Spec::Database(database) if database.from.is_some())
        && call.fence.is_none()
        && call.state.spec_of::<Database>(create.id).is_none()
}

/// Starts the operation, and returns when the call's state has the new database.
pub async fn start(call: &mut Call, create: CreateResource) -> Result<(), Problem> {
    let database = Subject::Resource(ResourceKey { kind: Kind::Database, id: create.id });
    let id = OperationId(create.id.0);
    let subject = Subject::Project(call.made(create.project)?);
    if let Some(known) = call.state.operations.get(id).map(|operation| &operation.work) {
        if !known.is(OperationKind::DatabaseRestore)
            || known.subject() != subject
            || *known.name() != create.name
        {
            return Err(Rejection::IdTaken { subject: database }.into());
        }
    } else if call.is_dry_run() {
        // No runner would create the database.
        return call.commit(Command::CreateResource(Box::new(create))).await;
    } else {
        // Ignore a missing two-person approval in this dry run. The runner's real command is then refused,
        // which opens the approval request.
        let refusal = call.try_out(Command::CreateResource(Box::new(create.clone()))).err();
        refusal.filter(|error| error.code != Code::ApprovalNeeded.text()).map_or(Ok(()), Err)?;
        let mut work = DatabaseRestoreSteps::work(call, subject, create.name.clone());
        let parameters =
            Parameters { create, labels: take(&mut call.labels), protects: take(&mut call.protects) };
        work.parameters = workflow::seal(call.cluster(), work.project, &parameters).await?;
        crate::perform(call, id, Work::Workflow(work), Prefer::RespondAsync).await?;
    }

    crate::join_until(call, id, Prefer::Wait, Some(database)).await.map(drop)
}

pub(crate) struct DatabaseRestoreSteps;

#[async_trait]
impl Steps for DatabaseRestoreSteps {
    const KIND: OperationKind = OperationKind::DatabaseRestore;
    type Parameters = Parameters;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        run.call.may(Action::ResourceManage, work.project.map_or(Scope::City, Scope::Project))?;
        let Parameters { create, labels, protects } = Self::parameters(run, work)?;
        let database = create.id;
        if run.record().is_none_or(|record| record.created.is_empty()) {
            run.call.labels = labels;
            run.call.protects = protects;
            run.commit(Command::CreateResource(Box::new(create))).await?;
            run.say(format!("Created database {}.", work.name));
        }

        match await_start(run, database).await {
            // Fail only if the operation is not published. Once it is, the database has served clients, so the
            // restore succeeded even if the database was deleted since.
            Err(problem) if run.record().is_none_or(|record| !record.is_published) => Err(problem),
            Ok(()) | Err(_) => Ok(Value::Null),
        }
    }
}
