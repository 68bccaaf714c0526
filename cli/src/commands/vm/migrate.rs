//! `scpctl vm migrate`.

use scp_client::v1::{self, MigrationPhase};

use super::{Name, show};
use crate::{
    app::App,
    error::{CliError, Exit, Result},
    wait,
};

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    name: Name,
    /// Name or id of the destination [default: a node with a replica of its disk, then the emptiest]
    #[arg(long, value_name = "NODE")]
    to: Option<String>,
    /// Cancel the migration in progress
    #[arg(long, conflicts_with = "to")]
    cancel: bool,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let client = app.client().await?;
    let name = &args.name.name;
    let project = app.within(name);
    if args.cancel {
        let vm = client.cancel_migration(name, project.as_deref()).await?;
        app.out.talk(format!("The migration of VM {} is cancelled.", vm.name));
        return app.out.data(&vm, show);
    }

    let mut vm = client.migrate_vm(name, project.as_deref(), &v1::VmMigrate { to: args.to.clone() }).await?;
    let Some(begun) = vm.migration.clone() else { return app.out.data(&vm, show) };
    app.out.talk(format!("VM {} is moving from {} to {}.", vm.name, begun.from.name, begun.to.name));

    if app.global.wait {
        vm = wait::migrated(app, client, &vm.id, begun.epoch).await?;
        if let Some(why) = vm.migration.as_ref().and_then(|migration| migration.error.clone()) {
            let error =
                CliError::new(Exit::Refused, "not_migrated", format!("VM {} has not moved live", vm.name));
            return Err(error.because(why).remedy(format!("scpctl vm show {}", vm.name)));
        }
        app.out.talk(format!("VM {} has moved.", vm.name));
    }

    app.out.data(&vm, show)
}

pub fn describe(migration: &v1::VmMigration) -> String {
    let phase = match migration.phase {
        MigrationPhase::Preparing => "preparing",
        MigrationPhase::Copying => "copying memory",
        MigrationPhase::Resuming => "resuming",
        MigrationPhase::Done => "done",
        MigrationPhase::Failed => "failed",
    };

    let why = migration.error.as_ref().map(|why| format!(" ({why})")).unwrap_or_default();
    format!("{} to {}: {phase}{why}", migration.from.name, migration.to.name)
}
