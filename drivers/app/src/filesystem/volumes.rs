//! The mounts of a service with an image.
//!
//! ```text
//!  SHARE/persistent/app/PATH                      a file or directory of the package
//!                   paths/volumes/NAME            a named volume
//!                   paths/services/SERVICE/PATH   an anonymous volume, or a `VOLUME` of the image
//! ```
//! Other services can change these at any time. A source is therefore opened without links, a target is resolved within the
//! sandbox's root, and both are mounted by their descriptors.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::CString,
    fs::{self, File},
    io,
    os::fd::AsRawFd,
    path::{Path, PathBuf},
};

use rustix::mount::{MountFlags, MountPropagationFlags, mount_bind, mount_change, mount_remount};
use scp_host::context::Context;
use scp_model::{
    Name,
    app::{
        CODE_DIR,
        order::Work,
        persistence::directory_of,
        service::{MountSource, Service, VOLUMES_DIR, start_order},
    },
};
use scp_sandbox::USER;

use super::{RESERVED, is_temporary, unpacked::image_of};
use crate::{
    account::Account,
    job::{Job, MountShare, image::ImageConfig},
    layout::Spec,
    tree::{Tree, relative, through},
};

pub(crate) const ANONYMOUS_DIR: &str = "/services";
const FLAGS: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

struct Mount {
    /// Source path relative to the share, or `None` for a tmpfs.
    source: Option<PathBuf>,
    is_seeded: bool,
    is_read_only: bool,
}

/// One service's use of a mount source.
struct Usage {
    source: PathBuf,
    /// The image's directory at the mount point, which can seed the volume.
    seed: Option<File>,
    /// The user and group that write, or `None` if the mount is read-only.
    writer: Option<(u32, u32)>,
}

fn is_reserved(path: &Path) -> bool {
    RESERVED.iter().any(|reserved| path.starts_with(reserved) || Path::new(reserved).starts_with(path))
}

/// The mounts, keyed by target relative to the root. A directory precedes the mounts below it.
fn mounts_of(name: &Name, service: &Service, image: &ImageConfig) -> io::Result<BTreeMap<PathBuf, Mount>> {
    let below = |dir: &str, path: &str| relative(format!("{}/{path}", directory_of(dir))).map(Some);
    let anonymous = |target: &Path| below(ANONYMOUS_DIR, &format!("{name}/{}", target.display()));
    let mut mounts = BTreeMap::new();
    for target in image.volumes() {
        let target = relative(target)?;
        if !is_reserved(&target) {
            let source = anonymous(&target)?;
            mounts.insert(target, Mount { source, is_seeded: true, is_read_only: false });
        }
    }

    for (target, mount) in &service.mounts {
        let target = relative(target)?;
        let (source, is_seeded) = match &mount.source {
            MountSource::Tmpfs if is_temporary(&target) => continue,
            MountSource::Tmpfs => (None, false),
            MountSource::Volume { name, is_seeded } if name.is_empty() => (anonymous(&target)?, *is_seeded),
            MountSource::Volume { name, is_seeded } => (below(VOLUMES_DIR, name)?, *is_seeded),
            MountSource::Package(path) => (below(CODE_DIR, path)?, false),
        };
        mounts.insert(target, Mount { source, is_seeded, is_read_only: mount.is_read_only });
    }
    Ok(mounts)
}

/// The sources of all services' mounts, relative to the share.
pub(crate) fn sources(spec: &Spec, bundle: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let mut sources = BTreeSet::new();
    for (name, service) in &spec.order.program.services {
        let Some((_, image)) = image_of(bundle, service)? else { continue };
        sources.extend(mounts_of(name, service, &image)?.into_values().filter_map(|mount| mount.source));
    }
    Ok(sources)
}

/// Lists the usages in the order in which the services start.
fn list_usages(spec: &Spec, bundle: &Path) -> io::Result<Vec<Usage>> {
    let services = &spec.order.program.services;
    let mut usages = Vec::new();
    for name in start_order(services) {
        let Some((dir, image)) = image_of(bundle, &services[name])? else { continue };
        let tree = Tree::rooted(&dir.join("tree"), None)?;
        let account = Account::find(&tree, image.user.as_deref().unwrap_or_default());
        let user = account.context(format_args!("service {name}"))?.user;
        for (target, mount) in mounts_of(name, &services[name], &image)? {
            let Some(source) = mount.source else { continue };
            let seed = if mount.is_seeded { tree.dir(target).ok() } else { None };
            let writer = (!mount.is_read_only).then_some((user.uid, user.gid));
            usages.push(Usage { source, seed, writer });
        }
    }

    Ok(usages)
}

