//! Virtual machines.

use axum::{extract::Path, http::HeaderMap};
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, Unusable},
    labels,
    view::Names,
};
use scp_backend::{
    node_of,
    requests::{GetVmStats, QUICK},
};
use scp_model::{
    Command, Subject, VmId,
    command::{ChangeVm, DeleteVm, RebootVm, SetVmPower},
    unit::sandbox::Power,
    vm::Vm,
};
use scp_operations::admission::{
    hardware,
    vm::{creation, starts_with},
};

use super::trash::{fits_beside_trash, protect_new};
use crate::{
    body::{Body, Params},
    page::{ByProject, Filter},
    v1, view,
};

pub(crate) async fn list(call: Call, headers: HeaderMap, Params(query): Params<v1::ListQuery>) -> Answer {
    let filter: Filter<VmId, v1::VmPhase> = Filter::new(&call, &query, ByProject::Yes)?;
    let keep = |vm: &Vm| {
        filter.keeps(Subject::Vm(vm.id), &vm.spec.name, Some(vm.spec.project))
            && filter.phase.is_none_or(|wanted| wanted == view::vm_phase(vm.status.phase))
            && call.allowed(Action::VmRead, Scope::Project(vm.spec.project))
    };

    let mut page = filter.page_of(&call.state, &call.state.compute.vms, keep, |vm| view::vm(&call.state, vm));
    super::probe::mark_blocked(&call, &mut page.items).await;
    super::verdicts::add_to_vms(&call, &headers, &mut page.items).await;
    call.ok(&page)
}

fn shown(call: &Call, vm: VmId) -> Answer {
    call.one(Subject::Vm(vm), &view::vm(&call.state, call.made(call.state.compute.vms.get(&vm))?))
}

pub(crate) async fn show(
    call: Call,
    headers: HeaderMap,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let mut shown = view::vm(&call.state, vm);
    super::probe::mark_blocked(&call, std::slice::from_mut(&mut shown)).await;
    super::verdicts::add_to_vms(&call, &headers, std::slice::from_mut(&mut shown)).await;
    call.one(Subject::Vm(vm.id), &shown)
}

pub(crate) async fn create(
    mut call: Call,
    Params(query): Params<v1::CreateQuery>,
    Body(body): Body<v1::VmCreate>,
) -> Answer {
    let command = creation(&mut call, body)?;
    let id = command.id;

    protect_new(&mut call, query);
    let command = Command::CreateVm(Box::new(command));
    fits_beside_trash(&call, &command)?;
    call.commit(command).await?;

    call.created_one(Subject::Vm(id), &view::vm(&call.state, call.made(call.state.compute.vms.get(&id))?))
}

pub(crate) async fn change(
    mut call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
    Body(body): Body<v1::VmChange>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let id = vm.id;
    call.may(Action::VmManage, Scope::Project(vm.spec.project))?;

    let mut invalid = Invalid::default();
    let name = body.name.as_deref().and_then(|name| invalid.name("name", name));
    let flavor = body.flavor.as_deref().and_then(|text| {
        let flavor = call.state.find_flavor(text).ok_or_else(|| Unusable::missing("flavor", text));
        invalid.take("flavor", flavor)
    });
    starts_with(flavor, &mut invalid);
    let hardware =
        hardware::change(&call.state, vm.spec.project, vm.spec.hardware, &body.hardware, &mut invalid);
    let labels = labels::changes(&body.labels, &mut invalid);
    invalid.finish()?;

    let size = flavor.map(|flavor| super::vm_control::size_with(&call.state, vm, flavor));
    call.labels = labels;
    call.commit(Command::ChangeVm(Box::new(ChangeVm { vm: id, name, size, hardware }))).await?;
    shown(&call, id)
}

pub(crate) async fn start(call: Call, Path(vm): Path<String>, Params(query): Params<v1::OneQuery>) -> Answer {
    order(call, &vm, query, |vm| Command::SetVmPower(SetVmPower { vm, power: Power::Running })).await
}

pub(crate) async fn stop(call: Call, Path(vm): Path<String>, Params(query): Params<v1::OneQuery>) -> Answer {
    order(call, &vm, query, |vm| Command::SetVmPower(SetVmPower { vm, power: Power::Stopped })).await
}

pub(crate) async fn reboot(
    call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    order(call, &vm, query, |vm| Command::RebootVm(RebootVm { vm })).await
}

async fn order(mut call: Call, text: &str, query: v1::OneQuery, command: fn(VmId) -> Command) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, text, query.project.as_deref())?;
    let id = vm.id;
    call.may(Action::VmManage, Scope::Project(vm.spec.project))?;

    call.commit(command(id)).await?;
    shown(&call, id)
}

pub(crate) async fn delete(
    mut call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::DeleteQuery>,
) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }

    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    let id = vm.id;
    call.may(Action::VmManage, Scope::Project(vm.spec.project))?;

    call.commit(super::trash::deletion(&call.state, &query, Command::DeleteVm(DeleteVm { vm: id }))).await?;
    call.no_content()
}

pub(crate) async fn explain(
    call: Call,
    Path(vm): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let vm: &Vm = call.find(Action::VmExplain, &vm, query.project.as_deref())?;
    let names = if call.allowed(Action::VmRead, Scope::Project(vm.spec.project)) {
        Names::Told
    } else {
        Names::Withheld
    };

    let explanation = call.cluster().explain(&call.state, vm.id).await?;
    call.ok(&view::explanation(&explanation, names))
}

pub(crate) async fn stats(call: Call, Path(vm): Path<String>, Params(query): Params<v1::OneQuery>) -> Answer {
    let vm: &Vm = call.find(Action::VmRead, &vm, query.project.as_deref())?;
    if vm.status.phase == scp_model::vm::VmPhase::Stopped {
        return Err(super::console::stopped(vm));
    }

    let stats = call.cluster().call(node_of(vm)?, GetVmStats { vm: vm.id }, QUICK).await?;
    call.ok(&view::stats(stats))
}
