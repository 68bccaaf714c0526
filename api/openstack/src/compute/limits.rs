//! Quotas, limits and availability zones.

use std::collections::BTreeMap;

use scp_api_core::authorize::{Action, Scope};
use scp_client::v1::QUOTA_MAX;
use scp_model::{Kind, ProjectId, resource::annotation::ITEMS_MAX, tenancy::Quota};
use serde_json::{Map, Value, json};

use crate::{Envelope, Fault, Id, Os, Query, Reply, Result, V1, hex, input, ok};

/// Quotas that count resources of one kind.
const KINDS: [(&str, Kind); 3] = [
    ("floating_ips", Kind::FloatingIp),
    ("security_groups", Kind::SecurityGroup),
    ("server_groups", Kind::ServerGroup),
];
/// Nova's names for the fields of a project's quota.
const FIELDS: [(&str, &str); 4] =
    [("instances", "vms"), ("cores", "vcpus"), ("ram", "memory_mib"), ("key_pairs", "keypairs")];
/// Limits that are the same for every project. -1 means that Nova sets none.
const FIXED: [(&str, i64); 7] = [
    ("metadata_items", ITEMS_MAX as i64),
    ("fixed_ips", -1),
    ("security_group_rules", -1),
    ("server_group_members", -1),
    ("injected_files", 0),
    ("injected_file_content_bytes", 0),
    ("injected_file_path_bytes", 0),
];

#[derive(Clone, Copy)]
struct Row {
    limit: i64,
    used: u64,
}

/// Returns a project's limits, or the default limits if `project` is `None`.
fn rows(os: &Os, project: Option<ProjectId>) -> BTreeMap<&'static str, Row> {
    let state = &os.state;
    let quota = match project.and_then(|id| state.tenancy.projects.get(&id)) {
        Some(project) => project.quota,
        None => Quota::default(),
    };
    let usage = project.map(|id| state.usage_of(id)).unwrap_or_default();
    let own = [
        ("instances", quota.vms, usage.vms),
        ("cores", quota.vcpus, usage.resources.vcpus),
        ("ram", quota.memory_mib, usage.resources.memory_mib),
        ("key_pairs", quota.keypairs, usage.keypairs),
    ];

    let kinds = KINDS.map(|(key, kind)| match project {
        Some(id) => (key, state.quota_of(id, kind), state.count_of(id, kind)),
        None => (key, kind.about().quota, 0),
    });

    let counted = own.into_iter().chain(kinds).map(|(key, limit, used)| {
        (key, Row { limit: if limit >= QUOTA_MAX { -1 } else { limit as i64 }, used })
    });
    counted.chain(FIXED.map(|(key, limit)| (key, Row { limit, used: 0 }))).collect()
}

fn quota_set(os: &Os, project: Option<ProjectId>, view: fn(Row) -> Value) -> Value {
    Value::Object(rows(os, project).into_iter().map(|(key, row)| (key.to_owned(), view(row))).collect())
}

fn reply_with_set(project: ProjectId, mut set: Value, mut query: Query) -> Reply {
    // Ignore `user_id`: quotas exist only per project, not per user.
    query.take("user_id");
    query.finish()?;
    set["id"] = json!(hex(project.0));
    ok(&json!({ "quota_set": set }))
}

pub(super) async fn show(os: Os, Id(id): Id, query: Query) -> Reply {
    let project = os.project_or_own(Some(&id))?;
    reply_with_set(project, quota_set(&os, Some(project), |row| json!(row.limit)), query)
}

pub(super) async fn detail(os: Os, Id(id): Id, query: Query) -> Reply {
    let project = os.project_or_own(Some(&id))?;
    let view = |row: Row| json!({ "limit": row.limit, "in_use": row.used, "reserved": 0 });
    reply_with_set(project, quota_set(&os, Some(project), view), query)
}

pub(super) async fn defaults(os: Os, Id(id): Id, query: Query) -> Reply {
    reply_with_set(os.project_or_own(Some(&id))?, quota_set(&os, None, |row| json!(row.limit)), query)
}

