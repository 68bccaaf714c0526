//! Why a database that runs refuses its clients.

use serde::{Deserialize, Serialize};

use crate::{Text, texts};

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
        self.text().into()
    }

    pub fn text(&self) -> Text {
        match self {
            Self::DiskFull { percent, .. } => texts::database_disk_full(percent),
            Self::DiskWasFull { .. } => texts::database_disk_was_full(),
            Self::NoConnections { max, .. } => texts::database_connections_taken(max),
            Self::OtherPassword { user } | Self::RestrictedPassword { user } => {
                texts::database_password_changed(user)
            }
            Self::Disabled { user } => texts::database_user_disabled(user),
            Self::UserLimit { user } => texts::database_user_limit(user),
            Self::Dropped { schema } => texts::database_inner_dropped(schema),
            Self::Closed { schema } => texts::database_inner_closed(schema),
            Self::SchemaLimit { schema } => texts::database_inner_limit(schema),
            Self::ReadOnlySchema { schema, .. } => texts::database_inner_read_only(schema),
            Self::ReadOnlyUser { user, .. } => texts::database_user_read_only(user),
        }
    }
}
