//! Builds a [root](scp_model::root) on this machine, for a city whose servers reach no mirror.

use std::{collections::BTreeSet, fs, io, path::Path, process::Command};

use scp_model::root::Recipe;

/// Builds a root with mmdebstrap, which prints its progress, and writes it to `output` as a tar.zst. It blocks for minutes.
pub fn make_root(
    recipe: &Recipe,
    packages: &BTreeSet<String>,
    mirror: Option<&str>,
    output: &Path,
) -> io::Result<()> {
    let mut command = Command::new("mmdebstrap");
    let spawned = command
        .args(recipe.mmdebstrap_arguments(packages, mirror))
        .stdout(std::process::Stdio::piped())
        .spawn();
    let mut child = spawned.map_err(|error| {
        io::Error::other(format!("cannot run mmdebstrap (as root: apt install mmdebstrap): {error}"))
    })?;
    let archive = child.stdout.take().expect("its output is a pipe");
    let written = fs::File::create(output).and_then(|file| zstd::stream::copy_encode(archive, file, 6));
    let status = child.wait()?;
    written.map_err(|error| io::Error::other(format!("{}: {error}", output.display())))?;
    if status.success() {
        return Ok(());
    }
    fs::remove_file(output)?;
    Err(io::Error::other(format!(
        "mmdebstrap could not build {} ({status}); its messages are above",
        recipe.name()
    )))
}
