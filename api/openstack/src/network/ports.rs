//! Ports. A router's interface at a subnet's gateway address appears as a read-only port.

use std::{collections::BTreeSet, net::IpAddr};

use scp_client::problem::Code;
use scp_model::{
    Kind, ProjectId, ResourceId, ResourceKey, Subject,
    network::{
        IpRange,
        node::GATEWAY_MAC,
        options::AddressPair,
        spec::{Port, Router},
    },
    resource::Resource,
    vm::VmPhase,
};
use scp_server::routes::resource::mac_text;
use scp_state::{State, apply::derived_id};
use serde::Deserialize;
use serde_json::{Value, json};

use super::{
    collection::{
        Collection, Common, given, is_set, items, may_manage, merged, part_view, path, read_only, refuse,
        view,
    },
    networks::own_network,
    security_groups::{ensure_default_group, stored_group},
    subnets::own_subnet,
};
use crate::{Fault, Os, Query, Result, V1, input, load_balancer};

const ROUTER_INTERFACE: &str = "network:router_interface";
/// Attribute that lists those allowed address pairs of a port that were written with a host prefix, such as
/// `10.0.0.5/32`. It preserves the spelling, because Terraform compares the text.
const PAIRS_WITH_PREFIX: &str = "pairs_with_prefix";

