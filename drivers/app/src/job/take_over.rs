//! Copies the files that an instance has written to the share that its directory has just been given.
//!
//! Several instances may do so, and those of the next release already use the share. Of two versions of a file,
//! the package's is replaced; otherwise the newer one wins, and the other is saved below `.conflicts/`. The job
//! can be repeated. The instance and other clients can change both sides, so no path is resolved through a link.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

use digest_io::IoWrapper;
use scp_host::context::Context;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{MountShare, share::sync};
use crate::tree::{Tree, relative, remove_any, through};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TakeOver {
    /// The directory with all that the instance has written.
    pub(crate) written: PathBuf,
    /// The directory with the files that the instance has started from.
    pub(crate) package: Option<PathBuf>,
    /// The newly shared directory, relative to both.
    pub(crate) path: PathBuf,
    /// Where the share is mounted on the node.
    pub(crate) share: PathBuf,
    pub(crate) directory: String,
    pub(crate) owner: u32,
    pub(crate) epoch: u64,
}

struct Copier<'a> {
    job: &'a TakeOver,
    written: Tree,
    package: Option<Tree>,
    share: Tree,
}

impl TakeOver {
    pub(super) fn run(&self) -> io::Result<()> {
        let written = Tree::without_links(&self.written, None)?;
        if written.list(&self.path).is_empty() {
            return Ok(());
        }
        let package = self.package.as_ref().map(|dir| Tree::without_links(dir, None)).transpose()?;
        if let Some(seed) = package.as_ref().and_then(|package| package.dir(&self.path).ok()) {
            self.seed(&seed)?;
        }

        let share = Tree::without_links(&self.share, Some(self.owner))?;
        Copier { job: self, written, package, share }.merge_directory(&self.path, &relative(&self.directory)?)
    }

    /// Gives the share's directory the package's files, if no instance of the next release has done so yet.
    fn seed(&self, seed: &File) -> io::Result<()> {
        let job = MountShare {
            share: self.share.clone(),
            directory: self.directory.clone(),
            root: PathBuf::new(),
            path: PathBuf::new(),
            seed: through(seed),
            owner: self.owner,
            keeps_owners: false,
            heir: None,
            epoch: self.epoch,
        };
        job.seed_only()
    }
}

impl Copier<'_> {
    fn merge_directory(&self, from: &Path, to: &Path) -> io::Result<()> {
        let source = self.written.dir(from)?;
        let is_blocked = self.share.dir(to).is_err_and(|error| error.kind() != io::ErrorKind::NotFound);
        let to = if is_blocked { self.conflict_path(to) } else { to.to_owned() };
        self.share.make_dirs(&to)?;

        for entry in fs::read_dir(through(&source))? {
            let entry = entry?;
            let from = from.join(entry.file_name());
            let to = to.join(entry.file_name());
            let kind = entry.file_type()?;
            if kind.is_dir() {
                self.merge_directory(&from, &to)?;
            } else if kind.is_file() {
                self.merge_file(&from, &to).context(from.display())?;
            } else if kind.is_symlink() && !self.has_entry(&to)? {
                self.share.link(&to, &fs::read_link(entry.path())?.to_string_lossy())?;
            }
        }
        Ok(())
    }

    fn merge_file(&self, from: &Path, to: &Path) -> io::Result<()> {
        if !self.has_entry(to)? {
            return self.copy(from, to);
        }
        let Ok(present) = self.share.file(to) else { return self.copy(from, &self.conflict_path(to)) };
        let source = self.written.file(from)?;
        let is_newer = source.metadata()?.modified()? > present.metadata()?.modified()?;

        let present_digest = digest(present)?;
        if present_digest == digest(source)? {
            return Ok(());
        }

        // The package's version is replaced without being saved.
        let original = self.package.as_ref().and_then(|package| package.file(from).ok());
        if original.map(digest).transpose()? == Some(present_digest) {
            return self.copy(from, to);
        }

        // Both sides have changed the file: the newer version wins, and the other is saved.
        if !is_newer {
            return self.copy(from, &self.conflict_path(to));
        }
        let (_dir, entry) = self.share.entry(to)?;
        let (_conflicts, saved) = self.share.entry(self.conflict_path(to))?;
        fs::rename(entry, saved)?;
        self.copy(from, to)
    }

    fn has_entry(&self, path: &Path) -> io::Result<bool> {
        let (_dir, entry) = self.share.entry(path)?;
        Ok(fs::symlink_metadata(entry).is_ok())
    }

    fn conflict_path(&self, path: &Path) -> PathBuf {
        Path::new(".conflicts").join(self.job.epoch.to_string()).join(path)
    }

    /// Replaces a file on the share atomically and durably.
    fn copy(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut source = self.written.file(from)?;
        let metadata = source.metadata()?;
        let (dir, entry) = self.share.entry(to)?;
        let temporary = through(&dir).join(format!(".scp-new-{}", self.job.epoch));
        remove_any(&temporary)?;

        let mut copy =
            File::options().write(true).create_new(true).mode(metadata.mode() & 0o755).open(&temporary)?;
        io::copy(&mut source, &mut copy)?;
        self.share.give(&copy);
        sync(&copy)?;
        copy.set_modified(metadata.modified()?)?;
        fs::rename(temporary, entry)
    }
}

fn digest(mut file: File) -> io::Result<[u8; 32]> {
    let mut hash = IoWrapper(Sha256::new());
    io::copy(&mut file, &mut hash)?;
    Ok(hash.0.finalize().into())
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, SystemTime};

    use super::*;

    #[test]
    fn every_written_version_of_a_file_reaches_the_share() {
        let dir = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str, time_s: u64| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
            File::open(path)
                .unwrap()
                .set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(time_s))
                .unwrap();
        };
        put("package/forms/list", "shipped", 1);
        put("share/forms/list", "shipped", 9);
        put("share/forms/older", "theirs", 1);
        put("share/forms/newer", "theirs", 9);
        for name in ["list", "older", "newer", "2024/a.pdf"] {
            put(&format!("written/forms/{name}"), "ours", 5);
        }

        let job = TakeOver {
            written: dir.path().join("written"),
            package: Some(dir.path().join("package")),
            path: "forms".into(),
            share: dir.path().join("share"),
            directory: "forms".into(),
            owner: rustix::process::getuid().as_raw(),
            epoch: 7,
        };
        for _ in 0..2 {
            job.run().unwrap();
            let read = |path: &str| fs::read_to_string(job.share.join(path)).unwrap();
            assert_eq!(
                ["forms/list", "forms/older", "forms/2024/a.pdf", ".conflicts/7/forms/newer"].map(read),
                ["ours"; 4]
            );
            assert_eq!(["forms/newer", ".conflicts/7/forms/older"].map(read), ["theirs"; 2]);
        }
    }
}
