//! The catalog: an index of the complete snapshots in a target's repositories.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use crate::{
    CityId, Digest, ImageId, Name, ProjectId, ResourceId, Since, Subject, Timestamp,
    vm::snapshot::SnapshotConsistency,
};

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RepositoryKey {
    pub target: Name,
    /// The project whose backups the repository holds; `None` for the city's own repository.
    pub project: Option<ProjectId>,
}

impl RepositoryKey {
    /// The repository's owner: the project or the city.
    pub fn owner(&self) -> Subject {
        self.project.map_or(Subject::City, Subject::Project)
    }
}

/// The directory of a target that holds the restic repositories of one later [key rotation](crate::encryption::keys). The
/// repositories of the target's first key are at its top, which `None` stands for.
///
/// Its text form is its name in the target, and is a stored format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyDirectory {
    /// The time of the rotation. A city that was rebuilt to an earlier time can use the rotation's number again.
    pub since: Timestamp,
    pub rotation: u64,
}

impl KeyDirectory {
    /// Accepts only the canonical spelling.
    pub fn parse(name: &str) -> Option<Self> {
        let (since, rotation) = name.strip_prefix("key-")?.split_once('-')?;
        let directory = Self { since: Timestamp(since.parse().ok()?), rotation: rotation.parse().ok()? };
        (directory.to_string() == name).then_some(directory)
    }
}

impl fmt::Display for KeyDirectory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "key-{}-{}", self.since.0, self.rotation)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CatalogEntry {
    /// restic's id of the snapshot.
    pub snapshot: Digest,
    pub backup: BackupDescription,
    /// Bytes that the snapshot added to its repository; 0 if unknown.
    pub added_bytes: u64,
    /// Which of the owner's restic repositories has the snapshot.
    #[serde(default, with = "Since::<5>")]
    pub directory: Option<KeyDirectory>,
}

/// The description that each restic snapshot stores about itself, so that the catalog can be rebuilt from the
/// repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupDescription {
    /// The city that made the backup.
    pub city: CityId,
    pub project: Option<(ProjectId, Name)>,
    pub item: SavedObject,
    /// Further objects that this backup covers: a VM's disks, or applications. An application is listed in
    /// the backup of its first share, or of its project if it has no share. That backup defines the
    /// application's restore point.
    pub parts: Vec<SavedObject>,
    /// The point in time of the data. For a database: the end of the PITR range.
    pub at: Timestamp,
    pub chain: Option<SavedChain>,
    /// Logical size of the data, including sparse regions.
    pub size_bytes: u64,
    /// Size of the data, excluding sparse regions.
    pub data_bytes: u64,
    pub consistency: Option<SnapshotConsistency>,
    /// The images and archives in the backup of a project or of the city.
    pub images: BTreeSet<Digest>,
    /// For a share or a database: the releases of each application that uses it, the oldest first.
    #[serde(default, with = "Since::<5>")]
    pub releases: BTreeMap<ResourceId, Vec<SavedRelease>>,
}

/// A release that has used an application's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedRelease {
    /// Identifies the release. A city that was rebuilt to an earlier time uses its number again.
    pub created_at: Timestamp,
    /// `None` while it is being rolled out.
    pub live_at: Option<Timestamp>,
    pub package: ImageId,
}

/// A database's backup chain: one full backup, and the WAL or binlog written since.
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
    /// For an application, the databases and additional shares that it uses, which have their own backups.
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

    /// Parses the name of an object kind. The kind for the city itself is not accepted.
    pub fn from_word(word: &str) -> Option<Self> {
        if word == "db" {
            return Some(Self::Database);
        }
        let kinds = [Self::App, Self::Share, Self::Database, Self::Vm, Self::Volume, Self::Project];
        kinds.into_iter().find(|kind| kind.word() == word)
    }
}

impl BackupDescription {
    /// All objects that this backup covers: the main object, and its parts such as a VM's disks.
    pub fn objects(&self) -> impl Iterator<Item = &SavedObject> {
        std::iter::once(&self.item).chain(&self.parts)
    }

    /// The earliest time that the backup can be restored to.
    pub fn earliest(&self) -> Timestamp {
        self.chain.as_ref().map_or(self.at, |chain| chain.from.min(self.at))
    }
}