pub(crate) struct Ports;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FixedIp {
    subnet_id: Option<String>,
    ip_address: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Pair {
    ip_address: String,
    mac_address: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Body {
    network_id: Option<String>,
    mac_address: Option<String>,
    #[serde(deserialize_with = "input::boolean")]
    admin_state_up: Option<bool>,
    #[serde(deserialize_with = "input::boolean")]
    port_security_enabled: Option<bool>,
    fixed_ips: Option<Vec<FixedIp>>,
    #[serde(deserialize_with = "items")]
    security_groups: Option<Vec<String>>,
    #[serde(deserialize_with = "items")]
    allowed_address_pairs: Option<Vec<Pair>>,
    device_id: Option<String>,
    device_owner: Option<String>,
    #[serde(rename = "binding:vnic_type")]
    vnic_type: Option<String>,
    #[serde(rename = "binding:host_id")]
    host_id: Value,
    #[serde(rename = "binding:profile")]
    profile: Value,
    extra_dhcp_opts: Value,
}

impl FixedIp {
    /// Converts a `fixed_ips` entry to its `/v1` form: an IP address, or the id of the subnet to allocate one from.
    fn for_v1(&self, os: &Os, network: ResourceId) -> Result<String> {
        let subnet = given(self.subnet_id.as_deref()).map(|id| own_subnet(os, id)).transpose()?;
        let address = given(self.ip_address.as_deref()).map(str::parse::<IpAddr>).transpose();
        let address =
            address.map_err(|_| Fault::bad_request("Invalid input for fixed_ips: not an IP address."))?;

        if let Some((_, spec)) = subnet
            && (spec.network != network || address.is_some_and(|address| !spec.range.contains(address)))
        {
            return Err(Fault::bad_request(
                "A fixed IP's subnet is in another network, or does not have its address.",
            ));
        }

        match (subnet, address) {
            (_, Some(address)) => Ok(address.to_string()),
            (Some((subnet, _)), None) => Ok(subnet.id.to_string()),
            (None, None) => Err(Fault::bad_request("A fixed IP needs 'subnet_id' or 'ip_address'.")),
        }
    }
}

impl Pair {
    /// Converts an `allowed_address_pairs` entry to its `/v1` form, which omits the port's own MAC.
    fn for_v1(&self, port_mac: &Value) -> String {
        match given(self.mac_address.as_deref()) {
            Some(mac) if *port_mac != mac => format!("{}={mac}", self.ip_address),
            _ => self.ip_address.clone(),
        }
    }
}

impl Body {
    /// Builds the port's settings for `/v1`. `current` is the port's current Neutron view, or null for a new port.
    fn settings(&self, os: &Os, network: ResourceId, current: &Value) -> Result<Value> {
        let differs = |field: &str, text: &Option<String>| {
            text.as_deref().is_some_and(|text| text != current[field].as_str().unwrap_or_default())
        };
        if differs("device_id", &self.device_id) || differs("device_owner", &self.device_owner) {
            let how = "Attach the port with: openstack server add port SERVER PORT";
            return Err(Fault::bad_request(format!("'device_id' and 'device_owner' cannot be set. {how}")));
        }

        refuse(&[
            (
                "binding:vnic_type",
                given(self.vnic_type.as_deref()).is_some_and(|vnic_type| vnic_type != "normal"),
            ),
            ("binding:host_id", is_set(&self.host_id)),
            ("binding:profile", is_set(&self.profile)),
            ("extra_dhcp_opts", is_set(&self.extra_dhcp_opts)),
            ("mac_address", !current.is_null() && differs("mac_address", &self.mac_address)),
        ])?;

        let fixed_ips = match &self.fixed_ips {
            Some(all) => {
                Some(all.iter().map(|fixed_ip| fixed_ip.for_v1(os, network)).collect::<Result<Vec<_>>>()?)
            }
            None => None,
        };
        let pairs = self.allowed_address_pairs.as_ref();
        let pairs: Option<Vec<String>> =
            pairs.map(|all| all.iter().map(|pair| pair.for_v1(&current["mac_address"])).collect());

        Ok(json!({
            "enabled": self.admin_state_up,
            "port_security": self.port_security_enabled,
            "fixed_ips": fixed_ips,
            "address_pairs": pairs,
        }))
    }

    /// Builds the attribute [`PAIRS_WITH_PREFIX`], if the body has `allowed_address_pairs`.
    fn pair_attribute(&self) -> Option<(String, Option<String>)> {
        let written =
            self.allowed_address_pairs.as_ref()?.iter().filter(|pair| pair.ip_address.contains('/'));
        let single = written.filter_map(|pair| pair.ip_address.parse::<IpRange>().ok()?.single());
        let text = single.map(|address| address.to_string()).collect::<Vec<_>>().join(" ");
        let value = if text.is_empty() { None } else { Some(text) };
        Some((PAIRS_WITH_PREFIX.into(), value))
    }

    async fn groups(&self, os: &mut Os) -> Result<Option<Vec<String>>> {
        let Some(named) = &self.security_groups else { return Ok(None) };
        let mut ids = Vec::new();
        for id in named {
            ids.push(stored_group(os, id).await?.to_string());
        }
        Ok(Some(ids))
    }
}

/// `ACTIVE` while the port passes traffic for a VM, an application's instance, a router or a load balancer.
pub(crate) fn port_status(state: &State, id: ResourceId, port: &Port) -> &'static str {
    let vm = port.vm.and_then(|vm| state.compute.vms.get(&vm));
    let is_used = vm.is_some_and(|vm| vm.status.phase == VmPhase::Running)
        || state.derived.instance_ports.contains_key(&id)
        || state.router_at(id).is_some()
        || state.is_vip_port(id);
    if is_used && !state.is_port_disabled(port) { "ACTIVE" } else { "DOWN" }
}

/// A port's `fixed_ips`.
pub(crate) fn fixed_ips(state: &State, port: &Port) -> Vec<Value> {
    let fixed_ip = |address: &IpAddr| {
        let subnet = state.subnets_by_id(port.network).find(|(_, subnet)| subnet.range.contains(*address));
        json!({ "subnet_id": subnet.map(|(id, _)| id.to_string()), "ip_address": address })
    };
    port.addresses.iter().map(fixed_ip).collect()
}

fn attributes(state: &State, id: ResourceId, port: &Port) -> Value {
    let mac = port.mac.unwrap_or_default();
    let annotations = state.annotations(Subject::Resource(ResourceKey { kind: Kind::Port, id }));
    let with_prefix = annotations.attribute(PAIRS_WITH_PREFIX).unwrap_or_default();
    let pair = |pair: &AddressPair| {
        let bare = pair.range.single().map(|at| at.to_string());
        let bare = bare.filter(|at| with_prefix.split(' ').all(|listed| listed != at));
        let address = bare.unwrap_or_else(|| pair.range.to_string());
        json!({ "ip_address": address, "mac_address": mac_text(pair.mac.unwrap_or(mac)) })
    };

    let (device, owner) = match (port.vm, state.router_at(id)) {
        (Some(vm), _) => (vm.to_string(), "compute:nova"),
        (None, Some(router)) => (router.id.to_string(), ROUTER_INTERFACE),
        (None, None) if state.derived.instance_ports.contains_key(&id) => (String::new(), "application"),
        (None, None) => match load_balancer::at_port(state, id).first() {
            Some((balancer, _)) => (format!("lb-{}", balancer.id), "Octavia"),
            None => (String::new(), ""),
        },
    };

    json!({
        "network_id": port.network.to_string(),
        "mac_address": mac_text(mac),
        "admin_state_up": !port.options.is_disabled,
        "status": port_status(state, id, port),
        "device_id": device,
        "device_owner": owner,
        "fixed_ips": fixed_ips(state, port),
        "security_groups": port.groups.iter().map(ToString::to_string).collect::<Vec<_>>(),
        "port_security_enabled": !port.options.has_no_port_security,
        "allowed_address_pairs": port.options.address_pairs.iter().map(pair).collect::<Vec<_>>(),
        "extra_dhcp_opts": [],
        "binding:vnic_type": "normal",
    })
}

fn own_view(os: &Os, resource: &Resource, port: &Port) -> Value {
    view(os, resource, attributes(&os.state, resource.id, port))
}

/// The id of a router's port in a subnet.
pub(super) fn interface_id(router: ResourceId, spec: &Router, subnet: ResourceId) -> ResourceId {
    let stored = spec.options.interfaces.get(&subnet).copied().flatten();
    stored.unwrap_or_else(|| derived_id(router.0, &format!("interface in {subnet}")))
}

/// Views of the router interfaces that are at a subnet's gateway address.
fn interface_views(os: &Os) -> impl Iterator<Item = Value> {
    os.resources::<Router>().flat_map(move |(router, spec)| {
        let subnets = os.state.connected_subnets(spec).into_iter();
        let at_gateway =
            subnets.filter(|(id, _)| spec.options.interfaces.get(id).is_none_or(Option::is_none));

        at_gateway.map(move |(subnet_id, subnet)| {
            let id = interface_id(router.id, spec, subnet_id);
            let addresses: BTreeSet<IpAddr> = subnet.gateway.into_iter().collect();
            let port = Port { mac: Some(GATEWAY_MAC), addresses, ..Port::in_network(subnet.network) };

            let own = json!({
                "status": "ACTIVE",
                "device_id": router.id.to_string(),
                "device_owner": ROUTER_INTERFACE,
                "port_security_enabled": false,
            });
            part_view(os, router, id, merged(attributes(&os.state, id, &port), own))
        })
    })
}

fn interface_is_read_only(id: &str) -> Fault {
    let how = "Remove it with: openstack router remove port ROUTER PORT";
    Fault::conflict(format!("Port {id} is a router's interface, and cannot be changed. {how}"))
        .of_type("ServicePortInUse")
}

/// Handles an update of a router interface's port. Such a port is read-only, so only an update that changes nothing succeeds.
fn update_interface(os: &Os, id: &str, current: &Value, body: &Value) -> Result<()> {
    let (router, _) = os.resource::<Router>("Port", current["device_id"].as_str().unwrap_or_default())?;
    may_manage(os, router.project.unwrap_or_default())?;

    let is_same = |field: &String, value: &Value| match (field.as_str(), value.as_array().map(Vec::as_slice))
    {
        ("fixed_ips", Some([Value::Object(only)])) => {
            only.iter().all(|(key, value)| current[field][0][key] == *value)
        }
        _ => current[field] == *value,
    };

    let changes_nothing =
        body.as_object().is_some_and(|body| body.iter().all(|(key, value)| is_same(key, value)));
    if changes_nothing { Ok(()) } else { Err(interface_is_read_only(id)) }
}

/// Whether a port has an address that matches a filter such as `ip_address=10.0.0.5`.
fn has_fixed_ip(view: &Value, filter: &str) -> Result<bool> {
    let mut all = view["fixed_ips"].as_array().into_iter().flatten();
    match filter.split_once('=') {
        Some((key @ ("ip_address" | "subnet_id"), text)) => Ok(all.any(|fixed_ip| fixed_ip[key] == text)),
        Some(("ip_address_substr", text)) => {
            Ok(all.any(|fixed_ip| {
                fixed_ip["ip_address"].as_str().is_some_and(|address| address.contains(text))
            }))
        }
        _ => Err(Fault::bad_request("A fixed_ips filter is ip_address=, ip_address_substr= or subnet_id=.")),
    }
}

impl Collection for Ports {
    const PATH: &str = "ports";
    const KEY: &str = "port";
    const FIELDS: &[&str] = &[
        "network_id",
        "mac_address",
        "admin_state_up",
        "status",
        "device_id",
        "device_owner",
        "security_groups",
        "port_security_enabled",
        "binding:vnic_type",
    ];

