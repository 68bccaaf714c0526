//! `scpctl overcommit`: how far VM allocations may exceed capacity.

use scp_client::v1;

use crate::{
    app::App,
    error::Result,
    output::{fields, mib},
    quantity,
};

/// Overcommit ratios for processors, memory and disk
///
/// In percent of what the nodes have after their reserve, from 100 (what is there, and no more) to 3200.
/// One setting for all nodes. A lower ratio can leave a node over its limit. Its VMs stay, and it
/// gets no new ones until it has free capacity.
///
/// Examples:
///   scpctl overcommit show
///   scpctl overcommit set --vcpus 800
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    /// The ratios, and what they make of the city's capacity
    #[command(visible_aliases = ["get", "info"])]
    Show,
    /// Change the given values
    Set(Ratios),
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = true)]
pub struct Ratios {
    /// Virtual processors, in percent of the real ones
    #[arg(long, value_name = "PERCENT", value_parser = quantity::percent)]
    vcpus: Option<u32>,
    /// Memory; beyond 100, guests are killed when the node runs out of it
    #[arg(long, value_name = "PERCENT", value_parser = quantity::percent)]
    memory: Option<u32>,
    /// Disk; beyond 100, guests stop when the node's disk is full
    #[arg(long, value_name = "PERCENT", value_parser = quantity::percent)]
    disk: Option<u32>,
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let client = app.client().await?;
    let set = match command {
        Command::Show => client.get_overcommit().await?,
        Command::Set(ratios) => {
            let change = v1::OvercommitSet {
                vcpus_percent: ratios.vcpus,
                memory_percent: ratios.memory,
                disk_percent: ratios.disk,
            };
            client.set_overcommit(&change).await?
        }
    };
    let status = client.status().await?;
    app.out.data(&set, |set| show(set, &status))?;

    for node in status.nodes.iter().filter(|node| promises_too_much(node)) {
        app.out.talk(format!(
            "{} is now allocated beyond its limit: it takes no further VMs until it has free capacity.",
            node.name
        ));
    }

    Ok(())
}

fn promises_too_much(node: &v1::NodeBrief) -> bool {
    let offered = &node.offered;
    let allocated = &node.allocated;
    allocated.vcpus > offered.vcpus
        || allocated.memory_mib > offered.memory_mib
        || allocated.disk_mib > offered.disk_mib
}

/// Formats the ratios in one line.
pub fn ratios(overcommit: &v1::Overcommit) -> String {
    format!(
        "vCPUs {} %, memory {} %, disk {} %",
        overcommit.vcpus_percent, overcommit.memory_percent, overcommit.disk_percent
    )
}

fn show(overcommit: &v1::Overcommit, status: &v1::Status) -> String {
    let used = &status.allocated;
    let all = &status.offered;
    let of = |percent: u32, used: String, all: String| format!("{percent} %: {used} of {all} allocated");
    fields([
        ("vCPUs", of(overcommit.vcpus_percent, used.vcpus.to_string(), all.vcpus.to_string())),
        ("memory", of(overcommit.memory_percent, mib(used.memory_mib), mib(all.memory_mib))),
        ("disk", of(overcommit.disk_percent, mib(used.disk_mib), mib(all.disk_mib))),
    ])
}
