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

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

use serde::{Deserialize, Serialize};

use super::CODE_DIR;
use crate::{ResourceId, Since};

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
    #[serde(default, with = "Since::<5>")]
    pub choices: MergeChoices,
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

/// What the user has decided for one merge, beside its [`Conflicts`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeChoices {
    /// The winner for single files and directories, by their paths in the package.
    pub files: BTreeMap<String, Conflicts>,
    /// Counts the pushes that have asked for the package's files. Each is a merge even of an unchanged package, which a
    /// restart does not repeat.
    pub reinstalls: u64,
}

impl MergeChoices {
    /// Reads a list such as `package,keep:config.php`, and returns the choice for all other files first.
    pub fn parse(list: &str) -> Result<(Conflicts, Self), &'static str> {
        const FORM: &str = "is refuse, package or keep, or a list such as package,keep:config.php";
        const BYTES_MAX: usize = 4096;
        if list.len() > BYTES_MAX {
            return Err("is too long: name directories instead of their files");
        }

        let mut others = None;
        let mut choices = Self::default();
        for item in list.split(',') {
            let Some((word, path)) = item.split_once(':') else {
                if others.replace(Conflicts::from_word(item).ok_or(FORM)?).is_some() {
                    return Err(FORM);
                }
                continue;
            };

            let winner =
                Conflicts::from_word(word).filter(|winner| *winner != Conflicts::Refuse).ok_or(FORM)?;
            let path = path.trim_start_matches("./").trim_end_matches('/');
            if path.split('/').any(|name| ["", ".", ".."].contains(&name)) {
                return Err("takes paths that are relative to the package");
            }
            choices.files.insert(path.to_owned(), winner);
        }

        Ok((others.unwrap_or_default(), choices))
    }

    /// The choice for `path`, or else for the nearest directory above it.
    pub fn of(&self, path: &Path) -> Option<Conflicts> {
        path.ancestors().find_map(|above| self.files.get(above.to_str()?)).copied()
    }
}

/// Whether a file of a package belongs to its version, as opposed to the settings, data and caches of an installation.
/// Only the path is known, so a doubtful file counts as the installation's, and stays.
pub fn is_program_file(path: &Path) -> bool {
    const DIRECTORIES: [&str; 20] = [
        ".next",
        "__pycache__",
        "cache",
        "conf",
        "config",
        "content",
        "data",
        "database",
        "db",
        "etc",
        "files",
        "log",
        "logs",
        "media",
        "sessions",
        "settings",
        "storage",
        "tmp",
        "uploads",
        "var",
    ];
    const EXTENSIONS: [&str; 14] = [
        "cfg",
        "conf",
        "csv",
        "dat",
        "db",
        "env",
        "ini",
        "log",
        "properties",
        "sqlite",
        "sqlite3",
        "toml",
        "yaml",
        "yml",
    ];
    const NAMES: [&str; 5] = ["data", "database", "db", "local", "robots"];

    let path = path.to_string_lossy().to_lowercase();
    let (dirs, name) = path.rsplit_once('/').unwrap_or(("", path.as_str()));

    // Deeper down, and in dependencies, such names are mostly those of source directories.
    let is_dependency = dirs.starts_with("vendor/") || dirs.starts_with("node_modules/");
    let is_in_data = !is_dependency && dirs.split('/').take(2).any(|dir| DIRECTORIES.contains(&dir));
    let is_settings = !is_dependency && (name.contains("config") || name.contains("settings"));
    let has_data_name = name.split('.').next().is_some_and(|stem| !is_dependency && NAMES.contains(&stem))
        || name.rsplit('.').next().is_some_and(|extension| EXTENSIONS.contains(&extension));
    !(is_in_data || is_settings || has_data_name || name.starts_with('.') || dirs.ends_with("__pycache__"))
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_nearest_choice_decides_a_file() {
        let (others, choices) = MergeChoices::parse("package,keep:./theme/,package:theme/base.css").unwrap();
        let found = ["theme/own.css", "theme/base.css", "themes"].map(|path| choices.of(Path::new(path)));
        assert_eq!(
            (others, found),
            (Conflicts::Package, [Some(Conflicts::Keep), Some(Conflicts::Package), None])
        );

        for list in ["", "both", "keep,package", "refuse:a", "keep:", "keep:/a", "keep:../a"] {
            assert!(MergeChoices::parse(list).is_err(), "{list}");
        }
    }
}
