//! The local API, which root calls over the node's unix socket to create, join or leave a city.
//! The same socket also serves `/v1`, with the rights of the city's administrator.
//!
//! ```text
//! GET  /local/status   LocalStatus
//! POST /local/setup    {}         -> LocalSetup
//! POST /local/init     LocalInit  -> LocalInitialised
//! POST /local/backup   LocalBackup -> the encrypted file
//! POST /local/begin-again  LocalBeginAgain in the first line, then a backup -> LocalBegunAgain
//! POST /local/rebuild  LocalRebuild in the first line, then a partner's export, if any -> LocalRebuilt
//! GET  /local/rebuild  the current step of that request, as a string
//! POST /local/join     LocalJoin  -> LocalJoined
//! POST /local/leave    {}         -> LocalLeft
//! POST /local/erase    {}         -> LocalLeft
//! GET  /local/devices  the disks of this server, as an array of v1::Device
//! GET  /local/recovery LocalRecovery: what remains of a city without a quorum
//! POST /local/recover  {}         -> LocalRecovered
//! POST /local/locate   LocalLocate -> {}
//! POST /local/unlock   LocalUnlock -> {}
//! ```

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::v1::{BackupTargetAddress, Time};

/// Default path of the Unix socket on which `scpd` serves the local root user.
pub const SOCKET_PATH: &str = "/run/scp/scpd.sock";
/// The query string of `init` and `begin-again` from a caller that sets a recovery code next. Until then the server
/// refuses new data. Release 0.3 ignores a query, but would reject a new field.
pub const REQUIRE_ENCRYPTION: &str = "encryption=required";

/// The contents of a server's screen: the browser setup, or the console of a member.
#[derive(Clone, Serialize, Deserialize)]
pub struct LocalSetup {
    pub url: String,
    /// SHA-256 of the certificate at `url`, in hex.
    pub fingerprint: String,
    /// The one-time code, while the server is in no city.
    pub code: Option<String>,
    pub city: Option<String>,
    /// PEM of the city's CA.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ca_certificate: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalInit {
    pub city: String,
    /// Country code (ISO 3166-1 alpha-2).
    pub country: String,
    /// The first node's name; the server's hostname when absent.
    pub node_name: Option<String>,
    /// Failure domain; `default` when absent.
    pub zone: Option<String>,
    /// Password of the user `admin`; generated and returned when absent.
    pub admin_password: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalInitialised {
    pub city: String,
    pub node: String,
    pub node_name: String,
    pub admin_user: String,
    /// Returned once, and only if it was generated here.
    pub admin_password: Option<String>,
    /// PEM of the city's CA, which clients trust.
    pub ca_certificate: String,
    /// `host:port` of this node's HTTPS API.
    pub api_address: String,
    /// A first join token, for the next server.
    pub join_token: String,
    /// `host:port` to give to `scpctl join`.
    pub join_address: String,
}

/// The header of a backup that a server stores by itself.
pub const BACKUP: &str =
    "Backup of a city of the Storm Cloud Platform, for: scpctl init --from-backup FILE\n";
/// The header of a backup that a partner city has stored. The recovery code opens it.
pub const VAULT_BACKUP: &str = "Backup of a city of the Storm Cloud Platform from a vault, for: scpctl init --from-backup FILE --recovery-code-file FILE\n";
/// The header of a backup that has a passphrase.
pub const ENCRYPTED_BACKUP: &str =
    "Encrypted backup of a city of the Storm Cloud Platform, for: scpctl init --from-backup FILE\n";

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalBackup {
    pub passphrase: String,
    /// Back up this server's own copy of the state, without contacting the others.
    pub stale: bool,
}

/// Requests that a city be restored from the backup that follows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalBeginAgain {
    /// Passphrase of an encrypted backup.
    pub passphrase: Option<String>,
    pub node_name: Option<String>,
    pub zone: Option<String>,
    /// The recovery code, which decrypts the encryption keys in the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_code: Option<String>,
    /// Without a recovery code: the city continues without the encryption keys in the backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub discard_keys: bool,
}

impl LocalBeginAgain {
    /// Builds the request body: this value, followed by the backup.
    pub fn followed_by(&self, backup: &[u8]) -> Bytes {
        let mut body = serde_json::to_vec(self).expect("requests are plain data");
        body.push(b'\n');
        body.extend_from_slice(backup);
        body.into()
    }
}

/// A city that was restored from a backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalBegunAgain {
    /// The restored city. No user gets a new password.
    #[serde(flatten)]
    pub city: LocalInitialised,
    /// When the backup was made. Later changes are not in it.
    pub backup_of: String,
    pub lost: Vec<LocalLost>,
}

/// Restores a city from a backup target.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalRebuild {
    /// The backup target's address. If `None`, a partner city's export follows in the request body.
    pub address: Option<BackupTargetAddress>,
    pub recovery_code: String,
    pub to: Option<Time>,
    /// If set, backups that the target received after this time, by its own clock, are ignored.
    pub as_of: Option<Time>,
    pub is_rehearsal: bool,
    pub node_name: Option<String>,
    pub zone: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalRebuilt {
    #[serde(flatten)]
    pub begun: LocalBegunAgain,
    /// The name of the backup target.
    pub target: String,
    /// restic's id of the backup of the state.
    pub snapshot: String,
    /// The city that hosts the target.
    pub partner: Option<String>,
    pub warnings: Vec<String>,
}

/// An object that the city knows, and whose data was on its old servers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalLost {
    /// vm, volume, database or image.
    pub kind: String,
    pub name: String,
    pub project: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalJoin {
    /// Mesh address, `host:port`, of any node of the city.
    pub address: String,
    pub token: String,
    pub node_name: Option<String>,
    pub zone: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalJoined {
    pub city: String,
    pub node: String,
    pub node_name: String,
    pub ca_certificate: String,
    pub api_address: String,
    /// Non-fatal findings of the network check.
    pub warnings: Vec<String>,
}

/// The data that a server still has from its former city.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalLeft {
    /// Leftover data. Release 0.2 does not report it.
    #[serde(default)]
    pub remnants: Vec<LocalRemnant>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalRemnant {
    pub path: String,
    pub what: String,
}

/// Gives a server the city's secret when too few shares of it are left.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalUnlock {
    pub recovery_code: String,
}

/// The new address of another node.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalLocate {
    /// The node's name or id.
    pub node: String,
    /// The node's mesh address, `host:port`.
    pub address: String,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalStatus {
    /// Absent until `init` or `join`.
    pub city: Option<String>,
    pub node: String,
    pub node_name: Option<String>,
    pub software: String,
    pub api_address: String,
    /// The node's data directory. Absent if the node runs an older release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<String>,
    /// The node's configuration file; empty if it has none. Absent if the node runs an older release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<String>,
    /// Additional addresses of this server, at which others could also reach it.
    #[serde(default)]
    pub other_addresses: Vec<String>,
}

/// What remains of a city, as this server sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalRecovery {
    pub city: String,
    /// Enough voters are available for a quorum, so nothing needs to be recovered.
    pub can_agree: bool,
    pub nodes: Vec<LocalRemaining>,
    /// Volumes and databases whose latest contents are on no server that responds, such as `volume archive`.
    #[serde(default)]
    pub lost_data: Vec<String>,
}

/// How much of the city's log a node has.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalRemaining {
    pub node: String,
    pub node_name: String,
    pub is_voter: bool,
    pub is_here: bool,
    /// Term and index of the last entry of the node's log. Absent if the node does not respond.
    pub last_entry: Option<(u64, u64)>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalRecovered {
    /// Where the city's previous log is preserved.
    pub kept: String,
}
