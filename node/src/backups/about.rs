//! The metadata and layout of a restic snapshot. The tags, the paths and the JSON are stored formats.
//!
//! | item | files beside `manifest.json` |
//! |---|---|
//! | VM | `settings.json`, `volumes/ID/…`, `firmware/NAME` |
//! | volume, share | `settings.json`, `volumes/ID/…` |
//! | database | `settings.json`, `databases/ID/NAME` |
//! | project | `settings.json`, `images/DIGEST` |
//! | city | `state.backup`, `passwords.json`, `audit/NAME`, `images/DIGEST` |
//!
//! A VM's disk that was never placed on a server is not among the manifest's volumes: it equals its image, or is empty.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result};
use scp_backup::engine::{Manifest, Snapshot};
use scp_database::Chain;
use scp_model::{
    CityId, Digest, Name, ProjectId, ResourceId, UserId, backup::target::BackupDescription,
    database::fetched::DatabaseDescription,
};
use serde::{Deserialize, Serialize};

pub const SETTINGS: &str = scp_model::backup::saved::SETTINGS_FILE;
/// File with the city's state, in the format of [`crate::consensus::backup::write`].
pub const STATE: &str = "state.backup";
/// File with a JSON array of [`ProjectPassword`].
pub const PASSWORDS: &str = "passwords.json";
pub const AUDIT: &str = "audit";
pub const FIRMWARE: &str = "firmware";

pub fn image_path(digest: Digest) -> String {
    format!("images/{digest}")
}

pub fn database_path(database: ResourceId, file: &str) -> String {
    format!("databases/{database}/{file}")
}

/// The contents of the `about` field in a snapshot's manifest. It can contain secrets.
#[derive(Clone, Serialize, Deserialize)]
pub struct About {
    pub backup: BackupDescription,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<SavedDatabase>,
    /// The names of the audit log files below [`AUDIT`], in the order in which a rebuild must install them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub audit: Vec<String>,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct SavedDatabase {
    pub chain: Chain,
    pub description: DatabaseDescription,
}

#[derive(Clone, Serialize, Deserialize)]
pub struct ProjectPassword {
    pub id: ProjectId,
    pub name: Name,
    /// The password of the project's repository beside this city's repository; `None` if it cannot have one there.
    pub password: Option<String>,
    /// The passwords of its repositories with earlier keys, by the name of their directory. The target's top has the empty name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier: BTreeMap<String, String>,
    /// Approvers of the project's own two-person rule.
    pub approvers: Option<BTreeSet<UserId>>,
}

impl About {
    pub fn of(manifest: &Manifest) -> Result<Self> {
        Self::deserialize(&manifest.about).context("the backup's manifest has no valid description")
    }

    /// The snapshot's tags. Its time is `backup.at`.
    pub fn tags(&self) -> Vec<String> {
        let BackupDescription { city, item, .. } = &self.backup;
        let mut tags =
            vec![format!("city:{city}"), format!("kind:{}", item.kind.word()), format!("name:{}", item.name)];
        if self.backup.project.is_some() {
            tags.push(format!("id:{}", item.subject.id()));
        }
        if let Some(chain) = &self.backup.chain {
            tags.push(format!("chain:{}", chain.started_at.0));
        }
        tags
    }
}

/// Returns the city that saved a snapshot, or `None` if the platform did not save it.
pub fn city_of(snapshot: &Snapshot) -> Option<CityId> {
    snapshot.tag("city")?.parse().ok()
}
