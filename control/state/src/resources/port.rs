//! Ports and security groups.

use std::net::IpAddr;

use scp_model::{
    Rejection, ResourceId, Subject,
    network::{
        node::Mac,
        spec::{Port, SecurityGroup, Subnet},
    },
};
use sha2::{Digest as _, Sha256};

use super::{Draft, invalid, network::subnets};
use crate::State;

/// Rules of one group.
const RULES_MAX: usize = 200;
/// Groups of one port.
const GROUPS_MAX: usize = 16;
/// Ports of one VM: as many network cards as guests are tested with.
pub(crate) const PORTS_OF_VM_MAX: usize = 8;

pub(super) fn security_group(asked: SecurityGroup) -> Result<SecurityGroup, Rejection> {
    if asked.rules.len() > RULES_MAX {
        return Err(Rejection::LimitReached {
            what: "rules of one security group".into(),
            limit: RULES_MAX as u64,
        });
    }
    Ok(asked)
}

pub(super) fn port(state: &State, draft: &Draft<'_>, asked: Port) -> Result<Port, Rejection> {
    let before = draft.own::<Port>();
    if state.derived.instance_ports.contains_key(&draft.id) {
        return Err(invalid(
            "port",
            "belongs to an instance of an application: change the application instead",
        ));
    }
    if before.is_some_and(|before| before.network != asked.network) {
        return Err(invalid("network", "stays: delete the port and make another"));
    }
    if asked.groups.len() > GROUPS_MAX {
        return Err(Rejection::LimitReached {
            what: "security groups of one port".into(),
            limit: GROUPS_MAX as u64,
        });
    }
    if let Some(id) = asked.vm {
        let vm = state
            .compute
            .vms
            .get(&id)
            .filter(|vm| Some(vm.spec.project) == draft.project && !vm.is_deleting());
        vm.ok_or(Rejection::NotFound { subject: Subject::Vm(id) })?;
        let others = state.ports_of(id).filter(|(port, _)| port.id != draft.id).count();
        if others >= PORTS_OF_VM_MAX {
            return Err(Rejection::LimitReached {
                what: "ports of one VM".into(),
                limit: PORTS_OF_VM_MAX as u64,
            });
        }
    }
    let own = before.map(|before| &before.addresses).cloned().unwrap_or_default();
    let stray =
        asked.addresses.iter().find(|at| !subnets(state, asked.network).any(|it| it.range.contains(**at)));
    if let Some(stray) = stray {
        return Err(invalid("addresses", format!("{stray} is in no subnet of the network")));
    }
    let addresses = subnets(state, asked.network).map(|subnet| {
        let mut wanted = asked.addresses.iter().filter(|at| subnet.range.contains(**at));
        match (wanted.next(), wanted.next(), own.iter().find(|at| subnet.range.contains(**at))) {
            (Some(_), Some(second), _) => {
                Err(invalid("addresses", format!("{second} is the second one of {}", subnet.range)))
            }
            (Some(wanted), None, _) if own.contains(wanted) => Ok(*wanted),
            (Some(wanted), None, _) => is_free(state, subnet, *wanted).map(|()| *wanted),
            (None, _, Some(own)) => Ok(*own),
            (None, _, None) => next_address(state, subnet),
        }
    });
    let addresses = addresses.collect::<Result<_, _>>()?;
    let mac = match (before.and_then(|before| before.mac), asked.mac) {
        (Some(own), _) => own,
        (None, asked_mac) => mac(state, asked.network, draft.id, asked_mac)?,
    };
    Ok(Port { addresses, mac: Some(mac), ..asked })
}

fn is_free(state: &State, subnet: &Subnet, wanted: IpAddr) -> Result<(), Rejection> {
    let is_edge = subnet.range.is_ipv4() && (wanted == subnet.range.first() || wanted == subnet.range.last());
    if is_edge {
        return Err(invalid("addresses", format!("{wanted} means all of {}", subnet.range)));
    }
    match state.derived.resources.addresses.get(&(subnet.network, wanted)) {
        None => Ok(()),
        Some(key) => {
            let by = state.resources.get(key).map_or_else(|| key.to_string(), |it| it.name.to_string());
            Err(invalid("addresses", format!("{wanted} is given to {by}")))
        }
    }
}

/// The first address that nobody has.
pub(super) fn next_address(state: &State, subnet: &Subnet) -> Result<IpAddr, Rejection> {
    let (range, network) = (subnet.range, subnet.network);
    let mut given =
        state.derived.resources.addresses.range((network, range.first())..=(network, range.last()));
    let mut next = given.next().map(|((_, at), _)| *at);
    let last = range.size() - u128::from(range.is_ipv4());
    for place in 1..last {
        let at = range.nth(place).expect("the place is within the range");
        if next != Some(at) {
            return Ok(at);
        }
        next = given.next().map(|((_, at), _)| *at);
    }
    Err(Rejection::LimitReached {
        what: format!("addresses of {range}"),
        limit: u64::try_from(last).unwrap_or(u64::MAX),
    })
}

/// The hardware address that is asked for; else one that follows from the port's id.
fn mac(state: &State, network: ResourceId, port: ResourceId, asked: Option<Mac>) -> Result<Mac, Rejection> {
    let is_free = |mac: &Mac| !state.derived.resources.macs.contains_key(&(network, *mac));
    if let Some(asked) = asked {
        // Bit 0 of the first byte: a group, not one card.
        if asked[0] & 1 == 1 {
            return Err(invalid("mac", "is the address of a group, not of one card"));
        }
        return if is_free(&asked) {
            Ok(asked)
        } else {
            Err(invalid("mac", "another port of the network has it"))
        };
    }
    let made = (0u32..).map(|attempt| {
        let hash = Sha256::new().chain_update(b"port").chain_update(port.0.as_bytes());
        let hash: [u8; 32] = hash.chain_update(attempt.to_be_bytes()).finalize().into();
        let mut mac: Mac = *hash.first_chunk().expect("SHA-256 has 32 bytes");
        // Locally administered, unicast.
        mac[0] = (mac[0] & 0xfc) | 0x02;
        mac
    });
    Ok(made.into_iter().find(is_free).expect("there are more hardware addresses than ports"))
}
