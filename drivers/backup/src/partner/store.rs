//! A partner city's repositories on this server. **The layout is a stored format.**
//!
//! ```text
//! vaults/CITY/target/retention.json           the lock periods
//! vaults/CITY/target/REPOSITORY/              restic's layout; a file's mtime is its arrival
//! vaults/CITY/target/REPOSITORY/hidden/PATH   empty: that file was deleted at this mtime
//! vaults/CITY/target/REPOSITORY/staged/PATH   an incomplete upload
//! vaults/CITY/target/REPOSITORY/used          empty: the mtime is the last use
//! ```
//! PATH is a file's path in the repository, with hyphens for slashes. Hidden files stay in place, so stock restic reads them.
//! Every change holds the store's mutex, so no part can be written into a file after its verification.

use std::{
    fs::{self, DirBuilder, File, Metadata},
    io,
    os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

use digest_io::IoWrapper;
use scp_host::file::{found, ignore_missing, names, replace, sync_dir};
use scp_model::{
    Digest, Name, Timestamp,
    backup::{
        target::KeyDirectory,
        vault::protocol::{
            CHUNK_BYTES,
            repository::{FilePart, RepositoryReply, RepositoryRequest},
        },
    },
};
use sha2::{Digest as _, Sha256};

use super::retention::Retention;
use crate::{
    rest::{FileEntry, FileKind, RepositoryFile, RepositoryName, View},
    vault::store::{BLOCK_BYTES, Limits, Store, blocks, refused, size_of_tree},
};

pub(super) const TARGET: &str = "target";
pub(super) const RETENTION: &str = "retention.json";
pub(super) const HIDDEN: &str = "hidden";
pub(super) const STAGED: &str = "staged";
pub(super) const USED: &str = "used";
/// Maximum file size: twice restic's largest pack size.
const FILE_BYTES_MAX: u64 = 256 << 20;
/// Files per page. Each entry can cost a disk seek, and the page must be complete within the link's timeout.
pub(super) const PAGE_FILES: usize = 1000;
/// Number of restic lock files per repository that are accepted even when the quota is used up.
const EXEMPT_LOCKS_MAX: usize = 32;
/// Limits a repository's index files, relative to its packs, once the quota is used up.
const PACK_BYTES_PER_INDEX_BYTE: u64 = 16;

/// The key directories of the target at `root`, oldest first.
pub(super) fn key_directories(root: &Path) -> io::Result<Vec<KeyDirectory>> {
    let mut directories: Vec<_> = names(root)?.iter().filter_map(|name| KeyDirectory::parse(name)).collect();
    directories.sort_unstable();
    Ok(directories)
}

/// One city's repositories, for the duration of a request.
pub(crate) struct HostedTarget<'a> {
    store: &'a Store,
    city: &'a Name,
    limits: Limits,
    root: PathBuf,
}

impl<'a> HostedTarget<'a> {
    pub(crate) fn new(store: &'a Store, city: &'a Name, limits: Limits) -> Self {
        Self { store, city, limits, root: store.root.join(city.as_str()).join(TARGET) }
    }

    pub(crate) fn execute(&self, request: &RepositoryRequest) -> io::Result<RepositoryReply> {
        match request {
            RepositoryRequest::List { repository, kind, view, after } => {
                self.list(*repository, *kind, *view, *after)
            }
            RepositoryRequest::Read { file, view, offset, length } => {
                self.read(*file, *view, *offset, *length)
            }
            RepositoryRequest::SetLockPeriod { seconds } => {
                self.change(|used| self.set_lock_period(*seconds, used))
            }
            RepositoryRequest::Stage(part) => self.change(|used| self.stage(part, used).map(drop)),
            RepositoryRequest::Commit(part) => self.change(|used| self.commit(part, used)),
            RepositoryRequest::Delete(file) => self.change(|used| self.delete(*file, used)),
            RepositoryRequest::Revive(repository) => self.change(|used| self.revive(*repository, used)),
            RepositoryRequest::ListDirectories => {
                key_directories(&self.root).map(RepositoryReply::Directories)
            }
        }
    }

    fn change(&self, work: impl FnOnce(&mut u64) -> io::Result<()>) -> io::Result<RepositoryReply> {
        self.store.change(self.city, work).map(|()| RepositoryReply::Done)
    }

