//! The catalog: an index of the complete snapshots in a target's repositories.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{CityId, Digest, Name, ProjectId, Subject, Timestamp, vm_snapshot::SnapshotConsistency};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RepositoryKey {
    pub target: Name,
    /// None: the city's repository.
    pub project: Option<ProjectId>,
}

impl RepositoryKey {
    /// The project or the city.
    pub fn owner(&self) -> Subject {
        self.project.map_or(Subject::City, Subject::Project)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogEntry {
    /// restic's id.
    pub snapshot: Digest,
    pub backup: BackupDescription,
    /// What the snapshot added to its repository; 0 if that is unknown.
    pub added_bytes: u64,
}

/// A snapshot stores its own description, so that the catalog can be rebuilt.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupDescription {
    /// The city that made the backup.
    pub city: CityId,
    pub project: Option<(ProjectId, Name)>,
    pub item: SavedObject,
    /// The disks of a VM, and the applications whose instant this backup defines. An application is a part of its first share, or
    /// of its project if it has none.
    pub parts: Vec<SavedObject>,
    /// The instant of the data. For a database: the end of the PITR range.
    pub at: Timestamp,
    pub chain: Option<SavedChain>,
    /// With holes.
    pub size_bytes: u64,
    /// Without holes.
    pub data_bytes: u64,
    pub consistency: Option<SnapshotConsistency>,
    /// The images and archives in the backup of a project or of the city.
    pub images: BTreeSet<Digest>,
}

/// One full backup of a database, and the logs since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedChain {
    /// A later snapshot with the same start contains all of an earlier one.
    pub started_at: Timestamp,
    /// The start of the PITR range.
    pub from: Timestamp,
    /// The end of the log, in the engine's numbering.
    pub position: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedObject {
    pub subject: Subject,
    pub kind: SavedKind,
    /// At the time of the backup.
    pub name: Name,
    /// An application's databases and further shares.
    pub uses: Vec<Subject>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SavedKind {
    App,
    Share,
    Database,
    Vm,
    Volume,
    Project,
    City,
}

impl SavedKind {
    pub const fn word(self) -> &'static str {
        match self {
            Self::App => "app",
            Self::Share => "share",
            Self::Database => "database",
            Self::Vm => "vm",
            Self::Volume => "volume",
            Self::Project => "project",
            Self::City => "city",
        }
    }

    /// Any kind but the city.
    pub fn from_word(word: &str) -> Option<Self> {
        let mut all =
            [Self::App, Self::Share, Self::Database, Self::Vm, Self::Volume, Self::Project].into_iter();
        all.find(|kind| kind.word() == word || (word == "db" && *kind == Self::Database))
    }
}

impl BackupDescription {
    /// The item and its parts.
    pub fn objects(&self) -> impl Iterator<Item = &SavedObject> {
        std::iter::once(&self.item).chain(&self.parts)
    }

    /// The earliest time that the backup can be restored to.
    pub fn earliest(&self) -> Timestamp {
        self.chain.as_ref().map_or(self.at, |chain| chain.from.min(self.at))
    }
}
