//! Warnings about the servers themselves: disks, hardware, elections, uplinks and firewalls.

use std::net::IpAddr;

use scp_backend::{LiveNode, server_health::ServerProblem};
use scp_model::{
    DiskId,
    network::{
        egress::TUNNEL_PORT,
        spec::ExternalNetwork,
        tunnel::{TunnelEncryption, WIREGUARD_PORT},
        uplink::UplinkState,
    },
    node::Node,
};
use scp_state::State;

use super::{
    status::Seen,
    warnings::{WARNINGS_EACH, Warnings, named},
};

pub(super) fn warn(state: &State, seen: &Seen, out: &mut Warnings) {
    let mut problems = Vec::new();
    for node in state.nodes_up().filter(|node| seen.answers(node.id)) {
        problems.extend(
            seen.live
                .get(&node.id)
                .into_iter()
                .flat_map(|live| &live.problems)
                .map(|problem| (problem, node)),
        );
    }

    problems.sort_by_key(|(problem, node)| (*problem, &node.profile.name));
    uplinks(state, out);

    for (problem, node) in problems.iter().take(WARNINGS_EACH) {
        of_server(state, node, problem, out);
    }
    city_wide(&problems, out);
}

/// What `storage list` shows for a disk that hangs or is slow.
pub(super) fn disk_warning(live: Option<&LiveNode>, id: Option<DiskId>) -> Option<String> {
    let wanted = id.map(LiveNode::short);
    live?.problems.iter().find_map(|problem| match problem {
        ServerProblem::HungDisk { disk } if *disk == wanted => Some("does not respond".to_owned()),
        ServerProblem::SlowDisk { disk, sync_ms } if *disk == wanted => {
            Some(format!("a sync takes {sync_ms} ms"))
        }
        _ => None,
    })
}

/// Returns a disk's name for messages, and its key for warning ids. Returns `None` for a faulty disk, which
/// already has a warning.
fn disk_names(state: &State, node: &Node, disk: Option<u32>) -> Option<(String, String)> {
    let name = &node.profile.name;
    let Some(short) = disk else { return Some((format!("the system disk of {name}"), name.to_string())) };
    let (id, disk) = state.disks_on(node.id).find(|(id, _)| LiveNode::short(*id) == short)?;
    disk.faulty_since.is_none().then(|| (format!("disk {} of {name}", disk.seen.name), id.to_string()))
}