    fn dir(&self, repository: RepositoryName) -> PathBuf {
        self.root.join(repository.to_string())
    }

    fn path(&self, file: RepositoryFile) -> PathBuf {
        self.root.join(file.to_string())
    }

    fn path_in(&self, area: &str, file: RepositoryFile) -> PathBuf {
        self.dir(file.repository).join(area).join(file.path_in_repository().replace('/', "-"))
    }

    /// Returns a file's listing entry, or `None` if `view` does not include the file.
    fn entry(&self, file: RepositoryFile, view: View) -> io::Result<Option<FileEntry>> {
        let Some(metadata) = found(fs::metadata(self.path(file)))? else { return Ok(None) };
        let stored_at = modified(&metadata)?;
        let is_visible = match view {
            View::Current => !self.path_in(HIDDEN, file).try_exists()?,
            View::History { to } => file.kind != FileKind::Lock && to.is_none_or(|to| stored_at <= to),
        };
        if !is_visible {
            return Ok(None);
        }

        Ok(Some(FileEntry { name: file.name, size: metadata.len(), stored_at }))
    }

    fn list(
        &self,
        repository: RepositoryName,
        kind: FileKind,
        view: View,
        after: Option<Digest>,
    ) -> io::Result<RepositoryReply> {
        let dir = self.dir(repository).join(kind.path());
        let dirs: Vec<PathBuf> = match kind {
            FileKind::Config => {
                let files = Vec::from_iter(self.entry(repository.config(), view)?);
                return Ok(RepositoryReply::Page { files, next: None });
            }
            FileKind::Pack => {
                // Packs are in subdirectories that are named after the first byte of their ids.
                let first_byte = after.unwrap_or_default().0[0];
                (first_byte..=u8::MAX).map(|byte| dir.join(format!("{byte:02x}"))).collect()
            }
            FileKind::Key | FileKind::Lock | FileKind::Snapshot | FileKind::Index => vec![dir],
        };

        let mut page = Vec::<Digest>::new();
        for dir in dirs {
            let listed = names(&dir)?.into_iter().filter_map(|name| name.parse::<Digest>().ok());
            page.extend(listed.filter(|name| Some(*name) > after));
            if page.len() >= PAGE_FILES {
                break;
            }
        }

        page.sort_unstable();
        page.truncate(PAGE_FILES);

        let files = page.iter().filter_map(|name| self.entry(repository.file(kind, *name), view).transpose());
        Ok(RepositoryReply::Page {
            files: files.collect::<io::Result<_>>()?,
            next: page.get(PAGE_FILES - 1).copied(),
        })
    }

    fn read(
        &self,
        file: RepositoryFile,
        view: View,
        offset: u64,
        length: u64,
    ) -> io::Result<RepositoryReply> {
        let opened = found(File::open(self.path(file)))?;
        let entry = self.entry(file, view)?;
        let Some(opened) = opened else { return Ok(RepositoryReply::Missing) };
        let Some(FileEntry { size, .. }) = entry else { return Ok(RepositoryReply::Missing) };

        // Record a use of the repository when its config is read, which restic does whenever it opens one.
        // Only log a failure, because a disk that has become read-only must still serve restores.
        if file.kind == FileKind::Config
            && let Err(error) = self.change(|used| self.record_use(file.repository, used))
        {
            tracing::warn!(%error, city = %self.city, "the use of a hosted repository cannot be recorded");
        }

        let length = length.min(size.saturating_sub(offset)).min(CHUNK_BYTES as u64);
        let mut bytes = vec![0u8; length as usize];
        opened.read_exact_at(&mut bytes, offset)?;
        Ok(RepositoryReply::Part { size, bytes: bytes.into() })
    }

    fn record_use(&self, repository: RepositoryName, used: &mut u64) -> io::Result<()> {
        let marker = self.open(&self.dir(repository).join(USED), used)?;
        set_modified(&marker, self.limits.now)
    }

