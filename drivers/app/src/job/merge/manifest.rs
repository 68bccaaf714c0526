//! The file list of a package, and the record of the last merge.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs::{self, File},
    io::{self, BufReader, BufWriter, Read},
    mem::discriminant,
    os::unix::{ffi::OsStringExt, fs::MetadataExt},
    path::{Path, PathBuf},
};

use digest_io::IoWrapper;
use scp_host::context::Context;
use scp_model::Digest;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use sha2::{Digest as _, Sha256};

/// The version of the files in `merge/`.
const FORMAT: u32 = 1;
/// Maximum size of the manifest, which is enough for the largest build. A client of the share could replace
/// the file with a larger one.
const JSON_BYTES_MAX: u64 = 256 << 20;

/// A path that need not be UTF-8. It is stored as text, with one character for each byte.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", from = "String")]
pub(super) struct StoredPath(pub(super) PathBuf);

impl From<StoredPath> for String {
    fn from(path: StoredPath) -> Self {
        path.0.into_os_string().into_vec().into_iter().map(char::from).collect()
    }
}

impl From<String> for StoredPath {
    fn from(text: String) -> Self {
        Self(OsString::from_vec(text.chars().map(|c| c as u8).collect()).into())
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Entry {
    Absent,
    Directory,
    File {
        sha256: String,
        is_executable: bool,
    },
    Link(StoredPath),
    /// A socket or a pipe, which no package has.
    Special,
}

impl Entry {
    /// Reads the entry at `path`, without following a symlink at its end.
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        Self::inspect(path).context(path.display())
    }

    fn inspect(path: &Path) -> io::Result<Self> {
        let metadata = match fs::symlink_metadata(path) {
            Ok(metadata) => metadata,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::Absent),
            Err(error) => return Err(error),
        };

        if metadata.is_dir() {
            Ok(Self::Directory)
        } else if metadata.is_symlink() {
            Ok(Self::Link(StoredPath(fs::read_link(path)?)))
        } else if metadata.is_file() {
            let mut hash = IoWrapper(Sha256::new());
            io::copy(&mut BufReader::with_capacity(1 << 16, File::open(path)?), &mut hash)?;
            let sha256 = Digest(hash.0.finalize().into()).to_string();
            Ok(Self::File { sha256, is_executable: metadata.mode() & 0o111 != 0 })
        } else {
            Ok(Self::Special)
        }
    }

    /// The entry of a file with this content.
    pub(super) fn of_text(text: &[u8]) -> Self {
        Self::File { sha256: Digest(Sha256::digest(text).into()).to_string(), is_executable: false }
    }

    /// Compares contents and ignores modes. Installers change modes freely, so a mode alone is not a change
    /// by the application.
    pub(super) fn has_content_of(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::File { sha256: own, .. }, Self::File { sha256: other, .. }) => own == other,
            _ => self == other,
        }
    }
}

/// Everything below a directory. Each directory is followed by its contents.
pub(super) type Files = BTreeMap<StoredPath, Entry>;

pub(super) fn list(root: &Path) -> io::Result<Files> {
    let mut files = Files::new();
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        for child in fs::read_dir(root.join(&dir)).context(dir.display())? {
            let path = dir.join(child?.file_name());
            let entry = Entry::read(&root.join(&path))?;
            if entry == Entry::Directory {
                pending.push(path.clone());
            }
            files.insert(StoredPath(path), entry);
        }
    }

    Ok(files)
}

/// Where the application's version of a conflicting file is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Original {
    Kept,
    /// The application had deleted the file.
    Deleted,
    /// Path of the saved file, relative to the directory of all persistent files.
    Saved(StoredPath),
}

/// Records the release that the persistent files were merged with.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Manifest {
    format: u32,
    /// The digest of the package, or `None` if a merge has started and not finished.
    pub(super) code: Option<String>,
    /// The digest of the previous package. A rollback to that package undoes the conflict resolutions in `resolved`.
    pub(super) previous: Option<String>,
    pub(super) resolved: BTreeMap<StoredPath, Original>,
    /// The versions that the platform may have put at each path. There are several only during a merge.
    pub(super) versions: BTreeMap<StoredPath, Vec<Entry>>,
    /// Paths that a package and the application changed in the same way, each with its version from before
    /// the change.
    #[serde(default, skip_serializing_if = "Files::is_empty")]
    pub(super) adopted: Files,
    /// The results of merges by lines, and the replaced files that the user has chosen to keep. They are no sign of a
    /// self-update.
    #[serde(default, skip_serializing_if = "Files::is_empty")]
    pub(super) accepted: Files,
}

