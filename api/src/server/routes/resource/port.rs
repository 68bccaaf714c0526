//! Routes for security groups and ports, and the network setup of a new VM.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use scp_model::{
    Kind, ResourceId, ResourceKey,
    network::{
        IpRange,
        node::{Mac, Protocol, Rule, Source},
        spec::{self, FloatingIp, NewPort, Port, Public, SecurityGroup, VmNetwork},
    },
    resource::{Resource, Spec},
};
use scp_state::State;

use super::{Look, Made, Served, reference, vm_reference};
use crate::{
    server::invalid::Invalid,
    v1::{self, NewResource},
};

fn everybody() -> [IpRange; 2] {
    let all = |first: IpAddr| IpRange::new(first, 0).expect("no bits are behind no prefix");
    [all(Ipv4Addr::UNSPECIFIED.into()), all(Ipv6Addr::UNSPECIFIED.into())]
}

/// One rule as people write it is two where it speaks of everybody: one of each family.
pub(crate) fn rules(
    look: &Look<'_>,
    field: &str,
    asked: &[v1::SecurityRule],
    invalid: &mut Invalid,
) -> Option<BTreeSet<Rule>> {
    let mut rules = BTreeSet::new();
    for rule in asked {
        let protocol = invalid.take(field, spec::protocol(&rule.allow));
        let sources = match rule.from.as_deref().map(str::trim) {
            None | Some("" | "any" | "anywhere") => everybody().map(Source::Range).to_vec(),
            // What has a colon, a point or a slash and no letters beyond f is meant as addresses.
            Some(text) if text.contains(['/', ':']) || text.parse::<IpAddr>().is_ok() => {
                vec![Source::Range(invalid.take(field, text.parse::<IpRange>())?)]
            }
            Some(text) => vec![Source::Group(invalid.take(field, look.find(Kind::SecurityGroup, text))?)],
        };
        rules.extend(sources.into_iter().filter_map(|from| Some(Rule { protocol: protocol?, from })));
    }
    Some(rules)
}

pub(super) fn protocol_text(protocol: Protocol) -> String {
    let ports = |word: &str, first: u16, last: u16| match (first, last) {
        (1, u16::MAX) => word.to_owned(),
        (first, last) if first == last => format!("{word}:{first}"),
        (first, last) => format!("{word}:{first}-{last}"),
    };
    match protocol {
        Protocol::Any => "any".into(),
        Protocol::Icmp => "icmp".into(),
        Protocol::Tcp { first, last } => ports("tcp", first, last),
        Protocol::Udp { first, last } => ports("udp", first, last),
    }
}

/// A rule as people write it.
pub(super) fn rule_shown(state: &State, rule: &Rule) -> v1::SecurityRule {
    let from = match rule.from {
        Source::Range(range) => range.to_string(),
        Source::Group(group) => reference(state, Kind::SecurityGroup, group).name,
    };
    v1::SecurityRule { allow: protocol_text(rule.protocol), from: Some(from) }
}

fn rules_shown(state: &State, rules: &BTreeSet<Rule>) -> Vec<v1::SecurityRule> {
    let [v4, v6] = everybody();
    let is_twin = |rule: &Rule| {
        let of = |range| rules.contains(&Rule { from: Source::Range(range), ..*rule });
        rule.from == Source::Range(v6) && of(v4)
    };
    let shown = rules.iter().filter(|rule| !is_twin(rule)).map(|rule| {
        let is_pair = rules.contains(&Rule { from: Source::Range(v6), ..*rule });
        let shown = rule_shown(state, rule);
        if rule.from == Source::Range(v4) && is_pair {
            v1::SecurityRule { from: None, ..shown }
        } else {
            shown
        }
    });
    shown.collect()
}

impl Served for SecurityGroup {
    type View = v1::SecurityGroup;
    type Create = v1::SecurityGroupCreate;
    type Change = v1::SecurityGroupChange;

    fn view(&self, state: &State, resource: &Resource) -> Self::View {
        let users = state.users_of(ResourceKey { kind: Kind::SecurityGroup, id: resource.id });
        v1::SecurityGroup {
            rules: rules_shown(state, &self.rules),
            admits_members: self.admits_members,
            ports: users.filter(|user| user.spec.kind() == Kind::Port).count() as u64,
        }
    }

    fn changed(&self, look: &Look<'_>, body: &Self::Change, invalid: &mut Invalid) -> Option<Spec> {
        let (added, removed) =
            (rules(look, "add", &body.add, invalid)?, rules(look, "remove", &body.remove, invalid)?);
        if let Some(missing) = removed.difference(&self.rules).next() {
            let has_other = self.rules.iter().any(|rule| rule.protocol == missing.protocol);
            let but = if has_other { " from there, but one from elsewhere: say from where" } else { "" };
            invalid.add("remove", format!("it has no rule {}{but}", protocol_text(missing.protocol)));
        }
        let rules = self.rules.difference(&removed).copied().chain(added).collect();
        let admits_members = body.admits_members.unwrap_or(self.admits_members);
        Some(Spec::SecurityGroup(Self { rules, admits_members }))
    }
}

