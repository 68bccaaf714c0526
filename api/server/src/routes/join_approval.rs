//! An administrator's approval of servers that operators invite.

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
};
use scp_model::{
    Command, Subject,
    command::{ApproveJoin, SetJoinApproval},
    tenancy::JoinToken,
};

use crate::{
    Code,
    body::Body,
    problem::shown,
    v1::{self, Problem},
    view,
};

fn setting(call: &Call) -> Answer {
    let required = call.state.city.as_ref().and_then(|city| city.requires_join_approval);
    call.settings_of(Subject::City, &v1::JoinApproval { required: required.unwrap_or(false) })
}

pub(crate) async fn show_join_approval(call: Call) -> Answer {
    call.may(Action::NodeRead, Scope::City)?;
    setting(&call)
}

pub(crate) async fn set_join_approval(mut call: Call, Body(body): Body<v1::JoinApproval>) -> Answer {
    call.may(Action::JoinApprove, Scope::City)?;
    call.commit(Command::SetJoinApproval(SetJoinApproval { is_required: body.required })).await?;
    setting(&call)
}

pub(crate) async fn approve_join(mut call: Call, Body(body): Body<v1::JoinApprove>) -> Answer {
    call.may(Action::JoinApprove, Scope::City)?;
    let approval = find(&call, &body.node)?;
    let token = approval.token;
    call.commit(Command::ApproveJoin(approval)).await?;
    let applicant = call.state.join_tokens.get(&token).and_then(|token| token.applicant.as_ref());
    call.ok(&view::applicant(call.made(applicant)?))
}

/// Finds a server that awaits approval. Servers choose their own names, so a name counts only if exactly one
/// server has it, and an ID is never treated as a name.
fn find(call: &Call, text: &str) -> Result<ApproveJoin, Problem> {
    let id = text.parse().ok();
    let now = call.cluster().now();
    let is_usable = |token: &&JoinToken| token.used.is_none() && token.expires_at > now;
    let approval = |token: &JoinToken| {
        let applicant = token.applicant.as_ref()?;
        let is_meant = id.map_or(applicant.name.as_str() == text, |id| applicant.node == id);
        is_meant.then_some(ApproveJoin { token: token.id, node: applicant.node })
    };

    let mut tokens: Vec<&JoinToken> = call.state.join_tokens.values().filter(is_usable).collect();
    // If the server has tried several join tokens, approve the newest, which is the one that it retries with.
    tokens.sort_by_key(|token| token.created_at);

    let mut found: Vec<ApproveJoin> = tokens.into_iter().filter_map(approval).collect();
    let Some(newest) = found.pop() else {
        return Err(Problem::new(Code::NotFound, format!("no server {} waits for approval", shown(text)))
            .remedy("See those that do: scpctl node approval"));
    };
    if found.iter().any(|other| other.node != newest.node) {
        return Err(Problem::new(Code::Ambiguous, format!("several servers named {} wait", shown(text)))
            .remedy("Give the id that the right one printed. See all of them: scpctl node approval"));
    }

    Ok(newest)
}
