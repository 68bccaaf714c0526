//! The security groups of a server, and Nova's view of Neutron's groups and ingress rules.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use scp_client::problem::Code;
use scp_model::{
    ProjectId, ResourceId, Subject,
    network::spec::{Port, SecurityGroup},
    vm::Vm,
};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{create::GroupName, view};
use crate::{
    Envelope, Fault, Id, Os, Query, Reply, Result, V1, empty, hex, input,
    network::{Collection, Rules, SecurityGroups, ensure_default_group},
    ok,
};

/// Finds an existing security group of the project by name or id.
pub(super) fn named(os: &Os, project: ProjectId, text: &str) -> Result<ResourceId> {
    let own = os
        .resources::<SecurityGroup>()
        .map(|(group, _)| group)
        .filter(|group| group.project == Some(project));
    let mut found = own.filter(|group| {
        text.parse().ok() == Some(group.id) || os.state.display_name(Subject::Resource(group.key())) == text
    });
    match (found.next(), found.next()) {
        (Some(group), None) => Ok(group.id),
        (Some(_), Some(_)) => Err(Fault::conflict("Several security groups have this name. Use an id.")),
        (None, _) => Err(Fault::not_found("Security group", text)),
    }
}

/// Changes the security groups of these ports.
async fn regroup(
    os: &mut Os,
    ports: Vec<ResourceId>,
    change: impl Fn(&mut BTreeSet<ResourceId>),
) -> Result<()> {
    for id in ports {
        let request = |os: &Os| {
            let (resource, port) = os.resource::<Port>("Port", &id.to_string())?;
            let mut groups = port.groups.clone();
            change(&mut groups);
            let groups: Vec<String> = groups.iter().map(ToString::to_string).collect();
            let request = V1::patch(format!("/v1/ports/{id}"), &json!({ "security_groups": groups }));
            Ok(request.if_match(os.state.tag(Subject::Resource(resource.key()))))
        };
        os.change(request).await?;
    }
    Ok(())
}

pub(super) async fn add(os: &mut Os, vm: &Vm, body: GroupName) -> Result<()> {
    ensure_default_group(os, vm.spec.project).await?;
    let group = named(os, vm.spec.project, &body.name)?;

    let ports = view::ports(&os.state, vm);
    if ports.is_empty() || ports.iter().any(|(_, port)| port.options.has_no_port_security) {
        return Err(Fault::bad_request(
            "Security groups need a port, and port security on all ports of the server.",
        ));
    }

    let ports = ports.iter().map(|(port, _)| port.id).collect();
    regroup(os, ports, move |groups| groups.extend([group])).await
}

pub(super) async fn remove(os: &mut Os, vm: &Vm, body: GroupName) -> Result<()> {
    let group = named(os, vm.spec.project, &body.name)?;
    let members = os.state.ports_of(vm.id).filter(|(_, port)| port.groups.contains(&group));
    let ports: Vec<ResourceId> = members.map(|(port, _)| port.id).collect();
    if ports.is_empty() {
        return Err(Fault::new(404, format!("Security group {group} is not associated with the instance.")));
    }
    regroup(os, ports, move |groups| groups.retain(|other| *other != group)).await
}

fn rule_view(os: &Os, rule: &Value) -> Value {
    let (first, last) = match rule["protocol"].as_str() {
        None => (Value::Null, Value::Null),
        Some("tcp" | "udp" | "6" | "17") => (json!(1), json!(u16::MAX)),
        Some(_) => (json!(-1), json!(-1)),
    };

    let field_or = |key: &str, default: Value| if rule[key].is_null() { default } else { rule[key].clone() };
    let peer = rule["remote_group_id"].as_str().and_then(|id| SecurityGroups::view(os, id).ok());
    let everything = if rule["ethertype"] == "IPv6" { "::/0" } else { "0.0.0.0/0" };
    let (ip_range, group) = match peer {
        Some(peer) => (json!({}), json!({ "name": peer["name"], "tenant_id": peer["project_id"] })),
        None => (json!({ "cidr": field_or("remote_ip_prefix", json!(everything)) }), json!({})),
    };

    json!({
        "id": rule["id"],
        "parent_group_id": rule["security_group_id"],
        "ip_protocol": rule["protocol"],
        "from_port": field_or("port_range_min", first),
        "to_port": field_or("port_range_max", last),
        "ip_range": ip_range,
        "group": group,
    })
}

