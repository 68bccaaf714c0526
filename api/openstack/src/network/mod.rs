//! Neutron v2.0.
//!
//! | Neutron | platform |
//! |---|---|
//! | network with `router:external`, and its subnet | external network, and its range |
//! | a router's `external_gateway_info`, `enable_snat` | its external network, its way out |
//! | port with the owner `network:router_interface` | a subnet that is connected to the router |
//! | security group rule | a rule of the group for one address family |
//!
//! Each collection implements [`Collection`]; `collection` has the routes that they share.

mod collection;
mod floating_ips;
mod networks;
mod ports;
mod quotas;
mod routers;
mod rules;
mod security_groups;
mod subnets;
mod tags;

use std::collections::BTreeSet;

use axum::{Router, routing::get};
use serde_json::{Value, json};

pub(super) use self::{
    collection::Collection,
    floating_ips::FloatingIps,
    networks::Networks,
    ports::{Ports, fixed_ips, port_status},
    routers::Routers,
    rules::Rules,
    security_groups::{SecurityGroups, ensure_default_group},
    subnets::Subnets,
};
use super::{Cloud, Fault, Id, Os, Query, Reply, ok};

/// The alias and the description of each extension that is implemented.
const EXTENSIONS: [(&str, &str); 23] = [
    ("allowed-address-pairs", "Further addresses that a port may use"),
    ("availability_zone", "The list of availability zones"),
    ("ext-gw-mode", "Source NAT of a router can be switched off"),
    ("external-net", "Networks with floating IPs"),
    ("extraroute", "Static routes of routers"),
    ("extraroute-atomic", "Adding and removing single static routes"),
    ("filter-validation", "Unknown filters are refused"),
    ("fip-port-details", "Floating IPs show their port"),
    ("ip-substring-filtering", "Ports can be filtered by part of an address"),
    ("net-mtu", "Networks show their MTU"),
    ("pagination", "Lists take limit and marker"),
    ("port-security", "Port security can be switched off"),
    ("port-security-groups-filtering", "Ports can be filtered by security group"),
    ("project-id", "Objects have project_id"),
    ("quota_details", "Quotas show their usage"),
    ("quotas", "Limits for each project"),
    ("router", "Routers and floating IPs"),
    ("security-group", "Security groups and their rules"),
    ("sorting", "Lists take sort_key and sort_dir"),
    ("standard-attr-description", "Objects have a description"),
    ("standard-attr-tag", "Objects have tags"),
    ("standard-attr-timestamp", "Objects have created_at and updated_at"),
    ("subnet-external-network", "The subnets of external networks are visible"),
];
/// Time of the last change to `EXTENSIONS`.
const EXTENSIONS_UPDATED: &str = "2026-12-26T00:00:00Z";

pub(super) fn routes() -> Router<Cloud> {
    fn tagged<C: Collection>() -> Router<Cloud> {
        collection::routes::<C>().merge(tags::routes::<C>())
    }

    Router::new()
        .merge(tagged::<Networks>())
        .merge(tagged::<Subnets>())
        .merge(tagged::<Ports>())
        .merge(tagged::<Routers>())
        .merge(tagged::<FloatingIps>())
        .merge(tagged::<SecurityGroups>())
        .merge(collection::routes::<Rules>())
        .merge(routers::routes())
        .merge(quotas::routes())
        .route("/extensions", get(list_extensions))
        .route("/extensions/{id}", get(show_extension))
        .route("/availability_zones", get(list_zones))
        .route("/agents", get(list_agents))
}

fn extensions() -> impl Iterator<Item = Value> {
    EXTENSIONS.into_iter().map(|(alias, description)| {
        json!({ "alias": alias, "name": alias, "description": description, "updated": EXTENSIONS_UPDATED, "links": [] })
    })
}

async fn list_extensions(_: Os) -> Reply {
    ok(&json!({ "extensions": extensions().collect::<Vec<_>>() }))
}

async fn show_extension(_: Os, Id(alias): Id) -> Reply {
    let found = extensions().find(|extension| extension["alias"] == alias);
    ok(&json!({ "extension": found.ok_or_else(|| Fault::not_found("Extension", &alias))? }))
}

/// Returns all zones, because networks and routers span every zone.
fn zones(os: &Os) -> BTreeSet<String> {
    os.state.nodes.values().map(|node| node.profile.zone.to_string()).collect()
}

async fn list_zones(os: Os, query: Query) -> Reply {
    let views = zones(&os).into_iter().flat_map(|name| {
        ["network", "router"]
            .map(|resource| json!({ "name": name, "resource": resource, "state": "available" }))
    });
    os.list("availability_zones", query, views.collect(), &["name", "resource", "state"])
}

/// Returns an empty list. Every server runs the routers and DHCP of its own VMs, so there are no agents.
async fn list_agents(_: Os) -> Reply {
    ok(&json!({ "agents": [] }))
}
