//! Builds a [root](scp_model::unit::root) on this machine, for a city whose servers reach no mirror, and checks a
//! root file system that is added to a city.

use std::{
    collections::BTreeSet,
    fs, io,
    path::Path,
    process::{Child, Command, ExitStatus},
};

use scp_model::unit::root::{DPKG_STATUS, Recipe};

/// Waits for a program, and kills it if it hangs.
type Wait = fn(Child) -> io::Result<ExitStatus>;

/// The root file systems of release 0.3. [`scp_model::unit::root::RECIPES`] has the full list.
pub const ROOTS: [&str; 1] = ["php7.4"];

/// Calls [`build_root`] for the recipe with this name, without further packages or a time limit.
pub fn make_root(name: &str, mirror: Option<&str>, output: &Path) -> io::Result<()> {
    let recipe =
        Recipe::named(name).ok_or_else(|| io::Error::other(format!("there is no runtime {name} to add")))?;
    build_root(recipe, &BTreeSet::new(), mirror, &[], output, |mut child| child.wait())
}

/// Builds a root with mmdebstrap, which prints its progress, and writes it to `output` as a tar.zst. It blocks for minutes.
pub fn build_root(
    recipe: &Recipe,
    packages: &BTreeSet<String>,
    mirror: Option<&str>,
    environment: &[(&str, String)],
    output: &Path,
    wait: Wait,
) -> io::Result<()> {
    let arguments = recipe.mmdebstrap_arguments(packages, mirror);
    run_mmdebstrap(recipe, &arguments, environment, output, wait).or_else(|error| {
        let fallback = recipe.fallback_argument().ok_or(error)?;
        eprintln!("warning: trying again with the last point release of Debian {}", recipe.suite.number());
        run_mmdebstrap(recipe, &[&[fallback.to_owned()], &arguments[..]].concat(), environment, output, wait)
    })
}

fn run_mmdebstrap(
    recipe: &Recipe,
    arguments: &[String],
    environment: &[(&str, String)],
    output: &Path,
    wait: Wait,
) -> io::Result<()> {
    let mut command = Command::new("mmdebstrap");
    command.envs(environment.iter().cloned());

    let spawned = command.args(arguments).stdout(std::process::Stdio::piped()).spawn();
    let mut child = spawned.map_err(|error| {
        io::Error::other(format!("cannot run mmdebstrap (as root: apt install mmdebstrap): {error}"))
    })?;
    let archive = child.stdout.take().expect("its output is a pipe");
    let waiter = std::thread::spawn(move || wait(child));
    let written = fs::File::create(output).and_then(|file| zstd::stream::copy_encode(archive, file, 6));
    let status = waiter.join().expect("waiting does not panic")?;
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

/// Fails if a tar.zst lacks the recipe's database engine. An OCI image always passes: the nodes check it
/// after applying its layers.
pub fn check_root(recipe: &Recipe, compressed: impl io::Read) -> io::Result<()> {
    let Some(program) = recipe.engine_program() else { return Ok(()) };
    let mut archive = tar::Archive::new(zstd::Decoder::new(compressed)?);
    let mut is_accepted = false;
    for entry in archive.entries()? {
        let entry = entry?;
        let path = entry.path()?.to_string_lossy().into_owned();
        let path = path.trim_start_matches("./").trim_start_matches('/');
        is_accepted |= [program.as_str(), "oci-layout", "manifest.json"].contains(&path);

        if path == DPKG_STATUS {
            let status = io::read_to_string(entry)?;
            if let Some(version) = recipe.other_version(&status) {
                return Err(io::Error::other(format!("it has version {version}")));
            }
        }
    }

    if is_accepted { Ok(()) } else { Err(io::Error::other(format!("it lacks /{program}"))) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_root_with_another_version_of_the_engine_is_refused() {
        let mut tar = tar::Builder::new(Vec::new());
        let status = "Package: mariadb-server-core\nVersion: 1:10.11.18-0+deb12u1\n";
        for (path, text) in
            [("usr/lib/postgresql/15/bin/postgres", ""), ("usr/sbin/mariadbd", ""), (DPKG_STATUS, status)]
        {
            let mut header = tar::Header::new_gnu();
            header.set_size(text.len() as u64);
            tar.append_data(&mut header, path, text.as_bytes()).unwrap();
        }

        let bytes = zstd::encode_all(tar.into_inner().unwrap().as_slice(), 1).unwrap();
        let passes = |name: &str| check_root(Recipe::named(name).unwrap(), bytes.as_slice()).is_ok();
        assert_eq!(["postgres15", "mariadb10.11", "php8.4"].map(passes), [true; 3]);
        assert_eq!(["postgres17", "mariadb11.8"].map(passes), [false; 2]);
    }
}
