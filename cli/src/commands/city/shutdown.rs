//! `scpctl shutdown`: shuts the whole city down.

use scp_client::v1;

use crate::{
    app::App,
    error::{CliError, Exit, Result},
    output::{duration_ms, table},
    quantity, wait,
};

/// Shut the whole city down and power off its servers, for example when a UPS runs low
///
/// VMs and applications stop first, then databases and shares. Nothing fails over, and no quorum is needed.
/// The servers continue without this command. When they are switched on, everything that ran starts again.
/// Example: scpctl shutdown --deadline 4m --yes
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// When the servers start to power off at the latest; guests have 70% of this time
    #[arg(long, value_name = "DURATION", default_value_t = v1::SHUTDOWN_DEADLINE_S_DEFAULT, value_parser = quantity::timeout)]
    deadline: u64,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let client = app.client().await?;
    let question = "Shut down ALL servers of the city?";
    let request = v1::ShutdownRequest { deadline_s: Some(args.deadline) };
    let shutdown =
        app.confirm_change(question, args.yes, async |client| client.shut_down_city(&request).await).await?;

    let row = |shutdown: &v1::NodeShutdown| {
        [shutdown.node.name.clone(), shutdown.error.clone().unwrap_or_else(|| "started".into())]
    };
    app.out.data(&shutdown, |shutdown| table(["NODE", "SHUTDOWN"], shutdown.nodes.iter().map(row)))?;

    let failed: Vec<&str> = shutdown
        .nodes
        .iter()
        .filter(|node| node.error.is_some())
        .map(|node| node.node.name.as_str())
        .collect();
    if !failed.is_empty() {
        return Err(CliError::failed(format!("{} did not confirm the shutdown", failed.join(", ")))
            .because(match failed.len() == shutdown.nodes.len() {
                true => "no server has confirmed it",
                false => "the servers that confirmed it shut down regardless",
            })
            .remedy("on each server that stays on: systemctl poweroff"));
    }

    app.out.talk(format!("The servers start to power off within {}.", duration_ms(args.deadline * 1000)));
    if !app.global.wait {
        return Ok(());
    }

    app.extend_wait(args.deadline);
    let client = client.clone().with_consistency(v1::Consistency::Stale);
    wait::until(app, "the city", "on a server: journalctl -u scpd --grep shutdown", async || {
        let is_off =
            client.status().await.is_err_and(|error| CliError::from(error).exit == Exit::Unavailable);
        Ok(if is_off { Ok(()) } else { Err("shutting down".into()) })
    })
    .await
}
