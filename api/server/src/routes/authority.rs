//! Routes for the city's CA, and for its replacement after a theft.

use std::time::Duration;

use futures::future::join_all;
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    view::node_reference,
};
use scp_backend::requests::{GetAuthorityInUse, NodeRequest, PrepareAuthority, QUICK, Request};
use scp_model::{Command, NodeId, Rejection, Subject, Text};

use super::node;
use crate::{
    Code,
    body::Body,
    texts,
    v1::{self, Problem},
    view,
};

/// Timeout for a node's response, for which it reads only two small files.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

pub(crate) async fn show_authority(call: Call) -> Answer {
    call.may(Action::StatusRead, Scope::City)?;
    call.ok(&view::theft::authority(&call.state))
}

pub(crate) async fn show_exposure(call: Call) -> Answer {
    call.may(Action::EncryptionManage, Scope::City)?;
    let mut asked = Vec::new();
    for node in call.state.nodes.values() {
        let call = &call;
        asked.push(async move {
            let in_use = call.cluster().call(node.id, GetAuthorityInUse {}, ANSWERS_WITHIN).await.ok()??;
            let city = call.state.city.as_ref()?;
            (in_use.trim() == city.ca_certificate.trim()).then_some(node.id)
        });
    }

    let current: Vec<NodeId> = join_all(asked).await.into_iter().flatten().collect();
    call.ok(&view::theft::exposure(&call.state, &current))
}

pub(crate) async fn replace_authority(mut call: Call, Body(body): Body<v1::AuthorityReplace>) -> Answer {
    call.may(Action::EncryptionManage, Scope::City)?;
    if let Some(answer) = call.repeated() {
        return answer.and_then(|()| call.ok(&view::theft::authority(&call.state)));
    }

    let stolen = body.stolen.as_deref().map(|name| node::find(&call, name)).transpose()?;
    if let Some(node) = stolen.filter(|node| call.state.nodes.get(node).is_some_and(|node| node.is_up())) {
        let name = node_reference(&call.state, node).name;
        return Err(Problem::from(Rejection::WrongState {
            subject: Subject::Node(node),
            state: "up".into(),
        })
        .remedy(texts::disconnect_stolen_try_again(&name).period()));
    }

    let command = ask_a_voter(&call, PrepareAuthority { stolen }).await?;
    call.commit(Command::ReplaceAuthority(Box::new(command))).await?;
    call.ok(&view::theft::authority(&call.state))
}

/// Sends a request that needs the CA's private key, trying each Raft voter in turn.
pub(crate) async fn ask_a_voter<T, R>(call: &Call, request: R) -> Result<T, Problem>
where
    R: Request<List = NodeRequest, Reply = Result<T, Text>> + Clone,
    NodeRequest: From<R>,
{
    let mut voters = call.cluster().agreement().voters;
    voters.retain(|voter| call.state.nodes.get(voter).is_some_and(|node| node.is_up()));

    let mut last = Text::from("no voter is up");
    for voter in voters {
        match call.cluster().call(voter, request.clone(), QUICK).await {
            Ok(Ok(reply)) => return Ok(reply),
            Ok(Err(why)) => last = why,
            Err(error) => last = Text::of(&error),
        }
    }

    Err(Problem::new(Code::WrongState, format!("no server could use the key of the city's CA: {last}"))
        .remedy(texts::nothing_was_changed_check_servers().colon(&"scpctl status")))
}
