//! What becomes reachable or unreachable: routers, floating IPs, ports, security groups and load balancers.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use scp_model::{
    Kind, ProjectId, ResourceId, ResourceKey, Subject, VmId,
    network::{
        node::Rule,
        rule::RuleDirection,
        spec::{FloatingIp, Network, Port, Router, SecurityGroup, Subnet},
        verdict::Payload,
    },
    resource::{Of, Spec},
    site::{Front, LoadBalancer},
    unit::sandbox::Power,
};
use scp_state::{
    State,
    resources::{
        rules::all_rules,
        trace::{End, Trace},
    },
};

use super::{Effect, Report, access, tables::specs};
use crate::{routes::resource::port::rule_shown, texts};

/// Stands for any host on the internet in a trace (RFC 5737).
const ANY_HOST: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 1));

pub(super) fn report(out: &mut Report<'_>, differing: &BTreeSet<Subject>) {
    let before = out.before;
    let after = out.after;
    for row in specs::<Router>(before, after) {
        if let Some(old) = row.old.filter(|old| !old.options.is_disabled) {
            report_router(out, old, row.new.filter(|new| !new.options.is_disabled));
        }
    }

    for row in specs::<FloatingIp>(before, after) {
        let old = entrances(before, row.old);
        let new = entrances(after, row.new);
        for (id, address) in old.difference(&new) {
            let vm = out.object(Subject::Vm(*id));
            out.add(Effect::Interrupts, &vm, texts::would_lose_address(&vm, address));
        }
        for (id, address) in new.difference(&old).filter(|(id, _)| before.compute.vms.contains_key(id)) {
            let vm = out.object(Subject::Vm(*id));
            out.add(Effect::LeavesOpen, &vm, texts::would_gain_address(&vm, address));
        }
    }

    for row in specs::<Port>(before, after) {
        if let Some(id) = row.old.and_then(|old| old.vm)
            && row.new.and_then(|new| new.vm) != Some(id)
            && out.stays(Subject::Vm(id))
        {
            let vm = out.object(Subject::Vm(id));
            out.add(Effect::Interrupts, &vm, texts::would_lose_port(&vm, &out.resource(Kind::Port, row.id)));
        }
    }

    for row in specs::<Port>(before, after) {
        if let Some((old, new)) = row.old.zip(row.new) {
            report_port(out, row.id, old, new);
        }
    }

    for row in specs::<Network>(before, after) {
        if row.old.zip(row.new).is_some_and(|(old, new)| !old.is_disabled && new.is_disabled) {
            let network = out.resource(Kind::Network, row.id);
            out.add(Effect::Interrupts, &network, texts::would_pass_no_traffic(&network));
        }
    }

    for row in specs::<LoadBalancer>(before, after) {
        if let Some((old, new)) = row.old.zip(row.new) {
            report_front(out, row.id, old, new);
        }
    }

    for row in specs::<SecurityGroup>(before, after) {
        if let Some(new) = row.new {
            report_rules(out, row.id, row.old, new);
        }
    }

    let projects: BTreeSet<ProjectId> =
        differing.iter().filter_map(|subject| before.project_of(*subject)).collect();
    report_balancers(out, &projects);
}

fn report_router(out: &mut Report<'_>, old: &Router, new: Option<&Router>) {
    let before = out.before;
    let after = out.after;
    let remaining = new.map(|new| after.connected_subnets(new)).unwrap_or_default();
    let loses_way_out = old.has_way_out && new.is_some_and(|new| !new.has_way_out);

    for (id, _) in before.connected_subnets(old) {
        let Some(spec) = after.spec_of::<Subnet>(id) else { continue };
        let subnet = out.resource(Kind::Subnet, id);
        let text = if remaining.iter().all(|(other, _)| *other != id) {
            texts::would_lose_router(&subnet)
        } else if loses_way_out {
            texts::would_close_way_out(&subnet)
        } else {
            continue;
        };

        out.add(Effect::Interrupts, &subnet, text);
        report_still_open(out, spec);
    }
}

