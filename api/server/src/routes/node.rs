//! Nodes and join tokens.

use axum::extract::Path;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, valid},
    probes::{Prober, plan},
};
use scp_backend::{
    ClusterError, LeftVms,
    probe::Recency,
    requests::{GetMailQueue, QUICK, Reboot},
};
use scp_model::{
    Command, Digest, JoinTokenId, NodeId, Subject,
    command::{CreateJoinToken, DrainNode, RemoveNode, RevokeJoinToken, SetNodeSchedulable},
    health::impact::Departure,
};
use sha2::Digest as _;

use crate::{
    Code,
    body::{Body, Params},
    page::{ByProject, Filter, NoPhase},
    texts,
    v1::{self, JOIN_TOKEN_LIFETIME_S_DEFAULT, JOIN_TOKEN_LIFETIME_S_MAX, Problem},
    view,
};

pub(super) fn find(call: &Call, text: &str) -> Result<NodeId, Problem> {
    call.may(Action::NodeRead, Scope::City)?;
    call.state.find_node(text).map(|node| node.id).ok_or_else(|| Problem::not_found("node", text))
}

pub(super) fn shown(call: &Call, node: NodeId) -> Answer {
    let known = call.made(call.state.nodes.get(&node))?;
    let live = call.cluster().live_nodes();
    let view = view::node(&call.state, &call.cluster().agreement(), known, live.get(&node));
    call.one(Subject::Node(node), &view)
}

pub(crate) async fn list(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    let filter: Filter<NodeId, v1::NodePhase> = Filter::new(&call, &query, ByProject::No)?;
    let agreement = call.cluster().agreement();
    let live = call.cluster().live_nodes();
    let keep = |node: &scp_model::node::Node| {
        filter.keeps(Subject::Node(node.id), &node.profile.name, None)
            && filter.phase.is_none_or(|wanted| wanted == view::node_phase(node))
    };
    call.ok(&filter
        .page(&call.state.nodes, keep, |node| view::node(&call.state, &agreement, node, live.get(&node.id))))
}

pub(crate) async fn show(call: Call, Path(node): Path<String>) -> Answer {
    let node = find(&call, &node)?;
    shown(&call, node)
}

pub(crate) async fn cordon(call: Call, Path(node): Path<String>) -> Answer {
    set_schedulable(call, &node, Schedulable::No).await
}

pub(crate) async fn uncordon(call: Call, Path(node): Path<String>) -> Answer {
    set_schedulable(call, &node, Schedulable::Yes).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Schedulable {
    Yes,
    No,
}

async fn set_schedulable(mut call: Call, node: &str, schedulable: Schedulable) -> Answer {
    let node = find(&call, node)?;
    call.may(Action::NodeManage, Scope::City)?;
    let schedulable = schedulable == Schedulable::Yes;
    call.commit(Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable })).await?;
    shown(&call, node)
}

pub(crate) async fn preview_drain(
    call: Call,
    Path(node): Path<String>,
    Params(query): Params<v1::DrainPreviewQuery>,
) -> Answer {
    let node = find(&call, &node)?;
    let departure = match query.departure {
        v1::Departure::Loss => Departure::Loss,
        v1::Departure::Restart => Departure::Restart,
        v1::Departure::Drain => Departure::Drain,
        v1::Departure::Removal => Departure::Removal,
    };
    let impact = call.cluster().impact(&call.state, node, departure);
    let mut preview = view::drain::preview(&call.state, node, &impact, call.names());

    let is_draining = call.state.nodes.get(&node).is_some_and(|node| node.is_up() && node.draining);
    if is_draining || departure == Departure::Loss {
        let impact_of_loss = call.cluster().impact(&call.state, node, Departure::Loss);
        preview.waits_for =
            view::drain::waits_for(&call.state, departure, &impact, &impact_of_loss, call.names());
    }
    if is_draining {
        preview.unanswered = probe_moved_services(&call, node).await;
    }
    call.ok(&preview)
}

/// Probes the services that have moved during the node's drain, and returns those that do not work.
async fn probe_moved_services(call: &Call, node: NodeId) -> Vec<v1::ServiceProblem> {
    let state = &call.state.without_restores();
    let moved = view::drain::moved_services(state, node);
    let mut services = plan::all(state, call.cluster().now());
    services.retain(|service| moved.contains(&service.id));
    let checked = Prober::new(call.cluster(), state, Recency::Now).check(services).await;
    view::drain::unanswered(checked, call.names())
}

pub(crate) async fn drain(
    mut call: Call,
    Path(node): Path<String>,
    Params(query): Params<v1::NodeDrainQuery>,
) -> Answer {
    let node = find(&call, &node)?;
    call.may(Action::NodeManage, Scope::City)?;
    call.commit(Command::DrainNode(DrainNode { node, keeps_data: query.keep_data })).await?;
    shown(&call, node)
}

