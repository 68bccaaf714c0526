//! Switches tunnel encryption, and records the nodes' tunnel reports.

use scp_model::{
    EventKind, NodeId, Rejection, Subject,
    command::SetTunnelEncryption,
    network::tunnel::{NodeTunnels, TunnelEncryption},
    node::{Compute, Node},
    texts,
};

use crate::{
    State,
    apply::{
        Change, Effect, Verdict,
        check::{clipped, invalid},
        node::join_approval::NEW_CITY_AGE_MS_MAX,
    },
};

/// Linux's limit on the length of an interface name.
const INTERFACE_BYTES_MAX: usize = 15;

impl State {
    pub fn tunnel_encryption(&self) -> TunnelEncryption {
        self.city.as_ref().map(|city| city.tunnel_encryption).unwrap_or_default()
    }

    /// The nodes that have tenant networks, or may get some.
    pub fn tunnel_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|node| node.profile.compute != Compute::Off)
    }

    /// The tunnel nodes that are up and have reported no WireGuard key.
    pub fn nodes_without_wireguard(&self) -> impl Iterator<Item = &Node> {
        self.tunnel_nodes().filter(|node| node.is_up() && node.wireguard_key().is_none())
    }

    /// Lets a newly founded city enable tunnel encryption automatically. An upgraded city stays unchanged,
    /// because encryption lowers the MTU of its guests.
    pub(crate) fn offer_tunnel_encryption_if_new(&mut self) {
        let now = self.time;
        let is_new = |created_at| now.since_ms(created_at) < NEW_CITY_AGE_MS_MAX;
        if let Some(city) = self.city.as_mut().filter(|city| is_new(city.created_at)) {
            city.tunnel_encryption = TunnelEncryption::Undecided;
        }
    }
}

impl Change<'_> {
    pub(in crate::apply) fn tunnels_seen(&mut self, node: NodeId, seen: &NodeTunnels) {
        // WireGuard identifies a peer by its key, so a second node with the same key would take the first one's traffic.
        let others = || self.state.nodes.values().filter(|other| other.id != node);
        let key = seen.key.filter(|key| others().all(|other| other.wireguard_key() != Some(*key)));
        let mirror = seen.mirror.as_deref().map(|name| clipped(name, INTERFACE_BYTES_MAX));
        let known = self.state.nodes.get_mut(&node).expect("the batch's node is known");
        known.tunnels = Some(NodeTunnels { key, mirror, ..seen.clone() });

        if self.state.tunnel_encryption() == TunnelEncryption::Undecided {
            self.set_tunnel_encryption(if key.is_some() {
                TunnelEncryption::On
            } else {
                TunnelEncryption::Off
            });
        }
    }

    fn set_tunnel_encryption(&mut self, new: TunnelEncryption) {
        let Some(city) = self.state.city.as_mut() else { return };
        let old = std::mem::replace(&mut city.tunnel_encryption, new);
        if (old == TunnelEncryption::On) != (new == TunnelEncryption::On) {
            self.event(Subject::City, None, EventKind::SettingsChanged);
        }
    }
}

impl Effect for SetTunnelEncryption {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        change.state.city.as_ref().ok_or(Rejection::NotInitialised)?;
        if self.is_on
            && change.state.tunnel_encryption() != TunnelEncryption::On
            && let Some(node) = change.state.nodes_without_wireguard().next()
        {
            return Err(invalid("encrypted", texts::node(&node.profile.name, &texts::has_no(&"WireGuard"))));
        }

        change.set_tunnel_encryption(if self.is_on { TunnelEncryption::On } else { TunnelEncryption::Off });
        Ok(())
    }
}