fn group_view(os: &Os, group: &Value) -> Value {
    let rules = group["security_group_rules"].as_array().into_iter().flatten();
    let rules: Vec<Value> =
        rules.filter(|rule| rule["direction"] == "ingress").map(|rule| rule_view(os, rule)).collect();
    json!({
        "id": group["id"],
        "name": group["name"],
        "description": group["description"],
        "tenant_id": group["project_id"],
        "rules": rules,
    })
}

pub(super) async fn of_server(os: Os, Id(id): Id) -> Reply {
    let groups = view::security_groups(&view::ports(&os.state, os.vm(&id)?)).into_iter();
    let views = groups.map(|id| Ok(group_view(&os, &SecurityGroups::view(&os, &id.to_string())?)));
    ok(&json!({ "security_groups": views.collect::<Result<Vec<_>>>()? }))
}

pub(super) async fn list(os: Os, mut query: Query) -> Reply {
    let of_all = query.flag("all_tenants")?.unwrap_or_default();
    let page = query.page(&os, &[])?;
    let mut groups = SecurityGroups::views(&os, &mut query, &[])?;
    query.finish()?;
    groups.retain(|group| of_all || group["project_id"] == hex(os.project.0));
    let groups = page.of(&os, groups, |group, key| group[key].clone())?.items;
    ok(&json!({ "security_groups": groups.iter().map(|group| group_view(&os, group)).collect::<Vec<_>>() }))
}

pub(super) async fn show(os: Os, Id(id): Id) -> Reply {
    ok(&json!({ "security_group": group_view(&os, &SecurityGroups::view(&os, &id)?) }))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct GroupBody {
    name: Option<String>,
    description: Option<String>,
}

impl GroupBody {
    fn for_neutron(self) -> Value {
        let fields = [("name", self.name), ("description", self.description)];
        fields.into_iter().filter_map(|(key, text)| Some((key, text?))).collect()
    }
}

/// Nova reports Neutron's conflicts as bad requests.
fn as_nova(fault: Fault) -> Fault {
    if fault.has_status(409) && !fault.is(Code::QuotaExceeded) { fault.with_status(400) } else { fault }
}

pub(super) async fn create(mut os: Os, body: Envelope) -> Reply {
    let body: GroupBody = body.open("security_group")?;
    super::check_name(body.name.as_deref().unwrap_or_default())?;
    let id = SecurityGroups::create(&mut os, body.for_neutron()).await.map_err(as_nova)?;
    show(os, Id(id)).await
}

pub(super) async fn update(mut os: Os, Id(id): Id, body: Envelope) -> Reply {
    let body: GroupBody = body.open("security_group")?;
    SecurityGroups::update(&mut os, &id, body.for_neutron()).await.map_err(as_nova)?;
    show(os, Id(id)).await
}

pub(super) async fn delete(mut os: Os, Id(id): Id) -> Reply {
    SecurityGroups::delete(&mut os, &id).await.map_err(as_nova)?;
    empty(StatusCode::ACCEPTED)
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RuleBody {
    parent_group_id: uuid::Uuid,
    ip_protocol: Option<String>,
    #[serde(default, deserialize_with = "input::number")]
    from_port: Option<i64>,
    #[serde(default, deserialize_with = "input::number")]
    to_port: Option<i64>,
    cidr: Option<String>,
    group_id: Option<String>,
}

pub(super) async fn create_rule(mut os: Os, body: Envelope) -> Reply {
    let body: RuleBody = body.open("security_group_rule")?;
    let is_ipv6 = body.cidr.as_ref().is_some_and(|cidr| cidr.contains(':'));
    let rule = json!({
        "security_group_id": body.parent_group_id.to_string(),
        "direction": "ingress",
        "ethertype": if is_ipv6 { "IPv6" } else { "IPv4" },
        "protocol": body.ip_protocol,
        "port_range_min": body.from_port.filter(|port| *port != -1),
        "port_range_max": body.to_port.filter(|port| *port != -1),
        "remote_ip_prefix": body.cidr,
        "remote_group_id": body.group_id,
    });

    let id = Rules::create(&mut os, rule).await.map_err(as_nova)?;
    ok(&json!({ "security_group_rule": rule_view(&os, &Rules::view(&os, &id)?) }))
}

pub(super) async fn delete_rule(mut os: Os, Id(id): Id) -> Reply {
    Rules::delete(&mut os, &id).await?;
    empty(StatusCode::ACCEPTED)
}
