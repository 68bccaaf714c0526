//! Commands that give an object another name, or another project.

use serde::{Deserialize, Serialize};

use crate::{Name, Subject};

/// Renames an application, a database or a project. An application's shares and databases follow if they are named after it.
/// Refused while an operation runs in the project, and for an application that is in the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    pub subject: Subject,
    pub name: Name,
}
