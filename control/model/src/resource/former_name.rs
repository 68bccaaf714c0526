//! The names that a resource or a project has had. See
//! [decision 91](../../../../docs/decisions/0091-a-name-changes-and-a-move-is-a-restore.md).

use serde::{Deserialize, Serialize};

use crate::{Name, Timestamp};

/// The most names that an object remembers. Each is in DNS and in a database's certificate.
const FORMER_NAMES_MAX: usize = 5;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerName {
    pub name: Name,
    pub until: Timestamp,
}

impl FormerName {
    /// Appends this to an object's former names, which are ordered by age. `present` is its new name.
    pub fn record(self, names: &mut Vec<Self>, present: &Name) {
        names.retain(|former| former.name != *present);
        names.push(self);
        if names.len() > FORMER_NAMES_MAX {
            names.remove(0);
        }
    }
}