    fn views(os: &Os, query: &mut Query, _: &[ProjectId]) -> Result<Vec<Value>> {
        // Filter by `device_id` before building the views, because clients poll for the ports of a single server.
        let devices = query.take_all("device_id");
        let may_match =
            |port: &Port| devices.is_empty() || port.vm.is_none_or(|vm| devices.contains(&vm.to_string()));
        let own = os
            .resources::<Port>()
            .filter(|(_, port)| may_match(port))
            .map(|(resource, port)| own_view(os, resource, port));
        let mut views: Vec<Value> = interface_views(os).chain(own).collect();
        views.retain(|view| devices.is_empty() || devices.iter().any(|device| view["device_id"] == *device));

        // `fixed_ips` filters with the same key are combined with OR, and those with different keys with AND.
        let filters = query.take_all("fixed_ips");
        for filter in &filters {
            // Refuse a malformed filter, even if there is no port to apply it to.
            has_fixed_ip(&Value::Null, filter)?;
        }

        for key in ["ip_address=", "ip_address_substr=", "subnet_id="] {
            let same: Vec<_> = filters.iter().filter(|filter| filter.starts_with(key)).collect();
            views.retain(|view| {
                same.is_empty() || same.iter().any(|filter| has_fixed_ip(view, filter).unwrap_or(false))
            });
        }

        Ok(views)
    }