pub(crate) async fn restart(
    call: Call,
    Path(node): Path<String>,
    Params(query): Params<v1::NodeRestartQuery>,
) -> Answer {
    let node = find(&call, &node)?;
    call.may(Action::NodeManage, Scope::City)?;
    let vms = if query.leave_vms { LeftVms::Wait } else { LeftVms::StartElsewhere };
    call.cluster().call(node, Reboot { vms }, QUICK).await?.map_err(ClusterError::refused)?;
    shown(&call, node)
}

/// Refuses to remove a node with queued mail, which may have no replica. A node that
/// is down is exempt, because it may never return.
async fn check_mail_queue(call: &Call, id: NodeId) -> Result<(), Problem> {
    let Some(node) = call.state.nodes.get(&id).filter(|node| node.is_up()) else {
        return Ok(());
    };

    let queue = call.cluster().call(id, GetMailQueue {}, QUICK).await.ok();
    let name = &node.profile.name;
    let (detail, first_step) = match queue {
        Some((0, _)) => return Ok(()),
        Some((total, _)) => (texts::has_undelivered_mail_in_queue(&name, &total), texts::repair_delivery()),
        None if call.state.app_settings().mail.is_none() => return Ok(()),
        None => (texts::does_not_respond_may_have(&name), "Bring it back".into()),
    };

    Err(Problem::new(Code::InUse, detail).remedy(
        texts::wait_until_scpctl_mail_queue(&first_step).colon(&format!("scpctl node remove {name} --force")),
    ))
}

pub(crate) async fn remove(
    mut call: Call,
    Path(node): Path<String>,
    Params(query): Params<v1::NodeRemoveQuery>,
) -> Answer {
    call.may(Action::NodeManage, Scope::City)?;
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }

    let node = find(&call, &node)?;
    if !query.force {
        check_mail_queue(&call, node).await?;
    }

    let removed = call.commit(Command::RemoveNode(RemoveNode { node, force: query.force })).await;
    removed.map_err(|problem| with_advice(&call, node, problem))?;
    call.no_content()
}

fn with_advice(call: &Call, node: NodeId, problem: Problem) -> Problem {
    if problem.code != Code::InUse.text() {
        return problem;
    }

    let impact = call.cluster().impact(&call.state, node, Departure::Removal);
    let Some(advice) = view::drain::advise_removal(&call.state, node, &impact, call.names()) else {
        return problem;
    };

    match advice.detail {
        Some(detail) => Problem::new(Code::InUse, detail).remedy(advice.remedy),
        None => problem.remedy(advice.remedy),
    }
}

pub(crate) async fn list_join_tokens(call: Call, Params(query): Params<v1::ListQuery>) -> Answer {
    call.may(Action::JoinTokenManage, Scope::City)?;
    for (field, filter) in [("name", &query.name), ("search", &query.search)] {
        if filter.is_some() {
            return Err(Problem::invalid_field(field, "does not apply here"));
        }
    }

    let filter: Filter<JoinTokenId, NoPhase> = Filter::new(&call, &query, ByProject::No)?;
    call.ok(&filter.page(&call.state.join_tokens, |_| true, |token| view::join_token(&call.state, token)))
}

pub(crate) async fn create_join_token(mut call: Call, Body(body): Body<v1::JoinTokenCreate>) -> Answer {
    call.may(Action::JoinTokenManage, Scope::City)?;
    let mut invalid = Invalid::default();
    let id = invalid.id(body.id.as_deref(), JoinTokenId(call.made_id()));

    let lifetime_s = invalid.number(
        "lifetime_s",
        body.lifetime_s,
        JOIN_TOKEN_LIFETIME_S_DEFAULT,
        60..=JOIN_TOKEN_LIFETIME_S_MAX,
    );
    invalid.finish()?;

    let id = valid(id);
    let secret: [u8; 16] = rand::random();
    let secret_digest = Digest(sha2::Sha256::digest(secret).into());
    let expires_at = call.cluster().now().max(call.state.time).plus_ms(lifetime_s * 1000);
    let command = CreateJoinToken { id, secret_digest, expires_at };
    call.commit(Command::CreateJoinToken(command)).await?;

    let token = call.made(call.state.join_tokens.get(&id))?;
    if token.secret_digest != secret_digest {
        return Err(Problem::new(
            Code::SecretTold,
            format!("join token {id} exists, and its secret was already shown"),
        )
        .reason("the secret is not stored, so it cannot be shown again")
        .remedy(format!("Revoke it (scpctl token delete {id}) and make another.")));
    }

    let hint = call.cluster().join_hint();
    call.created(&v1::JoinTokenCreated {
        id: id.to_string(),
        token: call.cluster().join_token_text(id, &secret),
        join_address: hint.mesh_address.to_string(),
        expires_at: token.expires_at.into(),
        needs_approval: call.state.needs_approval(token),
    })
}

pub(crate) async fn revoke_join_token(mut call: Call, Path(token): Path<String>) -> Answer {
    call.may(Action::JoinTokenManage, Scope::City)?;
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.no_content());
    }
    let id: JoinTokenId = token.parse().map_err(|_| Problem::not_found("join_token", &token))?;
    call.commit(Command::RevokeJoinToken(RevokeJoinToken { id })).await?;
    call.no_content()
}
