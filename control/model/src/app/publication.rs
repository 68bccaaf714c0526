//! A release that its project offers in the city's catalog. Variable values and credentials are omitted.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{CronJob, Program};
use crate::{ImageId, Name, Timestamp, database::Engine};

/// Everything that another project or city needs to run a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Publication {
    /// The release's package without its data and secrets, stored as an archive that the publishing project owns.
    pub package: ImageId,
    pub release: u64,
    pub description: String,
    pub program: Program,
    pub databases: BTreeMap<Engine, NeededDatabase>,
    /// The paths of the release's shared directories.
    pub shared: Vec<String>,
    /// The names of the release's variables.
    pub variables: BTreeSet<String>,
    pub cron: BTreeMap<Name, CronJob>,
    pub memory_mib: u64,
    pub vcpus: u64,
    pub published_at: Timestamp,
}

/// A database that a published release needs: a [`Binding`](super::Binding) without a specific database or credentials.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NeededDatabase {
    pub schema: Name,
    pub accepts_any_login: bool,
    pub scheme: Option<String>,
}

/// The catalog entry from which a package was installed. The API has verified its signature and its digest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedOrigin {
    pub city: Name,
    pub name: Name,
    pub release: u64,
    /// The entry as the publishing city signed it.
    pub document: String,
}
