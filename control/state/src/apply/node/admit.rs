//! Admits a node with a single-use join token, or readmits it with another token and the same key.
//!
//! A node's key is its identity. A node that returns after removal, or was reinstalled with its
//! key, is the same node. A known node keeps its placements, its cordon and its evictions.

use scp_model::{
    EventKind, Level, NodeId, PROTOCOL_DISTANCE_MAX, PublicKey, Rejection, Resources, Subject,
    command::AdmitNode,
    compliance::holding::Holding,
    node::{Compute, Node, NodeProfile},
};

use super::join_approval;
use crate::{
    NameScope, State,
    apply::{
        Change, Effect, Verdict,
        check::{invalid, line_within, room_for},
    },
    limits::{CAPACITY_MAX, MESSAGE_BYTES_MAX, NODES_MAX, SOFTWARE_BYTES_MAX},
    node_id_of,
};

impl Effect for AdmitNode {
    /// The node that used the token may repeat the command as long as it is a member, in case the response
    /// was lost.
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let now = change.now();
        let token = change.state.join_tokens.get(&self.token);

        // Treat a wrong secret like an unknown token, so that guessing reveals nothing.
        let token = token.filter(|token| {
            token.secret_digest == self.secret_digest || scp_mutant::on("token-secret-ignored")
        });
        let token = token.ok_or(Rejection::TokenUnknown)?;
        match token.used {
            Some((user, _)) if user == self.node && change.state.is_member(&self.public_key) => {
                return enrol(change, self.node, self.public_key, &self.profile);
            }
            Some(_) if scp_mutant::on("token-reusable") => {}
            Some(_) => return Err(Rejection::TokenUsed),
            None if token.expires_at <= now && !scp_mutant::on("token-never-expires") => {
                return Err(Rejection::TokenExpired);
            }
            None => {}
        }

        join_approval::check(change.state, token, &self.public_key)?;
        enrol(change, self.node, self.public_key, &self.profile)?;

        let token = change.state.join_tokens.get_mut(&self.token);
        token.expect("the token was found above").used = Some((self.node, now));

        let used = EventKind::JoinTokenUsed { node: self.node };
        change.event(Subject::JoinToken(self.token), None, used);
        Ok(())
    }
}

pub(super) fn key_is_of(id: NodeId, key: &PublicKey) -> Verdict {
    if node_id_of(key) != id {
        return Err(invalid("public_key", format!("node id {id} does not follow from it")));
    }
    Ok(())
}

/// Makes the node a member, or updates its existing membership.
pub(in crate::apply) fn enrol(
    change: &mut Change<'_>,
    id: NodeId,
    key: PublicKey,
    profile: &NodeProfile,
) -> Verdict {
    key_is_of(id, &key)?;
    match change.state.nodes.get(&id) {
        Some(node) if node.public_key == key => return set_profile(change, id, profile),
        // Another key has the same node id. The chance of that is one in 2^64.
        Some(_) => return Err(Rejection::IdTaken { subject: Subject::Node(id) }),
        None => {}
    }
    profile_is_acceptable(change.state, id, profile)?;
    room_for("nodes", change.state.nodes.len(), NODES_MAX)?;

    let node = Node::new(id, key, profile.clone(), change.now());
    let name = profile.name.clone();
    change.state.derived.names.insert((NameScope::Nodes, name.clone()), Subject::Node(id));
    change.state.derived.allocated.insert(id, Resources::default());
    change.state.nodes.insert(id, node);
    change.state.begin_holding(Holding::Log, id);
    change.state.share_old_audit_files(id);
    change.event(Subject::Node(id), None, EventKind::NodeAdmitted { name });
    Ok(())
}

/// Stores a member's new profile. Records no event if nothing has changed.
pub(super) fn set_profile(change: &mut Change<'_>, id: NodeId, profile: &NodeProfile) -> Verdict {
    let before = change.state.known_node(id)?.profile.clone();
    if before == *profile {
        return Ok(());
    }
    profile_is_acceptable(change.state, id, profile)?;

    change.state.derived.names.remove(&(NameScope::Nodes, before.name));
    change.state.derived.names.insert((NameScope::Nodes, profile.name.clone()), Subject::Node(id));
    let set = |state: &mut State| {
        let node = state.nodes.get_mut(&id).expect("the node was found above");
        node.profile = profile.clone();
    };
    if before.country == profile.country {
        set(change.state)
    } else {
        change.state.relocate(id, set)
    }
    change.event(Subject::Node(id), None, EventKind::NodeChanged);
    Ok(())
}

pub(super) fn profile_is_acceptable(state: &State, id: NodeId, profile: &NodeProfile) -> Verdict {
    let taken = state.named(NameScope::Nodes, profile.name.as_str());
    if taken.is_some_and(|subject| subject != Subject::Node(id)) {
        return Err(Rejection::NameTaken { kind: "node".into(), name: profile.name.to_string() });
    }

    line_within("software", &profile.software, SOFTWARE_BYTES_MAX)?;
    if let Compute::None { reason } = &profile.compute {
        line_within("compute.reason", reason, MESSAGE_BYTES_MAX)?;
    }

    if !CAPACITY_MAX.holds(profile.capacity) {
        return Err(invalid("capacity", "is larger than any server"));
    }

    protocol_is_near(state, id, profile.protocol)
}

/// Checks that a member can read the city's level, and is at most one release ahead of it.
fn protocol_is_near(state: &State, id: NodeId, protocol: u32) -> Verdict {
    if state.level > Level::FIRST {
        let Level(city) = state.level;
        let fits = (city..=city.saturating_add(PROTOCOL_DISTANCE_MAX)).contains(&protocol);
        return if fits { Ok(()) } else { Err(Rejection::ProtocolTooFar { node: protocol, city }) };
    }

    // At the first format level, compare with each member's protocol. Release 0.1 does so, and may apply the
    // same command, so the results must agree.
    let others = state.nodes.values().filter(|node| node.id != id).map(|node| node.profile.protocol);
    let farthest = others.max_by_key(|other| other.abs_diff(protocol));
    match farthest {
        Some(city) if city.abs_diff(protocol) > PROTOCOL_DISTANCE_MAX => {
            Err(Rejection::ProtocolTooFar { node: protocol, city })
        }
        Some(_) | None => Ok(()),
    }
}
