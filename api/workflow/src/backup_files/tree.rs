//! A directory tree over one or more file systems. Symbolic links and `..` are resolved inside it.

use std::{
    collections::BTreeMap,
    ffi::{OsStr, OsString},
    io::{self, Write},
    path::{Path, PathBuf},
};

use scp_client::v1::{SavedFile, SavedFileKind};
use unicode_normalization::UnicodeNormalization;

/// Maximum symlinks followed in one path, as in Linux.
const LINKS_MAX: usize = 40;

pub(super) trait FileSystem {
    fn root(&self) -> Inode;
    fn ignores_case(&self) -> bool;
    /// Lists a directory, without `.` and `..`.
    fn list(&mut self, directory: &Inode) -> io::Result<Vec<(OsString, Inode)>>;
    fn stat(&mut self, inode: &Inode) -> io::Result<Stat>;
    fn copy(&mut self, file: &Inode, size_bytes: u64, output: &mut dyn Write) -> io::Result<()>;
}

#[derive(Clone)]
pub(super) struct Inode {
    pub(super) number: u64,
    /// The inode's path. Used only for NTFS, because ntfsls takes no inode number.
    pub(super) path: String,
}

pub(super) struct Stat {
    pub(super) file: SavedFile,
    /// Why the contents cannot be read.
    pub(super) obstacle: Option<&'static str>,
}

#[derive(Clone)]
pub(super) struct Node {
    /// Absolute path.
    pub(super) path: PathBuf,
    /// The inodes overlaid at this path, each with the index of its file system. The first one wins, except
    /// that directories are merged. Empty for a directory that only leads to a mount point.
    pub(super) layers: Vec<(usize, Inode)>,
}

#[derive(Default)]
pub(super) struct Tree {
    pub(super) systems: Vec<Box<dyn FileSystem>>,
    /// Each mount hides whatever is at its path, including an earlier mount.
    pub(super) mounts: Vec<Node>,
}

impl Tree {
    pub(super) fn root_of(&self, system: usize) -> Node {
        Node { path: "/".into(), layers: vec![(system, self.systems[system].root())] }
    }

    pub(super) fn stat(&mut self, node: &Node) -> io::Result<Stat> {
        match node.layers.first() {
            Some((system, inode)) => self.systems[*system].stat(inode),
            None => Ok(Stat { file: SavedFile::new(SavedFileKind::Directory, 0o755), obstacle: None }),
        }
    }

    pub(super) fn copy(&mut self, file: &Node, size_bytes: u64, output: &mut dyn Write) -> io::Result<()> {
        let (system, inode) = file.layers.first().ok_or(io::ErrorKind::IsADirectory)?;
        self.systems[*system].copy(inode, size_bytes, output)
    }

    /// Lists a node's children. Empty unless it is a directory.
    pub(super) fn children(&mut self, node: &Node) -> io::Result<BTreeMap<OsString, Node>> {
        let mut children = BTreeMap::<OsString, Node>::new();
        let empty = |name: &OsString| Node { path: node.path.join(name), layers: Vec::new() };
        for (system, directory) in &node.layers {
            if self.systems[*system].stat(directory)?.file.kind != SavedFileKind::Directory {
                break;
            }
            for (name, inode) in self.systems[*system].list(directory)? {
                children.entry(name).or_insert_with_key(empty).layers.push((*system, inode));
            }
        }

        for mount in &self.mounts {
            let Ok(below) = mount.path.strip_prefix(&node.path) else { continue };
            let Some(name) = below.iter().next() else { continue };
            let child = children.entry(name.to_owned()).or_insert_with_key(empty);
            if child.path == mount.path {
                child.layers.clone_from(&mount.layers);
            }
        }

        Ok(children)
    }

    /// Resolves a path, following links in every component including the last.
    pub(super) fn find(&mut self, root: &Node, path: &Path) -> io::Result<Option<Node>> {
        let mut pending: Vec<OsString> = path.iter().rev().map(OsStr::to_owned).collect();
        let mut trail = Vec::<Node>::new();
        let mut links = 0;
        while let Some(name) = pending.pop() {
            if name == "/" {
                trail.clear();
            } else if name == ".." {
                trail.pop();
            } else if name != "." {
                let Some(child) = self.child(trail.last().unwrap_or(root), &name)? else { return Ok(None) };
                match self.stat(&child)?.file.link {
                    None => trail.push(child),
                    Some(_) if links == LINKS_MAX => {
                        return Err(io::Error::other("its symbolic links form a loop"));
                    }
                    Some(target) => {
                        links += 1;
                        pending.extend(target.as_path().iter().rev().map(OsStr::to_owned));
                    }
                }
            }
        }

        Ok(Some(trail.pop().unwrap_or_else(|| root.clone())))
    }

    fn child(&mut self, directory: &Node, name: &OsStr) -> io::Result<Option<Node>> {
        let mut children = self.children(directory)?;
        if let Some(exact) = children.remove(name) {
            return Ok(Some(exact));
        }

        let ignores_case = directory.layers.iter().any(|(system, _)| self.systems[*system].ignores_case());
        // A keyboard composes accents, and macOS stores them decomposed.
        let comparable = |name: &OsStr| {
            let composed: String = name.to_str()?.nfc().collect();
            Some(if ignores_case { composed.to_lowercase() } else { composed })
        };

        let Some(wanted) = comparable(name) else { return Ok(None) };
        let child =
            children.into_iter().find(|(name, _)| comparable(name.as_os_str()).as_ref() == Some(&wanted));
        Ok(child.map(|(_, node)| node))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_found_however_its_accents_are_encoded() {
        let node = |path: &str| Node { path: path.into(), layers: Vec::new() };
        let mut tree = Tree { systems: Vec::new(), mounts: vec![node("/cafe\u{301}"), node("/p\u{e3}o")] };
        let mut find = |path: &str| tree.find(&node("/"), Path::new(path)).unwrap().map(|found| found.path);

        assert_eq!(find("caf\u{e9}"), Some(PathBuf::from("/cafe\u{301}")));
        assert_eq!(find("pa\u{303}o"), Some(PathBuf::from("/p\u{e3}o")));
        assert_eq!(find("cafe"), None);
        assert_eq!(find("CAF\u{c9}"), None);
    }
}
