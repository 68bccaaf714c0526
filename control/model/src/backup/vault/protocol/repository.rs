//! The files of a backup target's restic repositories, and the requests for those that a partner city stores.
//!
//! Every request is idempotent, because the link may deliver it twice. New variants go last.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::{Digest, ProjectId, Timestamp, backup::target::KeyDirectory};

/// The first line of an export. A tar of the repository `recovery` and of each `city` follows, each with its config last.
pub const EXPORT_HEADER: &str = "scp-backup-repositories 1\n";

/// A repository's name. Its text form is the repository's path in the target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepositoryName {
    Recovery,
    City,
    Project(ProjectId),
    /// A project's repository, or the city's, after a replacement of the recovery code.
    Later(KeyDirectory, Option<ProjectId>),
}

impl RepositoryName {
    /// The repository of a project, or of the city, in a directory or at the target's top.
    pub fn new(directory: Option<KeyDirectory>, project: Option<ProjectId>) -> Self {
        match directory {
            Some(directory) => Self::Later(directory, project),
            None => project.map_or(Self::City, Self::Project),
        }
    }

    pub fn directory(self) -> Option<KeyDirectory> {
        match self {
            Self::Later(directory, _) => Some(directory),
            Self::Recovery | Self::City | Self::Project(_) => None,
        }
    }

    pub fn project(self) -> Option<ProjectId> {
        match self {
            Self::Project(id) => Some(id),
            Self::Later(_, project) => project,
            Self::Recovery | Self::City => None,
        }
    }

    /// Splits a path in a target into its repository and the rest.
    pub fn split(path: &str) -> Option<(Self, &str)> {
        let (first, below_first) = path.split_once('/')?;
        let directory = KeyDirectory::parse(first);
        let in_directory = if directory.is_some() { below_first } else { path };

        let (name, rest) = in_directory.split_once('/')?;
        match name {
            "recovery" if directory.is_none() => Some((Self::Recovery, rest)),
            "city" => Some((Self::new(directory, None), rest)),
            "projects" => {
                let (id, rest) = rest.split_once('/')?;
                Some((Self::new(directory, Some(id.parse().ok()?)), rest))
            }
            _ => None,
        }
    }

    pub fn config(self) -> RepositoryFile {
        self.file(FileKind::Config, Digest::default())
    }

    pub fn file(self, kind: FileKind, name: Digest) -> RepositoryFile {
        RepositoryFile { repository: self, kind, name }
    }
}

impl fmt::Display for RepositoryName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Recovery => f.write_str("recovery"),
            Self::City => f.write_str("city"),
            Self::Project(id) => write!(f, "projects/{id}"),
            Self::Later(directory, project) => write!(f, "{directory}/{}", Self::new(None, *project)),
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileKind {
    Config,
    Key,
    Lock,
    Snapshot,
    Index,
    Pack,
}

impl FileKind {
    /// The file kinds that have their own directory in a restic repository.
    pub const DIRECTORIES: [Self; 5] = [Self::Key, Self::Lock, Self::Snapshot, Self::Index, Self::Pack];

    pub fn path(self) -> &'static str {
        match self {
            Self::Config => "config",
            Self::Key => "keys",
            Self::Lock => "locks",
            Self::Snapshot => "snapshots",
            Self::Index => "index",
            Self::Pack => "data",
        }
    }

    pub fn of_directory(name: &str) -> Option<Self> {
        Self::DIRECTORIES.into_iter().find(|kind| kind.path() == name)
    }
}

/// A file of a repository. Its text form is its path in the target, in restic's default layout.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepositoryFile {
    pub repository: RepositoryName,
    pub kind: FileKind,
    /// The SHA-256 of the contents; zero for the config.
    pub name: Digest,
}

impl RepositoryFile {
    /// Parses a file's path in the target. Accepts only the canonical spelling.
    pub fn parse(path: &str) -> Option<Self> {
        let (repository, rest) = RepositoryName::split(path)?;
        let file = match rest.split_once('/') {
            None => repository.config(),
            Some((directory, below)) => {
                let kind = FileKind::of_directory(directory)?;
                // A pack is in a subdirectory, which the comparison below checks.
                let name = below.rsplit('/').next()?;
                repository.file(kind, name.parse().ok()?)
            }
        };
        (file.to_string() == path).then_some(file)
    }

    pub fn path_in_repository(&self) -> String {
        let kind = self.kind.path();
        let name = self.name;
        match self.kind {
            FileKind::Config => kind.into(),
            FileKind::Pack => format!("{kind}/{:02x}/{name}", name.0[0]),
            FileKind::Key | FileKind::Lock | FileKind::Snapshot | FileKind::Index => format!("{kind}/{name}"),
        }
    }
}

impl fmt::Display for RepositoryFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.repository, self.path_in_repository())
    }
}

/// Selects the files that a reader sees.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum View {
    Current,
    /// Includes deleted files, and excludes restic's locks and the files that arrived after `to`.
    History {
        to: Option<Timestamp>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileEntry {
    pub name: Digest,
    pub size: u64,
    /// When the file was stored, by the clock of the storage system.
    pub stored_at: Timestamp,
}

/// A part of a file, of at most [`CHUNK_BYTES`](super::CHUNK_BYTES).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FilePart {
    pub file: RepositoryFile,
    pub offset: u64,
    pub bytes: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepositoryRequest {
    /// Sets how long the partner retains a deleted file. Shortening the period affects only files that arrive afterwards.
    SetLockPeriod { seconds: u64 },
    /// Lists one page of files, sorted by name.
    List { repository: RepositoryName, kind: FileKind, view: View, after: Option<Digest> },
    /// Reads at most [`CHUNK_BYTES`](super::CHUNK_BYTES) of a file.
    Read { file: RepositoryFile, view: View, offset: u64, length: u64 },
    /// Stages any part of a file but the last, in any order.
    Stage(FilePart),
    /// Adds the last part, then verifies, syncs and publishes the file. An intact file of that name stays as it is.
    Commit(FilePart),
    /// Deletes a file. Only restic's lock files are removed immediately; any other file is hidden, and can still be undeleted.
    Delete(RepositoryFile),
    /// Undeletes all of the repository's files that `Delete` has hidden.
    Revive(RepositoryName),
    /// Lists the target's key directories, oldest first.
    ListDirectories,
}

impl RepositoryRequest {
    /// The repository to which the request adds data, if any. Writing a restic lock does not count, because
    /// locks contain no data and restores write them too.
    pub fn adds_to(&self) -> Option<RepositoryName> {
        match self {
            Self::Stage(part) | Self::Commit(part) => {
                (part.file.kind != FileKind::Lock).then_some(part.file.repository)
            }
            Self::SetLockPeriod { .. }
            | Self::List { .. }
            | Self::Read { .. }
            | Self::Delete(_)
            | Self::Revive(_)
            | Self::ListDirectories => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RepositoryReply {
    Done,
    /// One page of a listing. Pass `next`, if set, as `after` to get the next page.
    Page {
        files: Vec<FileEntry>,
        next: Option<Digest>,
    },
    /// A part of a file; `size` is the size of the complete file.
    Part {
        size: u64,
        bytes: Bytes,
    },
    Missing,
    Directories(Vec<KeyDirectory>),
}
