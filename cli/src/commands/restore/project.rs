//! Restores a project from a target or from an export.

use std::path::Path;

use scp_model::{Name, backup::target::SavedKind};

use super::object::{self, Restore};
use crate::{
    app::App,
    commands::project::transfer::import::{self, ImportOptions, Order},
    error::{CliError, Result},
};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    restore: Restore,
    #[command(flatten, next_help_heading = "Options with --from export:DIR")]
    options: ImportOptions,
}

/// The directory of the export that `--from` names, if it names one.
pub(super) fn export_dir(args: &Restore) -> Option<&Path> {
    args.saved.from.as_deref()?.strip_prefix("export:").map(Path::new)
}

pub(super) async fn run(args: &Args, app: &App) -> Result<()> {
    let Args { restore, options } = args;
    let Some(dir) = export_dir(restore) else {
        if *options != ImportOptions::default() {
            return Err(CliError::usage("an option applies only with --from export:DIR")
                .remedy("see which: scpctl restore project --help"));
        }
        return object::restore(SavedKind::Project, restore, app).await;
    };

    if restore.to.is_some() {
        return Err(CliError::usage("an export has only one restore point").remedy("leave out --to"));
    }
    if restore.no_wait() {
        return Err(CliError::usage("an export needs scpctl for its uploads").remedy("leave out --no-wait"));
    }

    let new_name = restore.new_name.as_deref();
    if let Some(Err(error)) = new_name.map(Name::new) {
        return Err(CliError::usage("--as is not a valid name").because(error.to_string()));
    }
    let order = Order { dir, project: Some(restore.saved.name.as_str()), new_name, options };
    Box::pin(import::restore(order, app)).await
}
