//! Converts the data of a stopped engine to a later major version, for a rehearsal or for a primary.

use std::{ffi::CString, fs, io, os::unix::fs::symlink, path::Path, time::Duration};

use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use scp_model::database;
use scp_sandbox::{Root, Sandbox};

use crate::{
    engine::{Site, engine_of, vitals::Vitals},
    version::Programs,
};

/// Time limit for a conversion that keeps working. Rebuilding the indexes of a large database takes hours.
const WORKING_MAX: Duration = Duration::from_secs(48 * 3600);

/// Checks the free space. Rebuilt indexes need some next to the data, and so do the logs of a restore if the
/// conversion fails.
pub(crate) fn check_space(site: &Site) -> io::Result<()> {
    let disk = rustix::fs::statvfs(&site.data)?;
    let used = disk.f_blocks - disk.f_bfree;
    let free = disk.f_bavail;
    if free >= used / 2 {
        return Ok(());
    }

    Err(io::Error::other(format!(
        "a third of its disk must be free. Enlarge it: scpctl db resize {} --storage {}MiB --wait",
        site.database,
        site.resources.disk_mib * 2
    )))
}

/// Converts the data to the target version, and switches the sandbox to that version's root file system.
/// After an error the data is unusable.
pub(crate) async fn convert(
    kind: database::Engine,
    site: &Site,
    sandbox: &Sandbox,
    target: &Programs,
    locale: Option<&str>,
) -> io::Result<()> {
    let engine = engine_of(kind, Site { programs: target.clone(), ..site.clone() }.with_default_settings());
    let sandboxes = &site.sandboxes;
    let both = site.run.join(format!("{}.both", sandbox.name));
    let vitals = Vitals { pid: site.sandbox_pid(), ..site.vitals() };
    let stalled = || Err(io::Error::other("the conversion has stopped making progress"));
    let checked = engine_of(kind, site.clone().with_default_settings()).check_convertible().await;
    sandboxes.remove(&sandbox.name).await?;
    checked?;

    if kind == database::Engine::Postgres {
        let root = combine(&target.root, &site.programs.root, &both)?;
        let created = sandboxes.ensure(&Sandbox { root, ..sandbox.clone() }).await;
        // Unmount the root file system with both versions from the node. The sandbox keeps its own mount of it.
        separate(&both)?;
        created?;
        let converted = engine.convert_files(&site.programs.version, locale);
        vitals.while_working(WORKING_MAX, converted).await.unwrap_or_else(stalled)?;
        sandboxes.remove(&sandbox.name).await?;
    }

    sandboxes.ensure(&Sandbox { root: target.root.clone(), ..sandbox.clone() }).await?;
    vitals.while_working(WORKING_MAX, engine.complete_conversion()).await.unwrap_or_else(stalled)
}

/// Overlays two root file systems, so that the programs of both engine versions run. If both have a library
/// of the same name, the new one is used.
fn combine(new: &Root, old: &Root, at: &Path) -> io::Result<Root> {
    separate(at)?;
    fs::create_dir_all(at.join("usr"))?;
    symlink(new.tree.join("etc"), at.join("etc"))?;
    let [new, old] = [new, old].map(|root| root.tree.join("usr"));
    let layers = CString::new(format!("lowerdir={}:{}", new.display(), old.display()))?;
    mount("overlay", at.join("usr"), "overlay", MountFlags::RDONLY, layers.as_c_str())?;
    Ok(Root { tree: at.into() })
}

fn separate(at: &Path) -> io::Result<()> {
    if !at.exists() {
        return Ok(());
    }
    let _ = unmount(at.join("usr"), UnmountFlags::DETACH);
    let _ = fs::remove_file(at.join("etc"));
    fs::remove_dir(at.join("usr")).and_then(|()| fs::remove_dir(at))
}
