//! Routes for flavors: named VM sizes.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, valid},
};
use scp_model::{
    Command, FlavorId, Resources, Subject,
    command::{CreateFlavor, DeleteFlavor},
    vm::flavor::{Flavor, RESOURCES_MAX, RESOURCES_MIN},
};
use scp_operations::admission::vm::VCPUS_MAX;

use crate::{
    body::{Body, Params},
    page::{ByProject, Filter, NoPhase},
    v1::{self, Problem},
    view,
};

pub(crate) async fn list(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    call.may(Action::FlavorRead, Scope::City)?;
    let filter: Filter<FlavorId, NoPhase> = Filter::new(&call, &query, ByProject::No)?;
    let keeps = |flavor: &Flavor| filter.keeps(Subject::Flavor(flavor.id), &flavor.name, None);
    call.ok(&filter.page(&call.state.compute.flavors, keeps, |flavor| view::flavor(&call.state, flavor)))
}

pub(crate) async fn show(call: Call, Path(flavor): Path<String>) -> Answer {
    call.may(Action::FlavorRead, Scope::City)?;
    let found = call.state.find_flavor(&flavor).ok_or_else(|| Problem::not_found("flavor", &flavor))?;
    call.one(Subject::Flavor(found.id), &view::flavor(&call.state, found))
}

pub(crate) async fn create(mut call: Call, Body(body): Body<v1::FlavorCreate>) -> Answer {
    call.may(Action::FlavorManage, Scope::City)?;
    let mut invalid = Invalid::default();
    let id = invalid.id(body.id.as_deref(), FlavorId(call.made_id()));
    let name = invalid.name("name", &body.name);
    let least = RESOURCES_MIN;
    let most = Resources { vcpus: VCPUS_MAX, ..RESOURCES_MAX };

    let mut number = |field: &str, value, range| invalid.number(field, Some(value), 0, range);
    let given = body.resources;
    let resources = Resources {
        vcpus: number("resources.vcpus", given.vcpus, least.vcpus..=most.vcpus),
        memory_mib: number("resources.memory_mib", given.memory_mib, least.memory_mib..=most.memory_mib),
        disk_mib: number("resources.disk_mib", given.disk_mib, least.disk_mib..=most.disk_mib),
    };
    invalid.finish()?;

    let id = valid(id);
    let nesting = body.nested_virtualisation.unwrap_or_default();
    call.commit(Command::CreateFlavor(CreateFlavor { id, name: valid(name), resources, nesting })).await?;
    call.created(&view::flavor(&call.state, call.made(call.state.compute.flavors.get(&id))?))
}

pub(crate) async fn delete(mut call: Call, Path(flavor): Path<String>) -> Answer {
    call.may(Action::FlavorManage, Scope::City)?;
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }

    let found = call.state.find_flavor(&flavor).ok_or_else(|| Problem::not_found("flavor", &flavor))?;
    let id = found.id;
    call.commit(Command::DeleteFlavor(DeleteFlavor { id })).await?;
    call.no_content()
}
