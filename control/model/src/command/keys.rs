//! Commands for the [keys](crate::keys) of encryption at rest.

use serde::{Deserialize, Serialize};

use crate::{
    NodeId, ProjectId, PublicKey,
    keys::{Dealing, ProjectKey},
    secret::SecretHolder,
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

/// Replaces the first of a record's distinct clear secrets with their sealed forms. Refused as stale when they have changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealSecrets {
    pub holder: SecretHolder,
    /// The version of the record that was read.
    pub basis: u64,
    /// How many distinct clear secrets it had.
    pub count: u64,
    pub sealed: Vec<String>,
}

/// Gives the city a new CA, and revokes its join tokens. The voters have stored the key that opens `key_sealed`. Refused as stale
/// when the city has another CA than `replaces`, and like a forced `RemoveNode` when the stolen node cannot be removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceAuthority {
    /// Certificates are in PEM.
    pub replaces: String,
    pub certificate: String,
    /// The new CA's key, certified by the CA that it replaces.
    pub cross_certificate: String,
    pub key_sealed: Vec<u8>,
    /// Removed in the same step.
    pub stolen: Option<NodeId>,
}
