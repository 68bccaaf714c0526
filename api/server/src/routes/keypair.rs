//! SSH public keys.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, Unusable, valid},
};
use scp_model::{
    Command, KeypairId, Subject,
    command::{CreateKeypair, DeleteKeypair},
    tenancy::Keypair,
};

use crate::{
    body::{Body, Params},
    page::{ByProject, Filter, NoPhase},
    ssh_keys::public_key,
    v1, view,
};

pub(crate) async fn list(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    let filter: Filter<KeypairId, NoPhase> = Filter::new(&call, &query, ByProject::Yes)?;
    let keep = |keypair: &Keypair| {
        filter.keeps(Subject::Keypair(keypair.id), &keypair.name, Some(keypair.project))
            && call.allowed(Action::KeypairRead, Scope::Project(keypair.project))
    };
    call.ok(&filter.page_of(&call.state, &call.state.tenancy.keypairs, keep, |keypair| {
        view::keypair(&call.state, keypair)
    }))
}

pub(crate) async fn show(
    call: Call,
    Path(keypair): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let keypair: &Keypair = call.find(Action::KeypairRead, &keypair, query.project.as_deref())?;
    call.one(Subject::Keypair(keypair.id), &view::keypair(&call.state, keypair))
}

pub(crate) async fn create(mut call: Call, Body(body): Body<v1::KeypairCreate>) -> Answer {
    let mut invalid = Invalid::default();
    let project = call.project_for(Action::KeypairManage, body.project.as_deref());
    let project = invalid.take("project", project.map_err(Unusable::from)).map(|project| project.id);
    if let Some(project) = project {
        call.may(Action::KeypairManage, Scope::Project(project))?;
    }

    let id = invalid.id(body.id.as_deref(), KeypairId(call.made_id()));
    let name = invalid.name("name", &body.name);
    let key = invalid.take("public_key", public_key(&body.public_key));
    invalid.finish()?;

    let id = valid(id);
    let public_key = valid(key).into();
    let command = CreateKeypair { id, project: valid(project), name: valid(name), public_key };
    call.commit(Command::CreateKeypair(command)).await?;
    call.created(&view::keypair(&call.state, call.made(call.state.tenancy.keypairs.get(&id))?))
}

pub(crate) async fn delete(
    mut call: Call,
    Path(keypair): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }

    let keypair: &Keypair = call.find(Action::KeypairRead, &keypair, query.project.as_deref())?;
    let id = keypair.id;
    call.may(Action::KeypairManage, Scope::Project(keypair.project))?;
    call.commit(Command::DeleteKeypair(DeleteKeypair { id })).await?;
    call.no_content()
}