/// Creates missing mount sources before any service starts. A volume is seeded from the first image that has
/// files at its mount point.
pub(crate) async fn create(spec: &Spec, bundle: &Path) -> io::Result<()> {
    let usages = list_usages(spec, bundle)?;
    let paths = spec.paths();
    let empty = Tree::without_links(&paths.disk(), None)?.make_dirs("empty")?;

    let is_empty = |dir: &File| fs::read_dir(through(dir)).is_ok_and(|mut entries| entries.next().is_none());
    let sources: BTreeSet<&PathBuf> = usages.iter().map(|usage| &usage.source).collect();
    for source in sources {
        let seeds =
            usages.iter().filter(|usage| usage.source == *source).filter_map(|usage| usage.seed.as_ref());
        // `false` sorts first, so this is the first seed with files, or else the first seed.
        let seed = seeds.min_by_key(|dir| is_empty(dir));

        let writers: BTreeSet<(u32, u32)> = usages
            .iter()
            .filter(|usage| usage.source.starts_with(source))
            .filter_map(|usage| usage.writer)
            .collect();

        // If only one user writes to the volume, transfer its files to that user. The root user is exempt,
        // because it may have given files to user 1000 on purpose.
        let heir = match writers.first() {
            Some(&(uid, gid)) if writers.len() == 1 && ![0, USER].contains(&uid) => {
                Some((spec.first_id + uid, spec.first_id + gid))
            }
            _ => None,
        };
        let job = MountShare {
            share: paths.local_share(),
            directory: source.to_string_lossy().into_owned(),
            root: PathBuf::new(),
            path: PathBuf::new(),
            seed: format!("/proc/{}/fd/{}", std::process::id(), seed.unwrap_or(&empty).as_raw_fd()).into(),
            owner: spec.owner(),
            keeps_owners: seed.is_some(),
            heir,
            epoch: spec.order.key.epoch.0,
        };
        Job::SeedShare(job).run(&spec.config).await.context("cannot prepare the source of a mount")?;
    }

    Ok(())
}

/// Mounts all of the service's volumes. Can block on the share.
pub(crate) fn mount(spec: &Spec, image: &ImageConfig) -> io::Result<()> {
    let order = &spec.order;
    let paths = spec.paths();
    let Some(name) = &order.service else { return Ok(()) };
    let Some(service) = order.own_service() else { return Ok(()) };

    let share = Tree::without_links(&paths.local_share(), None)?;
    let root = Tree::rooted(&paths.root(), Some(spec.first_id))?;
    let mut mounts = mounts_of(name, service, image)?;

    // A terminal also gets all named volumes, unless the image or the service uses their directory.
    let volumes_dir = relative(VOLUMES_DIR)?;
    let source = PathBuf::from(directory_of(VOLUMES_DIR));
    let is_free =
        root.list(&volumes_dir).is_empty() && !mounts.keys().any(|mounted| mounted.starts_with(&volumes_dir));
    if matches!(order.work, Work::Terminal { .. }) && is_free && share.has(&source) {
        mounts.insert(volumes_dir, Mount { source: Some(source), is_seeded: false, is_read_only: false });
    }

    let mut read_only = Vec::new();
    for (target, mount) in mounts {
        let source = mount.source.map(|path| open(&share, &path)).transpose();
        let mounted = source.and_then(|source| attach(spec, &root, source, &target));
        let mounted = mounted.context(format_args!("cannot mount /{}", target.display()))?;
        if mount.is_read_only {
            read_only.push(mounted);
        }
    }

    if service.is_read_only {
        read_only.push(root.dir("")?);
    }

    // Make mounts read-only last, because mount points may have to be created in them.
    for mounted in read_only {
        mount_remount(through(&mounted), MountFlags::BIND | MountFlags::RDONLY | FLAGS, "")?;
    }

    Ok(())
}

/// Opens a regular file or a directory.
fn open(tree: &Tree, path: &Path) -> io::Result<File> {
    tree.file(path).or_else(|_| tree.dir(path))
}

/// Removes an empty directory where a file is to be mounted, or the reverse. The root directory outlives a release, whose
/// mount may have had the other type. If the removal fails, so does the mount.
fn remove_other_mount_point(root: &Tree, target: &Path, is_file: bool) {
    let Ok((_dir, entry)) = root.entry(target) else { return };
    let _ = match fs::symlink_metadata(&entry) {
        Ok(metadata) if is_file && metadata.is_dir() => fs::remove_dir(entry),
        Ok(metadata) if !is_file && metadata.is_file() && metadata.len() == 0 => fs::remove_file(entry),
        _ => Ok(()),
    };
}

/// Mounts `source` at `target`, or else a tmpfs, which counts as the service's memory. Returns the new mount.
fn attach(spec: &Spec, root: &Tree, source: Option<File>, target: &Path) -> io::Result<File> {
    let is_file = source.as_ref().map(File::metadata).transpose()?.is_some_and(|metadata| metadata.is_file());
    remove_other_mount_point(root, target, is_file);

    if is_file && !root.has(target) {
        let (_dir, entry) = root.entry(target)?;
        match File::create_new(entry) {
            Ok(file) => root.give(&file),
            // Another service that shares the directory created the mount point first.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
    }

    let point = if is_file { root.file(target)? } else { root.make_dirs(target)? };
    let real = fs::read_link(through(&point))?;
    let real_root = fs::canonicalize(spec.paths().root())?;
    let in_sandbox = real.strip_prefix(real_root).map_err(io::Error::other)?;
    if is_reserved(in_sandbox) {
        return Err(io::Error::other("the platform provides that path; choose another"));
    }

    match source {
        Some(source) => mount_bind(through(&source), through(&point))?,
        None => {
            let mib = spec.order.memory_mib;
            let id = spec.first_id;
            let options = CString::new(format!("mode=1777,size={mib}m,uid={id},gid={id}"))?;
            rustix::mount::mount("tmpfs", through(&point), "tmpfs", FLAGS, options.as_c_str())?;
        }
    }

    let mounted = open(root, target)?;
    // Make the mount private, or nested mounts could propagate to other mounts of the same source.
    mount_change(through(&mounted), MountPropagationFlags::PRIVATE)?;
    mount_remount(through(&mounted), MountFlags::BIND | FLAGS, "")?;
    Ok(mounted)
}
