//! `scpctl status`: prints a one-sentence summary, then details.

use std::time::Duration;

use scp_client::{
    client::{Client, collect},
    v1,
};
use tokio::time::{Instant, sleep};

use crate::{
    app::App,
    commands::{city::overcommit, node, resource::network_encryption},
    error::{CliError, Exit, Result},
    output::{clean, mib, table},
};

/// How long to poll for the results of service probes. The server returns the status without waiting for slow
/// probes; after this time, each service has either responded or counts as down.
const VERDICT_WITHIN: Duration = Duration::from_secs(9);
const VERDICT_POLL: Duration = Duration::from_millis(500);

/// The city's health, in one sentence and then in detail
///
/// When the city has no quorum, the node shows its last known state.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {}

pub async fn run(_: &Args, app: &App) -> Result<()> {
    let client = app.client().await?;
    let deadline = Instant::now() + VERDICT_WITHIN;
    let (mut status, mut reader) = fetch_status(app, client).await?;
    while awaits_probes(&status) && Instant::now() < deadline {
        sleep(VERDICT_POLL).await;
        (status, reader) = fetch_status(app, client).await?;
    }

    // Tenants may not see machines; the brief list in the status is all there is then.
    let mut nodes =
        collect(v1::ListQuery::default(), |query| reader.list_nodes(query)).await.unwrap_or_default();
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    app.out.data(&status, |status| render(status, &nodes))
}

/// Whether the city is degraded only because some probes have not finished, although all servers answer.
/// Unchecked services on servers of an earlier release do not degrade the city.
fn awaits_probes(status: &v1::Status) -> bool {
    let mut problems = status.services.iter().flat_map(|services| &services.problems);
    status.health == v1::Health::Degraded
        && status.nodes.iter().all(|node| node.answers != Some(false))
        && status.nodes_up == status.nodes_total
        && problems.any(|problem| problem.state == v1::ServiceState::Unchecked)
}

/// Fetches the freshest status that the city can give.
async fn fetch_status(app: &App, client: &Client) -> Result<(v1::Status, Client)> {
    match client.status().await {
        // The node responded from its local state, so the remaining requests must not wait for a quorum.
        Ok(status) if status.health == v1::Health::Unavailable => {
            Ok((status, client.clone().with_consistency(v1::Consistency::Stale)))
        }
        Ok(status) => Ok((status, client.clone())),
        Err(error) => {
            let error = CliError::from(error);
            if error.exit != Exit::Unavailable || app.global.stale {
                return Err(error);
            }

            let stale = client.clone().with_consistency(v1::Consistency::Stale);
            let Ok(status) = stale.status().await else { return Err(error) };
            app.out.talk(format!(
                "The city cannot be queried ({}); this is one node's last known state.",
                error.what
            ));
            Ok((status, stale))
        }
    }
}

/// Prints which failures the city survives, after a command that changed that. Errors are ignored.
pub async fn say(app: &App) {
    if let Ok(client) = Client::unix(app.socket())
        && let Ok(status) = client.status().await
    {
        app.out.talk(&status.sentence);
    }
}

pub fn render(status: &v1::Status, nodes: &[v1::Node]) -> String {
    let mut text = format!("{}\n\n", clean(&status.sentence));
    text.push_str(&clean(&city_line(status)));

    if let Some(encryption) = status.tunnel_encryption {
        text.push_str(&format!("Tunnels between servers: {}.\n", network_encryption::state(encryption)));
    }

    if !nodes.is_empty() {
        text.push('\n');
        let is_silent =
            |id: &str| status.nodes.iter().any(|node| node.id == id && node.answers == Some(false));
        text.push_str(&node::rows_as_seen(nodes, |node| !is_silent(&node.id)));
    } else if !status.nodes.is_empty() {
        text.push('\n');
        let mut nodes = status.nodes.clone();
        nodes.sort_by(|a, b| a.name.cmp(&b.name));
        text.push_str(&brief(&nodes));
    }

    if !status.warnings.is_empty() {
        text.push('\n');
        for warning in &status.warnings {
            text.push_str(&warning_lines(warning));
        }
    }

    for note in &status.notes {
        text.push_str(&clean(&format!("\nNote: {note}.\n")));
    }

    for node in nodes.iter().filter(|node| node.down.is_some()) {
        text.push_str(&clean(&format!("Why {0} is down: scpctl node explain {0}\n", node.name)));
    }

    text
}

fn warning_lines(warning: &v1::Warning) -> String {
    let mut text = clean(&format!("Warning: {}\n", warning.message));
    if let Some(since) = &warning.since {
        text.push_str(&format!("  Since: {since}\n"));
    }
    if let Some(remedy) = &warning.remedy {
        text.push_str(&clean(&format!("  Remedy: {remedy}\n")));
    }
    text
}

