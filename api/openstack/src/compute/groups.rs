//! Server groups.

use axum::http::StatusCode;
use scp_model::{
    Kind, Subject,
    resource::Resource,
    vm::control::{GroupPolicy, ServerGroup},
};
use scp_state::NameScope;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::{Envelope, Fault, Id, Os, Query, Reply, V1, empty, ok};

fn view(os: &Os, resource: &Resource, group: &ServerGroup) -> Value {
    let policy = match group.policy {
        GroupPolicy::Affinity => "affinity",
        GroupPolicy::AntiAffinity => "anti-affinity",
    };

    let members: Vec<String> = os.state.vms_in_group(resource).map(|vm| vm.id.to_string()).collect();
    json!({
        "id": resource.id.to_string(),
        "name": os.state.display_name(Subject::Resource(resource.key())),
        "policies": [policy],
        "members": members,
        "metadata": {},
    })
}

pub(super) async fn list(os: Os, mut query: Query) -> Reply {
    let of_all = query.flag("all_projects")?.unwrap_or_default();
    let page = query.page(&os, &[])?;
    query.finish()?;
    let groups =
        os.resources::<ServerGroup>().filter(|(resource, _)| of_all || resource.project == Some(os.project));
    let paged = page.of(&os, groups.collect(), |(resource, _), _| json!(resource.id.to_string()))?;

    // Omit pagination links, because Nova's server group list has none at any microversion.
    let views: Vec<Value> =
        paged.items.into_iter().map(|(resource, group)| view(&os, resource, group)).collect();
    ok(&json!({ "server_groups": views }))
}

pub(super) async fn show(os: Os, Id(id): Id) -> Reply {
    let (resource, group) = os.resource::<ServerGroup>("Server group", &id)?;
    ok(&json!({ "server_group": view(&os, resource, group) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewGroup {
    name: String,
    policies: [String; 1],
}

pub(super) async fn create(mut os: Os, body: Envelope) -> Reply {
    let NewGroup { name, policies: [policy] } = body.open("server_group")?;
    super::check_name(&name)?;

    let policy = match policy.as_str() {
        "affinity" => "affinity",
        "anti-affinity" => "anti_affinity",
        _ => return Err(Fault::unsupported("A policy other than affinity and anti-affinity")),
    };

    let project = os.project;
    let request = |_: &Os, name: String| {
        Ok(V1::post(
            "/v1/server-groups",
            &json!({ "name": name, "project": project.to_string(), "policy": policy }),
        ))
    };
    let id = os.create(NameScope::Resources(Kind::ServerGroup, Some(project)), &name, request).await?;
    show(os, Id(id.to_string())).await
}

pub(super) async fn delete(mut os: Os, Id(id): Id) -> Reply {
    let (group, _) = os.resource::<ServerGroup>("Server group", &id)?;
    let id = group.id;
    os.run(V1::delete(format!("/v1/server-groups/{id}"))).await?;
    empty(StatusCode::NO_CONTENT)
}
