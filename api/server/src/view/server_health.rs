//! Warnings about the servers themselves: disks, hardware, elections, uplinks and firewalls.

use std::net::IpAddr;

use scp_backend::{LiveNode, server_health::ServerProblem};
use scp_model::{
    DiskId, Text,
    network::{
        egress::TUNNEL_PORT,
        spec::ExternalNetwork,
        tunnel::{TunnelEncryption, WIREGUARD_PORT},
        uplink::UplinkState,
    },
    node::Node,
    texts as terms,
};
use scp_state::State;

use super::{
    backup_targets::TAKE_OVER,
    status::Seen,
    warnings::{WARNINGS_EACH, Warnings, named},
};
use crate::texts;

pub(super) fn warn(state: &State, seen: &Seen, out: &mut Warnings) {
    let mut problems = Vec::new();
    for node in state.nodes_up().filter(|node| seen.answers(node.id)) {
        let Some(live) = seen.live.get(&node.id) else { continue };
        for problem in &live.problems {
            problems.push((problem, node));
        }
    }

    problems.sort_by_key(|(problem, node)| (*problem, &node.profile.name));
    warn_of_uplinks(state, out);

    for (problem, node) in problems.iter().take(WARNINGS_EACH) {
        warn_of_server(state, node, problem, out);
    }
    warn_city_wide(&problems, out);
}

/// What `storage list` shows for a disk that hangs or is slow.
pub(super) fn disk_warning(live: Option<&LiveNode>, id: Option<DiskId>) -> Option<Text> {
    let wanted = id.map(LiveNode::short);
    live?.problems.iter().find_map(|problem| match problem {
        ServerProblem::HungDisk { disk } if *disk == wanted => Some(texts::does_not_respond()),
        ServerProblem::SlowDisk { disk, sync_ms } if *disk == wanted => Some(texts::sync_takes_ms(&sync_ms)),
        _ => None,
    })
}

/// Returns a disk's name for messages, and its key for warning ids. Returns `None` for a faulty disk, which
/// already has a warning.
fn disk_names(state: &State, node: &Node, disk: Option<u32>) -> Option<(Text, String)> {
    let name = &node.profile.name;
    let Some(short) = disk else { return Some((texts::system_disk(&name), name.to_string())) };
    let (id, disk) = state.disks_on(node.id).find(|(id, _)| LiveNode::short(*id) == short)?;
    if disk.faulty_since.is_none() {
        Some((texts::disk(&disk.seen.name, &name), id.to_string()))
    } else {
        None
    }
}

