//! The local API, which root calls over the node's unix socket to create, join or leave a city.
//! The same socket also serves `/v1`, with the rights of the city's administrator.
//!
//! ```text
//! GET  /local/status   LocalStatus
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

/// Where `scpd` listens for its server's root, unless configured otherwise.
pub const SOCKET_PATH: &str = "/run/scp/scpd.sock";

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalInit {
    pub city: String,
    /// ISO 3166-1 alpha-2.
    pub country: String,
    /// The first node's name; the server's hostname when absent.
    pub node_name: Option<String>,
    /// Failure domain; `default` when absent.
    pub zone: Option<String>,
    /// Password of the user `admin`; made and told when absent.
    pub admin_password: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalInitialised {
    pub city: String,
    pub node: String,
    pub node_name: String,
    pub admin_user: String,
    /// Told once, only when it was made here.
    pub admin_password: Option<String>,
    /// PEM of the city's authority: clients trust it.
    pub ca_certificate: String,
    /// `host:port` of this node's HTTPS.
    pub api_address: String,
    /// A first join token, for the next server.
    pub join_token: String,
    /// `host:port` to give to `scpctl join`.
    pub join_address: String,
}

/// How a backup begins that a server keeps by itself.
pub const BACKUP: &str =
    "Backup of a city of the Storm Cloud Platform, for: scpctl init --from-backup FILE\n";
/// How one begins that a partner city has stored. The recovery code opens it.
pub const VAULT_BACKUP: &str = "Backup of a city of the Storm Cloud Platform from a vault, for: scpctl init --from-backup FILE --recovery-code-file FILE\n";
/// How one begins that has a passphrase.
pub const ENCRYPTED_BACKUP: &str =
    "Encrypted backup of a city of the Storm Cloud Platform, for: scpctl init --from-backup FILE\n";

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalBackup {
    pub passphrase: String,
    /// Of what this server has, without asking the others.
    pub stale: bool,
}

/// A city is to go on with the backup that follows.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalBeginAgain {
    /// Of an encrypted backup.
    pub passphrase: Option<String>,
    pub node_name: Option<String>,
    pub zone: Option<String>,
    /// Opens the encryption keys in the backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery_code: Option<String>,
    /// Without a recovery code: the city continues without the encryption keys in the backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub discard_keys: bool,
}

impl LocalBeginAgain {
    /// The request's body.
    pub fn followed_by(&self, backup: &[u8]) -> Bytes {
        let mut body = serde_json::to_vec(self).expect("requests are plain data");
        body.push(b'\n');
        body.extend_from_slice(backup);
        body.into()
    }
}

/// A city that goes on with a backup.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalBegunAgain {
    /// Nobody has a new password.
    #[serde(flatten)]
    pub city: LocalInitialised,
    /// What was changed later is not in it.
    pub backup_of: String,
    pub lost: Vec<LocalLost>,
}

/// Restores a city from a backup target.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalRebuild {
    /// None: a partner city's export follows.
    pub address: Option<BackupTargetAddress>,
    pub recovery_code: String,
    pub to: Option<Time>,
    /// Ignores what the target has received later, by its own clock.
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

/// Something that is known to the city, and was on its old servers.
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
    /// What the network check noticed and that did not stand in the way.
    pub warnings: Vec<String>,
}

/// What a server still has of its former city.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalLeft {
    /// Release 0.2 does not report them.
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

/// Where another node is now.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalLocate {
    /// Its name or id.
    pub node: String,
    /// Its mesh address, `host:port`.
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
    /// Where the node keeps everything. Absent: it is of an older release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<String>,
    /// Its configuration file; empty when it has none. Absent: it is of an older release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub config: Option<String>,
    /// Further addresses of this server, at which others could reach it, too.
    #[serde(default)]
    pub other_addresses: Vec<String>,
}

/// What a city has left, as this server sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalRecovery {
    pub city: String,
    /// Enough voters are there: nothing is to be recovered.
    pub can_agree: bool,
    pub nodes: Vec<LocalRemaining>,
    /// Volumes and databases whose latest contents are on no server that answers: `volume archive`.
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
    /// Term and index of the last entry of its log. Absent: it does not answer.
    pub last_entry: Option<(u64, u64)>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct LocalRecovered {
    /// Where the city's log as it was before is kept.
    pub kept: String,
}
