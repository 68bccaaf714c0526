//! `scpctl activate`, and how `show` and `list` mark a quiet service.

use scp_client::client::Client;

use crate::{app::App, error::Result};

/// Let a quiet copy send mail, run its jobs and open connections
///
/// Restored copies, imported projects and the services of a rehearsed city are quiet: they answer their clients, and start
/// nothing by themselves. Stop the original first, if its work must not be done twice. Missed cron runs are skipped.
///
/// Example:
///   scpctl activate app market-old
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    /// Activate an application and its databases
    App(Args),
    /// Activate a database, which then runs its events
    #[command(visible_alias = "database")]
    Db(Args),
    /// Activate a VM
    Vm(Args),
    /// Activate all applications, databases and VMs of a project
    Project(Args),
}

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Its name or id
    name: String,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let (Command::App(args) | Command::Db(args) | Command::Vm(args) | Command::Project(args)) = command;
    let name = args.name.as_str();
    let project = app.within(name);

    let activate = async |client: &Client| match command {
        Command::App(_) => client.activate_app(name, project.as_deref()).await,
        Command::Db(_) => client.activate_database(name, project.as_deref()).await,
        Command::Vm(_) => client.activate_vm(name, project.as_deref()).await,
        Command::Project(_) => client.activate_project(name).await,
    };
    app.confirm_change(&format!("Activate {name}?"), args.yes, activate).await?;

    app.out.talk(format!("{name} is active."));
    Ok(())
}

/// The row for `show`. `collection` is the kind's path in the API.
pub fn row(collection: &str, name: &str) -> (&'static str, String) {
    let text = match collection {
        "vms" => format!("opens no connections. To allow them: scpctl activate vm {name}"),
        "databases" => format!("runs no events. To allow them: scpctl activate db {name}"),
        _ => format!(
            "no mail, cron jobs, workers or outgoing connections. To allow them: scpctl activate app {name}"
        ),
    };
    ("quiet", text)
}

/// The suffix of a state in `list`. It has no space, so that scripts find the other columns where they expect them.
pub const MARK: &str = ",quiet";
