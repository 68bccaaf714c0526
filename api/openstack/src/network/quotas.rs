//! Quotas: the project's limits for each kind of resource, under Neutron's names.

use axum::{Router, http::StatusCode, routing::get};
use scp_api_core::authorize::{Action, Scope};
use scp_model::{Kind, ProjectId, network::spec::SecurityGroup};
use scp_state::resources::rules::all_rules;
use serde_json::{Map, Value, json};

use crate::{Cloud, Envelope, Fault, Id, Os, Query, Reply, Result, V1, empty, hex, ok};

const KINDS: [(&str, Kind); 6] = [
    ("network", Kind::Network),
    ("subnet", Kind::Subnet),
    ("port", Kind::Port),
    ("router", Kind::Router),
    ("floatingip", Kind::FloatingIp),
    ("security_group", Kind::SecurityGroup),
];
/// Quota key of rules, which are limited per group and not per project.
const RULES: &str = "security_group_rule";

pub(super) fn routes() -> Router<Cloud> {
    Router::new()
        .route("/quotas", get(index))
        .route("/quotas/{id}", get(show).put(update).delete(reset))
        .route("/quotas/{id}/default", get(defaults))
        .route("/quotas/{id}/details", get(details))
        .route("/quotas/{id}/details.json", get(details))
}

fn limits(limit: impl Fn(Kind) -> u64) -> Map<String, Value> {
    let limits = KINDS.map(|(name, kind)| (name.to_owned(), limit(kind).into()));
    limits.into_iter().chain([(RULES.to_owned(), json!(-1))]).collect()
}

fn quota(os: &Os, project: ProjectId) -> Reply {
    ok(&json!({ "quota": limits(|kind| os.state.quota_of(project, kind)) }))
}

/// The projects whose limits are not the defaults.
async fn index(os: Os, query: Query) -> Reply {
    let is_changed =
        |id: &&ProjectId| KINDS.iter().any(|(_, kind)| os.state.quota_of(**id, *kind) != kind.about().quota);
    let projects =
        os.state.tenancy.projects.keys().filter(is_changed).filter(|id| os.sees_project(Some(**id)));

    let view = |id: &ProjectId| {
        let mut view = limits(|kind| os.state.quota_of(*id, kind));
        view.extend(["project_id", "tenant_id"].map(|key| (key.to_owned(), hex(id.0).into())));
        Value::Object(view)
    };
    os.list("quotas", query, projects.map(view).collect(), &["project_id", "tenant_id"])
}

async fn show(os: Os, Id(id): Id) -> Reply {
    quota(&os, os.project_or_own(Some(&id))?)
}

async fn defaults(os: Os, Id(id): Id) -> Reply {
    os.project_or_own(Some(&id))?;
    ok(&json!({ "quota": limits(|kind| kind.about().quota) }))
}

async fn details(os: Os, Id(id): Id) -> Reply {
    let project = os.project_or_own(Some(&id))?;
    let detail = |limit: Value, used: u64| json!({ "limit": limit, "used": used, "reserved": 0 });
    let of_kind = |kind| detail(os.state.quota_of(project, kind).into(), os.state.count_of(project, kind));
    let mut quota: Map<_, _> =
        KINDS.iter().map(|(name, kind)| ((*name).to_owned(), of_kind(*kind))).collect();

    let groups = os.resources::<SecurityGroup>().filter(|(resource, _)| resource.project == Some(project));
    let rules = groups.map(|(resource, group)| all_rules(resource.id, group).len() as u64);
    quota.insert(RULES.into(), detail(json!(-1), rules.sum()));
    ok(&json!({ "quota": quota }))
}

async fn set(os: &mut Os, project: ProjectId, limits: Vec<(Kind, u64)>) -> Result<()> {
    os.may(Action::ProjectManage, Scope::City)?;
    for (kind, limit) in limits {
        let route = format!("/v1/projects/{project}/quota/{}", kind.word());
        os.run(V1::put(route, &json!({ "limit": limit }))).await?;
    }
    Ok(())
}

async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let project = os.project_or_own(Some(&id))?;
    let mut body: Map<String, Value> = body.open("quota")?;
    let force = body.remove("force").and_then(|value| value.as_bool());
    let check_limit = body.remove("check_limit").and_then(|value| value.as_bool());
    let checks_usage = force == Some(false) || check_limit == Some(true);

    let mut limits = Vec::new();
    for (name, value) in body {
        // Rules have no limit for a project, so -1 (unlimited) changes nothing.
        if name == RULES && value == -1 {
            continue;
        }

        let kind = KINDS.iter().find(|(known, _)| *known == name).map(|(_, kind)| *kind);
        let kind = kind.ok_or_else(|| Fault::unsupported("A quota for one of these resources"))?;
        let limit = value.as_u64().or_else(|| value.as_str()?.parse().ok());
        let limit =
            limit.ok_or_else(|| Fault::bad_request(format!("The quota for {name} is a number from 0.")))?;
        if checks_usage && limit < os.state.count_of(project, kind) {
            return Err(Fault::bad_request(format!("The project uses more than {limit} of {name}.")));
        }
        limits.push((kind, limit));
    }

    set(&mut os, project, limits).await?;
    quota(&os, project)
}

async fn reset(mut os: Os, Id(id): Id) -> Reply {
    let project = os.project_or_own(Some(&id))?;
    set(&mut os, project, KINDS.map(|(_, kind)| (kind, kind.about().quota)).into()).await?;
    empty(StatusCode::NO_CONTENT)
}
