//! Why a database that runs refuses its clients.

use serde::{Deserialize, Serialize};

/// This type is sent between releases: a new variant goes last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DatabaseRefusal {
    DiskFull {
        percent: u64,
        disk_mib: u64,
    },
    /// A statement that fills the disk is undone, so small writes work between the failures of large ones.
    DiskWasFull {
        disk_mib: u64,
    },
    /// `allowed` is the highest `max_connections` that its memory permits.
    NoConnections {
        max: u64,
        allowed: u64,
    },
    OtherPassword {
        user: String,
    },
    /// The account at which applications act as this restricted user has got a password.
    RestrictedPassword {
        user: String,
    },
    /// The user is missing, locked or expired, or has lost an owner's privileges.
    Disabled {
        user: String,
    },
    UserLimit {
        user: String,
    },
    Dropped {
        schema: String,
    },
    Closed {
        schema: String,
    },
    SchemaLimit {
        schema: String,
    },
    /// An owner's transactions are read-only by a default of the logical database.
    ReadOnlySchema {
        user: String,
        schema: String,
    },
    /// The same, by a default of the user.
    ReadOnlyUser {
        user: String,
        schema: String,
    },
}

impl DatabaseRefusal {
    pub fn english(&self) -> String {
        match self {
            Self::DiskFull { percent, .. } => format!("its disk is {percent} % full and takes no writes"),
            Self::DiskWasFull { .. } => {
                "its disk was full within the last minute, so large writes fail".into()
            }
            Self::NoConnections { max, .. } => format!("all {max} of its connections are taken"),
            Self::OtherPassword { user } | Self::RestrictedPassword { user } => {
                format!("the password of its user {user} was changed inside the engine")
            }
            Self::Disabled { user } => format!("its user {user} was disabled inside the engine"),
            Self::UserLimit { user } => {
                format!("its user {user} has reached a connection limit that was set inside the engine")
            }
            Self::Dropped { schema } => format!("its inner database {schema} was dropped"),
            Self::Closed { schema } => {
                format!("its inner database {schema} was closed to connections inside the engine")
            }
            Self::SchemaLimit { schema } => {
                format!("its inner database {schema} has reached its own connection limit")
            }
            Self::ReadOnlySchema { schema, .. } => format!("its inner database {schema} was made read-only"),
            Self::ReadOnlyUser { user, .. } => format!("its user {user} was made read-only"),
        }
    }
}
