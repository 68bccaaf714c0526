//! Starts the shutdown of the whole city. The nodes execute it, and need neither the client nor a quorum.

use std::time::Duration;

use axum::{
    extract::FromRequestParts,
    http::{HeaderValue, request::Parts},
};
use futures::future::join_all;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::Invalid,
    shared::Server,
    view,
};
use scp_backend::requests::ShutDown;
use scp_model::{
    Command, NodeId, Subject,
    command::{Attempt, RecordAttempt},
};
use tokio::time::timeout;

use crate::{
    body::Body,
    v1::{self, CONSISTENCY, Problem, SHUTDOWN_DEADLINE_S_DEFAULT},
};

/// Timeout for reaching a quorum, and for each node's reply. It is short enough that all steps finish before
/// the client's attempt times out.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

/// A call that works without a quorum. It is authenticated against the current state if possible, and
/// otherwise against this node's possibly stale copy.
pub(crate) struct UrgentCall(Call);

impl FromRequestParts<Server> for UrgentCall {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, server: &Server) -> Result<Self, Problem> {
        match timeout(STEP_TIMEOUT, Call::from_request_parts(parts, server)).await {
            Ok(Ok(call)) => Ok(Self(call)),
            Ok(Err(problem)) if problem.status != 503 => Err(problem),
            Ok(Err(_)) | Err(_) => {
                parts.headers.insert(CONSISTENCY, HeaderValue::from_static("stale"));
                Call::from_request_parts(parts, server).await.map(Self)
            }
        }
    }
}

pub(crate) async fn shut_down_city(
    UrgentCall(call): UrgentCall,
    Body(body): Body<v1::ShutdownRequest>,
) -> Answer {
    call.may(Action::NodeManage, Scope::City)?;
    let mut invalid = Invalid::default();
    let deadline_s = invalid.number("deadline_s", body.deadline_s, SHUTDOWN_DEADLINE_S_DEFAULT, 30..=86_400);
    invalid.finish()?;

    let attempt = Attempt::Request("POST /v1/shutdown".into());
    let entry = RecordAttempt { attempt, subject: Subject::City, who: None, failure: None, omitted: 0 };
    let mut step = call.step();
    let is_audited =
        matches!(timeout(STEP_TIMEOUT, step.commit(Command::RecordAttempt(entry.into()))).await, Ok(Ok(_)));
    if !call.is_dry_run() {
        tracing::warn!(who = call.who(), deadline_s, is_audited, "the city is being shut down");
    }

    let requests: Vec<_> =
        call.state.nodes.keys().map(|node| shut_down(&call, *node, deadline_s * 1000)).collect();
    call.ok(&v1::Shutdown { nodes: join_all(requests).await })
}

async fn shut_down(call: &Call, node: NodeId, within_ms: u64) -> v1::NodeShutdown {
    let reply = call.cluster().call(node, ShutDown { within_ms }, STEP_TIMEOUT).await;
    let error = reply.unwrap_or_else(|error| Err(scp_model::Text::of(&error))).err().map(String::from);
    v1::NodeShutdown { node: view::node_reference(&call.state, node), error }
}
