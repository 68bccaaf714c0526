//! Commands for the [keys](crate::encryption::keys) of encryption at rest.

use serde::{Deserialize, Serialize};

use crate::{
    NodeId, ProjectId, PublicKey,
    encryption::{
        keys::{Dealing, ProjectKey},
        secret::SecretHolder,
    },
};

/// Enables encryption, or replaces the recovery code. A new city secret is then created for the new recovery
/// key, and split among the servers. Refused if the current recovery key is not `replaces`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRecoveryKey {
    pub key: PublicKey,
    pub replaces: Option<PublicKey>,
}

/// Installs a new city secret, after each chosen server has stored its share of it. Refused as stale unless
/// its generation directly follows the current one, or if one of those servers has left the city.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DealSecret {
    pub dealer: NodeId,
    pub dealing: Dealing,
}

/// Stores a project's encryption key. Refused as stale if the project already has a key, or if the city
/// secret that wraps it has been replaced meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddProjectKey {
    pub node: NodeId,
    pub project: ProjectId,
    pub key: ProjectKey,
}

/// Encrypts secrets that a record stores in plain text. The values in `sealed` replace its first distinct
/// plain secrets, in order. Refused as stale if the secrets have changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealSecrets {
    pub holder: SecretHolder,
    /// The record's version when the proposer read its secrets.
    pub basis: u64,
    /// The number of distinct unencrypted secrets in the record when the proposer read it.
    pub count: u64,
    pub sealed: Vec<String>,
}

/// Gives the city a new CA, and revokes its join tokens. The Raft voters must already have the key that decrypts `key_sealed`.
/// Refused as stale if the current CA is not `replaces`. Also refused if a forced `RemoveNode` of the stolen node would be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceAuthority {
    /// Certificate of the CA being replaced. All certificates here are in PEM.
    pub replaces: String,
    pub certificate: String,
    /// A certificate for the new CA's public key, signed by the old CA.
    pub cross_certificate: String,
    pub key_sealed: Vec<u8>,
    /// The stolen node, which is removed in the same step.
    pub stolen: Option<NodeId>,
}
