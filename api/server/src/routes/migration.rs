//! Live migration of VMs.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, Unusable, valid},
};
use scp_model::{
    Command, Epoch, NodeId, Subject, VmId,
    vm::{
        Vm,
        migration::{MigrateVm, MigrationStep},
    },
};

use crate::{
    body::{Body, Params},
    v1::{self, Problem},
    view,
};

pub(crate) async fn migrate_vm(
    call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::VmMigrate>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    call.may(Action::NodeManage, Scope::City)?;
    let id = vm.id;
    let to = destination(&call, vm, body.to.as_deref())?;
    commit(call, id, MigrationStep::Begin { to }).await
}

pub(crate) async fn cancel_migration(
    call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    call.may(Action::NodeManage, Scope::City)?;
    let id = vm.id;
    let epoch = vm.migration().map_or(Epoch(0), |migration| migration.epoch);
    commit(call, id, MigrationStep::Cancel { epoch, why: "it was cancelled".into() }).await
}

fn destination(call: &Call, vm: &Vm, wanted: Option<&str>) -> Result<NodeId, Problem> {
    let mut invalid = Invalid::default();
    let in_progress = vm.control.migration.as_ref().filter(|migration| migration.is_in_progress());
    let node = match (wanted, in_progress) {
        (Some(text), _) => invalid.take(
            "to",
            call.state.find_node(text).map(|node| node.id).ok_or_else(|| Unusable::missing("node", text)),
        ),
        // Reuse the running migration's destination. The state then refuses the request, or recognises it as
        // a retry.
        (None, Some(migration)) => Some(migration.to),
        (None, None) => {
            let target = call.state.migration_target(vm);
            invalid.take("vm", target.map_err(|why| scp_model::texts::cannot_move_live(&vm.spec.name, &why)))
        }
    };

    invalid.finish()?;
    Ok(valid(node))
}

async fn commit(mut call: Call, vm: VmId, step: MigrationStep) -> Answer {
    call.commit(Command::MigrateVm(MigrateVm::new(vm, step))).await?;
    call.one(Subject::Vm(vm), &view::vm(&call.state, call.made(call.state.compute.vms.get(&vm))?))
}
