//! The [push](scp_workflow::push) of an application, with its databases, dumps and shares.

use async_trait::async_trait;
use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
    invalid::new_name,
    run::Run,
};
use scp_client::v1::Problem;
use scp_model::{
    Subject,
    operation::{OperationKind, Workflow},
};
use scp_workflow::{Request, push::AppPush};
use serde_json::Value;

use crate::{Steps, kinds::request};

pub(crate) struct PushSteps;

#[async_trait]
impl Steps for PushSteps {
    const KIND: OperationKind = OperationKind::Push;
    type Parameters = Request;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        let parameters = Self::parameters(run, work)?;
        request::run(run, work, &parameters).await
    }
}

pub(crate) fn admit(call: &Call, push: &mut AppPush) -> Result<Workflow, Problem> {
    let project = call.project_for(Action::ResourceManage, push.project.as_deref())?.id;
    call.may(Action::ResourceManage, Scope::Project(project))?;
    push.project = Some(project.to_string());
    let name = new_name(&push.name)?;

    // List the package among the operation's files, so that it is not deleted during a long import.
    let files =
        push.change.package.iter().filter_map(|id| request::archive(call, Some(project), id).ok()).collect();
    let lock = Some(format!("push {project} {name}"));
    let kind = if push.rehearse { OperationKind::RehearsedPush } else { PushSteps::KIND };
    Ok(Workflow { kind, lock, files, ..PushSteps::work(call, Subject::Project(project), name) })
}