fn city_line(status: &v1::Status) -> String {
    // A caller who may not see nodes gets no leader's name, and zeros for the VMs and the memory.
    if status.nodes.is_empty() {
        return format!("City {} ({}).\n", status.city, status.country);
    }

    let vms = &status.vms;
    let moving = vms.pending + vms.bound + vms.starting + vms.stopping + vms.deleting;
    let mut parts = vec![format!("{} running", vms.running)];
    for (number, what) in [
        (moving, "in progress"),
        (vms.stopped, "stopped"),
        (vms.crashed, "crashed"),
        (vms.unknown, "unknown (server down)"),
    ] {
        if number > 0 {
            parts.push(format!("{number} {what}"));
        }
    }

    let leader = status.leader.as_ref().map(|id| name_of(status, id)).unwrap_or("none".into());
    format!(
        "City {} ({}), leader {leader}, term {}, index {}. VMs: {}. Memory: {} of {} allocated{}.\n",
        status.city,
        status.country,
        status.term,
        status.applied_index,
        parts.join(", "),
        mib(status.allocated.memory_mib),
        mib(status.offered.memory_mib),
        overcommitted(status.overcommit.as_ref()),
    )
}

/// Formats the overcommit ratios, if the user may see them.
fn overcommitted(ratios: Option<&v1::Overcommit>) -> String {
    match ratios {
        Some(ratios) => format!("; overcommit: {}", overcommit::ratios(ratios)),
        None => String::new(),
    }
}

fn name_of(status: &v1::Status, id: &str) -> String {
    match status.nodes.iter().find(|node| node.id == id) {
        Some(node) => node.name.clone(),
        None => id.to_owned(),
    }
}

fn brief(nodes: &[v1::NodeBrief]) -> String {
    table(
        ["NAME", "ZONE", "STATE", "ROLE", "VMS", "API ADDRESS"],
        nodes.iter().map(|node| {
            [
                node.name.clone(),
                node.zone.clone(),
                node::phase(node.phase).into(),
                node::role(node.role).into(),
                node.vms.to_string(),
                node.api_address.clone(),
            ]
        }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn example() -> v1::Status {
        v1::Status {
            sentence: "Degraded: n2 is down (for 12 s), 1 VM waiting.".into(),
            health: v1::Health::Degraded,
            services: None,
            without_outside_backup: None,
            has_alert_address: None,
            city: "lisboa".into(),
            country: "PT".into(),
            answered_by: "00000000000000a1".into(),
            software: "0.1.0".into(),
            leader: Some("00000000000000a1".into()),
            term: 3,
            applied_index: 120,
            voters: 3,
            survives: 0,
            stopped_by_one_loss: 0,
            nodes_total: 3,
            nodes_up: 2,
            nodes: vec![v1::NodeBrief {
                id: "00000000000000a1".into(),
                name: "n1".into(),
                zone: "rack-1".into(),
                phase: v1::NodePhase::Up,
                role: v1::NodeRole::Leader,
                vms: 2,
                offered: v1::Resources::default(),
                allocated: v1::Resources::default(),
                live: None,
                answers: None,
                silent_since: None,
                api_address: "10.0.0.1:8443".into(),
            }],
            notes: Vec::new(),
            warnings: vec![v1::Warning {
                code: "node_down".into(),
                message: "n2 is down".into(),
                remedy: Some("bring it back".into()),
                ..v1::Warning::default()
            }],
            vms: v1::VmCounts { running: 4, pending: 1, ..v1::VmCounts::default() },
            offered: v1::Resources { vcpus: 8, memory_mib: 4096, disk_mib: 0 },
            allocated: v1::Resources { vcpus: 1, memory_mib: 1024, disk_mib: 0 },
            overcommit: Some(testing::overcommit()),
            tunnel_encryption: None,
            level: 2,
            time: v1::Time(scp_model::Timestamp(1_764_000_012_000)),
        }
    }

    #[test]
    fn the_sentence_comes_first_and_warnings_have_remedies() {
        assert_eq!(
            render(&example(), &[]),
            "Degraded: n2 is down (for 12 s), 1 VM waiting.\n\
             \n\
             City lisboa (PT), leader n1, term 3, index 120. VMs: 4 running, 1 in progress. Memory: 1 GiB of 4 GiB allocated; overcommit: vCPUs 400 %, memory 100 %, disk 100 %.\n\
             \n\
             NAME  ZONE    STATE  ROLE    VMS  API ADDRESS\n\
             n1    rack-1  up     leader  2    10.0.0.1:8443\n\
             \n\
             Warning: n2 is down\n\
             \x20 Remedy: bring it back\n"
        );
    }

    #[test]
    fn a_member_sees_nothing_of_the_nodes() {
        let status = v1::Status { nodes: Vec::new(), warnings: Vec::new(), ..example() };
        assert_eq!(render(&status, &[]), format!("{}\n\nCity lisboa (PT).\n", status.sentence));
    }

    #[test]
    fn operators_see_whole_nodes_and_where_to_ask_why() {
        let mut down = testing::node("n2");
        down.down = Some(v1::NodeDown { since: testing::time(), leader_silence_ms: 2500, observers: vec![] });
        down.phase = v1::NodePhase::Down;
        let text = render(&example(), &[testing::node("n1"), down]);
        assert!(text.contains("n2    rack-1  down"), "{text}");
        assert!(text.ends_with("Why n2 is down: scpctl node explain n2\n"), "{text}");
    }
}
