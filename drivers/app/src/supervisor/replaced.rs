//! Counts the program files of its package that a persistent application has replaced, for `scpctl app show`.
//!
//! A file is read only if it has the package's size, and has changed since the last merge.

use std::{
    fs, io,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use scp_model::app::{
    CODE_DIR,
    order::Work,
    persistence::{DIRECTORY, directory_of, is_program_file},
};
use sha2::{Digest as _, Sha256};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};

use super::{Instance, next_second};
use crate::{
    filesystem::Filesystem,
    job::merge::MERGED,
    tree::{Tree, through},
};

const PAUSE_MIN: Duration = Duration::from_secs(2);
/// A pause is this many times as long as the count before it, so that a large package costs no more than a small one.
const PAUSE_FACTOR: u32 = 300;

/// Starts counting, if this supervisor has merged a package for a web instance.
pub(super) fn watch(instance: &Arc<Instance>, files: &Filesystem) {
    let spec = &instance.spec;
    let Some(persistence) = &spec.order.persistence else { return };
    let has_package = files.image.is_none() && !spec.order.program.is_composed();
    if has_package
        && spec.order.work == Work::Web
        && spec.member().is_none()
        && let Ok(share) = spec.share_dir(persistence.share)
    {
        tokio::spawn(keep_counting(instance.clone(), files.package.clone(), share));
    }
}

async fn keep_counting(instance: Arc<Instance>, package: PathBuf, share: PathBuf) {
    let result = instance.paths.replaced_files();
    let mut pause = PAUSE_MIN;
    let mut reported = 0;
    loop {
        sleep(pause).await;
        next_second().await;
        // Visitors wait for a start, and a count would compete with it for a share that has nothing cached yet.
        if instance.is_starting.load(Relaxed) {
            continue;
        }

        let started = Instant::now();
        let package = package.clone();
        let share = share.clone();
        // After an error, such as a failover of the share, the last number stands.
        if let Ok(Ok(replaced)) = spawn_blocking(move || count(&package, &share)).await
            && replaced != reported
            && fs::write(&result, replaced.to_string()).is_ok()
        {
            reported = replaced;
        }
        pause = PAUSE_MIN.max(started.elapsed() * PAUSE_FACTOR);
    }
}

fn count(package: &Path, share: &Path) -> io::Result<u64> {
    let share = Tree::without_links(share, None)?;
    let merged = share.file(format!("{DIRECTORY}/{MERGED}"))?.metadata()?;
    let app = PathBuf::from(directory_of(CODE_DIR));

    let mut replaced = 0;
    let mut pending = vec![PathBuf::new()];
    while let Some(dir) = pending.pop() {
        let Ok(own_dir) = share.dir(app.join(&dir)) else { continue };
        for child in fs::read_dir(package.join(&dir))? {
            let child = child?;
            let path = dir.join(child.file_name());
            let original = child.metadata()?;
            if original.is_dir() {
                pending.push(path);
            } else if original.is_file()
                && is_program_file(&path)
                && let Ok(own) = fs::symlink_metadata(through(&own_dir).join(child.file_name()))
                && own.is_file()
            {
                let is_touched = (own.ctime(), own.ctime_nsec()) >= (merged.ctime(), merged.ctime_nsec());
                let differs = own.len() != original.len()
                    || (is_touched
                        && digest(share.file(app.join(&path))?)? != digest(fs::File::open(child.path())?)?);
                replaced += u64::from(differs);
            }
        }
    }

    Ok(replaced)
}

fn digest(mut file: fs::File) -> io::Result<Vec<u8>> {
    let mut hash = digest_io::IoWrapper(Sha256::new());
    io::copy(&mut file, &mut hash)?;
    Ok(hash.0.finalize().to_vec())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn replaced_program_files_are_counted() {
        let dir = tempfile::tempdir().unwrap();
        let script = "mkdir -p package/lib share/persistent/merge; cd package
            echo 1 | tee lib/same-size.php longer.php rewritten.php deleted.php linked.php config.php
            cd ../share/persistent; cp -a ../../package app; touch merge/merged.json; cd app
            echo 2 | tee lib/same-size.php config.php; echo 10 > longer.php; echo 1 > rewritten.php
            rm deleted.php; ln -sf longer.php linked.php";
        let output = Command::new("sh").args(["-ec", script]).current_dir(dir.path()).output().unwrap();
        assert!(output.status.success());

        assert_eq!(count(&dir.path().join("package"), &dir.path().join("share")).unwrap(), 2);
    }
}
