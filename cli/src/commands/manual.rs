//! `scpctl manual DIRECTORY`.

use std::path::PathBuf;

use clap::CommandFactory;

use crate::{
    app::App,
    error::{CliError, Exit, Result},
};

/// Manual pages of all commands
///
/// Examples:
///   scpctl manual /usr/local/share/man/man1 && man scpctl-vm-create
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The directory to write them to; it must exist
    directory: PathBuf,
}

pub fn run(args: &Args, _: &App) -> Result<()> {
    clap_mangen::generate_to(crate::args::Cli::command(), &args.directory).map_err(|error| {
        let what = format!("the manual pages cannot be written to {}", args.directory.display());
        CliError::new(Exit::Failed, "file", what).because(error.to_string())
    })
}