    fn set_lock_period(&self, seconds: u64, used: &mut u64) -> io::Result<()> {
        if seconds > self.limits.keep_s_max {
            return Err(refused(format!(
                "it keeps backups for at most {} s, not {seconds} s. Choose a shorter retention, or its administrator runs: \
                 scpctl backup vault host {} --quota SIZE --max-keep DURATION",
                self.limits.keep_s_max, self.city
            )));
        }

        let before = Retention::load(&self.root)?;
        let retention = before.clone().unwrap_or_default().with_lock_period(seconds, self.limits);
        if before.as_ref() != Some(&retention) {
            let path = self.root.join(RETENTION);
            self.make_dirs(&self.root, used)?;
            let replaced = size_of_tree(&path)?;
            replace(&path, &serde_json::to_vec(&retention)?)?;
            *used = used.saturating_sub(replaced) + size_of_tree(&path)?;
        }

        Ok(())
    }

    fn stage(&self, part: &FilePart, used: &mut u64) -> io::Result<File> {
        let file = part.file;
        let end = part.offset.saturating_add(part.bytes.len() as u64);
        if part.bytes.len() > CHUNK_BYTES || end > FILE_BYTES_MAX {
            return Err(refused(format!(
                "a part has at most {CHUNK_BYTES} bytes, and a file {FILE_BYTES_MAX}"
            )));
        }

        if !self.root.join(RETENTION).try_exists()? {
            return Err(refused("the vault has no lock period yet"));
        }

        // Refuse to create a repository over a deleted one that is still retained: the new key would make the
        // old one unreadable.
        if self.path_in(HIDDEN, file.repository.config()).try_exists()? {
            return Err(refused(format!(
                "the repository {} was deleted, and accepts no files until it is recovered or has expired",
                file.repository
            )));
        }

        let path = self.path_in(STAGED, file);
        let before = size_of_tree(&path)?;
        if !self.is_exempt(file, end)? {
            let added = blocks(end).saturating_sub(before);
            let is_over = *used + added > self.limits.quota_bytes;
            let counted = if is_over && self.is_needed_to_prune(file, added)? { 0 } else { *used + added };
            self.store.admit(self.city, self.limits, counted, added, &self.root)?;
        }

        let staged = self.open(&path, used)?;
        self.record_use(file.repository, used)?;
        staged.write_all_at(&part.bytes, part.offset)?;
        *used += size_of_tree(&path)?.saturating_sub(before.max(BLOCK_BYTES));
        set_modified(&staged, self.limits.now)?;
        Ok(staged)
    }

    /// Whether a file is exempt from the quota. restic needs a lock to restore from a full vault, or to
    /// forget backups in it.
    fn is_exempt(&self, file: RepositoryFile, end: u64) -> io::Result<bool> {
        if file.kind != FileKind::Lock || end > BLOCK_BYTES {
            return Ok(false);
        }

        let dir = self.dir(file.repository);
        let locks = FileKind::Lock.path();
        let staged = names(&dir.join(STAGED))?.iter().filter(|name| name.starts_with(locks)).count();
        Ok(self.path(file.repository.config()).try_exists()?
            && staged + names(&dir.join(locks))?.len() < EXEMPT_LOCKS_MAX)
    }

    /// Whether a file may exceed the quota because restic writes a new index before it deletes a pack.
    fn is_needed_to_prune(&self, file: RepositoryFile, added: u64) -> io::Result<bool> {
        if file.kind != FileKind::Index || !self.path(file.repository.config()).try_exists()? {
            return Ok(false);
        }

        let size = |area: &str| size_of_tree(&self.dir(file.repository).join(area));
        let mut staged = 0;
        for name in names(&self.dir(file.repository).join(STAGED))? {
            if name.starts_with(file.kind.path()) {
                staged += size(&format!("{STAGED}/{name}"))?;
            }
        }

        let allowed = size(FileKind::Pack.path())? / PACK_BYTES_PER_INDEX_BYTE + CHUNK_BYTES as u64;
        Ok(size(file.kind.path())? + staged + added <= allowed)
    }

