//! `scpctl recover`.

use scp_client::local::{LocalRecovery, LocalRemaining};

use crate::{
    app::App,
    error::{CliError, Exit, Result},
    output::table,
    terminal,
};

/// Restore the quorum after most servers were lost permanently
///
/// Only when too few servers are left for a quorum, and the others will never come back: their disks are destroyed. Run it on the
/// server that has most of the city's log; the command shows which. The city continues from that state, and the lost servers are removed.
///
/// Never while the others may still run somewhere: there would be two cities with the same VMs.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// The city's name, to confirm it without a terminal
    #[arg(long, value_name = "CITY")]
    confirm: Option<String>,
}

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let local = app.local()?;
    let remaining = local.recovery().await?;
    app.out.data(&remaining, rows)?;

    if remaining.can_agree {
        let what = format!("{} has a quorum: there is nothing to recover", remaining.city);
        let next = "remove a server that is lost for good: scpctl node remove NODE --force";
        return Err(CliError::new(Exit::Refused, "not_recovered", what).remedy(next));
    }

    let lost: Vec<&LocalRemaining> =
        remaining.nodes.iter().filter(|node| node.last_entry.is_none()).collect();
    let names: Vec<&str> = lost.iter().map(|node| node.node_name.as_str()).collect();
    app.out.talk(format!(
        "{} has no quorum. It continues with this server's state, and permanently without {}.\n\
         If one of them can be brought back, do that instead. If one comes back later, it must not start with the disk it has.",
        remaining.city,
        names.join(", ")
    ));

    if !remaining.lost_data.is_empty() {
        app.out.talk(format!(
            "LOST with them: {}. A server stays a member until what it alone had is deleted.",
            remaining.lost_data.join(", ")
        ));
    }

    terminal::confirm_by_name(
        "Type the name of the city to continue",
        &remaining.city,
        args.confirm.as_deref(),
    )?;
    let spinner = app.spinner(format!("{} is recovered", remaining.city));
    let recovered = local.recover().await;
    spinner.finish_and_clear();

    let recovered = recovered?;
    app.out
        .talk(format!("The city can be changed again. Its log from before is kept in {}.", recovered.kept));

    let client = app.slow_client().await?;
    for node in lost {
        match client.remove_node(&node.node, true).await {
            Ok(_) => app.out.talk(format!("{} is no longer a member.", node.node_name)),
            // Only warn, because the recovered city works even while the lost node is still a member.
            Err(error) => app.out.talk(format!(
                "{0} is still a member: {error}. Then: scpctl node remove {0} --force",
                node.node_name
            )),
        }
    }

    if let Some(advice) = client.get_encryption().await.ok().as_ref().and_then(advice_on_keys) {
        app.out.talk(advice);
    }
    app.out.talk("Add servers in place of the lost ones: scpctl token create");
    Ok(())
}

/// Returns advice about the city's encryption secret after a recovery. In a small city, the shares of the
/// secret are not redistributed while a lost server is still a member.
fn advice_on_keys(encryption: &scp_client::v1::Encryption) -> Option<&'static str> {
    let servers = &encryption.servers;
    let shares_left = servers.iter().filter(|server| server.holds_share && server.unlocked.is_some()).count();
    let has_lost_member = servers.iter().any(|server| server.unlocked.is_none());

    if !encryption.enabled {
        None
    } else if servers.iter().all(|server| server.unlocked != Some(true)) {
        Some("Encrypted volumes and databases need the recovery code now: scpctl encryption unlock")
    } else if has_lost_member && shares_left < usize::from(encryption.threshold) {
        Some(
            "Until the lost servers are removed, a restart of this server needs the recovery code: scpctl encryption show",
        )
    } else {
        None
    }
}

fn rows(remaining: &LocalRecovery) -> String {
    let row = |node: &LocalRemaining| {
        let here = if node.is_here { " (this server)" } else { "" };
        let has = node
            .last_entry
            .map_or("does not answer".into(), |(term, index)| format!("{index} of term {term}"));
        [format!("{}{here}", node.node_name), if node.is_voter { "yes" } else { "no" }.into(), has]
    };
    table(["NODE", "VOTES", "LAST CHANGE"], remaining.nodes.iter().map(row))
}
