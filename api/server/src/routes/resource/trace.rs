//! `GET /v1/network-trace`: whether traffic would be allowed, and why.

use std::net::IpAddr;

use scp_api_core::{
    authorize::{Action, Scope},
    call::{Answer, Call},
    invalid::{Invalid, Unusable, valid},
    resource::floating_at,
    view::{node_reference, project_reference},
};
use scp_model::{
    Kind, ResourceId, Text, VmId,
    network::{
        egress::Step,
        node::{Protocol, Rule},
        spec::{self, FloatingIp, PortForward},
        verdict::Payload,
    },
    resource::Resource,
};
use scp_operations::admission::resource::Lookup;
use scp_state::{
    State,
    resources::trace::{End, NoWay, Trace},
};

use super::{port::rule_shown, reference, vm_reference};
use crate::{body::Params, v1};

pub(crate) async fn show(call: Call, Params(query): Params<v1::NetworkTraceQuery>) -> Answer {
    let project = call.project_for(Action::ResourceRead, query.project.as_deref())?.id;
    call.may(Action::ResourceRead, Scope::Project(project))?;

    let lookup = Lookup::new(&call.state, Some(project));
    let mut invalid = Invalid::default();
    let from = invalid.take("from", parse_endpoint(&lookup, &query.from));
    let to = invalid.take("to", parse_endpoint(&lookup, &query.to));
    let payload = invalid.take("packet", parse_payload(&query.packet));
    invalid.finish()?;

    let from = valid(from);
    let mut to = valid(to);
    let mut payload = valid(payload);
    let from_name = query.from.trim();
    let to_name = query.to.trim();
    let mut packet = query.packet.clone();

    // At a floating IP with port forwards, trace the packet as it arrives at the VM behind that port.
    let own = floating_at(&call.state, to_name).filter(|(resource, _)| resource.project == Some(project));
    if let Some((floating, spec)) = own.filter(|(_, spec)| !spec.forwards.is_empty()) {
        let is_for_packet =
            |forward: &&PortForward| payload.forwardable() == Some((forward.protocol, forward.number));
        let forward = spec.forwards.iter().find(is_for_packet);
        let vm = forward.and_then(|forward| call.state.spec_of::<spec::Port>(forward.port)?.vm);
        let (Some(forward), Some(vm)) = (forward, vm) else {
            return call.ok(&not_forwarded(floating, &packet));
        };

        to = End::Floating(vm);
        payload = Payload::forwarded_to(forward.protocol, forward.to_number);
        packet = format!("{}:{}", forward.protocol.word(), forward.to_number);
    }

    let trace = call.state.trace(from, to, payload);
    let project = project_reference(&call.state, project).name;
    let traced = Traced { from: from_name, to: to_name, packet: &packet, project: &project };
    call.ok(&trace_view(&call.state, &trace, &traced))
}

/// The trace request as the user wrote it.
struct Traced<'a> {
    from: &'a str,
    to: &'a str,
    packet: &'a str,
    project: &'a str,
}

fn not_forwarded(floating: &Resource, packet: &str) -> v1::NetworkTrace {
    let name = &floating.name;
    let why = format!(
        "{name} forwards ports to VMs, and {packet} is none of them; see them: scpctl floating-ip show {name}"
    );
    v1::NetworkTrace { is_allowed: false, why, rule: None, security_group: None, node: None }
}

/// Resolves an endpoint. An address that belongs to a VM of the project stands for that VM.
fn parse_endpoint(lookup: &Lookup<'_>, text: &str) -> Result<End, Unusable> {
    let Ok(address) = text.trim().parse::<IpAddr>() else { return lookup.find_vm(text.trim()).map(End::Vm) };
    Ok(vm_at(lookup, address).unwrap_or(End::Outside(address)))
}

