//! Commands that give an object another name, or another project.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Name, ResourceId, Subject, site::Certificate, unit::sandbox::Power};

/// Renames an application, a database or a project. An application's shares and databases follow if they are named after it.
/// Refused while an operation runs in the project, and for an application that is in the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rename {
    pub subject: Subject,
    pub name: Name,
}

/// Ends an application's move to another project. The application enters the trash with its data, and its successor gets its host names.
/// Refused if anything may have written to the data since `basis`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandOverApp {
    pub app: ResourceId,
    /// Its restored copy in the other project.
    pub successor: ResourceId,
    /// The version of the stopped application and of its data, from which the copy was made.
    pub basis: u64,
    /// Whether the successor starts.
    pub power: Power,
    /// The certificates of its host names, with their keys sealed for the other project.
    pub certificates: BTreeMap<ResourceId, Certificate>,
}
