//! The root file systems of runtimes that an administrator can add.

use std::{fs, io, path::Path, process::Command};

/// The names that [`make_root`] knows.
pub const ROOTS: [&str; 1] = ["php7.4"];
const PHP_7_4: &str = "apache2,libapache2-mod-php7.4,php7.4-cli,php7.4-mysql,php7.4-pgsql,php7.4-gd,\
    php7.4-intl,php7.4-mbstring,php7.4-curl,php7.4-xml,php7.4-zip,msmtp,media-types";

/// Builds one of the [`ROOTS`] with mmdebstrap, which prints its progress, and writes it to `output` as a tar.zst. It blocks
/// for minutes. Without a mirror, mmdebstrap chooses.
pub fn make_root(name: &str, mirror: Option<&str>, output: &Path) -> io::Result<()> {
    if !ROOTS.contains(&name) {
        return Err(io::Error::other(format!(
            "there is no runtime {name} to add; there is: {}",
            ROOTS.join(", ")
        )));
    }
    let mut command = Command::new("mmdebstrap");
    command
        .args(["--variant=apt", "--format=tar", &format!("--include={PHP_7_4}"), "--", "bullseye", "-"])
        .args(mirror);
    let spawned = command.stdout(std::process::Stdio::piped()).spawn();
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
    Err(io::Error::other(format!("mmdebstrap could not build {name} ({status}); its messages are above")))
}
