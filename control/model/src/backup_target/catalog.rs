//! The catalog: an index of the complete snapshots in a target's repositories.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{CityId, Digest, Name, ProjectId, Subject, Timestamp, vm_snapshot::SnapshotConsistency};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RepositoryKey {
    pub target: Name,
    /// `None` for the city's own repository.
    pub project: Option<ProjectId>,
}

impl RepositoryKey {
    /// The repository's owner: the project or the city.
    pub fn owner(&self) -> Subject {
        self.project.map_or(Subject::City, Subject::Project)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogEntry {
    /// restic's id of the snapshot.
    pub snapshot: Digest,
    pub backup: BackupDescription,
    /// Bytes that the snapshot added to its repository; 0 if unknown.
    pub added_bytes: u64,
}

/// The description that each restic snapshot stores about itself, so that the catalog can be rebuilt from the
/// repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupDescription {
    /// The city that made the backup.
    pub city: CityId,
    pub project: Option<(ProjectId, Name)>,
    pub item: SavedObject,
    /// The objects that are backed up as part of this item: a VM's disks, and the applications whose point in
    /// time this backup defines. An application is part of its first share, or of its project if it has no
    /// share.
    pub parts: Vec<SavedObject>,
    /// The point in time of the data. For a database: the end of the PITR range.
    pub at: Timestamp,
    pub chain: Option<SavedChain>,
    /// Size including holes.
    pub size_bytes: u64,
    /// Size excluding holes.
    pub data_bytes: u64,
    pub consistency: Option<SnapshotConsistency>,
    /// The images and archives in the backup of a project or of the city.
    pub images: BTreeSet<Digest>,
}

/// One full backup of a database, and the logs since.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedChain {
    /// Start of the chain's full backup. Of two snapshots with the same start, the later one contains all
    /// data of the earlier one.
    pub started_at: Timestamp,
    /// The start of the PITR range.
    pub from: Timestamp,
    /// The end position of the WAL or binlog, in the engine's numbering.
    pub position: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedObject {
    pub subject: Subject,
    pub kind: SavedKind,
    /// The object's name at the time of the backup.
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

    /// Parses any kind except the city.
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