/// Reports what still connects the VMs of a disconnected subnet with the outside.
fn report_still_open(out: &mut Report<'_>, subnet: &Subnet) {
    let after = out.after;
    let users = after.users_of(ResourceKey { kind: Kind::Network, id: subnet.network });
    let ports = users.filter_map(|user| Port::of(&user.spec));
    let inside = ports.filter(|port| port.addresses.iter().any(|address| subnet.range.contains(*address)));
    let vms: BTreeSet<VmId> = inside.filter_map(|port| port.vm).collect();

    for (_, floating) in after.each::<FloatingIp>() {
        for (id, address) in entrances(after, Some(floating)).into_iter().filter(|(id, _)| vms.contains(id)) {
            let vm = out.object(Subject::Vm(id));
            out.add(Effect::LeavesOpen, &vm, texts::would_stay_reachable_at(&vm, &address));
        }
    }

    let balancers = after.each::<LoadBalancer>();
    for (resource, spec) in balancers.filter(|(_, spec)| matches!(spec.front, Front::Http(_) | Front::Tcp(_)))
    {
        for member in after.balanced_vms(resource, spec).into_iter().filter(|member| vms.contains(&member.id))
        {
            let vm = out.object(Subject::Vm(member.id));
            let balancer = out.resource(Kind::LoadBalancer, resource.id);
            out.add(Effect::LeavesOpen, &vm, texts::would_stay_reachable_through(&vm, &balancer));
        }
    }

    for id in vms {
        let trace = after.trace(End::Vm(id), End::Outside(ANY_HOST), Payload::Tcp(443));
        if matches!(trace, Trace::Perimeter { .. } | Trace::Bridged { .. }) {
            let vm = out.object(Subject::Vm(id));
            out.add(Effect::LeavesOpen, &vm, texts::would_keep_way_out(&vm));
        }
    }
}

/// The VMs that a floating IP leads to, each with the address, or with the address and the forwarded port.
fn entrances(state: &State, floating: Option<&FloatingIp>) -> BTreeSet<(VmId, String)> {
    let Some(floating) = floating else { return BTreeSet::new() };
    let Some(address) = floating.address else { return BTreeSet::new() };

    let whole = floating.port.map(|port| (port, address.to_string()));
    let forwarded =
        floating.forwards.iter().map(|forward| (forward.port, format!("{address}:{}", forward.number)));
    let all = whole.into_iter().chain(forwarded);
    all.filter_map(|(port, address)| Some((state.spec_of::<Port>(port)?.vm?, address))).collect()
}

/// Reports the ingress rules that a group gains or loses, for each VM and application that has the group.
fn report_rules(out: &mut Report<'_>, id: ResourceId, old: Option<&SecurityGroup>, new: &SecurityGroup) {
    let after = out.after;
    let old = old.map(|old| admitted(id, old)).unwrap_or_default();
    let new = admitted(id, new);

    let users =
        after.users_of(ResourceKey { kind: Kind::SecurityGroup, id }).filter(|user| !user.is_trashed());
    let members = users.filter_map(|user| match &user.spec {
        Spec::Port(port) => port.vm.map(Subject::Vm),
        Spec::App(_) => Some(Subject::Resource(user.key())),
        _ => None,
    });

    // A new VM or application has no former rules to compare with.
    let before = out.before;
    for subject in members.filter(|member| before.name_of(*member).is_some()) {
        report_admitted(out, subject, &old, &new);
    }
}

fn admitted(id: ResourceId, group: &SecurityGroup) -> BTreeSet<Rule> {
    let rules = all_rules(id, group).into_iter().map(|(_, rule)| rule);
    rules.filter(|rule| rule.direction == RuleDirection::Ingress).map(|rule| rule.effect()).collect()
}

