//! `scpctl backup`, and the backup that `scpctl init --from-backup` reads.

pub mod address;
mod catalog;
mod target;
mod vault;
pub(crate) mod volumes;

use std::{
    fs,
    path::{Path, PathBuf},
};

use scp_client::{
    local::{ENCRYPTED_BACKUP, LocalBackup},
    v1::{self, BackupSchedule},
};

use crate::{
    app::App,
    commands::{
        object::label,
        resource::{self, Verb},
    },
    error::{CliError, Result},
    files,
    output::bytes,
    terminal,
};

/// Backups: where they go, and the points from which something can return
///
/// There are three ways to keep data:
///   snapshot   instant, on the object's own disks: undoes a change        scpctl vm snapshot --help
///   backup     automatic, in another place: survives the servers' loss    scpctl backup target add --help
///   export     a file that you take elsewhere                             scpctl project export --help
///
/// Examples:
///   scpctl backup target add nas sftp://backup@nas/city --keep 30d
///   scpctl backup list shop
///   scpctl restore app shop --to yesterday --as shop-yesterday
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    /// The places that receive backups of everything: a folder, SFTP, S3 or a partner city
    #[command(subcommand)]
    Target(target::Command),
    /// Schedule backups of a volume or project to a folder of a server; the first starts now
    ///
    /// Backups are encrypted; each stores only new data. Every backup is read back and compared.
    Schedule(volumes::Schedule),
    /// List each service's last backup and proven restore, and the schedules; with a name, every point from which it can return
    #[command(visible_alias = "ls")]
    List(catalog::List),
    /// Delete the backups of a deleted object from the targets
    Forget(catalog::Forget),
    /// Restore a service's newest backup into an isolated network, test it, and remove it
    Prove(super::restore::object::Prove),
    /// Set labels of a schedule, or remove them: team=water owner=
    Label(label::Set),
    /// Everything about a target or a schedule: what was saved when, and what failed
    #[command(visible_aliases = ["get", "info"])]
    Show {
        /// Its name, or the schedule's id
        name: String,
    },
    /// Make the backups of a target or a schedule now
    Run {
        /// Its name, or the schedule's id
        name: String,
    },
    /// Restore a copy of anything that has a backup; `scpctl restore` also takes a place, and restores the original
    ///
    /// A schedule's backup goes first, then a target's, then a database's own. From a schedule, a boot disk becomes a snapshot.
    Restore(volumes::Restore),
    /// End schedules; the backups stay in their folder
    Unschedule {
        /// Their names or ids
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
    /// Backups in a partner city, which cannot read them, and which nobody here can delete early
    #[command(subcommand)]
    Vault(vault::Command),
    /// Write the city's users, projects, VMs, networks and all other configuration into an encrypted file
    ///
    /// Not in it: disks, images, and rows of databases.
    ///
    /// Run it on a server, as root. If all servers are lost, on a new one: scpctl init --from-backup FILE
    City {
        /// Where to write it
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// The passphrase, from this file (- for stdin); asked for when absent
        #[arg(long, value_name = "FILE")]
        passphrase_file: Option<PathBuf>,
    },
}

/// Maximum size of a backup file. The state of the largest city is smaller.
const BACKUP_BYTES_MAX: usize = 4 << 30;

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Schedule(order) => volumes::schedule(order, app).await,
        Command::Target(command) => target::run(command, app).await,
        Command::List(order) => catalog::list(order, app).await,
        Command::Prove(args) => super::restore::object::prove(args, app).await,
        Command::Forget(order) => catalog::forget(order, app).await,
        Command::Label(order) => resource::run::<BackupSchedule>(&Verb::Label(order.clone()), app).await,
        Command::Show { name } => volumes::show(name, app).await,
        Command::Run { name } => volumes::run(name, app).await,
        Command::Restore(order) => volumes::restore(order, app).await,
        Command::Unschedule { names } => {
            let delete = Verb::Delete {
                names: names.clone(),
                options: crate::commands::object::deletion::Options { yes: true, purge: false },
            };
            resource::run::<BackupSchedule>(&delete, app).await
        }
        Command::Vault(command) => vault::run(command, app).await,
        Command::City { file, passphrase_file } => back_up_city(file, passphrase_file.as_deref(), app).await,
    }
}

async fn back_up_city(file: &Path, passphrase_file: Option<&Path>, app: &App) -> Result<()> {
    let passphrase = new_passphrase(passphrase_file, app)?;
    let order = LocalBackup { passphrase, stale: app.global.stale };
    let backup = app.local()?.backup(&order).await?;
    let fill = async |part: &Path| fs::write(part, &backup).map_err(|error| CliError::file(file, &error));
    super::workflow::write_file(file, fill).await?;
    app.out.talk(format!(
        "The backup is written: {}, {}. Without its passphrase nobody can read it.\n\
         If all servers are lost, on a new one: scpctl init --from-backup {0}",
        file.display(),
        bytes(backup.len() as u64)
    ));

    Ok(())
}

fn read_passphrase(file: Option<&Path>, app: &App) -> Result<String> {
    terminal::password("Passphrase of the backup", file, app.out)
        .map_err(|error| error.remedy("give it in a file: --passphrase-file FILE"))
}

fn new_passphrase(file: Option<&Path>, app: &App) -> Result<String> {
    let passphrase = read_passphrase(file, app)?;
    v1::password_is_acceptable(&passphrase)
        .map_err(|why| CliError::usage(format!("the passphrase cannot be taken: it {why}")))?;
    if file.is_none() && terminal::password("The same again", None, app.out)? != passphrase {
        return Err(CliError::usage("the two passphrases differ; nothing was written"));
    }
    Ok(passphrase)
}

/// Reads a backup file, and its passphrase if it has one. Those that servers write automatically have none.
pub fn read(path: &Path, passphrase_file: Option<&Path>, app: &App) -> Result<(Vec<u8>, Option<String>)> {
    let backup = files::bytes(path, BACKUP_BYTES_MAX)?;
    let is_encrypted = backup.starts_with(ENCRYPTED_BACKUP.as_bytes());
    let passphrase = if is_encrypted { Some(read_passphrase(passphrase_file, app)?) } else { None };
    Ok((backup, passphrase))
}
