//! `scpctl restore city`, and the automatic recovery once a rebuilt city's servers are ready.

use scp_client::{
    client::Client,
    v1::{RecoveryReadiness, RecoveryStart, Time},
};

use crate::{app::App, commands::operation, error::Result, moment::moment};

const NO_BACKUPS: &str = "warning: this city makes no backups, because its original may still use the targets. \
                                     If the original is lost for good: scpctl backup target take-over";

/// The state to which a recovery returns the databases of an application with files.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Databases {
    /// The instant of the application's files. Each row has its file, and later rows are left out
    Consistent,
    /// The last saved rows of the same package. Those from after the backup of the files lack their files
    Latest,
}

impl Databases {
    pub fn is_latest(self) -> bool {
        self == Self::Latest
    }
}

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Restore the newest backups made by this time [default: the time chosen for the city's rebuild, or no limit]
    #[arg(long, value_name = "TIME", value_parser = moment)]
    to: Option<Time>,
    /// Only this backup target [default: the one that the city was rebuilt from, then the others]
    #[arg(long, value_name = "TARGET")]
    from: Option<String>,
    /// The state of applications' databases [default: the choice at the city's rebuild, or consistent]
    #[arg(long, value_name = "STATE")]
    databases: Option<Databases>,
    /// Print the operation, and do not wait for it
    #[arg(long)]
    no_wait: bool,
}

pub(super) async fn run(args: &Args, app: &App) -> Result<()> {
    let request = RecoveryStart {
        to: args.to,
        from: args.from.clone(),
        latest_databases: args.databases.map(Databases::is_latest),
    };
    let started = app.client().await?.start_recovery(&request).await?;
    if args.no_wait {
        return app.out.data(&started, operation::show);
    }

    let ended = operation::follow_through_outages(started, app).await;
    let shown = ended.and_then(|ended| {
        app.out.data(&ended, |ended| format!("The recovery of {} is complete.\n", ended.name))
    });
    if let Ok(client) = app.client().await {
        warn_of_takeover(client, app).await;
    }
    shown
}

/// Warns if the city makes no backups before a takeover. The warning comes last, and is also printed with `--quiet`.
pub(crate) async fn warn_of_takeover(client: &Client, app: &App) {
    if awaits_takeover(client).await {
        app.out.note(NO_BACKUPS);
    }
}

pub(crate) async fn awaits_takeover(client: &Client) -> bool {
    let targets = client.list_backup_targets().await;
    targets.is_ok_and(|list| list.items.iter().any(|target| target.awaits_takeover))
}

async fn has_target(app: &App) -> bool {
    let targets = async { Client::unix(app.socket())?.list_backup_targets().await };
    targets.await.is_ok_and(|list| !list.items.is_empty())
}

/// Reports to the city that this server has added its disks. If the city is being rebuilt from backups,
/// prints the next step of the recovery.
pub(crate) async fn report_ready(app: &App) {
    let readiness = async { Client::unix(app.socket())?.report_ready().await };
    app.out.talk(match readiness.await {
        Ok(RecoveryReadiness { operation: Some(_), .. }) => {
            "The recovery of the data has started. Follow it: scpctl restore city".to_owned()
        }
        Ok(RecoveryReadiness { servers_awaited: Some(count), .. }) => {
            let servers = if count == 1 { "server has" } else { "servers have" };
            format!("The recovery of the data starts when {count} more {servers} joined. To start it now: scpctl restore city")
        }
        Ok(_) => return,
        Err(_) if !has_target(app).await => return,
        Err(error) => format!("warning: {error}. If the city awaits its recovery, start it: scpctl restore city"),
    });
}
