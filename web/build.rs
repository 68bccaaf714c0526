//! Builds the console with npm and Node.js, in a copy of its sources under `OUT_DIR`. The source tree is never written to.

use std::{
    env, fs, io,
    path::{Path, PathBuf},
    process::{Command, ExitCode},
};

/// The oldest major version of Node.js that builds the console, as under `engines` in `package.json`.
const NODE_MAJOR_MIN: u32 = 26;
const LOCK: &str = "package-lock.json";
const MANUAL: &str = "../docs";
/// The source files and directories from which the console's bundle is built.
const SOURCES: [&str; 9] =
    [".npmrc", "package.json", LOCK, "build.mjs", "catalogs.mjs", "embed.mjs", "manual.mjs", "src", MANUAL];

fn main() -> ExitCode {
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets OUT_DIR"));
    match build(&out) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("the web console cannot be built: {error}");
            ExitCode::FAILURE
        }
    }
}

fn build(out: &Path) -> io::Result<()> {
    require_node()?;

    let source = out.join("source");
    let bundle = out.join("bundle");
    for directory in [source.join("src"), out.join("docs"), bundle.clone()].iter().filter(|it| it.exists()) {
        fs::remove_dir_all(directory)?;
    }
    fs::create_dir_all(&source)?;

    let is_debug = env::var("PROFILE").is_ok_and(|profile| profile == "debug");
    for name in SOURCES {
        // A debug build keeps its manual until the console changes, so that editing a page does not link `scpd` again.
        if !(is_debug && name == MANUAL) {
            println!("cargo::rerun-if-changed={name}");
        }
        copy(Path::new(name), &source.join(name))?;
    }

    // Keep the marker of a finished installation inside `node_modules`. `npm ci` deletes that directory
    // first, so an interrupted installation is repeated.
    let installed = source.join("node_modules/.installed-lock");
    if fs::read(&installed).ok() != Some(fs::read(LOCK)?) {
        run(Command::new("npm").args(["ci", "--omit=dev", "--ignore-scripts", "--prefer-offline"]), &source)?;
        fs::copy(LOCK, installed)?;
    }

    for script in ["build.mjs", "embed.mjs"] {
        run(Command::new("node").arg(script).arg(&bundle), &source)?;
    }

    let mut names: Vec<String> = fs::read_dir(bundle.join("assets"))?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()))
        .collect::<io::Result<_>>()?;
    names.sort();

    let bytes =
        |directory: &str, name: &str| format!("include_bytes!({:?})", bundle.join(directory).join(name));
    let row = |name: &String| format!("({name:?}, {}, {}),\n", bytes("assets", name), bytes("gzip", name));
    fs::write(out.join("files.rs"), format!("&[\n{}]\n", names.iter().map(row).collect::<String>()))
}

fn require_node() -> io::Result<()> {
    let output =
        Command::new("node").arg("--version").output().map_err(|error| not_started("node", &error))?;
    let printed = String::from_utf8_lossy(&output.stdout);
    let version = printed.trim().trim_start_matches('v');

    match version.split('.').next().and_then(|major| major.parse::<u32>().ok()) {
        Some(major) if major >= NODE_MAJOR_MIN => Ok(()),
        Some(_) => Err(unusable_node(&format!("the first `node` in PATH is Node.js {version}"))),
        None => Err(unusable_node(&format!("`node --version` printed {version:?} ({})", output.status))),
    }
}

fn not_started(program: &str, error: &io::Error) -> io::Error {
    if error.kind() == io::ErrorKind::NotFound {
        unusable_node(&format!("there is no `{program}` in PATH"))
    } else {
        io::Error::other(format!("{program} cannot be started: {error}"))
    }
}

fn unusable_node(fault: &str) -> io::Error {
    io::Error::other(format!(
        "{fault}. Install Node.js {NODE_MAJOR_MIN} or later, with npm, from https://nodejs.org/en/download. \
         The packages of Debian 12 and 13 are too old"
    ))
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return fs::write(to, fs::read(from)?);
    }

    fs::create_dir_all(to)?;
    fs::read_dir(from)?.try_for_each(|entry| {
        let name = entry?.file_name();
        copy(&from.join(&name), &to.join(&name))
    })
}

fn run(command: &mut Command, directory: &Path) -> io::Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    // Redirect the command's output to stderr, because cargo interprets a build script's stdout as instructions.
    match command.current_dir(directory).stdout(io::stderr()).status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(io::Error::other(format!("{program} failed ({status}); its messages are above"))),
        Err(error) => Err(not_started(&program, &error)),
    }
}
