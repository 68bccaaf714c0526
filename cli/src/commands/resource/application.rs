//! `scpctl app`: a package becomes a service at an HTTPS address.

mod earlier;
mod logs;
mod push;
mod rollout;
mod services;
mod shown;

use scp_client::v1::{self, Resource, ResourceKind};

use super::{Verb, run as run_verb};
use crate::{app::App, commands::explain, error::Result};

/// An application. [`App`] is this program's own context.
type Application = Resource<v1::App>;

/// Applications: push a package, and get a service that survives its servers
///
///   scpctl app push market.zip --name market --db mysql --import market.sql
///   scpctl app logs market --follow
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    /// Create an application from a directory or an archive, or roll out a new release of it
    #[command(visible_alias = "deploy")]
    Push(Box<push::Args>),
    #[command(flatten)]
    Any(Verb),
    /// What its instances, builds and tasks printed, and the router's requests
    #[command(visible_alias = "log")]
    Logs {
        #[command(flatten)]
        args: logs::Args,
        /// Only lines whose source begins with this: web, web.0, build, release, task, cron or router
        #[arg(long)]
        source: Option<String>,
    },
    /// Where its instances are, and why there are no more: the reason for each node, and the remedy
    Explain {
        /// Name or id of the application
        name: String,
    },
    #[command(flatten)]
    Protection(super::Protection),
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Push(args) => push::run(args, app).await,
        Command::Any(verb) => run_verb::<v1::App>(verb, app).await,
        Command::Logs { args, source } => logs::run(v1::App::PATH, args, source.clone(), app).await,
        Command::Explain { name } => explain::copies::<v1::App>(name, app).await,
        Command::Protection(command) => super::protect::<v1::App>(command, app).await,
    }
}
