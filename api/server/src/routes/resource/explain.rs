//! Explains the placement of a volume, a database or an application.

use axum::extract::Path;
use scp_api_core::{
    call::{Answer, Call},
    view::Names,
};
use scp_model::{Kind, ResourceKey, unit::explain::CopiesExplanation};

use crate::{body::Params, v1, view::verdicts};

pub(crate) async fn explain_volume(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    explain(&call, call.find_resource(Kind::Volume, &name, query.project.as_deref())?.key())
}

pub(crate) async fn explain_database(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    explain(&call, call.find_resource(Kind::Database, &name, query.project.as_deref())?.key())
}

pub(crate) async fn explain_app(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    explain(&call, call.find_resource(Kind::App, &name, query.project.as_deref())?.key())
}

fn explain(call: &Call, key: ResourceKey) -> Answer {
    let CopiesExplanation { summary, nodes, remedy } = call.cluster().explain_copies(&call.state, key)?;
    call.ok(&v1::CopiesExplanation {
        id: key.id.to_string(),
        summary,
        nodes: verdicts(&nodes, Names::Told),
        remedy,
    })
}