/// Adds the warning about a problem of one server.
fn warn_of_server(state: &State, node: &Node, problem: &ServerProblem, out: &mut Warnings) {
    let name = &node.profile.name;
    let peer = |address: &IpAddr| {
        state
            .nodes_up()
            .map(|node| &node.profile)
            .find(|profile| profile.mesh_address.ip() == *address)
            .map(|profile| &profile.name)
    };

    let inspect = |chain: &str| match chain.strip_prefix("iptables-legacy ") {
        Some(chain) => texts::to_see_rules_on(&name).colon(&format!("iptables-legacy -S {chain}")),
        None => texts::to_see_rules_on(&name).colon(&format!("nft list chain {chain}")),
    };

    match problem {
        ServerProblem::HungDisk { disk } => {
            let Some((disk, id)) = disk_names(state, node, *disk) else { return };
            let message = terms::does_not_respond_disk(&disk);
            let remedy =
                texts::check_disk_cable_controller().then(&texts::on(&name)).colon(&"dmesg --level err,warn");
            out.add("disk_hung", message.clone(), remedy).about(id).failure(message);
        }
        ServerProblem::SlowDisk { disk, sync_ms } => {
            let Some((disk, id)) = disk_names(state, node, *disk) else { return };
            let message = texts::slow_sync_takes_ms_every(&disk, &sync_ms);
            let remedy = texts::reduce_load_or_use_ssd(&name).colon(&"dmesg --level err,warn");
            out.add("slow_disk", message, remedy).about(id);
        }
        ServerProblem::SmartFailing { device, device_type } => {
            let message = texts::disk_reports_through_smart_failing(&device, &name);
            let remedy = texts::check_your_backups_then_replace(&name)
                .colon(&format!("smartctl -a -d {device_type} {device}"));
            out.add("smart_failing", message, remedy).about(format!("{name}:{device}:{device_type}"));
        }
        ServerProblem::RaidDegraded { array } => {
            let message = texts::raid_array_degraded(&array, &name);
            let remedy = texts::see_which_disk_missing_or()
                .then(&texts::on(&name))
                .colon(&format!("mdadm --detail /dev/{array}"));
            out.add("raid_degraded", message, remedy).about(format!("{name}:{array}"));
        }
        ServerProblem::BondDegraded { bond, member } => {
            let message = texts::bond_degraded_has_no_link(&bond, &name, &member);
            let remedy = texts::check_cable_switch_port()
                .then(&texts::on(&name).colon(&format!("cat /proc/net/bonding/{bond}")));
            out.add("bond_degraded", message, remedy).about(format!("{name}:{member}"));
        }
        ServerProblem::ForwardingBlocked { chain } => {
            let message = texts::firewall_on_chain_does_not(&name, &chain);
            let remedy = texts::allow_forwarding_from_to_interfaces(&inspect(chain));
            out.add("firewall_blocks", message, remedy).about(format!("{name}:forwarding")).critical();
        }
        ServerProblem::ResolverBlocked { chain } => {
            let message = texts::firewall_on_chain_blocks_dns(&name, &chain);
            let remedy = texts::allow_input_from_interfaces_scpr(&inspect(chain));
            out.add("firewall_blocks", message, remedy).about(format!("{name}:resolver")).critical();
        }
        ServerProblem::TunnelBlocked { from, chain } => {
            let Some(peer) = peer(from) else { return };
            let mut message = texts::traffic_tenant_networks_from_does(&peer, &name);
            if let Some(chain) = chain {
                message = message.semicolon(&texts::chain_may_drop(chain));
            }

            let between =
                if state.tunnel_encryption() == TunnelEncryption::On { WIREGUARD_PORT } else { TUNNEL_PORT };
            let inspect =
                chain.as_deref().map_or_else(|| texts::on(&peer).colon(&"nft list ruleset"), inspect);
            let remedy = texts::allow_udp_ports_on_both(&TUNNEL_PORT, &WIREGUARD_PORT, &between, &inspect);
            out.add("tunnel_blocked", message, remedy).about(name).critical();
        }
        ServerProblem::TunnelMtu { from } => {
            let Some(peer) = peer(from) else { return };
            let message = texts::full_size_packets_tenant_networks(&peer, &name);
            let remedy = texts::set_mtu_at_least_1500().colon(&"ip link");
            out.add("tunnel_blocked", message, remedy).about(name).critical();
        }
        ServerProblem::AddressesDeferred { first, count } => {
            let message = texts::public_addresses_left_to_other(&name, &first, &count);
            let remedy = if state.backups.lineage.is_rehearsal {
                texts::rehearsal_needs_own_network()
            } else {
                texts::if_original_is_lost().colon(&TAKE_OVER)
            };
            out.add("address_in_use", message, remedy).about(name);
        }
        // `warn_city_wide` warns of these once for all servers.
        ServerProblem::FrequentElections { .. } | ServerProblem::Emulation => {}
    }
}

/// Adds a single warning for each problem that usually affects all servers.
fn warn_city_wide(problems: &[(&ServerProblem, &Node)], out: &mut Warnings) {
    let mut elections = 0;
    let mut emulating = Vec::new();
    let mut first_emulating = None;
    for (problem, node) in problems {
        match problem {
            ServerProblem::FrequentElections { count } => elections = elections.max(*count),
            ServerProblem::Emulation => {
                emulating.push(node.profile.name.to_string());
                first_emulating.get_or_insert(&node.profile.name);
            }
            _ => {}
        }
    }

    if elections > 0 {
        let message = texts::leader_changed_times_in_ten(&elections);
        let remedy = texts::look_for_overloaded_servers_slow().colon(&"scpctl node list");
        out.add("frequent_elections", message, remedy);
    }

    if let Some(name) = first_emulating {
        let message = texts::kvm_does_not_work_on(&named(&emulating));
        let remedy = texts::enable_virtualisation_in_firmware_or(&name).colon(&"systemctl restart scpd");
        out.add("emulation", message, remedy);
    }
}

fn warn_of_uplinks(state: &State, out: &mut Warnings) {
    for (resource, external) in state.each::<ExternalNetwork>() {
        let dead =
            state.nodes_up().filter_map(|node| Some((node, state.uplink_fault(node.id, resource.id)?)));
        for (node, fault) in dead.take(WARNINGS_EACH) {
            let name = &node.profile.name;
            let network = &resource.name;
            let silent_gateway = if fault == UplinkState::GatewaySilent { external.gateway } else { None };
            let cause = match silent_gateway {
                Some(gateway) => texts::gateway_answers_only_other_servers(&gateway),
                None => {
                    let interface = external.interface.as_deref().map_or_else(texts::interface, Text::from);
                    texts::missing_or_has_no_carrier(&interface)
                }
            };

            let message = texts::cut_off_from_external_network(&name, &network, &cause);
            let next = if state.must_avoid_uplink(node.id, resource.id) {
                texts::vm_own_floating_ip_moves().colon(&format!("scpctl node drain {name}"))
            } else {
                texts::on(&name).colon(&"ip link")
            };
            let remedy = texts::check_cable_switch_port_vlans(&next);
            out.add("uplink_down", message, remedy).about(format!("{name}:{network}")).critical();
        }
    }
}
