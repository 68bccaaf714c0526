//! API view of the tunnels between nodes, with their warnings and notes.

use std::net::Ipv4Addr;

use data_encoding::BASE64;
use scp_api_core::view::node_reference;
use scp_model::{
    Kind, Text,
    network::tunnel::{TunnelBackEnd, TunnelEncryption},
    node::Node,
};
use scp_state::State;

use super::warnings::{Warnings, named};
use crate::{texts, v1};

pub(crate) fn how_to_install() -> Text {
    texts::there_as_root().colon(&"apt-get install wireguard-tools && modprobe wireguard")
}

fn names<'a>(nodes: impl Iterator<Item = &'a Node>) -> Option<Text> {
    let mut names: Vec<String> = nodes.map(|node| node.profile.name.to_string()).collect();
    names.sort();
    if names.is_empty() { None } else { Some(named(&names)) }
}

pub(crate) fn without_wireguard(state: &State) -> Option<Text> {
    names(state.nodes_without_wireguard())
}

/// Names the nodes that may still send unencrypted traffic. A node that is down counts, because its server
/// may keep running without `scpd`.
fn unconfirmed(state: &State) -> Option<Text> {
    let is_confirmed = |node: &Node| node.tunnels.as_ref().is_some_and(|tunnels| tunnels.blocks_clear_text);
    names(state.tunnel_nodes().filter(|node| !is_confirmed(node)))
}

pub(super) fn encryption(state: &State) -> v1::TunnelEncryption {
    match state.tunnel_encryption() {
        TunnelEncryption::Off | TunnelEncryption::Undecided => v1::TunnelEncryption::Off,
        TunnelEncryption::On if unconfirmed(state).is_some() => v1::TunnelEncryption::Switching,
        TunnelEncryption::On => v1::TunnelEncryption::On,
    }
}

/// The smallest MTU that any node announces.
pub fn mtu(state: &State) -> u32 {
    let mtu = |address| state.tunnel_encryption().guest_mtu(address);
    let each = state.nodes.values().map(|node| mtu(node.profile.mesh_address.ip()));
    each.min().unwrap_or_else(|| mtu(Ipv4Addr::UNSPECIFIED.into()))
}

pub(crate) fn of_city(state: &State) -> v1::Tunnels {
    let of_node = |node: &Node| {
        let reported = node.tunnels.clone().unwrap_or_default();
        v1::NodeTunnels {
            node: node_reference(state, node.id),
            driver: node.tunnels.as_ref().map(|tunnels| match tunnels.back_end {
                TunnelBackEnd::Kernel => v1::NetworkDriver::Kernel,
                TunnelBackEnd::Ovs => v1::NetworkDriver::Ovs,
                TunnelBackEnd::OvsUserspace => v1::NetworkDriver::OvsUserspace,
            }),
            wireguard_key: reported.key.map(|key| BASE64.encode(&key.0)),
            blocks_clear_text: reported.blocks_clear_text,
            mirror: reported.mirror,
            sflow: reported.sflow.map(|collector| collector.to_string()),
        }
    };

    let mut nodes: Vec<_> = state.tunnel_nodes().map(of_node).collect();
    nodes.sort_by(|a, b| a.node.name.cmp(&b.node.name));
    v1::Tunnels { encryption: encryption(state), mtu: mtu(state), nodes }
}

pub(super) fn warn(state: &State, out: &mut Warnings) {
    if state.tunnel_encryption() != TunnelEncryption::On {
        return;
    }

    if let Some(nodes) = names(state.nodes_without_wireguard().filter(|node| node.tunnels.is_some())) {
        let message = texts::tunnels_encrypted_there_no_wireguard(&nodes);
        let remedy =
            texts::or_switch_whole_city_to(&how_to_install()).colon(&"scpctl network encryption off");
        out.add("no_wireguard", message, remedy).critical();
    }

    if let Some(nodes) = unconfirmed(state) {
        let message = texts::encryption_tunnels_not_confirmed_by(&nodes);
        out.add(
            "tunnels_unconfirmed",
            message,
            texts::wait_few_seconds_if_stays().colon(&"scpctl node list"),
        );
    }
}

pub(super) fn note(state: &State) -> Option<Text> {
    if state.tunnel_encryption() == TunnelEncryption::On {
        let is_copied = |node: &Node| {
            node.tunnels.as_ref().is_some_and(|tunnels| tunnels.mirror.is_some() || tunnels.sflow.is_some())
        };
        if !state.nodes.values().any(is_copied) {
            return None;
        }
        return Some(texts::some_servers_copy_traffic_vms().colon(&"scpctl network encryption"));
    }

    let has_tunnels = state.nodes.len() > 1 && state.resources_of(Kind::Port).next().is_some();
    if !has_tunnels {
        return None;
    }

    let can_encrypt = state.tunnel_nodes().next().is_some() && without_wireguard(state).is_none();
    if can_encrypt {
        Some(texts::traffic_between_vms_on_different().colon(&"scpctl network encryption on"))
    } else {
        Some(texts::traffic_between_vms_on_different().colon(&texts::restrict_access_to_servers_network()))
    }
}
