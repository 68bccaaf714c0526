//! Current activity of a database's members. Each member is queried, because the city's state does not store activity.

use std::time::Duration;

use axum::{Json, extract::Path, response::IntoResponse};
use futures::future::join_all;
use scp_api_core::{
    call::{Answer, Call},
    view::node_reference,
};
use scp_backend::requests::{GetDatabaseActivity, QUICK};
use scp_model::{Kind, NodeId, ResourceId, Text, database::Activity};
use tokio::time::timeout;

use crate::{body::Params, v1};

/// Timeout, so that a hung member does not hide the others.
const ANSWERS_WITHIN: Duration = Duration::from_secs(3);

pub(crate) async fn show(
    call: Call,
    Path(name): Path<String>,
    Params(query): Params<v1::OneQuery>,
) -> Answer {
    let database = call.find_resource(Kind::Database, &name, query.project.as_deref())?.id;
    let members =
        call.state.storage.databases.get(&database).map(|status| status.members.clone()).unwrap_or_default();
    let asked = members.into_keys().map(|node| ask(&call, database, node));
    let all = join_all(asked).await;
    Ok(call.stamp(Json(all).into_response()))
}

async fn ask(call: &Call, database: ResourceId, node: NodeId) -> v1::DatabaseActivity {
    let is_up = call.state.nodes.get(&node).is_some_and(|node| node.is_up());
    let said = match is_up {
        true => {
            match timeout(ANSWERS_WITHIN, call.cluster().call(node, GetDatabaseActivity { database }, QUICK))
                .await
            {
                Ok(said) => said.map_err(|error| Text::of(&error)),
                Err(_) => Err(scp_model::texts::does_not_answer_text()),
            }
        }
        false => Err(scp_model::texts::server_down()),
    };

    let (activity, message) = match said {
        Ok(activity) => (activity, None),
        Err(why) => (Activity::default(), Some(why.into())),
    };
    let Activity { connections, connections_max, behind_ms, used_mib, storage_mib } = activity;

    v1::DatabaseActivity {
        node: node_reference(&call.state, node),
        message,
        connections,
        connections_max,
        behind_ms,
        storage_used_mib: used_mib,
        storage_mib,
    }
}
