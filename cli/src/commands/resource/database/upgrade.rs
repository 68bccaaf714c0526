//! `scpctl db upgrade`: upgrades a database to a later major version, or reverts the upgrade.

use scp_client::{
    client::{Client, collect},
    v1::{self, Database, DatabaseUpgradeRequest, Resource},
};
use scp_model::operation::OperationKind;

use super::find;
use crate::{
    app::App,
    commands::operation,
    error::{CliError, Result},
    question::Consent,
};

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
    /// Do not ask at a terminal; confirm that a revert discards the writes since the upgrade
    #[arg(long, short)]
    yes: bool,
    /// Return at once; the upgrade continues
    #[arg(long)]
    no_wait: bool,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let client = app.client().await?;
    let database = find(&args.name, app).await?;
    if args.revert && !args.yes {
        return Err(unconfirmed(&database));
    }

    let name = &database.name;
    if args.cancel {
        let project = database.project.map(|project| project.id);
        let phase = Some("running".into());
        let query = v1::ListQuery { project, phase, ..Default::default() };
        let operations = collect(query, |query| client.list_operations(query)).await?;
        let running = operations.into_iter().find(|operation| {
            operation.kind == OperationKind::DatabaseUpgrade.name() && operation.subject == database.id
        });
        let running =
            running.ok_or_else(|| CliError::usage(format!("no upgrade of {name} is in progress")))?;
        return app.out.data(&client.cancel_operation(&running.id).await?, operation::show);
    }

    let request = DatabaseUpgradeRequest { to: args.to.clone(), revert: args.revert };
    let upgrade = async |client: &Client| client.upgrade_database(&database.id, &request).await;
    app.confirm_disruption(&format!("Upgrade database {name}?"), Consent { yes: args.yes }, &upgrade).await?;

    let started = upgrade(client).await?;
    if args.no_wait {
        return app.out.data(&started, operation::show);
    }

    operation::follow_through_outages(started, app).await?;
    if !args.revert {
        app.out.talk(format!("The way back, for seven days: scpctl db upgrade {name} --revert"));
    }

    app.out.data(&client.get_resource::<Database>(&database.id, None).await?, super::super::show)
}

fn unconfirmed(database: &Resource<Database>) -> CliError {
    let name = &database.name;
    let last = database.spec.former_versions.last();
    let Some(last) = last else { return CliError::usage(format!("{name} has no upgrade to revert")) };
    CliError::usage(format!("a revert discards everything that was written to {name} after {}", last.until))
        .because(format!(
            "those writes can then only be restored as another database: scpctl db restore {name} --to TIME"
        ))
        .remedy(format!("if you mean that: scpctl db upgrade {name} --revert --yes"))
}