/// The requests to `/v1` that set these limits.
fn changes(os: &Os, project: ProjectId, mut body: Map<String, Value>) -> Result<Vec<V1>> {
    let force = body.remove("force").map(input::boolean).transpose();
    let force = force.map_err(|_| Fault::bad_request("Invalid input for force: use true or false."))?;
    let rows = rows(os, Some(project));
    let path = format!("/v1/projects/{project}/quota");

    let mut fields = Map::new();
    let mut requests = Vec::new();
    for (key, value) in body {
        let number = input::number::<i64, _>(value).ok().flatten().filter(|number| *number >= -1);
        let number = number.ok_or_else(|| Fault::bad_request("A quota is an integer of at least -1."))?;
        let limit = u64::try_from(number).map_or(QUOTA_MAX, |limit| limit.min(QUOTA_MAX));
        let used = rows.get(key.as_str()).map_or(0, |row| row.used);
        if limit < used && force.flatten() != Some(true) {
            let why = format!("The quota {key} would be less than the {used} in use. That needs force.");
            return Err(Fault::bad_request(why));
        }

        if let Some((_, field)) = FIELDS.iter().find(|(name, _)| *name == key) {
            fields.insert((*field).to_owned(), json!(limit));
        } else if let Some((_, kind)) = KINDS.iter().find(|(name, _)| *name == key) {
            requests.push(V1::put(format!("{path}/{}", kind.word()), &json!({ "limit": limit })));
        } else if !FIXED.contains(&(key.as_str(), number)) {
            return Err(Fault::unsupported(&format!(
                "Changing the quota {}",
                scp_client::problem::shown(&key)
            )));
        }
    }

    if !fields.is_empty() {
        requests.push(V1::put(path, &fields));
    }
    Ok(requests)
}

pub(super) async fn update(mut os: Os, Id(id): Id, query: Query, body: Envelope) -> Reply {
    os.may(Action::ProjectManage, Scope::City)?;
    query.finish()?;
    let project = os.project_or_own(Some(&id))?;
    for request in changes(&os, project, body.open("quota_set")?)? {
        os.run(request).await?;
    }
    ok(&json!({ "quota_set": quota_set(&os, Some(project), |row| json!(row.limit)) }))
}

pub(super) async fn limits(os: Os, mut query: Query) -> Reply {
    let project = os.project_or_own(query.take("tenant_id").or(query.take("project_id")).as_deref())?;
    // Ignore `reserved`: the platform never reserves quota.
    query.take("reserved");
    query.finish()?;

    let rows = rows(&os, Some(project));
    let mut absolute = Map::new();
    for (key, limit, used) in [
        ("instances", "maxTotalInstances", Some("totalInstancesUsed")),
        ("cores", "maxTotalCores", Some("totalCoresUsed")),
        ("ram", "maxTotalRAMSize", Some("totalRAMUsed")),
        ("floating_ips", "maxTotalFloatingIps", Some("totalFloatingIpsUsed")),
        ("security_groups", "maxSecurityGroups", Some("totalSecurityGroupsUsed")),
        ("server_groups", "maxServerGroups", Some("totalServerGroupsUsed")),
        ("key_pairs", "maxTotalKeypairs", None),
        ("metadata_items", "maxServerMeta", None),
        ("metadata_items", "maxImageMeta", None),
        ("security_group_rules", "maxSecurityGroupRules", None),
        ("server_group_members", "maxServerGroupMembers", None),
        ("injected_files", "maxPersonality", None),
        ("injected_file_content_bytes", "maxPersonalitySize", None),
    ] {
        absolute.insert(limit.to_owned(), json!(rows[key].limit));
        if let Some(used) = used {
            absolute.insert(used.to_owned(), json!(rows[key].used));
        }
    }

    ok(&json!({ "limits": { "absolute": absolute, "rate": [] } }))
}

/// Lists the zones. A zone is available while one of its nodes is up.
pub(super) async fn zones(os: Os) -> Reply {
    let mut zones: BTreeMap<&str, bool> = BTreeMap::new();
    for node in os.state.nodes.values() {
        *zones.entry(node.profile.zone.as_str()).or_default() |= node.is_up();
    }
    let view =
        |(name, is_up)| json!({ "zoneName": name, "zoneState": { "available": is_up }, "hosts": null });
    ok(&json!({ "availabilityZoneInfo": zones.into_iter().map(view).collect::<Vec<_>>() }))
}

pub(super) async fn zone_details(os: Os) -> Reply {
    if !os.is_admin() {
        return Err(Fault::forbidden("Only administrators see the hosts of availability zones."));
    }

    let mut zones: BTreeMap<&str, (bool, Map<String, Value>)> = BTreeMap::new();
    for node in os.state.nodes.values() {
        let (is_up, hosts) = zones.entry(node.profile.zone.as_str()).or_default();
        *is_up |= node.is_up();
        let service = json!({ "available": node.is_up(), "active": node.schedulable, "updated_at": null });
        hosts.insert(node.profile.name.to_string(), json!({ "scpd": service }));
    }

    let views = zones.iter().map(
        |(name, (is_up, hosts))| json!({ "zoneName": name, "zoneState": { "available": is_up }, "hosts": hosts }),
    );
    ok(&json!({ "availabilityZoneInfo": views.collect::<Vec<_>>() }))
}
