//! `scpctl upgrade`: installs new packages on all servers.

use scp_client::{
    client::{Client, collect},
    v1,
};
use scp_workflow::wait::SLOW_WORK_S;

use crate::{
    app::App,
    commands::{node::impact, operation},
    error::Result,
};

/// Install Debian's updates and new platform packages on all servers
///
/// Each server in turn is drained, updated, rebooted if needed, and checked. The first failure stops the upgrade, and that server
/// gets its previous platform packages back. Packages come from each server's apt sources, and from the files that root has put
/// into its /var/lib/scp-upgrade/packages.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Download the updates and show them, but install nothing
    #[arg(long)]
    check: bool,
    /// Use only the files on the servers, and no mirror
    #[arg(long)]
    offline: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let client = app.client().await?;
    let wait_s = app.global.timeout.try_into().unwrap_or(u32::MAX);
    let request = v1::CityUpgrade { check: args.check, offline: args.offline, wait_s };
    let upgrade = async |client: &Client| client.upgrade_city(&request).await;
    if !args.check {
        show_interruptions(app, client).await?;
        app.confirm("Upgrade all servers?", args.yes, &upgrade).await?;
    }

    let started = upgrade(client).await?;
    if !args.check {
        app.out.talk(format!("If a reboot ends this command: scpctl operation wait {}", started.id));
    }
    app.extend_wait(SLOW_WORK_S);
    app.out.data(&operation::follow_through_outages(started, app).await?, |_| String::new())
}

async fn show_interruptions(app: &App, client: &Client) -> Result<()> {
    let nodes = collect(v1::ListQuery::default(), |query| client.list_nodes(query)).await?;
    if nodes.len() == 1 {
        app.out.talk("There is no other server: all services are off during a reboot.");
        return Ok(());
    }

    let mut previews = Vec::new();
    let mut stops = String::new();
    for node in nodes {
        let preview = client.preview_drain(&node.id, v1::Departure::Restart).await?;
        for restarted in &preview.restarted {
            app.out.talk(format!(
                "VM {} restarts, because it cannot move live: {}.",
                preview.name_of(&restarted.vm),
                restarted.why
            ));
        }
        stops += &impact::stops(&format!("if {} reboots", node.name), &preview);
        previews.push(preview);
    }

    impact::say(app, impact::pauses(&previews) + &stops);
    Ok(())
}
