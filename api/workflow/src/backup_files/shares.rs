//! Finds a path on a share, or on the shares of an application as its instances mount them.

use std::{io, path::Path};

use scp_model::{
    ResourceId,
    app::{
        CODE_DIR, Mount, Runtime, Template,
        persistence::{DIRECTORY, HOME_DIR, directory_of},
    },
};
use serde::{Deserialize, Serialize};

use super::{
    ext4::Ext4,
    job::FileSearch,
    tools::{Tools, device},
    tree::{Node, Tree},
};
use crate::Result;

/// The directory of a share's file system that its clients see.
const EXPORTED: &str = "files";

#[derive(Clone, Serialize, Deserialize)]
pub struct Shares {
    /// The directory at which relative paths start.
    base: String,
    /// Mounts whose directory does not exist are ignored.
    mounts: Vec<Mount>,
    /// The share that holds the files which an OCI image's container has written outside its volumes.
    image_share: Option<ResourceId>,
}

impl Shares {
    pub fn of_share(share: ResourceId) -> Self {
        let mounts = vec![Mount { path: "/".into(), share, directory: String::new() }];
        Self { base: "/".into(), mounts, image_share: None }
    }

    pub fn of_app(template: &Template) -> Self {
        let mut mounts = Vec::new();
        let mut image_share = None;
        if let Some(persistence) = &template.persistence {
            let mount = |path: &str, directory: String| Mount {
                path: path.into(),
                share: persistence.share,
                directory,
            };

            let is_image = template.program.runtime == Runtime::Oci && !template.program.is_composed();
            mounts.extend(["/", HOME_DIR].map(|path| mount(path, directory_of(path))));
            if is_image {
                image_share = Some(persistence.share);
            } else {
                mounts.push(mount(CODE_DIR, directory_of(CODE_DIR)));
            }

            let inherited =
                persistence.inherited.iter().filter(|path| !Path::new(path).starts_with(DIRECTORY));
            mounts.extend(inherited.map(|path| mount(path, path.clone())));
        }

        mounts.extend(template.mounts.iter().cloned());
        Self { base: CODE_DIR.into(), mounts, image_share }
    }

    pub(super) fn find(&self, order: &FileSearch, tools: &Tools) -> Result<(Tree, Node)> {
        let path = Path::new(&order.path);
        let failed = |error: io::Error| order.unreadable(path, &error);
        let (mut tree, root) = self.mount(order, tools).map_err(failed)?;
        match tree.find(&root, &Path::new(&self.base).join(path)).map_err(failed)? {
            Some(node) => Ok((tree, node)),
            None if self.base == CODE_DIR => Err(order.not_found(path).because(format!(
                "only files on the application's shares are searched; a relative path starts at {CODE_DIR}"
            ))),
            None => Err(order.not_found(path)),
        }
    }

    /// Mounts the shares into a tree, and returns it with its root node.
    fn mount(&self, order: &FileSearch, tools: &Tools) -> io::Result<(Tree, Node)> {
        let mut tree = Tree::default();
        for (index, disk) in order.disks.iter().enumerate() {
            tree.systems.push(Box::new(Ext4::open(tools, &device(index, 0, disk.size_bytes))?));
        }

        let mut root = Node { path: "/".into(), layers: Vec::new() };
        let mut mounts = Vec::new();
        for mount in &self.mounts {
            let Some(directory) = find_on_share(&mut tree, order, mount.share, &mount.directory)? else {
                continue;
            };
            if mount.path == "/" {
                root.layers = directory.layers;
            } else {
                mounts.push(Node { path: Path::new(&self.base).join(&mount.path), layers: directory.layers });
            }
        }

        // The file `current` has the id of the container's root, whose upper layer holds what it has written.
        if let Some(share) = self.image_share
            && let Some(current) =
                find_on_share(&mut tree, order, share, &format!("{DIRECTORY}/roots/current"))?
        {
            let size_bytes = tree.stat(&current)?.file.size_bytes;
            let mut id = Vec::<u8>::new();
            tree.copy(&current, size_bytes, &mut id)?;
            let upper = format!("{DIRECTORY}/roots/{}/upper", String::from_utf8_lossy(&id));
            if let Some(directory) = find_on_share(&mut tree, order, share, &upper)? {
                root.layers.extend(directory.layers);
            }
        }

        tree.mounts = mounts;
        Ok((tree, root))
    }
}

fn find_on_share(
    tree: &mut Tree,
    order: &FileSearch,
    share: ResourceId,
    path: &str,
) -> io::Result<Option<Node>> {
    let system = order.disks.iter().position(|disk| disk.volume == share);
    let system = system.ok_or_else(|| io::Error::other(format!("the backup lacks the share {share}")))?;
    let root = tree.root_of(system);
    tree.find(&root, Path::new(&format!("{EXPORTED}/{path}")))
}