fn vm_at(lookup: &Lookup<'_>, address: IpAddr) -> Option<End> {
    let mut ports = lookup.state.each::<spec::Port>().filter(|(port, _)| port.project == lookup.project);
    ports.find_map(|(port, spec)| {
        let floating = lookup.state.derived.resources.floating_of.get(&port.id);
        let floating = floating.and_then(|id| lookup.state.spec_of::<FloatingIp>(*id)?.address);
        if floating.map(IpAddr::V4) == Some(address) {
            spec.vm.map(End::Floating)
        } else if spec.addresses.contains(&address) {
            spec.vm.map(End::Vm)
        } else {
            None
        }
    })
}

fn parse_payload(text: &str) -> Result<Payload, Text> {
    match spec::protocol(text)? {
        Protocol::Icmp => Ok(Payload::Icmp),
        Protocol::Tcp { first, last } if first == last => Ok(Payload::Tcp(first)),
        Protocol::Udp { first, last } if first == last => Ok(Payload::Udp(first)),
        Protocol::Tcp { .. }
        | Protocol::Udp { .. }
        | Protocol::Any
        | Protocol::IcmpType { .. }
        | Protocol::Number(_) => Err("one port is needed, as in tcp:5432, or icmp".into()),
    }
}

fn trace_view(state: &State, trace: &Trace, traced: &Traced<'_>) -> v1::NetworkTrace {
    let Traced { from, to, packet, .. } = *traced;
    let mut answer = v1::NetworkTrace {
        is_allowed: false,
        why: String::new(),
        rule: None,
        security_group: None,
        node: None,
    };

    answer.why = match trace {
        Trace::Perimeter { router, step, node } => {
            answer.is_allowed = step.is_none_or(Step::accepts);
            answer.node = node.map(|node| node_reference(state, node));
            let router = reference(state, Kind::Router, *router).name;
            let leaves = || {
                format!("{from} reaches outside through router {router}; what happens there is up to others")
            };
            step.map_or_else(leaves, |step| at_perimeter(step, traced))
        }
        Trace::Router => {
            answer.is_allowed = true;
            format!("the router of {from} answers {packet} at {to}")
        }
        Trace::Allowed { group, rule, node } => {
            answer.is_allowed = true;
            let group = reference(state, Kind::SecurityGroup, *group);
            let why = format!("security group {} lets {} in at {to}", group.name, describe_rule(state, rule));
            answer.rule = Some(rule_shown(state, rule));
            answer.security_group = Some(group);
            answer.node = node.map(|node| node_reference(state, node));
            why
        }
        Trace::NoRule { port, node, from: seen_as } => {
            answer.node = node.map(|node| node_reference(state, node));
            let is_guest = state.each::<spec::Port>().any(|(_, spec)| spec.addresses.contains(seen_as));
            let sender = if is_guest && from.parse::<IpAddr>().is_err() {
                "default".to_owned()
            } else {
                let prefix = if seen_as.is_ipv4() { 32 } else { 128 };
                format!("{seen_as}/{prefix}")
            };

            let port = reference(state, Kind::Port, *port).name;
            format!(
                "no security group of {to} (port {port}) lets {packet} from {from} in; allow it: \
                 scpctl security-group allow default {packet} --from {sender}"
            )
        }
        Trace::NoEgressRule { port, node, to: address } => {
            answer.node = node.map(|node| node_reference(state, node));
            no_egress_rule(state, *port, *address, traced)
        }
        Trace::Quiet(vm) => {
            let name = vm_reference(state, *vm).name;
            format!("{name} is quiet, and opens no connections; activate it: scpctl activate vm {name}")
        }
        Trace::Unfiltered { port, node } => {
            answer.is_allowed = true;
            answer.node = node.map(|node| node_reference(state, node));
            format!("port {} of {to} has no port security", reference(state, Kind::Port, *port).name)
        }
        Trace::Bridged { port, blocker, node } => {
            answer.is_allowed = blocker.is_none();
            answer.node = node.map(|node| node_reference(state, node));
            blocker.map_or_else(|| leaves_bridged(state, *port, from), |step| at_perimeter(step, traced))
        }
        Trace::Routed(route) => {
            answer.is_allowed = true;
            format!("a static route leads {} to {}; the rules of that port decide", route.to, route.via)
        }
        Trace::NoWay(why) => no_way(state, *why, traced),
    };
    answer
}

