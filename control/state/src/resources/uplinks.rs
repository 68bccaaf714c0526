//! Compares the nodes' reports about their uplinks.

use scp_model::{
    NodeId, ResourceId,
    database::Database,
    network::{
        spec::ExternalNetwork,
        uplink::{UplinkState, Uplinks},
    },
};

use crate::State;

impl State {
    pub(crate) fn record_uplinks(&mut self, node: NodeId, reported: &Uplinks) {
        let mut uplinks = reported.clone();
        uplinks.retain(|external, _| self.spec_of::<ExternalNetwork>(*external).is_some());
        self.nodes.get_mut(&node).expect("the batch's node is known").uplinks = uplinks;
    }

    /// Why a node is cut off from an external network. If the gateway answers no node at all, that is no
    /// fault, because it may just ignore the probes.
    pub fn uplink_fault(&self, node: NodeId, external: ResourceId) -> Option<UplinkState> {
        self.spec_of::<ExternalNetwork>(external)?;
        self.nodes.get(&node)?.uplinks.get(&external).copied().filter(|state| match state {
            UplinkState::Working | UplinkState::Uncertain => false,
            UplinkState::NoCarrier => true,
            UplinkState::GatewaySilent => self.has_working_uplink(external),
        })
    }

    /// Whether the addresses of an external network must avoid a node: its uplink is dead, and another node's works.
    pub fn must_avoid_uplink(&self, node: NodeId, external: ResourceId) -> bool {
        self.uplink_fault(node, external).is_some() && self.has_working_uplink(external)
    }

    fn has_working_uplink(&self, external: ResourceId) -> bool {
        self.nodes_up().any(|node| node.uplinks.get(&external) == Some(&UplinkState::Working))
    }

    /// Whether a database, a VIP port, or a router with forwarded ports, has a floating IP in an external network.
    pub(super) fn is_entered_from(&self, to: ResourceId, external: ResourceId) -> bool {
        match self.spec_of::<Database>(to) {
            Some(database) => {
                database.outside.as_ref().is_some_and(|outside| outside.external == Some(external))
            }
            None if self.is_vip_port(to) => {
                self.floating_ip_at(to).is_some_and(|floating_ip| floating_ip.external == external)
            }
            None => self
                .forwarding()
                .any(|(joined, _, floating)| joined.id == to && floating.external == external),
        }
    }
}
