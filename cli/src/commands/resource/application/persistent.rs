//! The files that an application has written: `scpctl app diff`, `app files` and `app mode`.

use std::{
    fs::File,
    io::{self, Seek},
    path::{Path, PathBuf},
};

use scp_client::v1::AppChange;
use scp_formats::push::persistent_share_mib;
use scp_model::app::persistence::{CHANGES_FILE, DIRECTORY, FileChange};
use scp_workflow::push::ShareSize;

use super::{
    super::show,
    Application,
    change::{self, Named},
    find,
    pipe::Pipe,
    push::temporary_file,
};
use crate::{
    app::App,
    error::{CliError, Result},
    files,
    output::{bytes, count, quoted, table},
    quantity, terminal,
};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// List the files that a persistent application has added, changed or deleted
    Diff(Named),
    /// Copy files from or to an application
    #[command(subcommand)]
    Files(Files),
    /// Keep everything that it writes, or only its shared directories
    Mode(ModeArgs),
}

#[derive(Debug, clap::Subcommand)]
pub enum Files {
    /// Copy a file or a directory of the application to this computer
    Get {
        /// Name or id of the application
        name: String,
        /// Relative to the package, or absolute
        path: PathBuf,
        /// Where to put it; it must not exist [default: its name, in the working directory]
        local: Option<PathBuf>,
    },
    /// Copy a file or a directory of this computer to the application
    Put {
        /// Name or id of the application
        name: String,
        /// The file or directory
        local: PathBuf,
        /// Its new path: relative to the package, or absolute
        path: PathBuf,
        /// Replace files that exist
        #[arg(long)]
        force: bool,
    },
}

#[derive(Debug, clap::Args)]
pub struct ModeArgs {
    /// Name or id of the application
    name: String,
    /// The new mode
    mode: Mode,
    /// Size to which its share is created or grown [default: 1GiB, or 3GiB with a build]
    #[arg(long, value_name = "SIZE", value_parser = quantity::mib)]
    share_size: Option<u64>,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Mode {
    /// One instance, whose files are on a share
    Persistent,
    /// Instances start from the package, and releases overlap
    Disposable,
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Diff(Named { name }) => {
            let application = find(name, app).await?;
            let written = changes(&application, app).await?;
            app.out.data(&written, |written| rows(written))
        }
        Command::Files(Files::Get { name, path, local }) => {
            get(&find(name, app).await?, path, local.as_deref(), app).await
        }
        Command::Files(Files::Put { name, local, path, force }) => {
            let existing = if *force { Existing::Replace } else { Existing::Refuse };
            put(&find(name, app).await?, local, path, existing, app).await
        }
        Command::Mode(args) => convert(args, app).await,
    }
}

fn rows(changes: &[FileChange]) -> String {
    let row = |change: &FileChange| {
        [change.change.word().into(), change.files.to_string(), bytes(change.size_bytes), change.path.clone()]
    };
    table(["CHANGE", "FILES", "SIZE", "PATH"], changes.iter().map(row))
}

pub async fn changes(application: &Application, app: &App) -> Result<Vec<FileChange>> {
    if application.spec.persistent_share.is_none() {
        return Err(CliError::usage(format!(
            "{} is not persistent, so only its shared directories last",
            application.name
        ))
        .remedy(format!("to keep all that it writes: scpctl app mode {} persistent", application.name)));
    }

    let mut json = Vec::new();
    let script = format!("cat {CHANGES_FILE}");
    Pipe::open(app, app.client().await?, &application.id, &script).await?.receive(&mut json).await?;
    serde_json::from_slice(&json)
        .map_err(|error| CliError::failed(format!("the list of changes is damaged: {error}")))
}

/// Fails if mounting a share at `path` would hide files that a persistent application has written there.
pub async fn check_nothing_is_hidden(application: &Application, path: &str, app: &App) -> Result<()> {
    if application.spec.persistent_share.is_none() || application.spec.release.is_none() {
        return Ok(());
    }

    let overlaps = |change: &FileChange| {
        let written = Path::new(change.path.trim_end_matches('*'));
        let is_below_share = written.starts_with(path);
        let contains_share = change.path.ends_with('/') && Path::new(path).starts_with(written);
        change.files > 0 && (is_below_share || contains_share)
    };
    let Some(written) = changes(application, app).await?.into_iter().find(overlaps) else { return Ok(()) };

    let name = &application.name;
    let quoted = quoted(path);
    Err(CliError::usage(format!("the share would hide files that {name} has written: {}", written.path)).remedy(format!(
        "mount it at another path and move them there with scpctl app run {name}, or copy them out first: \
         scpctl app files get {name} {quoted}"
    )))
}

/// Splits a path into its parent directory, shell-quoted for `cd`, and its file name.
fn split(path: &Path) -> Result<(String, String)> {
    let Some(name) = path.file_name() else {
        return Ok((quoted(&Path::new(".").join(path).to_string_lossy()), ".".into()));
    };
    let dir = Path::new(".").join(path.parent().unwrap_or(Path::new("")));
    match (dir.to_str(), name.to_str()) {
        (Some(dir), Some(name)) => Ok((quoted(dir), name.to_owned())),
        _ => Err(CliError::usage("the path is not UTF-8")),
    }
}