fn leaves_bridged(state: &State, port: ResourceId, from: &str) -> String {
    let port = reference(state, Kind::Port, port).name;
    format!("{from} reaches the external network through port {port}; what happens there is up to others")
}

fn no_egress_rule(state: &State, port: ResourceId, to: IpAddr, traced: &Traced<'_>) -> String {
    let Traced { from, packet, .. } = *traced;
    let group = state.spec_of::<spec::Port>(port).and_then(|port| port.groups.first());
    let group = group.map(|id| reference(state, Kind::SecurityGroup, *id).name).unwrap_or_default();
    format!(
        "no security group of {from} (port {}) lets {packet} out to {to}; allow it: \
         scpctl security-group allow {group} {packet} --egress --to {to}",
        reference(state, Kind::Port, port).name
    )
}

fn at_perimeter(step: Step, traced: &Traced<'_>) -> String {
    let Traced { to, packet, project, .. } = *traced;
    let allow = format!("an administrator allows it: scpctl network allow {to} {packet} --project {project}");
    match step {
        Step::Floating => format!("{to} is a floating IP of the city; the rules of its owner decide"),
        Step::Reserved(range) => format!("{to} is in {range}, which the platform uses internally"),
        Step::PlatformPorts => {
            format!("{packet} at the server {to} is a port of the platform, which VMs never reach")
        }
        Step::Router(_) => format!("{packet} at the server {to} is the router, which all projects reach"),
        Step::Allowances => format!("an administrator allowed {packet} to {to} for project {project}"),
        Step::Opened(range) => {
            format!("an external network opens the servers' network {range} to all projects")
        }
        Step::Servers => format!("{to} is a server of the city, which VMs do not reach; {allow}"),
        Step::Subnet(range) => {
            format!("{to} is in the servers' network {range}, which VMs do not reach; {allow}")
        }
    }
}

fn no_way(state: &State, why: NoWay, traced: &Traced<'_>) -> String {
    let Traced { from, to, packet, .. } = *traced;
    let name = |vm: VmId| vm_reference(state, vm).name;
    match why {
        NoWay::Unconnected(vm) => format!(
            "{0} has no port yet; it gets one at its next start: scpctl vm stop {0}, then: scpctl vm start {0}",
            name(vm)
        ),
        NoWay::Apart => format!(
            "no router joins the networks of {from} and {to}; join them: scpctl router connect default NETWORK"
        ),
        NoWay::NotPublic(vm) => not_public(&name(vm), packet),
        NoWay::Enclosed(vm) => {
            format!(
                "no router leads from {}'s networks to the outside; see them: scpctl router list",
                name(vm)
            )
        }
        NoWay::Vacant => format!("{to} is in a network of {from}, and nothing there accepts {packet}"),
        NoWay::Overlapping => {
            format!(
                "{from} is outside, but within the range of a network of {to}; see them: scpctl subnet list"
            )
        }
        NoWay::Disabled(port) => {
            let port = reference(state, Kind::Port, port).name;
            format!("port {port} or its network is disabled; see them: scpctl port show {port}")
        }
        NoWay::Unrouted(address) => format!(
            "the subnet of {address} has no gateway, is not connected to its router, or that router is disabled; \
             see them: scpctl router list"
        ),
        NoWay::Ipv6 => "only IPv4 passes between a project's networks and the outside".into(),
    }
}

fn not_public(vm: &str, packet: &str) -> String {
    let own = format!("no floating IP leads there; give {vm} one: scpctl floating-ip create {vm} --vm {vm}");
    let has_port = packet.contains(':');
    if has_port {
        format!("{own}; or have one forward that port: scpctl floating-ip forward ADDRESS {packet} {vm}")
    } else {
        own
    }
}

fn describe_rule(state: &State, rule: &Rule) -> String {
    let rule = rule_shown(state, rule);
    match rule.from {
        Some(from) => format!("{} from {from}", rule.allow),
        None => rule.allow,
    }
}
