//! What a persistent application has written to [the root](kept_root) of an image other than its next one.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use scp_host::file::found;
use scp_model::app::{
    Mount,
    order::Work,
    persistence::{Conflicts, DIRECTORY, FileChange, directory_of},
};
use tokio::task::spawn_blocking;

use super::{Instance, persistent, unshared::documents};
use crate::{
    filesystem::{
        Filesystem,
        kept_root::{self, CURRENT, EARLIER_DIR, ROOTS, VOLUMES},
    },
    job::merge::{Operation, PATHS},
    tree::{Tree, through},
};

const PATHS_NAMED_MAX: usize = 8;

/// Reports the files that were written to the current image's root directory, and that the new release will
/// not see. Rejects the release if they include documents, such as uploads, or a volume.
pub(super) async fn check(instance: &Arc<Instance>, files: &Filesystem) -> io::Result<()> {
    let order = &instance.spec.order;
    let Some(persistence) = &order.persistence else { return Ok(()) };
    let Some(image) = &files.image else { return Ok(()) };

    let named = order.mounts.iter().map(|mount| &mount.path).chain(&order.program.writable);
    let kept: Vec<PathBuf> =
        named.map(|path| Path::new(&files.code_dir).join(path)).chain(image.volumes()).collect();

    let dir = instance.spec.share_dir(persistence.share)?;
    let next = kept_root::name(order, Some(image));
    let hidden = spawn_blocking(move || find_hidden(&dir, next, kept)).await??;
    let Some(Hidden { id, kept, document, volume, has_run_before }) = hidden else { return Ok(()) };

    let name = &order.name;
    if let Some(volume) = volume {
        let loss = format!("without the files in {volume}, which is no volume of the new image");
        let keep = format!("scpctl app mount {name} {volume} --wait");
        if order.merge == Some(Conflicts::Refuse) && !has_run_before {
            return Err(io::Error::other(format!(
                "this release would start {loss}. Keep them first: {keep}. To start without them, add --conflicts package"
            )));
        }
        instance.log.note(&format!("warning: this release starts {loss}. To get them back: {keep}"));
    }

    if let Some(document) = document
        && order.merge == Some(Conflicts::Refuse)
    {
        let dir = document.parent().filter(|dir| dir.parent().is_some()).unwrap_or(Path::new("/DIRECTORY"));
        return Err(io::Error::other(format!(
            "this release would start without {}, which the application has written outside the image's volumes. Keep its \
             directory first: scpctl app mount {name} {} --wait. To start without it, add --conflicts package",
            document.display(),
            dir.display()
        )));
    }

    let listed =
        persistent::run(instance, files, Operation::ListRoot { id: id.clone(), omitted: kept }).await?;
    let mut paths: Vec<String> =
        serde_json::from_str::<Vec<FileChange>>(&listed)?.into_iter().map(|change| change.path).collect();
    if paths.is_empty() {
        return Ok(());
    }

    if paths.len() > PATHS_NAMED_MAX + 1 {
        let more = paths.len() - PATHS_NAMED_MAX;
        paths.truncate(PATHS_NAMED_MAX);
        paths.push(format!("{more} more"));
    }
    instance.log.note(&format!(
        "warning: this release starts without the files that the application has written outside the image's volumes: {}. \
         They return with a rollback. To copy them: scpctl app files get {name} {EARLIER_DIR}/{id}",
        paths.join(", ")
    ));

    Ok(())
}

