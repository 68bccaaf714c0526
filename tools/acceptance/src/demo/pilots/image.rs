//! The Debian guest of the VM examples, built by `image.sh` and cached by a hash of its build inputs.

use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    path::PathBuf,
    process::Command,
};

use anyhow::Result;
use scp_servers::run;

use super::catalog::{Migration, PILOTS};
use crate::{cargo, guest, progress};

const SCRIPT: &str = include_str!("image.sh");

/// Builds the image unless the cache has it.
pub fn debian() -> Result<PathBuf> {
    let in_vms = PILOTS.iter().filter(|pilot| pilot.migration != Migration::Paas);
    let lists = in_vms.map(|pilot| cargo::read(&format!("examples/{}/packages.txt", pilot.name)));
    let packages = lists.collect::<Result<String>>()?;
    let mut hasher = DefaultHasher::new();
    (SCRIPT, &packages).hash(&mut hasher);

    let cache = guest::cache_dir()?.join("pilots");
    let dir = cache.join(format!("{:016x}", hasher.finish()));
    let image = dir.join("debian.qcow2");
    if !image.exists() {
        // Remove any image built from older inputs, and the remains of an interrupted build.
        run(Command::new("rm").args(["-rf", "--one-file-system"]).arg(&cache))?;
        fs::create_dir_all(&dir)?;
        progress!("building a Debian guest with cloud-init (once), in {}", dir.display());
        let mut build = Command::new("unshare");
        build.args(["--mount", "bash", "-c", SCRIPT, "image.sh"]).args(packages.lines());
        run(build.current_dir(&dir))?;
    }

    Ok(image)
}
