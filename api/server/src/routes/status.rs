//! The city's status route. The route also works without a quorum, when it is needed most.

use axum::{
    extract::{FromRequestParts, State},
    http::request::Parts,
};
use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call, consistency},
    shared::Server,
    view::{Names, approvals::awaits},
};
use scp_backend::{Consistency, probe::Recency};

use crate::{
    city_status::{Audience, Reading, status},
    v1::{self, AGE_MS, CONSISTENCY},
    view,
};

pub(crate) async fn show(State(server): State<Server>, mut parts: Parts) -> Answer {
    let asked = consistency(&parts)?;
    let (call, reading) = match Call::from_request_parts(&mut parts, &server).await {
        Err(problem) if problem.status == 503 => {
            parts.headers.insert(CONSISTENCY, "stale".parse().expect("it is a header value"));
            parts.uri = axum::http::Uri::from_static("/v1/status");
            (Call::from_request_parts(&mut parts, &server).await?, Reading::Unconfirmed)
        }
        call => {
            let call = call?;
            let reading = match asked {
                Consistency::Linearizable => Reading::Confirmed,
                Consistency::Stale => Reading::Old { age_ms: call.age_ms },
            };
            (call, reading)
        }
    };
    call.may(Action::StatusRead, Scope::City)?;

    let nodes_shown = call.allowed(Action::NodeRead, Scope::City);
    let projects = if nodes_shown {
        None
    } else {
        let all = call.state.tenancy.projects.keys().copied();
        Some(all.filter(|project| call.allowed(Action::VmRead, Scope::Project(*project))).collect())
    };

    let audience = Audience { projects, names: call.names(), recency: Recency::Seconds };
    let mut status = status(call.cluster(), &call.state, reading, audience).await;
    status.warnings.extend(any_logins(&call));
    status.warnings.extend(view::approvals::waiting_requests(&call.state, |approval| {
        awaits(&call.state, call.actor(), approval, call.time())
    }));

    if !nodes_shown {
        status.nodes.clear();
        let is_own = |project: Option<_>| {
            project.is_some_and(|project| call.allowed(Action::EventRead, Scope::Project(project)))
        };
        status.warnings.extend(view::approvals::project_warnings(&call.state, call.cluster().now(), is_own));
        status.vms = v1::VmCounts::default();
        status.offered = v1::Resources::default();
        status.allocated = v1::Resources::default();
        status.overcommit = None;
    }

    let answer = call.ok(&status)?;
    debug_assert!(answer.headers().contains_key(AGE_MS), "an answer says how old it is");
    Ok(answer)
}

/// Warns of applications whose database accepts any login: all of them for a caller who sees nodes, and otherwise the caller's own.
fn any_logins(call: &Call) -> Vec<v1::Warning> {
    let sees_all = call.allowed(Action::NodeRead, Scope::City);
    let is_own = |project| call.allowed(Action::VmRead, Scope::Project(project));
    let open = call.state.apps().filter(|app| app.observed_bindings().next().is_some());
    let apps: Vec<_> = open.filter(|app| sees_all || app.resource.project.is_some_and(is_own)).collect();
    if apps.is_empty() {
        return Vec::new();
    }

    let namesakes = view::Namesakes::among(&call.state, |project| sees_all || is_own(project));
    let names = if sees_all { call.names() } else { Names::Told };
    view::app_logins::any_login_warnings(&call.state, &apps, names, &namesakes)
}
