//! Routes for the audit log, as stored on the responding node.

use std::sync::Arc;

use futures::future::join_all;
use scp_client::signed::{self, Said};
use scp_model::{Actor, NodeId, ProjectId, Timestamp};

use crate::{
    audit::{AuditEntry, AuditSearch},
    requests::{CheckAudit, SLOW},
    server::{
        audit_visibility::is_visible,
        authorize::{Action, Scope},
        body::Params,
        call::{Answer, Call},
        invalid::Invalid,
        view,
    },
    v1::{self, AUDIT_EXPORT_MAX, LIMIT_DEFAULT, LIMIT_MAX, Problem},
};

/// Which entries somebody wants.
struct AuditFilter {
    project: Option<ProjectId>,
    user: Option<String>,
    nodes: bool,
}

impl AuditFilter {
    fn has(&self, entry: &AuditEntry) -> bool {
        let is_by_node = matches!(entry.proposal.actor, Actor::Node(_) | Actor::Leader(_));
        (self.nodes || !is_by_node)
            && self.project.is_none_or(|project| entry.note.project == Some(project))
            && self.user.as_deref().is_none_or(|user| is_by(entry, user))
    }
}

fn is_by(entry: &AuditEntry, user: &str) -> bool {
    match entry.proposal.actor {
        Actor::User(id, _) | Actor::Program { user: id, .. } => {
            entry.note.who.as_ref().is_some_and(|name| name.as_str() == user) || id.to_string() == user
        }
        Actor::Node(_) | Actor::Leader(_) | Actor::Local(_) => false,
    }
}

/// Who did what, the newest entries. Members see what concerns their projects, operators what concerns machines.
#[utoipa::path(get, path = "/v1/audit", tag = "audit", params(v1::AuditQuery),
    responses(
        (status = 200, body = v1::AuditList),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn list(call: Call, Params(query): Params<v1::AuditQuery>) -> Answer {
    call.ok(&found(&call, &query, LIMIT_MAX).await?)
}

/// The same as a text that this node signs, with up to 50,000 entries. It can be checked without the city: `scpctl verify`.
#[utoipa::path(get, path = "/v1/audit/signed", tag = "audit", params(v1::AuditQuery),
    responses(
        (status = 200, body = v1::SignedText),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn list_signed(call: Call, Params(query): Params<v1::AuditQuery>) -> Answer {
    let limit = query.limit.or(Some(AUDIT_EXPORT_MAX));
    let said = found(&call, &v1::AuditQuery { limit, ..query }, AUDIT_EXPORT_MAX).await?;
    let certificate = call.cluster().certificate()?;
    let text = signed::sign(&Said::Audit(said), &certificate, |message| call.cluster().sign(message));
    call.ok(&v1::SignedText { text })
}

async fn found(call: &Call, query: &v1::AuditQuery, limit_max: u64) -> Result<v1::AuditList, Problem> {
    let project = query.project.as_deref().map(|text| call.find_project(text)).transpose()?;
    if let Some(project) = project {
        call.may(Action::AuditRead, Scope::Project(project.id))?;
    }
    let mut invalid = Invalid::default();
    let most = invalid.number("limit", query.limit, LIMIT_DEFAULT, 1..=limit_max) as usize;
    let since = invalid.take("since", query.since.as_deref().map(str::parse::<v1::Time>).transpose());
    invalid.finish()?;
    let project = project.map(|project| project.id);
    let wanted = AuditFilter { project, user: query.user.clone(), nodes: query.nodes };
    let identity = call.identity.clone();
    let search = AuditSearch {
        before: query.before,
        since: since.flatten().map_or(Timestamp(0), |since| since.0),
        most,
        is_wanted: Arc::new(move |entry| wanted.has(entry) && is_visible(&identity, entry)),
    };
    let found = call.cluster().search_audit(search).await?;
    let city = call.state.city.as_ref().ok_or_else(|| Problem::from(scp_model::Rejection::NotInitialised))?;
    let oldest = found.entries.last().map(|entry| entry.index);
    Ok(v1::AuditList {
        city: v1::Reference { id: city.id.to_string(), name: city.name.to_string() },
        answered_at: call.cluster().now().into(),
        items: found
            .entries
            .iter()
            .rev()
            .map(|entry| v1::AuditEntry {
                refused: entry
                    .note
                    .result
                    .clone()
                    .err()
                    .map(|rejection| call.concealed(rejection).to_string()),
                ..view::audit_entry(&call.state, entry)
            })
            .collect(),
        before: oldest.filter(|_| found.more),
        is_incomplete: found.is_incomplete,
    })
}

/// Whether the audit log is what was applied, to the last byte.
#[utoipa::path(get, path = "/v1/audit/check", tag = "audit", params(v1::AuditCheckQuery),
    responses(
        (status = 200, body = v1::AuditChecks),
        (status = "default", body = Problem, content_type = "application/problem+json")))]
pub(crate) async fn check(call: Call, Params(query): Params<v1::AuditCheckQuery>) -> Answer {
    call.may(Action::AuditRead, Scope::City)?;
    let nodes: Vec<NodeId> = match query.all_nodes {
        true => call.state.nodes.keys().copied().collect(),
        false => vec![call.cluster().node()],
    };
    let checks = nodes.into_iter().map(async |node| {
        let checked = call.cluster().call(node, CheckAudit {}, SLOW).await;
        view::audit_check(view::node_reference(&call.state, node), checked)
    });
    call.ok(&v1::AuditChecks { items: join_all(checks).await })
}
