//! Other names for applications, databases and projects, and other projects for applications.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Rename {
    /// The new name.
    pub name: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AppMove {
    /// The project that the application moves to.
    pub project: String,
}

/// The names that an application and its data have had. A package's settings may still state them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default)]
pub struct FormerNames {
    pub app: Vec<String>,
    /// The present name of a bound database, by each of its former names.
    pub databases: BTreeMap<String, String>,
    /// The same for its shares.
    pub shares: BTreeMap<String, String>,
}
