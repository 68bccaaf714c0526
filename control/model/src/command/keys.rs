//! Commands for the [keys](crate::keys) of encryption at rest.

use serde::{Deserialize, Serialize};

use crate::{
    NodeId, ProjectId, PublicKey,
    keys::{Dealing, ProjectKey},
    secret::SecretHolder,
};

/// Enables encryption, or replaces the recovery code: the city's secret is then dealt again for the new
/// recovery key. Refused if the current recovery key is not `replaces`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetRecoveryKey {
    pub key: PublicKey,
    pub replaces: Option<PublicKey>,
}

/// Installs a new city secret, after every holder has stored its share. Refused as stale if it does not
/// directly follow the current dealing, or a holder has left.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DealSecret {
    pub dealer: NodeId,
    pub dealing: Dealing,
}

/// Gives a project its key. Refused as stale if the project already has a key, or the city's secret was dealt
/// again meanwhile.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddProjectKey {
    pub node: NodeId,
    pub project: ProjectId,
    pub key: ProjectKey,
}

/// Replaces the first few of a record's distinct cleartext secrets with their sealed forms. Refused as stale
/// if the secrets have changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealSecrets {
    pub holder: SecretHolder,
    /// The version of the record that was read.
    pub basis: u64,
    /// The number of distinct clear secrets that the record had.
    pub count: u64,
    pub sealed: Vec<String>,
}

/// Gives the city a new CA, and revokes its join tokens. The voters have stored the key that opens `key_sealed`. Refused as stale
/// when the city has another CA than `replaces`, and like a forced `RemoveNode` when the stolen node cannot be removed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplaceAuthority {
    /// Certificate of the CA being replaced. All certificates here are in PEM.
    pub replaces: String,
    pub certificate: String,
    /// The new CA's key, certified by the CA that it replaces.
    pub cross_certificate: String,
    pub key_sealed: Vec<u8>,
    /// The stolen node, which is removed in the same step.
    pub stolen: Option<NodeId>,
}
