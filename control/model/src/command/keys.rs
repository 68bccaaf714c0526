//! Commands for the [keys](crate::keys) of encryption at rest.

use serde::{Deserialize, Serialize};

use crate::{
    NodeId, ProjectId, PublicKey,
    keys::{Dealing, ProjectKey},
};

/// Enables encryption, or replaces the recovery code: the secret is then dealt for this key. Refused when the city has
/// another key than `replaces`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRecoveryKey {
    pub key: PublicKey,
    pub replaces: Option<PublicKey>,
}

/// Makes a new secret the city's. Every holder has stored its share before. Refused as stale when it does not follow the current
/// dealing, or a holder has left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DealSecret {
    pub dealer: NodeId,
    pub dealing: Dealing,
}

/// Gives a project its key. Refused as stale when the project has one, or the secret was dealt meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddProjectKey {
    pub node: NodeId,
    pub project: ProjectId,
    pub key: ProjectKey,
}
