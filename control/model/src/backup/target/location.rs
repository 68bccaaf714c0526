//! Where a backup target is, and how a server logs in there.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Name;

/// The location of a backup target. Contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TargetLocation {
    /// A directory, given by its absolute path. It is on one server, or on a network file system that several servers mount.
    Folder { path: String },
    Sftp {
        user: String,
        host: String,
        port: u16,
        /// The path on the host: absolute, or relative to the user's home.
        path: String,
        /// The pinned SSH host keys, each as `TYPE BASE64`. Empty before the first connection.
        host_keys: Vec<String>,
    },
    S3 {
        /// Scheme, host and port.
        endpoint: String,
        region: String,
        bucket: String,
        /// Key prefix, without a leading or trailing slash; may be empty.
        prefix: String,
        /// A private CA of the endpoint, in PEM.
        authority: Option<String>,
    },
    /// A partner city, identified by the name of the treaty with it.
    Partner { city: Name },
}

/// A target's credentials. The state stores them as JSON, [sealed](crate::encryption::secret) with the city's key.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TargetCredentials {
    #[default]
    None,
    Password(String),
    /// A private key in OpenSSH's format, without a passphrase.
    SshKey(String),
    S3 {
        access_key: String,
        secret_key: String,
    },
}

impl fmt::Debug for TargetCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TargetCredentials")
    }
}
