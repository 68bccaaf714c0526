//! An administrator's approval of servers that operators invite.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The city's setting for approving new servers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinApproval {
    /// Whether a server that joins with an operator's token needs an administrator's approval.
    pub required: bool,
}

/// A server that presented an operator's join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct JoinApplicant {
    /// The node id, which follows from the server's key. Name and address are the server's own claims.
    pub id: String,
    pub name: String,
    pub address: String,
    pub approved: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct JoinApprove {
    /// Id or name of a server that waits.
    pub node: String,
}