    fn commit(&self, part: &FilePart, used: &mut u64) -> io::Result<()> {
        let file = part.file;
        let path = self.path(part.file);
        let dir = path.parent().unwrap_or(&self.root);
        let staged_path = self.path_in(STAGED, file);

        let is_config = file.kind == FileKind::Config;
        let expected = if is_config { Digest(Sha256::digest(&part.bytes).into()) } else { file.name };
        match found(digest_of(&path))? {
            Some(stored) if stored == expected => {
                remove(&staged_path, used)?;
                self.record_use(file.repository, used)?;
            }
            Some(_) if is_config => return Err(refused(format!("{file} exists, and cannot be replaced"))),
            Some(_) | None => {
                let staged = self.stage(part, used)?;
                if digest_of(&staged_path)? != expected {
                    remove(&staged_path, used)?;
                    return Err(refused(format!("the contents of {file} do not match its name")));
                }
                staged.sync_all()?;
                self.make_dirs(dir, used)?;
                *used = used.saturating_sub(size_of_tree(&path)?);
                fs::rename(&staged_path, &path)?;
            }
        }

        // Sync the directory, because a file written before a crash may be visible without being durable.
        sync_dir(dir)?;

        let marker = self.path_in(HIDDEN, file);
        if marker.try_exists()? {
            remove(&marker, used)?;
            sync_dir(&self.dir(file.repository).join(HIDDEN))?;
        }

        Ok(())
    }

    fn delete(&self, file: RepositoryFile, used: &mut u64) -> io::Result<()> {
        // Also remove the partial upload, because restic deletes a file whose upload has failed.
        remove(&self.path_in(STAGED, file), used)?;
        if self.entry(file, View::Current)?.is_none() {
            return Ok(());
        }

        // A key without a config opens nothing, and would make the history of the next repository unreadable.
        let is_unused = file.kind == FileKind::Key && !self.path(file.repository.config()).try_exists()?;
        if file.kind == FileKind::Lock || is_unused {
            remove(&self.path(file), used)?;
            return sync_dir(&self.dir(file.repository).join(file.kind.path()));
        }

        self.record_use(file.repository, used)?;
        set_modified(&self.open(&self.path_in(HIDDEN, file), used)?, self.limits.now)?;
        sync_dir(&self.dir(file.repository).join(HIDDEN))
    }

    fn revive(&self, repository: RepositoryName, used: &mut u64) -> io::Result<()> {
        let dir = self.dir(repository).join(HIDDEN);
        if !dir.try_exists()? {
            return Ok(());
        }

        // Alphabetical order restores packs before the indexes that refer to them, and indexes before
        // snapshots.
        let mut markers = names(&dir)?;
        markers.sort_unstable();
        for name in markers {
            remove(&dir.join(name), used)?;
        }
        sync_dir(&dir)
    }

    /// Opens a file for writing, and creates it if necessary.
    fn open(&self, path: &Path, used: &mut u64) -> io::Result<File> {
        if !path.try_exists()? {
            self.make_dirs(path.parent().unwrap_or(&self.root), used)?;
            *used += BLOCK_BYTES;
        }
        File::options().write(true).create(true).truncate(false).mode(0o600).open(path)
    }

    fn make_dirs(&self, dir: &Path, used: &mut u64) -> io::Result<()> {
        let missing: Vec<&Path> = dir.ancestors().take_while(|ancestor| !ancestor.exists()).collect();
        for dir in missing.into_iter().rev() {
            DirBuilder::new().mode(0o700).create(dir)?;
            sync_dir(dir.parent().unwrap_or(dir))?;
            if dir != self.store.root {
                *used += BLOCK_BYTES;
            }
        }
        Ok(())
    }
}

/// Removes a file if it exists.
pub(super) fn remove(path: &Path, used: &mut u64) -> io::Result<()> {
    *used = used.saturating_sub(size_of_tree(path)?);
    ignore_missing(fs::remove_file(path))
}

fn digest_of(path: &Path) -> io::Result<Digest> {
    let mut hasher = IoWrapper(Sha256::new());
    io::copy(&mut File::open(path)?, &mut hasher)?;
    Ok(Digest(hasher.0.finalize().into()))
}

pub(super) fn modified(metadata: &Metadata) -> io::Result<Timestamp> {
    Ok(Timestamp(metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64))
}

fn set_modified(file: &File, at: Timestamp) -> io::Result<()> {
    file.set_modified(UNIX_EPOCH + Duration::from_millis(at.0))
}
