//! The command for the [directory](crate::directory).

use serde::{Deserialize, Serialize};

use crate::directory::{Entry, EntryKey};

/// Creates, replaces or deletes one entry. A deletion also deletes the entries that refer to it, but a region that is in
/// use cannot be deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeDirectory {
    pub key: EntryKey,
    /// The version that the proposer read, or none if the entry did not exist. Refused if the state differs.
    pub version: Option<u64>,
    /// The new entry; `None` deletes it.
    pub entry: Option<Entry>,
}
