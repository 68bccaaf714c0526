//! Commands for nodes and join tokens.

use serde::{Deserialize, Serialize};

use crate::{
    Digest, JoinTokenId, NodeId, PublicKey, Since, Timestamp,
    node::{Evidence, NodeProfile},
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateJoinToken {
    pub id: JoinTokenId,
    pub secret_digest: Digest,
    pub expires_at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RevokeJoinToken {
    pub id: JoinTokenId,
}

/// Admits a node to the city, and consumes its join token. The same node may repeat the command after a lost
/// response; no other node can reuse the token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AdmitNode {
    pub token: JoinTokenId,
    pub secret_digest: Digest,
    pub node: NodeId,
    pub public_key: PublicKey,
    pub profile: NodeProfile,
}

/// Records that a server waits for an administrator's approval, after its [`AdmitNode`] was refused for lack of one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestJoin {
    pub admission: AdmitNode,
}

/// Lets the server that waits with this token join.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApproveJoin {
    pub token: JoinTokenId,
    /// The server being approved.
    pub node: NodeId,
}

/// Sets whether a server that uses an operator's join token also needs an administrator's approval.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetJoinApproval {
    pub is_required: bool,
}

/// Replaces a node's profile after a change of its name, address, release or capacity.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpdateNode {
    pub node: NodeId,
    pub profile: NodeProfile,
}

/// Cordons or uncordons a node. Uncordoning also ends a drain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetNodeSchedulable {
    pub node: NodeId,
    pub schedulable: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DrainNode {
    pub node: NodeId,
    /// The node will return, so its replicas and database members are not rebuilt elsewhere.
    #[serde(default, with = "Since::<4>")]
    pub keeps_data: bool,
}

/// Delays the evacuation of a node's VMs, because the node has not been seen since the city regained its
/// quorum.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HoldEvacuation {
    pub node: NodeId,
    /// Duration of the delay; 0 ends it.
    pub duration_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkNodeDown {
    pub node: NodeId,
    pub evidence: Evidence,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkNodeUp {
    pub node: NodeId,
}

/// Ends a node's membership. `force` is for a node that is down and will not return: its workloads are placed
/// elsewhere.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemoveNode {
    pub node: NodeId,
    pub force: bool,
}
