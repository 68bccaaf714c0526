//! Encryption at rest.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::v1::{Reference, Time};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Encryption {
    /// Whether new volumes, shares and databases are encrypted by default.
    pub enabled: bool,
    /// The public key of the recovery code that is in force, in hex.
    pub recovery_key: Option<String>,
    /// A recovery key that was set, and takes effect as soon as enough servers are up to deal the secret.
    pub pending_recovery_key: Option<String>,
    /// How often the city's secret has been dealt.
    pub generation: u64,
    /// Number of shares needed to reconstruct the secret. With 1, each server's system disk has all of it.
    pub threshold: u8,
    /// Shares on servers that have left the city. They are worthless after the next dealing.
    pub shares_outside: u64,
    pub servers: Vec<EncryptionServer>,
    /// Volume counts, including shares and the trash.
    pub volumes: EncryptionCounts,
    /// Encrypted volumes that were created from a private image, such as a snapshot or a restored backup. Such
    /// images are encrypted once all servers have release 0.5, and this is then 0.
    #[serde(default)]
    pub volumes_on_private_images: u64,
    pub databases: EncryptionCounts,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EncryptionServer {
    pub node: Reference,
    /// Whether the server was given a share of the current secret.
    pub holds_share: bool,
    /// Why that share cannot be used: `missing`, `damaged`, or `unreadable` with the system's error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share_fault: Option<String>,
    /// Whether the server has the secret in memory; absent if it does not respond.
    pub unlocked: Option<bool>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct EncryptionCounts {
    pub encrypted: u64,
    pub converting: u64,
    pub unencrypted: u64,
}

/// Whether a volume or database is encrypted at rest.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum EncryptionState {
    #[default]
    Unencrypted,
    /// Some replicas or members are not encrypted yet.
    Converting,
    Encrypted,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoveryKeySet {
    /// The Ed25519 public key of the recovery code, in hex. The code itself never reaches the city.
    pub recovery_key: String,
    /// The city's latest key, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<String>,
}

/// The city's CA.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Authority {
    /// The CA in PEM, followed by the former ones in a form that TLS clients ignore.
    pub certificates: String,
    /// When the last former CA was replaced.
    pub replaced_at: Option<Time>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AuthorityReplace {
    /// Name or id of a server that is down. It is removed in the same step.
    pub stolen: Option<String>,
}

/// What remains to be done after a theft.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Exposure {
    /// Servers that have not renewed their certificates yet, or do not answer.
    pub servers_with_former_authority: Vec<Reference>,
    pub steps: Vec<ExposureStep>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExposureStep {
    pub code: String,
    /// What a thief can read or misuse.
    pub what: String,
    pub remedy: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct AuthorityQuery {
    /// Requests a certificate of the same CA that is valid only for the applications' domain, for `domains`
    /// and for the servers.
    #[serde(default)]
    pub browsers: bool,
    /// Additional domains of the town, separated by commas.
    #[serde(default)]
    pub domains: String,
}