    fn view(os: &Os, id: &str) -> Result<Value> {
        let own = os.resource::<Port>("Port", id).map(|(resource, port)| own_view(os, resource, port));
        own.or_else(|missing| interface_views(os).find(|view| view["id"] == id).ok_or(missing))
    }

    async fn create(os: &mut Os, body: Value) -> Result<String> {
        let (mut common, body) = Common::split::<Body>(Self::KEY, body)?;
        common.attributes.extend(body.pair_attribute());

        let network =
            body.network_id.as_deref().ok_or_else(|| Fault::bad_request("A port needs 'network_id'."))?;
        let (resource, network) = own_network(os, network)?;
        let project = common.owner(os, Some(resource))?;
        let id = resource.id;
        let has_port_security = body.port_security_enabled.unwrap_or(!network.has_no_port_security);
        let mut settings = body.settings(os, id, &Value::Null)?;
        settings["port_security"] = has_port_security.into();

        let groups = match body.groups(os).await? {
            None if has_port_security => vec![ensure_default_group(os, project).await?.to_string()],
            groups => groups.unwrap_or_default(),
        };

        let mac = given(body.mac_address.as_deref());
        let body =
            json!({ "network": id.to_string(), "mac": mac, "security_groups": groups, "settings": settings });
        common.create(os, Kind::Port, project, body).await
    }

    async fn update(os: &mut Os, id: &str, body: Value) -> Result<()> {
        let current = Self::view(os, id)?;
        let Ok((resource, port)) = os.resource::<Port>("Port", id) else {
            return update_interface(os, id, &current, &body);
        };

        let (mut common, body) = Common::split::<Body>(Self::KEY, body)?;
        common.attributes.extend(body.pair_attribute());
        if body.network_id.is_some() {
            return Err(read_only("network_id"));
        }

        let route = path(Kind::Port, resource.id);
        let settings = body.settings(os, port.network, &current)?;
        let annotations = common.changes()?;
        let groups = body.groups(os).await?;
        let request = |os: &Os| {
            let mut change = json!({ "security_groups": groups, "settings": settings });
            // Pass the port's current addresses explicitly. Otherwise the update would allocate an address in
            // any address family whose subnet was added after the port was created.
            if body.fixed_ips.is_none() {
                let (_, port) = os.resource::<Port>("Port", id)?;
                change["settings"]["fixed_ips"] = json!(port.addresses);
            }
            Ok(V1::patch(&route, &change).annotations(annotations.clone()))
        };
        os.change(request).await
    }

    async fn delete(os: &mut Os, id: &str) -> Result<()> {
        if Self::view(os, id)?["device_owner"] == ROUTER_INTERFACE {
            may_manage(os, os.project)?;
            return Err(interface_is_read_only(id));
        }

        let (resource, _) = os.resource::<Port>("Port", id)?;
        let id = resource.id;

        // Do not detach the floating IP of a load balancer's port, because deleting that port is refused
        // anyway.
        let floating = os.state.derived.resources.floating_of.get(&id).copied();
        if let Some(floating) = floating
            && !os.state.is_vip_port(id)
        {
            os.change(|_| Ok(V1::patch(path(Kind::FloatingIp, floating), &json!({ "vm": "" })))).await?;
        }

        let deleted = os.run(V1::delete(path(Kind::Port, id))).await;
        deleted.map_err(|fault| if fault.is(Code::InUse) { fault.of_type("PortInUse") } else { fault })
    }
}