impl Made for SecurityGroup {
    fn head(body: &Self::Create) -> NewResource<'_> {
        body.head()
    }

    fn asked(look: &Look<'_>, body: &Self::Create, invalid: &mut Invalid) -> Option<Spec> {
        let rules = rules(look, "rules", &body.rules, invalid)?;
        Some(Spec::SecurityGroup(Self { rules, admits_members: body.admits_members }))
    }
}

fn groups(
    look: &Look<'_>,
    field: &str,
    names: &[String],
    invalid: &mut Invalid,
) -> Option<BTreeSet<ResourceId>> {
    names.iter().map(|text| invalid.take(field, look.find(Kind::SecurityGroup, text))).collect()
}

fn addresses(field: &str, texts: &[String], invalid: &mut Invalid) -> Option<BTreeSet<IpAddr>> {
    let why = |text: &String| format!("{text:?} is not an address");
    texts.iter().map(|text| invalid.take(field, text.trim().parse().map_err(|_| why(text)))).collect()
}

/// `02:00:00:00:00:01`, also with dashes.
fn mac(text: &str) -> Result<Mac, String> {
    let bytes = text
        .trim()
        .split([':', '-'])
        .map(|byte| u8::from_str_radix(byte, 16).ok().filter(|_| byte.len() == 2));
    let bytes = bytes.collect::<Option<Vec<u8>>>().and_then(|bytes| Mac::try_from(bytes).ok());
    bytes.ok_or_else(|| format!("{text:?} is not a hardware address, as 02:00:00:00:00:01 is"))
}

impl Served for Port {
    type View = v1::Port;
    type Create = v1::PortCreate;
    type Change = v1::PortChange;

    fn view(&self, state: &State, resource: &Resource) -> Self::View {
        let floating = state.derived.resources.floating_of.get(&resource.id);
        let floating = floating.and_then(|id| state.spec_of::<FloatingIp>(*id)?.address);
        let groups = self.groups.iter().map(|group| reference(state, Kind::SecurityGroup, *group));
        v1::Port {
            network: reference(state, Kind::Network, self.network),
            vm: self.vm.map(|vm| vm_reference(state, vm)),
            mac: self.mac.unwrap_or_default().map(|byte| format!("{byte:02x}")).join(":"),
            addresses: self.addresses.iter().map(ToString::to_string).collect(),
            security_groups: groups.collect(),
            floating_ip: floating.map(|address| address.to_string()),
        }
    }

    fn changed(&self, look: &Look<'_>, body: &Self::Change, invalid: &mut Invalid) -> Option<Spec> {
        let vm = match body.vm.as_deref() {
            None => self.vm,
            Some("") => None,
            Some(text) => Some(invalid.take("vm", look.find_vm(text))?),
        };
        let groups = match &body.security_groups {
            None => self.groups.clone(),
            Some(names) => groups(look, "security_groups", names, invalid)?,
        };
        Some(Spec::Port(Self { vm, groups, ..self.clone() }))
    }
}

impl Made for Port {
    fn head(body: &Self::Create) -> NewResource<'_> {
        body.head()
    }

    fn asked(look: &Look<'_>, body: &Self::Create, invalid: &mut Invalid) -> Option<Spec> {
        let network = invalid.take("network", look.find(Kind::Network, &body.network));
        let vm = body.vm.as_deref().map(|text| invalid.take("vm", look.find_vm(text)));
        let addresses = addresses("addresses", &body.addresses, invalid);
        let groups = groups(look, "security_groups", &body.security_groups, invalid);
        let mac = body.mac.as_deref().map(|text| invalid.take("mac", mac(text)));
        let (vm, mac) = (vm.flatten(), mac.flatten());
        Some(Spec::Port(Self { network: network?, vm, mac, addresses: addresses?, groups: groups? }))
    }
}

/// How a new VM is connected.
pub(crate) fn vm_network(look: &Look<'_>, body: &v1::VmCreate, invalid: &mut Invalid) -> Option<VmNetwork> {
    let ports = body.ports.iter().map(|port| {
        let network =
            port.network.as_deref().map(|text| invalid.take("ports", look.find(Kind::Network, text)));
        let addresses = addresses("ports", &port.addresses, invalid)?;
        let groups = match &port.security_groups {
            None => None,
            Some(names) => Some(groups(look, "ports", names, invalid)?),
        };
        Some(NewPort { network: network.flatten(), addresses, groups })
    });
    let ports = ports.collect::<Option<Vec<_>>>()?;
    let allow = rules(look, "allow", &body.allow, invalid)?;
    let public = match (body.public, body.external_network.as_deref()) {
        (false, None) => None,
        (true, None) => Some(Public::Any),
        (_, Some(text)) => {
            Some(Public::Of(invalid.take("external_network", look.find(Kind::ExternalNetwork, text))?))
        }
    };
    Some(VmNetwork { ports, allow, public })
}
