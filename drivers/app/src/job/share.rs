//! Mounts a directory of a share in an instance's root, and seeds it first if it does not exist. Other instances and VMs can
//! change the share at any time, so all paths in it are resolved from open directories, without links.

use std::{
    fs::{self, File},
    io,
    os::unix::fs::{MetadataExt, OpenOptionsExt, fchown, lchown, symlink},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{CWD, RenameFlags, renameat_with},
    io::Errno,
    mount::{MountFlags, MountPropagationFlags, mount_bind, mount_change, mount_remount},
};
use scp_host::context::Context;
use serde::{Deserialize, Serialize};

use crate::tree::{Tree, relative, remove_any, through};

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct MountShare {
    /// Where the share is mounted on the node.
    pub(crate) share: PathBuf,
    pub(crate) directory: String,
    /// The instance's root directory. The next field is the mount point within it.
    pub(crate) root: PathBuf,
    pub(crate) path: PathBuf,
    /// The directory to seed the share from: the mount point as it was before other shares covered it.
    pub(crate) seed: PathBuf,
    pub(crate) owner: u32,
    /// Whether the seed's owners and modes are copied. A share supports owners only on the node that serves
    /// it.
    pub(crate) keeps_owners: bool,
    /// The user and group that take over the files of `owner`, if `owner` owns the directory. Imports and the
    /// share's clients create such files, which the image's own user could otherwise not change.
    pub(crate) heir: Option<(u32, u32)>,
    /// The instance's epoch, for a temporary name that no other instance uses.
    pub(crate) epoch: u64,
}

impl MountShare {
    pub(super) fn seed_only(&self) -> io::Result<()> {
        let is_file = Tree::without_links(&self.share, None)?.file(&self.directory).is_ok();
        if is_file { Ok(()) } else { self.open_source().map(drop) }
    }

    /// Opens the directory on the share. If it does not exist, it is first created with its initial files.
    fn open_source(&self) -> io::Result<File> {
        let share = Tree::without_links(&self.share, Some(self.owner))?;
        let directory = relative(&self.directory)?;
        let source = match share.dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.seed(&share, &directory).context("cannot copy the package's files to the share")?;
                share.dir(&directory)
            }
            opened => opened,
        }?;

        if let Some(heir) = self.heir
            && source.metadata()?.uid() == self.owner
        {
            self.hand_over(&share, &directory, heir).context("cannot give the files to the image's user")?;
        }

        Ok(source)
    }

    pub(super) fn run(&self) -> io::Result<()> {
        let source = self.open_source()?;
        let root = Tree::without_links(&self.root, Some(self.owner))?;
        mount_bind(through(&source), through(&root.make_dirs(&self.path)?))?;
        let mounted = root.dir(&self.path)?;
        // Make the mount private, or nested mounts would propagate to all instances.
        mount_change(through(&mounted), MountPropagationFlags::PRIVATE)?;
        Ok(mount_remount(through(&mounted), MountFlags::BIND | MountFlags::NOSUID | MountFlags::NODEV, "")?)
    }

    /// Creates the share's directory with its initial files. They are copied to a temporary directory, which
    /// is then renamed, so the first of several instances to finish wins.
    fn seed(&self, share: &Tree, directory: &Path) -> io::Result<()> {
        if !self.keeps_owners && fs::read_dir(&self.seed)?.next().is_none() {
            // There is nothing to copy, so create the directory in place. A rename could replace the empty
            // directory that another instance has created.
            return share.make_dirs(directory).map(drop);
        }

        let temporary = directory.with_file_name(format!(".scp-seed-{}", self.epoch));
        let (parent, from) = share.entry(&temporary)?;
        let (_parent, to) = share.entry(directory)?;
        remove_any(&from)?;
        self.copy(&self.seed, share, &temporary)?;

        if self.keeps_owners {
            // The share is local, so one `syncfs` covers all of an image's thousands of files.
            rustix::fs::syncfs(&parent)?;
        }

        let renamed = match renameat_with(CWD, &from, CWD, &to, RenameFlags::NOREPLACE) {
            // NFS lacks the no-replace flag. A plain rename is safe too: it fails if another instance won,
            // because that directory is not empty.
            Err(Errno::INVAL | Errno::NOSYS | Errno::NOTSUP) => rustix::fs::rename(&from, &to),
            renamed => renamed,
        };

        match renamed {
            Ok(()) => sync(&parent),
            Err(Errno::EXIST | Errno::NOTEMPTY) => remove_any(&from),
            Err(error) => Err(error.into()),
        }
    }

    fn copy(&self, from: &Path, share: &Tree, to: &Path) -> io::Result<()> {
        let dir = share.make_dirs(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            let new = through(&dir).join(entry.file_name());
            if metadata.is_dir() {
                self.copy(&entry.path(), share, &to.join(entry.file_name()))?;
            } else if metadata.is_symlink() {
                symlink(fs::read_link(entry.path())?, &new)?;
                if self.keeps_owners {
                    lchown(new, Some(metadata.uid()), Some(metadata.gid()))?;
                }
            } else if metadata.is_file() {
                let mut file = create(&new, metadata.mode() & 0o755)?;
                io::copy(&mut File::open(entry.path())?, &mut file)?;
                share.give(&file);
                self.finish_copy(&file, &metadata)?;
            }
        }

        self.finish_copy(&dir, &fs::metadata(from)?)
    }

    fn finish_copy(&self, copy: &File, original: &fs::Metadata) -> io::Result<()> {
        if !self.keeps_owners {
            return sync(copy);
        }
        fchown(copy, Some(original.uid()), Some(original.gid()))?;
        copy.set_permissions(original.permissions())?;
        copy.set_modified(original.modified()?)
    }

    /// Changes the owner of a tree. The directory itself comes last, so that the next instance continues an
    /// interrupted run.
    fn hand_over(&self, share: &Tree, path: &Path, heir: (u32, u32)) -> io::Result<()> {
        let dir = share.dir(path)?;
        let (heir_uid, heir_gid) = heir;
        let uid = Some(heir_uid);
        let gid = Some(heir_gid);
        for entry in fs::read_dir(through(&dir))? {
            let entry = entry?;
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                self.hand_over(share, &path.join(entry.file_name()), heir)?;
            } else if metadata.uid() == self.owner {
                lchown(entry.path(), uid, gid)?;
            }
        }

        if dir.metadata()?.uid() == self.owner { fchown(&dir, uid, gid) } else { Ok(()) }
    }
}

/// Creates a file, and never opens an existing one. A failover of the share can report that the file just
/// created already exists; it is then removed and created again.
fn create(path: &Path, mode: u32) -> io::Result<File> {
    let open = || File::options().write(true).create_new(true).mode(mode).open(path);
    match open() {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => remove_any(path).and_then(|()| open()),
        opened => opened,
    }
}

/// Syncs a file. A file system whose operations are all synchronous may not implement the call.
pub(super) fn sync(file: &File) -> io::Result<()> {
    match rustix::fs::fsync(file) {
        Ok(()) | Err(Errno::INVAL | Errno::NOSYS) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seeded_file_replaces_an_entry_and_follows_no_link() {
        let dir = tempfile::tempdir().unwrap();
        let [path, target] = ["file", "target"].map(|name| dir.path().join(name));
        symlink(&target, &path).unwrap();
        create(&path, 0o644).unwrap();
        assert!(path.is_file() && !target.exists());
    }
}