/// Adds the warning about a problem of one server.
fn of_server(state: &State, node: &Node, problem: &ServerProblem, out: &mut Warnings) {
    let name = &node.profile.name;
    let peer = |address: &IpAddr| {
        state
            .nodes_up()
            .map(|node| &node.profile)
            .find(|profile| profile.mesh_address.ip() == *address)
            .map(|profile| &profile.name)
    };

    let inspect = |chain: &str| match chain.strip_prefix("iptables-legacy ") {
        Some(chain) => format!("To see the rules, on {name}: iptables-legacy -S {chain}"),
        None => format!("To see the rules, on {name}: nft list chain {chain}"),
    };

    match problem {
        ServerProblem::HungDisk { disk } => {
            let Some((disk, id)) = disk_names(state, node, *disk) else { return };
            let message = format!("{disk} does not respond");
            let remedy =
                format!("Check the disk, its cable and its controller. On {name}: dmesg --level err,warn");
            out.add("disk_hung", message.clone(), remedy).about(id).failure(message);
        }
        ServerProblem::SlowDisk { disk, sync_ms } => {
            let Some((disk, id)) = disk_names(state, node, *disk) else { return };
            let message =
                format!("{disk} is slow: a sync takes {sync_ms} ms, and every commit on it waits for one");
            let remedy = format!(
                "Reduce its load, or use an SSD. To look for disk errors, on {name}: dmesg --level err,warn"
            );
            out.add("slow_disk", message, remedy).about(id);
        }
        ServerProblem::SmartFailing { device, device_type } => {
            let message = format!("disk {device} of {name} reports through SMART that it is failing");
            let remedy = format!(
                "Check your backups, then replace the disk. For its serial number, on {name}: smartctl -a -d {device_type} {device}"
            );
            out.add("smart_failing", message, remedy).about(format!("{name}:{device}:{device_type}"));
        }
        ServerProblem::RaidDegraded { array } => {
            let message = format!("RAID array {array} of {name} is degraded");
            let remedy = format!(
                "See which disk is missing, or how far the rebuild is. On {name}: mdadm --detail /dev/{array}"
            );
            out.add("raid_degraded", message, remedy).about(format!("{name}:{array}"));
        }
        ServerProblem::BondDegraded { bond, member } => {
            let message = format!("bond {bond} of {name} is degraded: {member} has no link");
            let remedy =
                format!("Check the cable and the switch port. On {name}: cat /proc/net/bonding/{bond}");
            out.add("bond_degraded", message, remedy).about(format!("{name}:{member}"));
        }
        ServerProblem::ForwardingBlocked { chain } => {
            let message = format!(
                "a firewall on {name} (chain {chain}) does not forward the traffic of VMs and applications"
            );
            let remedy = format!("Allow forwarding from and to the interfaces scpr*. {}", inspect(chain));
            out.add("firewall_blocks", message, remedy).about(format!("{name}:forwarding")).critical();
        }
        ServerProblem::ResolverBlocked { chain } => {
            let message = format!(
                "a firewall on {name} (chain {chain}) blocks the DNS queries of VMs and applications"
            );
            let remedy = format!(
                "Allow input from the interfaces scpr*, which scpd filters itself. {}",
                inspect(chain)
            );
            out.add("firewall_blocks", message, remedy).about(format!("{name}:resolver")).critical();
        }
        ServerProblem::TunnelBlocked { from, chain } => {
            let Some(peer) = peer(from) else { return };
            let suspect =
                chain.as_ref().map(|chain| format!("; chain {chain} may drop it")).unwrap_or_default();
            let message =
                format!("the traffic of tenant networks from {peer} does not arrive at {name}{suspect}");

            let between =
                if state.tunnel_encryption() == TunnelEncryption::On { WIREGUARD_PORT } else { TUNNEL_PORT };
            let inspect = chain.as_deref().map_or_else(|| format!("On {peer}: nft list ruleset"), inspect);
            let remedy = format!(
                "Allow UDP ports {TUNNEL_PORT} and {WIREGUARD_PORT} on both servers, and {between} in the network between them. {inspect}"
            );
            out.add("tunnel_blocked", message, remedy).about(name).critical();
        }
        ServerProblem::TunnelMtu { from } => {
            let Some(peer) = peer(from) else { return };
            let message = format!("full-size packets of tenant networks from {peer} do not arrive at {name}");
            let remedy = "Set an MTU of at least 1500 on both servers and the switches between them. On each server: ip link";
            out.add("tunnel_blocked", message, remedy).about(name).critical();
        }
        // `city_wide` warns of these once for all servers.
        ServerProblem::FrequentElections { .. } | ServerProblem::Emulation => {}
    }
}

/// Adds a single warning for each problem that usually affects all servers.
fn city_wide(problems: &[(&ServerProblem, &Node)], out: &mut Warnings) {
    let mut elections = 0;
    let mut emulating = Vec::new();
    let mut first = None;
    for (problem, node) in problems {
        match problem {
            ServerProblem::FrequentElections { count } => elections = elections.max(*count),
            ServerProblem::Emulation => {
                emulating.push(node.profile.name.to_string());
                first.get_or_insert(&node.profile.name);
            }
            _ => {}
        }
    }

    if elections > 0 {
        let message = format!(
            "the leader changed {elections} times in ten minutes; changes and failovers wait for each election"
        );
        let remedy =
            "Look for overloaded servers, slow disks and packet loss between the voters: scpctl node list";
        out.add("frequent_elections", message, remedy);
    }

    if let Some(name) = first {
        let message =
            format!("KVM does not work on {}: VMs there are emulated, which is slow", named(&emulating));
        let remedy = format!(
            "Enable virtualisation in the firmware, or accept emulation with scpd's --accelerator tcg. To test KVM again, on \
             {name}: systemctl restart scpd"
        );
        out.add("emulation", message, remedy);
    }
}

fn uplinks(state: &State, out: &mut Warnings) {
    for (resource, external) in state.each::<ExternalNetwork>() {
        let dead =
            state.nodes_up().filter_map(|node| Some((node, state.uplink_fault(node.id, resource.id)?)));
        for (node, fault) in dead.take(WARNINGS_EACH) {
            let name = &node.profile.name;
            let network = &resource.name;
            let cause = match external.gateway.filter(|_| fault == UplinkState::GatewaySilent) {
                Some(gateway) => format!("gateway {gateway} answers only other servers"),
                None => format!(
                    "{} is missing or has no carrier",
                    external.interface.as_deref().unwrap_or("its interface")
                ),
            };

            let message = format!("{name} is cut off from external network {network}: {cause}");
            let next = match state.must_avoid_uplink(node.id, resource.id) {
                true => format!("A VM's own floating IP moves only with the VM: scpctl node drain {name}"),
                false => format!("On {name}: ip link"),
            };
            let remedy = format!("Check the cable, the switch port and its VLANs. {next}");
            out.add("uplink_down", message, remedy).about(format!("{name}:{network}")).critical();
        }
    }
}
