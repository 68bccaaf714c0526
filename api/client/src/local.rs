//! The local API, which root calls over the node's unix socket to create, join or leave a city.
//! The same socket also serves `/v1`, with the rights of the city's administrator.
//!
//! ```text
//! GET  /local/status   LocalStatus
//! POST /local/setup    {}         -> LocalSetup
//! POST /local/init     LocalInit  -> LocalInitialised
//! POST /local/backup   LocalBackup -> the encrypted file
//! POST /local/begin-again  LocalBeginAgain in the first line, then a backup -> LocalBegunAgain
//! POST /local/rebuild  LocalRebuild in the first line, then a partner's export, if any -> LocalRebuildOutcome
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

use std::fmt;

use bytes::Bytes;
use scp_model::CityId;
use serde::{Deserialize, Serialize};

use crate::v1::{BackupTargetAddress, Time};

/// Default path of the Unix socket on which `scpd` serves the local root user.
pub const SOCKET_PATH: &str = "/run/scp/scpd.sock";
/// Query string for the `init` and `begin-again` routes, sent by a caller that is about to enable encryption
/// by setting a recovery code. The server refuses new data until then.
pub const REQUIRE_ENCRYPTION: &str = "encryption=required";

/// What a server shows on its local screen: how to reach the browser setup or, once the server is in a city, the web console.
#[derive(Clone, Serialize, Deserialize)]
pub struct LocalSetup {
    pub url: String,
    /// SHA-256 of the certificate at `url`, in hex.
    pub fingerprint: String,
    /// The one-time code for the browser setup; `None` once the server is in a city.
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

/// First line of a backup file that a server writes automatically.
pub const BACKUP: &str =
    "Backup of a city of the Storm Cloud Platform, for: scpctl init --from-backup FILE\n";
/// First line of a backup file from a partner city's vault. The recovery code decrypts such a backup.
pub const VAULT_BACKUP: &str = "Backup of a city of the Storm Cloud Platform from a vault, for: scpctl init --from-backup FILE --recovery-code-file FILE\n";
/// First line of a backup file that is encrypted with a passphrase.
pub const ENCRYPTED_BACKUP: &str =
    "Encrypted backup of a city of the Storm Cloud Platform, for: scpctl init --from-backup FILE\n";

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalBackup {
    pub passphrase: String,
    /// Back up this server's own copy of the state, which may be stale, without contacting other servers.
    pub stale: bool,
}

/// A request to restore a city from a backup. The backup file follows this value in the request body.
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
    /// Allows a restore without the recovery code, by discarding the encryption keys in the backup.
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
    /// See [`crate::v1::RecoveryStart::latest_databases`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub latest_databases: Option<bool>,
    pub is_rehearsal: bool,
    /// Allows the repair of a damaged index. The takeover of the targets is a request to the rebuilt city.
    #[serde(default)]
    pub is_original_lost: bool,
    /// The city whose backups are used, if the target has several lines.
    pub line: Option<CityId>,
    pub node_name: Option<String>,
    pub zone: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(untagged)]
pub enum LocalRebuildOutcome {
    Rebuilt(Box<LocalRebuilt>),
    /// Nothing was changed: the request has to name one of these lines.
    Lines(LocalLines),
}

/// The cities that have continued one history in a target, the last to write first.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalLines {
    pub lines: Vec<LocalLine>,
    /// The rebuild at which their common history ends.
    pub parted_at: Option<Time>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalLine {
    pub city: CityId,
    pub name: String,
    /// Absent for a city that was never rebuilt.
    pub rebuilt_at: Option<Time>,
    pub last_backup_at: Time,
}

impl fmt::Display for LocalLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let origin =
            self.rebuilt_at.map_or_else(|| "the original".to_owned(), |at| format!("rebuilt at {at}"));
        write!(f, "{} ({}), {origin}, last backup at {}", self.name, self.city, self.last_backup_at)
    }
}

impl fmt::Display for LocalLines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the target has {} lines of backups", self.lines.len())?;
        if let Some(at) = self.parted_at {
            write!(f, ", which parted at {at}")?;
        }
        let lines: Vec<String> = self.lines.iter().map(ToString::to_string).collect();
        write!(f, ": {}", lines.join("; "))
    }
}

impl std::error::Error for LocalLines {}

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

/// An object that exists in the restored state, but whose data was lost with the city's old servers.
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
    /// Leftover data.
    pub remnants: Vec<LocalRemnant>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalRemnant {
    pub path: String,
    pub what: String,
}

/// A request to unlock the city's encryption secret on a server when too few key shares remain to reconstruct it.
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

/// The surviving nodes and data of a city that may have lost its quorum, as this server sees them.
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
    /// Path at which the Raft log from before the recovery is preserved.
    pub kept: String,
}
