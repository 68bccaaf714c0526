//! The command that changes the [directory](crate::tenancy::directory) of OpenStack Keystone objects.

use serde::{Deserialize, Serialize};

use crate::tenancy::directory::{Entry, EntryKey};

/// Creates, replaces or deletes one entry. A deletion also deletes the entries that refer to it, but a region that is in
/// use cannot be deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeDirectory {
    pub key: EntryKey,
    /// The entry's version when the proposer read it; `None` if it did not exist. The command is refused if
    /// the version has changed.
    pub version: Option<u64>,
    /// The new entry; `None` deletes it.
    pub entry: Option<Entry>,
}
