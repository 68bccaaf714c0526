//! The route of [dry runs](scp_api_core::dry_run).

use std::fmt::Display;

use axum::{
    body::Bytes,
    extract::{FromRequest, FromRequestParts, Request as HttpRequest, State as RouterState},
    http::{HeaderMap, HeaderValue, Uri, header},
};
use scp_api_core::{
    call::{Answer, Call},
    dry_run::{Rehearsed, Request, Withheld, rehearse},
    view::project_reference,
};
use scp_model::{Kind, ResourceKey, Subject, Text};
use scp_state::State;

use super::batch::{Many, changing_method};
use crate::{
    body::Body,
    texts,
    v1::{self, ConsequenceEffect, DRY_RUN_REQUESTS_MAX, Problem},
    view::consequences,
};

/// The routes whose purpose a dry run cannot serve. Their effects would be withheld anyway, but the caller would get a
/// misleading result.
const WITHOUT_DRY_RUN: &[&str] = &[
    // Logins, logouts and secrets.
    "POST /v1/tokens",
    "DELETE /v1/tokens",
    "POST /v1/tokens/exchange",
    "POST /v1/session",
    "DELETE /v1/session",
    "POST /v1/session/approve",
    "PUT /v1/users/*/totp",
    "POST /v1/backup-targets/*/password",
    "POST /v1/treaties/offer",
    // Transfers, and what reads an uploaded file.
    "PUT /v1/files/*",
    "PATCH /v1/uploads/*",
    "POST /v1/packages",
    "PUT /v1/packages/*",
    "POST /v1/packages/*/deploy",
    "PUT /v1/volumes/*/files",
    "POST /v1/vm-imports/descriptor",
    "POST /v1/projects/*/export/downloads",
    "POST /v1/projects/*/export/downloads/*/renew",
    "DELETE /v1/projects/*/export/downloads/*",
    // Tests, which change nothing.
    "POST /v1/alerts/*/test",
    "POST /v1/directories/*/test",
    "POST /v1/outbound-test",
    "POST /v1/volumes/*/compare",
    // Requests that contain requests.
    "POST /v1/batch",
    "POST /v1/dry-run",
];

pub(crate) async fn dry_run(
    RouterState(Many { server, .. }): RouterState<Many>,
    http: HttpRequest,
) -> Answer {
    let (mut parts, body) = http.into_parts();
    let call = Call::from_request_parts(&mut parts, &server).await?;
    let Body(v1::DryRun { requests }) = Body::from_request(HttpRequest::from_parts(parts, body), &()).await?;
    let requests = parse_all(requests)?;

    let Rehearsed { state, withheld, refusal } = rehearse(&call, &requests).await?;
    let mut consequences = consequences::between(&call, &call.state, &state);

    // A server whose removal was withheld is still in the state.
    let remaining = state.nodes.keys().filter(|node| !withheld.contains(&Withheld::Removal(**node))).count();
    consequences.extend(consequences::of_fewer_servers(call.state.nodes.len(), remaining));

    consequences.extend(withheld.into_iter().map(|order| describe(&state, order)));
    consequences.sort_by_key(|consequence| consequence.effect);
    call.ok(&v1::DryRunResult { consequences, refusal })
}

fn parse_all(given: Vec<v1::DryRunRequest>) -> Result<Vec<Request>, Problem> {
    if given.is_empty() || given.len() > DRY_RUN_REQUESTS_MAX {
        return Err(Problem::invalid_field("requests", format!("has 1 to {DRY_RUN_REQUESTS_MAX} of them")));
    }

    let mut requests = Vec::with_capacity(given.len());
    for (at, request) in given.into_iter().enumerate() {
        let request = parse(at, request)?;
        if WITHOUT_DRY_RUN.iter().any(|route| is_of(&request, route)) {
            return Err(request.has_no_dry_run());
        }
        requests.push(request);
    }
    Ok(requests)
}

fn parse(at: usize, request: v1::DryRunRequest) -> Result<Request, Problem> {
    let invalid = |field: &str, why: &dyn Display| {
        Problem::invalid_field(&format!("requests[{at}].{field}"), Text::of(why))
    };
    let method = changing_method(&request.method).map_err(|why| invalid("method", &why))?;
    let target = request.path.parse::<Uri>().map_err(|error| invalid("path", &error))?;

    let mut headers = HeaderMap::new();
    if let Some(tag) = request.if_match {
        let tag = HeaderValue::try_from(tag).map_err(|error| invalid("if_match", &error))?;
        headers.insert(header::IF_MATCH, tag);
    }

    let body = request.body.map(|body| Bytes::from(body.get().to_owned())).unwrap_or_default();
    Ok(Request { method, target, headers, body })
}

fn is_of(request: &Request, route: &str) -> bool {
    let line = format!("{} {}", request.method, request.target.path());
    line.split('/').count() == route.split('/').count()
        && line.split('/').zip(route.split('/')).all(|(given, wanted)| wanted == "*" || given == wanted)
}

/// The consequence of an order to a node. The handler has checked that the caller may act on its object.
fn describe(state: &State, order: Withheld) -> v1::Consequence {
    let of_node =
        |effect, node, sentence: fn(&str) -> Text| about(state, effect, Subject::Node(node), sentence);
    match order {
        Withheld::Restart(node) => {
            of_node(ConsequenceEffect::Interrupts, node, |name| texts::server_would_restart(&name))
        }
        Withheld::Shutdown(node) => {
            of_node(ConsequenceEffect::Interrupts, node, |name| texts::server_would_shut_down(&name))
        }
        Withheld::NewDisk(node) => {
            of_node(ConsequenceEffect::Replaces, node, |name| texts::server_would_format_device(&name))
        }
        Withheld::NewLun(node) => {
            of_node(ConsequenceEffect::Changes, node, |name| texts::server_would_connect_lun(&name))
        }
        Withheld::LogicalVolume(node) => {
            of_node(ConsequenceEffect::Changes, node, |name| texts::server_would_extend_lvm(&name))
        }
        Withheld::Removal(node) => {
            of_node(ConsequenceEffect::Deletes, node, |name| texts::server_would_leave_with_surplus(&name))
        }
        Withheld::Zeroing(id) => {
            let volume = Subject::Resource(ResourceKey { kind: Kind::Volume, id });
            about(state, ConsequenceEffect::Replaces, volume, |name| texts::blocks_would_be_zeroed(&name))
        }
        Withheld::NewAuthority => v1::Consequence {
            effect: ConsequenceEffect::Replaces,
            object: None,
            text: texts::authority_would_be_replaced().period(),
        },
    }
}

fn about(
    state: &State,
    effect: ConsequenceEffect,
    subject: Subject,
    sentence: fn(&str) -> Text,
) -> v1::Consequence {
    let name = state.name_of(subject).map_or_else(|| subject.id(), ToString::to_string);
    let text = sentence(&name).period();
    let project = state.project_of(subject).map(|project| project_reference(state, project));
    let object = v1::AffectedObject { kind: subject.kind().to_owned(), id: subject.id(), name, project };
    v1::Consequence { effect, object: Some(object), text }
}