/// Warns if documents that a service wrote outside its volumes will be hidden by its new image, as they would
/// be under Compose. The warning is logged only for a new release.
pub(super) async fn warn_service(instance: &Instance, files: &Filesystem) -> io::Result<()> {
    let order = &instance.spec.order;
    let dir = instance.paths.local_share();

    if order.waits_for_services {
        return Ok(());
    }
    let Some(service) = instance.spec.member() else { return Ok(()) };

    let own = kept_root::name(order, files.image.as_ref());
    let prefix = kept_root::prefix(order);
    let search = move || {
        let tree = Tree::without_links(&dir, None).ok()?;
        let ids = tree.list(format!("{DIRECTORY}/{ROOTS}")).into_iter();
        ids.filter(|id| id.starts_with(&prefix) && own.as_ref() != Some(id)).find_map(|id| {
            let upper = tree.dir(kept_root::upper(&id)).ok()?;
            let written = documents(&Tree::without_links(&through(&upper), None).ok()?, |_| false);
            Some((id, written.into_values().next()?))
        })
    };

    if let Some((id, document)) = spawn_blocking(search).await? {
        instance.log.note(&format!(
            "warning: this container starts without /{}, which an earlier one has written outside its volumes. To list such \
             files: scpctl app run {} --service {service} -- find {EARLIER_DIR}/{id}",
            document.display(),
            order.name
        ));
    }

    Ok(())
}

/// The current image's persistent root directory, whose files become hidden when the next release uses another image.
struct Hidden {
    id: String,
    /// The directories that are stored separately on the share, so that their files stay visible.
    kept: Vec<PathBuf>,
    document: Option<PathBuf>,
    /// A volume with files that the next release does not mount.
    volume: Option<String>,
    /// Whether the next image has run before, as in a rollback.
    has_run_before: bool,
}

fn find_hidden(share: &Path, next: Option<String>, mut kept: Vec<PathBuf>) -> io::Result<Option<Hidden>> {
    let tree = Tree::without_links(share, None)?;
    let Some(id) = found(tree.read(format!("{DIRECTORY}/{ROOTS}/{CURRENT}")))? else { return Ok(None) };
    let is_id = id.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_id || next.as_ref() == Some(&id) {
        return Ok(None);
    }
    let Ok(dir) = tree.dir(kept_root::upper(&id)) else { return Ok(None) };

    let on_share = |path: &Path| format!("{DIRECTORY}/{PATHS}{}", path.display());
    let volumes = found(tree.read(format!("{DIRECTORY}/{ROOTS}/{id}/{VOLUMES}")))?.unwrap_or_default();
    let is_dropped =
        |path: &Path| !kept.iter().any(|dir| path.starts_with(dir)) && !tree.list(on_share(path)).is_empty();
    let volume = volumes.lines().find(|path| is_dropped(Path::new(path))).map(str::to_owned);

    // Count only directories that already exist on the share. A new one would be filled from the next image,
    // without the files written so far.
    kept.retain(|path| tree.has(on_share(path)) || tree.has(directory_of(&path.to_string_lossy())));

    let is_kept = |path: &Path| kept.iter().any(|dir| Path::new("/").join(path).starts_with(dir));
    let document = documents(&Tree::without_links(&through(&dir), None)?, is_kept).into_values().next();
    let has_run_before = next.is_some_and(|next| tree.has(kept_root::upper(&next)));
    Ok(Some(Hidden {
        id,
        kept,
        volume,
        has_run_before,
        document: document.map(|document| Path::new("/").join(document)),
    }))
}

/// Returns the mounts that let a task see the files written to other images' roots.
pub(super) async fn mounts(instance: &Instance, files: &Filesystem) -> io::Result<Vec<Mount>> {
    let order = &instance.spec.order;
    if order.work == Work::Web {
        return Ok(Vec::new());
    }
    let Some(own) = kept_root::name(order, files.image.as_ref()) else { return Ok(Vec::new()) };
    let Some(share) = order.local_share() else { return Ok(Vec::new()) };

    let dir = instance.spec.share_dir(share)?;
    let prefix = kept_root::prefix(order);
    let list = move || {
        let tree = Tree::without_links(&dir, None)?;
        let mut ids = tree.list(format!("{DIRECTORY}/{ROOTS}"));
        ids.retain(|id| *id != own && id.starts_with(&prefix) && tree.dir(kept_root::upper(id)).is_ok());
        io::Result::Ok(ids)
    };

    let mount =
        |id: String| Mount { path: format!("{EARLIER_DIR}/{id}"), share, directory: kept_root::upper(&id) };
    Ok(spawn_blocking(list).await??.into_iter().map(mount).collect())
}
