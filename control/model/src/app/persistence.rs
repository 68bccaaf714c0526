//! Persistent applications: everything that they write is on a share, and a release is merged into those files.
//!
//! ```text
//!  SHARE/persistent/app      the package, with the application's changes
//!                   home     the home directory, with sessions and the losing versions of conflicts
//!                   paths/   an image's volumes, and the `writable` directories
//!                   roots/   what was written to an image outside those
//!                   merge/   the merged package's file list, and the files of the next one
//! ```
//! See [decision 60](../../../../docs/decisions/0060-applications-are-persistent.md).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::CODE_DIR;
use crate::ResourceId;

/// The directory of the share that holds the application's files.
pub const DIRECTORY: &str = "persistent";
/// The port on which an instance's supervisor proxies the router's requests. For a persistent instance, it flushes
/// the application's files to disk before it forwards a response.
pub const FRONT_PORT: u16 = 28080;
/// The home directory in a persistent sandbox.
pub const HOME_DIR: &str = "/home/user";
/// Path of a JSON array with the application's [`FileChange`]s. The file is created only for a terminal task
/// whose command mentions this path.
pub const CHANGES_FILE: &str = "/run/scp/changes.json";

/// Maps a path in the sandbox (absolute, or relative to the package) to the share's directory that stores it.
pub fn directory_of(path: &str) -> String {
    let below = |dir: &str| path.strip_prefix(dir).filter(|rest| rest.is_empty() || rest.starts_with('/'));
    match (below(CODE_DIR), below(HOME_DIR)) {
        _ if !path.starts_with('/') => format!("{DIRECTORY}/app/{path}"),
        (Some(rest), _) => format!("{DIRECTORY}/app{rest}"),
        (_, Some(rest)) => format!("{DIRECTORY}/home{rest}"),
        (None, None) => format!("{DIRECTORY}/paths{path}"),
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Persistence {
    /// The share's volume.
    pub share: ResourceId,
    pub access: FileAccess,
    pub conflicts: Conflicts,
    /// Directories of the package for which an earlier application may have left data on this share. Each is
    /// mounted if it exists there.
    pub inherited: BTreeSet<String>,
}

/// How instances access the persistent files. The state machine chooses this from the application's maximum number of instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FileAccess {
    /// The only instance runs on the share's server, and uses its file system directly.
    Local,
    /// Several instances mount the share.
    Network,
}

/// What a merge does with a file that the package and the application have changed differently.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Conflicts {
    /// The release fails, and nothing is changed.
    #[default]
    Refuse,
    /// The package's version is used, and the application's is saved.
    Package,
    /// The application's version stays, and the package's is saved.
    Keep,
}

impl Conflicts {
    pub const ALL: [Self; 3] = [Self::Refuse, Self::Package, Self::Keep];

    pub const fn word(self) -> &'static str {
        match self {
            Self::Refuse => "refuse",
            Self::Package => "package",
            Self::Keep => "keep",
        }
    }

    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|candidate| candidate.word() == word)
    }
}

/// A difference between an application's files and its package. A new directory is one change, with all of its contents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileChange {
    /// The path, relative to the package or absolute. A directory's path ends with `/`.
    pub path: String,
    pub change: ChangeKind,
    pub files: u64,
    pub size_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ChangeKind {
    Added,
    Modified,
    Deleted,
}

impl ChangeKind {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Added => "added",
            Self::Modified => "modified",
            Self::Deleted => "deleted",
        }
    }
}
