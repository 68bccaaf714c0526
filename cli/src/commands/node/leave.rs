//! `scpctl leave`.

use scp_client::{client::Client, local::LocalLeft, v1};

use crate::{
    app::App,
    commands::node::impact,
    error::{CliError, Result},
    output::clean,
    terminal, wait,
};

/// Take this server out of its city
///
/// The node hands over what it holds and forgets the city. Move its VMs and applications away first: scpctl node drain NAME.
/// Images, backups, logs and the city's state stay on its disks, and scpctl where lists them, until they are erased.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Also remove all tenants' data and this server's identity; works after an earlier leave, too
    #[arg(long)]
    erase: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let local = app.local()?;
    let status = local.status().await?;
    let Some(city) = status.city else {
        if args.erase {
            terminal::confirm(
                "Erase all that this server has of its former city? This cannot be undone.",
                args.yes,
            )?;
            return erase(app, "NAME").await;
        }
        app.out.talk("This server is in no city: nothing to leave.");
        return Ok(());
    };
    let name = status.node_name.unwrap_or(status.node);

    // If the city cannot be asked, the request to leave fails too, and says why.
    let client = Client::unix(app.socket())?;
    if let Ok(preview) = client.preview_drain(&name, v1::Departure::Removal).await {
        impact::say(app, impact::describe_removal(&name, &preview));
    }

    let and_erase = if args.erase { ", and erase its data" } else { "" };
    terminal::confirm(&format!("Take {name} out of the city {city}{and_erase}?"), args.yes)?;

    if let Ok(node) = client.get_node(&name).await {
        wait::handed_over(app, &client, &node).await?;
    }

    let spinner = app.spinner(format!("{name} is leaving {city}"));
    let result = local.leave().await;
    spinner.finish_and_clear();

    let left = result?;
    app.out.talk(format!("{name} has left {city}."));
    app.forget_local_context(&city)?;
    if args.erase {
        return erase(app, &name).await;
    }

    if !left.remnants.is_empty() {
        app.out.talk(format!(
            "This stays on {name}:\n{}\nTo remove it: scpctl leave --erase",
            list_remnants(&left)
        ));
    }

    Ok(())
}

async fn erase(app: &App, name: &str) -> Result<()> {
    let left = app.local()?.erase().await?;
    if !left.remnants.is_empty() {
        return Err(CliError::failed(format!("this could not be erased:\n{}", list_remnants(&left)))
            .remedy("make it available, and repeat: scpctl leave --erase"));
    }

    app.out.talk(format!(
        "The tenants' data is erased; backup folders are not touched. Confirm it in the city, as an administrator: \
         scpctl where --confirm-erased {name}\nBefore this server joins a city again: systemctl restart scpd"
    ));
    Ok(())
}

fn list_remnants(left: &LocalLeft) -> String {
    let lines: Vec<String> = left
        .remnants
        .iter()
        .map(|remnant| format!("  {}: {}", clean(&remnant.path), clean(&remnant.what)))
        .collect();
    lines.join("\n")
}
