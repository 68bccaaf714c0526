//! `scpctl db upgrade`: a later major version of a database's engine, and the way back.

use scp_client::v1::{self, Database, DatabaseUpgrade, DatabaseUpgradeRequest, Resource};

use super::find;
use crate::{
    app::App,
    error::{CliError, Result},
    wait,
};

/// The upgrade of a large database takes hours.
const UPGRADE_S: u64 = 48 * 3600;

#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("step").required(true))]
pub struct Args {
    /// Name or id of the database
    name: String,
    /// The major version: 17 for PostgreSQL, 11.8 for MariaDB
    #[arg(long, value_name = "VERSION", group = "step")]
    to: Option<String>,
    /// Return to the version and the data from before the last upgrade, within seven days; needs --yes
    #[arg(long, group = "step")]
    revert: bool,
    /// End an upgrade that has not changed the version yet
    #[arg(long, group = "step")]
    cancel: bool,
    /// Confirm that a revert discards the writes since the upgrade
    #[arg(long, requires = "revert")]
    yes: bool,
    /// Return at once; the upgrade continues
    #[arg(long)]
    no_wait: bool,
}

/// What an upgrade is doing, for people.
pub fn describe(it: &DatabaseUpgrade) -> String {
    let doing = match it.phase.as_str() {
        "rehearsing" => "rehearsing on a test restore; the database serves",
        "ready" => "waiting until all members run; the database serves",
        "converting" => "converting the primary; clients wait",
        "resyncing" => "copying the replicas, and making a full backup",
        phase => phase,
    };
    let message = it.message.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    format!("from {} to {}: {doing}{message}", it.from, it.to)
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let (client, database) = (app.client().await?, find(&args.name, app).await?);
    if args.revert && !args.yes {
        return Err(unconfirmed(&database));
    }
    let request = DatabaseUpgradeRequest { to: args.to.clone(), revert: args.revert, cancel: args.cancel };
    let started = client.upgrade_database(&database.id, &request).await?;
    if args.cancel || args.no_wait {
        return app.out.data(&started, super::super::show);
    }
    app.extend_wait(UPGRADE_S);
    let (name, client) = (&database.name, client.clone().with_consistency(v1::Consistency::Linearizable));
    let remedy = format!("scpctl db show {name}");
    let ended = wait::until(app, "the upgrade", &remedy, async || {
        let spec = client.get_resource::<Database>(&database.id, None).await?.spec;
        let obstacles = obstacles(&spec);
        Ok(match (spec.upgrade, spec.awaited_runtime) {
            (Some(it), _) if ["done", "failed"].contains(&it.phase.as_str()) => Ok(it),
            (_, Some(runtime)) => {
                Err(format!("building {runtime} from Debian's packages; the database serves"))
            }
            (upgrade, None) => Err(upgrade.as_ref().map(describe).unwrap_or_default() + &obstacles),
        })
    });
    let ended = ended.await?;
    if let Some(why) = ended.message {
        return Err(CliError::failed(format!("{name} keeps version {}", ended.from))
            .because(why)
            .remedy(format!("correct that, and repeat the command. See its state: scpctl db show {name}")));
    }
    let upgraded = wait::database(app, &client, &database.id).await?;
    app.out.talk(format!("{name} has version {}.", ended.to));
    if !args.revert {
        app.out.talk(format!("The way back, for seven days: scpctl db upgrade {name} --revert"));
    }
    app.out.data(&upgraded, super::super::show)
}

/// What keeps the members from running, as a continuation of a line of progress.
fn obstacles(database: &Database) -> String {
    let failing = database.members.iter().filter(|it| it.phase == "failing" || !it.up).map(|it| {
        format!(
            "on {}, {}",
            it.node.name,
            it.message.as_deref().filter(|_| it.up).unwrap_or("the server is down")
        )
    });
    failing.chain(database.obstacle.clone()).flat_map(|why| ["; ".into(), why]).collect()
}

fn unconfirmed(database: &Resource<Database>) -> CliError {
    let (name, last) = (&database.name, database.spec.former_versions.last());
    let Some(last) = last else { return CliError::usage(format!("{name} has no upgrade to revert")) };
    CliError::usage(format!("a revert discards everything that was written to {name} after {}", last.until))
        .because(format!(
            "those writes can then only be restored as another database: scpctl db restore {name} --to TIME"
        ))
        .remedy(format!("if you mean that: scpctl db upgrade {name} --revert --yes"))
}
