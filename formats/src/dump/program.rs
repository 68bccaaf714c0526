//! Finds a client program of PostgreSQL. `pg_dump` refuses a newer server, and `pg_restore` a newer archive.

use std::{fs, path::Path, process::Command};

use scp_model::database::Engine;

/// The directory in which a server links the root file systems that it has unpacked.
pub const ROOTS: &str = "/run/scp/roots";
const LOADER: &str = "ld-linux-x86-64.so.2";

/// Returns a command for a PostgreSQL client program. Normally the installed program is used. If that is
/// older than `version`, and this machine is a server with the city's root file system for that version, the
/// program is taken from there. Without a version, the newest is used.
pub fn postgres_program(program: &str, version: Option<&str>) -> Command {
    let is_installed =
        |version: &str| Path::new("/usr/lib/postgresql").join(version).join("bin").join(program).exists();
    for recipe in Engine::Postgres.recipes().rev() {
        if is_installed(recipe.version) {
            break;
        }

        let root =
            fs::canonicalize(Path::new(ROOTS).join(recipe.name().as_str())).ok().filter(|root| root.is_dir());
        if let Some(root) = root
            && version.is_none_or(|version| version == recipe.version)
        {
            let libraries = root.join("usr/lib/x86_64-linux-gnu");
            let mut command = Command::new(libraries.join(LOADER));
            command.arg("--library-path").arg(&libraries);
            command.arg(root.join("usr/lib/postgresql").join(recipe.version).join("bin").join(program));
            return command;
        }
    }

    Command::new(program)
}

/// The name of a command's program, for messages. It is correct even if [`postgres_program`] runs the program
/// through the dynamic loader of another root file system.
pub fn program_name(command: &Command) -> String {
    let program = Path::new(command.get_program());
    let loaded = if program.ends_with(LOADER) { command.get_args().nth(2) } else { None };
    loaded.map_or(program, Path::new).file_name().unwrap_or_default().display().to_string()
}