fn report_admitted(out: &mut Report<'_>, subject: Subject, old: &BTreeSet<Rule>, new: &BTreeSet<Rule>) {
    let before = out.before;
    let after = out.after;
    let member = out.object(subject);
    for rule in new.difference(old).map(|rule| rule_shown(after, rule)) {
        let text = texts::would_admit(&member, &rule.allow, &rule.from.unwrap_or_default());
        out.add(Effect::LeavesOpen, &member, text);
    }
    for rule in old.difference(new).map(|rule| rule_shown(before, rule)) {
        let text = texts::would_lose_rule(&member, &rule.allow, &rule.from.unwrap_or_default());
        out.add(Effect::Interrupts, &member, text);
    }
}

/// Reports the settings of a port that stays with its VM.
fn report_port(out: &mut Report<'_>, id: ResourceId, old: &Port, new: &Port) {
    let Some(vm) = old.vm.filter(|vm| new.vm == Some(*vm)) else { return };
    let port = out.resource(Kind::Port, id);
    if !old.options.is_disabled && new.options.is_disabled {
        out.add(Effect::Interrupts, &port, texts::would_pass_no_traffic(&port));
    }

    let rules = |state: &State, port: &Port| -> BTreeSet<Rule> {
        let of_group = |id: &ResourceId| Some(admitted(*id, state.spec_of::<SecurityGroup>(*id)?));
        port.groups.iter().filter_map(of_group).flatten().collect()
    };
    match (old.options.has_no_port_security, new.options.has_no_port_security) {
        (false, true) => out.add(Effect::LeavesOpen, &port, texts::would_lose_firewall(&port)),
        (true, false) => out.add(Effect::Interrupts, &port, texts::would_gain_firewall(&port)),
        (false, false) if old.groups != new.groups => {
            let old = rules(out.before, old);
            let new = rules(out.after, new);
            report_admitted(out, Subject::Vm(vm), &old, &new);
        }
        (false, false) | (true, true) => {}
    }
}

/// Reports a TCP load balancer's port and clients. The module `apps` reports the site of an HTTP load balancer.
fn report_front(out: &mut Report<'_>, id: ResourceId, old: &LoadBalancer, new: &LoadBalancer) {
    let balancer = out.resource(Kind::LoadBalancer, id);
    let port_of = |spec: &LoadBalancer| match spec.front {
        Front::Tcp(port) => port,
        Front::Http(_) | Front::Private(_) | Front::Closed => spec.private_port(),
    };

    if let Some(port) = port_of(old).filter(|port| port_of(new) != Some(*port)) {
        out.add(Effect::Interrupts, &balancer, texts::would_stop_listening(&balancer, &port));
    }
    access::report_sources(out, &balancer, old.sources.as_ref(), new.sources.as_ref());
}

/// Reports the members that the load balancers of these projects lose. A changed label or a stop is enough for that.
fn report_balancers(out: &mut Report<'_>, projects: &BTreeSet<ProjectId>) {
    let before = out.before;
    let after = out.after;
    let serving = |state: &State, key: ResourceKey| -> Option<BTreeSet<VmId>> {
        let resource = state.resources.get(&key)?;
        let members = state.balanced_vms(resource, LoadBalancer::of(&resource.spec)?);
        Some(members.into_iter().filter(|vm| vm.spec.power == Power::Running).map(|vm| vm.id).collect())
    };

    let balancers = before.resources_of(Kind::LoadBalancer);
    for resource in
        balancers.filter(|resource| resource.project.is_some_and(|project| projects.contains(&project)))
    {
        let Some((old, new)) = serving(before, resource.key()).zip(serving(after, resource.key())) else {
            continue;
        };
        let balancer = out.resource(Kind::LoadBalancer, resource.id);
        for id in old.difference(&new) {
            out.add(
                Effect::Interrupts,
                &balancer,
                texts::would_lose_member(&balancer, &out.object(Subject::Vm(*id))),
            );
        }
        if new.is_empty() && !old.is_empty() {
            out.add(Effect::Interrupts, &balancer, texts::would_lose_all_members(&balancer));
        }
    }
}