impl Manifest {
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let manifest = read_json(path)?.unwrap_or(Self {
            format: FORMAT,
            code: None,
            previous: None,
            resolved: BTreeMap::new(),
            versions: BTreeMap::new(),
            adopted: Files::new(),
            accepted: Files::new(),
        });
        if manifest.format != FORMAT {
            return Err(io::Error::other("a later release of the platform has merged these files"));
        }
        Ok(manifest)
    }

    pub(super) fn versions_of(&self, path: &StoredPath) -> &[Entry] {
        self.versions.get(path).map_or(&[Entry::Absent], Vec::as_slice)
    }

    /// Whether `found` is a version that the platform may have written at `path`.
    pub(super) fn knows(&self, path: &StoredPath, found: &Entry) -> bool {
        self.versions_of(path).iter().any(|version| version.has_content_of(found))
    }

    pub(super) fn accepts(&self, path: &StoredPath, found: &Entry) -> bool {
        self.accepted.get(path).is_some_and(|accepted| accepted.has_content_of(found))
    }

    /// Whether `found` is what the last merge has made of both sides' lines.
    pub(super) fn has_combined(&self, path: &StoredPath, found: &Entry) -> bool {
        self.accepts(path, found) && matches!(self.resolved.get(path), Some(Original::Saved(_)))
    }

    /// The package's version from which the application's file `found` descends. If a merge was interrupted, that is
    /// the old one, unless the merge had already written the file.
    pub(super) fn base_of(&self, path: &StoredPath, found: &Entry) -> &Entry {
        let versions = self.versions_of(path);
        let base = if self.has_combined(path, found) { versions.last() } else { versions.first() };
        base.unwrap_or(&Entry::Absent)
    }

    /// Whether a merge of `package` changes any of the package's files.
    pub(super) fn differs_from(&self, package: &Files) -> bool {
        self.versions.len() != package.len()
            || package.iter().any(|(path, entry)| self.versions_of(path).iter().any(|old| old != entry))
    }

    /// Starts a merge. From now on each path may have the old or the new version.
    pub(super) fn start_merge(&mut self, code: &str, package: &Files) {
        if let Some(merged) = self.code.take()
            && self.previous.as_deref() != Some(code)
        {
            self.previous = Some(merged);
            self.resolved = BTreeMap::new();
        }

        for path in package.keys() {
            self.versions.entry(path.clone()).or_insert_with(|| vec![Entry::Absent]);
        }

        for (path, versions) in &mut self.versions {
            let new = package.get(path).unwrap_or(&Entry::Absent);
            // When a file is replaced by one of another type, the path is briefly absent.
            let is_replaced = versions.iter().any(|old| discriminant(old) != discriminant(new));
            if !versions.contains(new) {
                versions.push(new.clone());
            }
            if is_replaced && !versions.contains(&Entry::Absent) {
                versions.push(Entry::Absent);
            }
        }
    }

    pub(super) fn finish_merge(&mut self, code: &str, package: Files) {
        let is_rollback = self.previous.as_deref() == Some(code);
        if is_rollback {
            self.previous = None;
            self.resolved.clear();
        }
        self.code = Some(code.into());
        self.adopted
            .retain(|path, before| !before.has_content_of(package.get(path).unwrap_or(&Entry::Absent)));
        self.accepted.retain(|path, _| package.contains_key(path));
        self.versions = package.into_iter().map(|(path, entry)| (path, vec![entry])).collect();
    }
}

/// Reads a JSON file. Returns `None` if it does not exist.
pub(super) fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        file => serde_json::from_reader(BufReader::new(file?.take(JSON_BYTES_MAX))).context(path.display()),
    }
}

/// Writes the file atomically and durably.
pub(super) fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    let temporary = path.with_extension("new");
    let mut writer = BufWriter::new(File::create(&temporary)?);
    serde_json::to_writer(&mut writer, value)?;
    writer.into_inner()?.sync_all()?;
    fs::rename(temporary, path)?;
    super::sync(path)
}