async fn get(application: &Application, path: &Path, local: Option<&Path>, app: &App) -> Result<()> {
    let (dir, name) = split(path)?;
    let local = local.unwrap_or(Path::new(if name == "." { &application.name } else { &name }));
    if local.symlink_metadata().is_ok() {
        return Err(
            CliError::usage(format!("{} exists", files::shown(local))).remedy("add a path that does not")
        );
    }

    let mut archive = temporary_file()?;
    let member = quoted(&format!("./{name}"));

    // Pipe tar's output, because tar refuses to write to a terminal. The script must detect tar's failure
    // without `pipefail`, which some shells lack.
    let script =
        format!("cd {dir} && {{ tar -cf - {member} || : >/tmp/failed; }} | cat && [ ! -e /tmp/failed ]");
    let missing = quoted(&format!(
        "No such file or directory. To list its files: scpctl app diff {}",
        application.name
    ));
    let script = format!("[ -d {dir} ] || {{ echo {missing} >&2; exit 1; }}; {script}");
    Pipe::open(app, app.client().await?, &application.id, &script).await?.receive(&mut archive).await?;

    unpack(archive.as_file(), &name, local).map_err(|error| CliError::file(local, &error))?;
    app.out.talk(format!("Copied to {}.", files::shown(local)));
    Ok(())
}

/// Unpacks the archive next to `local`, and then moves its entry `name` there.
fn unpack(mut archive: &File, name: &str, local: &Path) -> io::Result<()> {
    let scratch = tempfile::tempdir_in(std::path::absolute(local)?.parent().unwrap_or(Path::new("/")))?;
    let root = scratch.path().join("root");
    archive.rewind()?;
    tar::Archive::new(archive).unpack(&root)?;

    let entry = if name == "." { root } else { root.join(name) };
    std::fs::rename(entry, local)
}

#[derive(Clone, Copy)]
enum Existing {
    Refuse,
    Replace,
}

async fn put(
    application: &Application,
    local: &Path,
    path: &Path,
    existing: Existing,
    app: &App,
) -> Result<()> {
    let (dir, name) = split(path)?;
    let archive = temporary_file()?;
    let pack = || {
        let mut builder = tar::Builder::new(archive.as_file());
        builder.follow_symlinks(false);
        let local = local.canonicalize()?;
        if local.is_dir() {
            builder.append_dir_all(&name, local)?;
        } else {
            builder.append_path_with_name(local, &name)?;
        }
        builder.into_inner()?.metadata()
    };
    let size_bytes = pack().map_err(|error| CliError::file(local, &error))?.len();

    // Check by file system type that the destination is on a share. In a sandbox, a share is any FUSE mount,
    // or any ext file system other than the sandbox's own disk.
    let target = quoted(&Path::new(".").join(path).to_string_lossy());
    let is_lasting = format!(
        r#"at={target}; until [ -e "$at" ]; do at=$(dirname "$at"); done
        case $(stat -f -c %T "$at") in fuse*) ;; ext*) [ "$(stat -L -c %d "$at")" != "$(stat -c %d /tmp)" ] ;; *) false ;; esac"#
    );

    let lost = quoted(&format!(
        "that path is on no share, so its files would be lost: scpctl app show {}",
        application.name
    ));

    let (keep, hint) = match existing {
        Existing::Refuse => ("-k", "|| { echo 'to replace files that exist, add --force' >&2; false; }"),
        Existing::Replace => ("", ""),
    };

    // Give the files to the directory's owner, because an image that starts as root may run its application
    // as another user.
    let give = format!(
        r#"[ "$(id -u)" != 0 ] || find {} -user 0 -exec chown -h "$owner" {{}} +"#,
        quoted(&format!("./{name}"))
    );

    let script = format!(
        "{{ {is_lasting}; }} || {{ echo {lost} >&2; exit 1; }}; owner=$(stat -L -c %u:%g \"$at\"); \
         mkdir -p {dir} && cd {dir} || exit; head -c {size_bytes} | tar -xo {keep} -f - {hint} && {{ {give}; }}"
    );
    Pipe::open(app, app.client().await?, &application.id, &script).await?.send(archive.path()).await?;
    app.out.talk(format!("Copied {} to {}.", files::shown(local), application.name));
    Ok(())
}

async fn convert(args: &ModeArgs, app: &App) -> Result<()> {
    let application = find(&args.name, app).await?;
    let name = &application.name;
    let spec = &application.spec;
    let share = match (args.mode, &spec.persistent_share) {
        (Mode::Persistent, Some(_)) | (Mode::Disposable, None) => return app.out.data(&application, show),
        (Mode::Persistent, None) => {
            let question = format!(
                "{name} restarts as one instance. Files that its instances have written outside shared directories are lost, \
                 as with any release. Continue?"
            );
            terminal::confirm(&question, args.yes)?;

            let owner = scp_workflow::push::share_owner(&application, app).await?;
            let estimate = ShareSize::Initial(persistent_share_mib(&spec.program, 0, 0));
            let size = args.share_size.map_or(estimate, ShareSize::Fixed);
            scp_workflow::push::create_shares(&owner, [owner.own_share()].into(), Some(size), app).await?;
            owner.own_share()
        }
        (Mode::Disposable, Some(share)) => {
            let written = if args.yes { Vec::new() } else { changes(&application, app).await? };
            if !written.is_empty() {
                app.out.talk(rows(&written).trim_end());
                app.out
                    .talk(format!("To keep using a directory, share it first: scpctl app mount {name} DIR"));
                let question =
                    format!("{name} will not see these {}. Continue?", count(written.len(), "change"));
                terminal::confirm(&question, args.yes)?;
            }

            app.out.talk(format!(
                "The files that {name} has written stay in {DIRECTORY}/ on the share {share}."
            ));
            String::new()
        }
    };

    let change = AppChange { persistent_share: Some(share), ..AppChange::default() };
    app.out.data(&change::apply(&args.name, &change, true, app).await?, show)
}
