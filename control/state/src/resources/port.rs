//! Validates ports.

use std::net::IpAddr;

use scp_model::{
    Level, Rejection, ResourceId, Subject,
    network::{
        node::{GATEWAY_MAC, Mac},
        spec::Port,
    },
};
use sha2::{Digest as _, Sha256};

use super::{Draft, addresses, bridged, inside, invalid, vip};
use crate::State;

/// Maximum number of security groups of one port.
const GROUPS_MAX: usize = 16;
/// Maximum ports of one VM: as many NICs as guests are tested with.
pub(crate) const PORTS_OF_VM_MAX: usize = 8;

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
        let vm = state.compute.vms.get(&id);
        let is_usable = vm.is_some_and(|vm| Some(vm.spec.project) == draft.project && !vm.is_deleting());
        if !is_usable {
            return Err(Rejection::NotFound { subject: Subject::Vm(id) });
        }

        let others = state.ports_of(id).filter(|(port, _)| port.id != draft.id).count();
        if others >= PORTS_OF_VM_MAX {
            return Err(Rejection::LimitReached {
                what: "ports of one VM".into(),
                limit: PORTS_OF_VM_MAX as u64,
            });
        }
    }

    let former_addresses = before.map(|before| &before.addresses).cloned().unwrap_or_default();
    let addresses = addresses::of_port(state, &asked, &former_addresses)?;

    let mac = match before.and_then(|before| before.mac) {
        Some(former) => former,
        None => choose_mac(state, asked.network, draft.id, asked.mac)?,
    };
    let mut port = Port { addresses, mac: Some(mac), ..asked };
    port.options.allocate_from.clear();
    check_options(state, draft, &port)?;
    Ok(port)
}

fn check_options(state: &State, draft: &Draft<'_>, port: &Port) -> Result<(), Rejection> {
    let options = &port.options;
    if options.has_no_port_security && !(port.groups.is_empty() && options.address_pairs.is_empty()) {
        let why = "a port without port security has neither security groups nor address pairs";
        return Err(invalid("port_security", why));
    }

    let is_public = state.derived.resources.floating_of.contains_key(&draft.id)
        || state.forwarded_by(draft.id).next().is_some();
    if options.has_exact_addresses && is_public && !port.addresses.iter().any(IpAddr::is_ipv4) {
        return Err(invalid("addresses", "a floating IP leads to the port, so it needs an IPv4 address"));
    }

    if let Some(router) = state.router_at(draft.id) {
        let is_moved = draft.own::<Port>().is_some_and(|before| before.addresses != port.addresses);
        if is_moved || port.vm.is_some() || options.is_disabled {
            return Err(invalid("port", format!("is an interface of router {}", router.name)));
        }
    }

    vip::check_port(state, draft, port)?;
    bridged::check_port(state, port)?;
    inside::check_pairs(state, draft, port)
}

/// The requested MAC address, or else one derived from the port's id.
fn choose_mac(
    state: &State,
    network: ResourceId,
    port: ResourceId,
    asked: Option<Mac>,
) -> Result<Mac, Rejection> {
    let is_free = |mac: &Mac| {
        !state.derived.resources.macs.contains_key(&(network, *mac))
            && !bridged::has_mac(state, network, *mac)
    };

    if let Some(asked) = asked {
        // Bit 0 of the first byte marks a multicast address.
        if asked[0] & 1 == 1 {
            return Err(invalid("mac", "is the address of a group, not of one card"));
        }
        if asked == GATEWAY_MAC && state.level >= Level::THIRD {
            return Err(invalid("mac", "is the router's"));
        }
        if !is_free(&asked) {
            return Err(invalid("mac", "another port of the network has it"));
        }
        return Ok(asked);
    }

    let mut candidates = (0u32..).map(|attempt| derive_mac(port, attempt));
    Ok(candidates.find(is_free).expect("there are more hardware addresses than ports"))
}

fn derive_mac(port: ResourceId, attempt: u32) -> Mac {
    let hash = Sha256::new().chain_update(b"port").chain_update(port.0.as_bytes());
    let hash: [u8; 32] = hash.chain_update(attempt.to_be_bytes()).finalize().into();
    let mut mac: Mac = *hash.first_chunk().expect("SHA-256 has 32 bytes");
    // Make the address locally administered and unicast.
    mac[0] = (mac[0] & 0xfc) | 0x02;
    mac
}
