//! The availability zones of Nova and Cinder: those of the nodes, and [`ANY`].

use scp_state::State;

/// OpenStack's default zone, which many tools request. It means any zone, unless a node is in a zone of this name.
pub(super) const ANY: &str = "nova";
/// Attribute that records a requested zone that does not affect placement. Responses must echo it, because
/// Terraform recreates an object whose zone differs from the requested one.
pub(super) const REQUESTED: &str = "availability_zone";

pub(super) fn has_node(state: &State, zone: &str) -> bool {
    state.nodes.values().any(|node| node.profile.zone.as_str() == zone)
}
