//! `scpctl restore`: restores from backups, snapshots, exports and the trash.

pub(crate) mod city;
mod files;
pub(crate) mod object;
pub(crate) mod places;
mod project;

use scp_model::backup::target::SavedKind;

use self::object::Restore;
use crate::{app::App, error::Result};

/// Restore from a backup, a snapshot, an export or the trash
///
/// `scpctl backup list NAME` shows the points, and --from names the place of one.
///
/// A lost object gets its data back, and a deleted one returns with its settings. With --to, an object that exists goes back in
/// place, and its present state stays in the trash. --as creates a copy beside the original.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// An application with its release, settings, files and databases, from one instant
    App(Restore),
    /// A VM with all its disks, its UEFI variables and its TPM state
    Vm(Restore),
    /// A database, to any moment that its backups cover
    #[command(visible_alias = "database")]
    Db(Restore),
    /// A volume, or one disk of a VM
    Volume(Restore),
    /// A share with all its files
    Share(Restore),
    /// A file or a directory of an application, a share or a VM, to this computer
    Files(files::Files),
    /// All lost and deleted objects of a project; with --as, a copy of the project
    ///
    /// With --from export:DIR, it rebuilds the project from the directory that `scpctl project export` has written.
    Project(project::Args),
    /// All lost objects of the city; joins a running recovery, and ends with the verdict on the services
    City(city::Args),
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::App(args) => places::restore(SavedKind::App, args, app).await,
        Command::Vm(args) => places::restore(SavedKind::Vm, args, app).await,
        Command::Db(args) => places::restore(SavedKind::Database, args, app).await,
        Command::Volume(args) => places::restore(SavedKind::Volume, args, app).await,
        Command::Share(args) => places::restore(SavedKind::Share, args, app).await,
        Command::City(args) => city::run(args, app).await,
        Command::Files(args) => files::run(args, app).await,
        Command::Project(args) => project::run(args, app).await,
    }
}
