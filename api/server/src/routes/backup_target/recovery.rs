//! Routes that start the recovery of all lost objects.

use axum::http::StatusCode;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
};
use scp_backend::Consistency;
use scp_model::{
    Subject,
    backup::target::{RecoveryChoice, TargetChange},
    operation::{OperationKind, Work, Workflow},
};
use scp_operations::{Steps, kinds::city::recovery::CityRecoverySteps, view, workflow};

use super::{command, find};
use crate::{
    Code,
    body::Body,
    texts,
    v1::{self, Problem},
};

pub(crate) async fn start_recovery(mut call: Call, Body(body): Body<v1::RecoveryStart>) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let from = body.from.as_deref().map(|target| find(&call, target)).transpose()?;

    if call.state.backups.targets.is_empty() {
        return Err(Problem::new(Code::WrongState, texts::city_has_no_backup_target())
            .remedy("Add the one that has its backups: scpctl backup target add NAME URL"));
    }

    let choice =
        RecoveryChoice { to: body.to.map(|time| time.0), from, latest_databases: body.latest_databases };
    let operation = start(&mut call, choice).await?;
    call.answer(StatusCode::ACCEPTED, &operation)
}

pub(crate) async fn report_ready(mut call: Call) -> Answer {
    call.may(Action::BackupManage, Scope::City)?;
    let operation = call.state.running_recovery().map(|recovery| view::operation(&call, recovery));
    let mut readiness = v1::RecoveryReadiness { servers_awaited: None, operation };

    // Start the recovery automatically only once. After a cancellation, a user must restart it explicitly.
    let has_started =
        call.state.operations.all().any(|operation| operation.work.is(OperationKind::CityRecovery));
    let pending = if has_started { None } else { call.state.backups.lineage.recovery.clone() };
    if let Some(target) = pending {
        let mut step = call.step();
        let node = call.cluster().node();
        step.commit(command(&target, TargetChange::ServerReady(node))).await?;
        call.state = step.state;
        match call.state.servers_awaited() {
            0 => readiness.operation = Some(start(&mut call, RecoveryChoice::default()).await?),
            count => readiness.servers_awaited = Some(count as u64),
        }
    }

    call.ok(&readiness)
}

async fn start(call: &mut Call, choice: RecoveryChoice) -> Result<v1::Operation, Problem> {
    let name = call.made(call.state.name_of(Subject::City))?.clone();
    let work = Workflow {
        lock: Some(OperationKind::CityRecovery.to_string()),
        ..CityRecoverySteps::work(call, Subject::City, name)
    };
    let refusal = CityRecoverySteps::start(call, work, &choice).await.err();

    if let Some(own) = call.state.operations.get(workflow::id(call)) {
        return Ok(view::operation(call, own));
    }

    if call.state.running_recovery().is_none() {
        // Reload the state, because another server may just have started the recovery.
        call.renew(Consistency::Linearizable).await?;
    }

    let running = match (call.state.running_recovery(), refusal) {
        (None, Some(refusal)) => return Err(refusal),
        (running, _) => call.made(running)?,
    };

    if let Work::Workflow(work) = &running.work
        && choice != RecoveryChoice::default()
        && choice != workflow::open::<RecoveryChoice>(call.cluster(), None, &work.parameters)?
    {
        return Err(Problem::new(Code::WrongState, texts::recovery_with_other_choices_running()).remedy(
            format!("Cancel it first; what it has restored stays: scpctl operation cancel {}", running.id),
        ));
    }

    Ok(view::operation(call, running))
}
