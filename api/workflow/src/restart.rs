//! The restart of a server.
//!
//! ```text
//! checks ─▶ drain ─▶ replicas elsewhere are in sync ─▶ reboot ─▶ uncordon ─▶ its replicas have resynced
//! ```
//! The order to reboot publishes the operation. If the operation fails, the state ends the drain.

use scp_client::{
    client::{Client, ClientError, collect},
    v1::{self, Database, NodePhase, NodeRole, Volume},
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::{
    Error, Exit, Host, Result,
    wait::{SLOW_WORK_S, drain, until},
};

/// Maximum number of replicas that the checkpoint lists as stale before the restart. The restart does not
/// wait for listed replicas to resync, but does wait for any that exceed this limit.
const STALE_MAX: usize = 1000;

/// Drains a node, reboots its server, and returns it to service.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeRestart {
    /// The node's id or name.
    pub node: String,
    /// Do not drain the node: its VMs are off until it is back.
    #[serde(default)]
    pub leave_vms: bool,
}

/// The state that the first attempt found, before it changed anything.
#[derive(Serialize, Deserialize)]
pub struct Before {
    pub was_cordoned: bool,
    pub has_others: bool,
    /// The volumes and databases whose replica on the node was not in sync.
    pub stale: Vec<String>,
    /// The services that did not answer. The restart does not wait for them.
    #[serde(default)]
    pub broken: Vec<String>,
}

pub(crate) async fn run(restart: &NodeRestart, host: &dyn Host) -> Result<()> {
    host.extend_wait(SLOW_WORK_S);
    let client = host.client().await?;
    let server = client.get_node(&restart.node).await?;
    let name = &server.name;

    let before = before(host, client, &server).await?;
    let drains = before.has_others && !restart.leave_vms;
    if before.has_others && !host.was_published() {
        vacate(restart, host, client, &server).await?;
    }
    host.reboot(&server, restart).await?;
    if drains && !before.was_cordoned {
        client.uncordon_node(&server.id).await?;
    }

    wait_for_resync(host, client, &server, &before.stale).await?;
    host.say(format!("{name} is back."));
    if before.was_cordoned {
        host.say(format!("{name} takes no VMs until: scpctl node uncordon {name}"));
    }

    Ok(())
}

/// The progress message shown once systemd has accepted the reboot request.
pub fn ordered_note(name: &str) -> String {
    format!("{name} restarts.")
}

/// Checks that the server may restart, and saves its state as a checkpoint.
pub async fn before(host: &dyn Host, client: &Client, server: &v1::Node) -> Result<Before> {
    if let Some(saved) =
        host.checkpoint("before").and_then(|checkpoint| serde_json::from_str::<Before>(&checkpoint).ok())
    {
        return Ok(saved);
    }

    let nodes = may_restart(client, server).await?;
    let has_others = has_others(&nodes, &server.id);
    let mut stale = stale_on(client, &server.id).await?;
    stale.truncate(STALE_MAX);
    let broken = drain::broken_services(client, server).await?;
    let before = Before { was_cordoned: !server.schedulable, has_others, stale, broken };
    let json = serde_json::json!(before).to_string();
    host.save("before", &json).await?;
    Ok(before)
}

/// Drains the server if necessary, and waits until the other nodes can work without it.
pub async fn vacate(
    restart: &NodeRestart,
    host: &dyn Host,
    client: &Client,
    server: &v1::Node,
) -> Result<()> {
    if restart.leave_vms {
        until(host, &server.name, "scpctl status says what is on too few servers", || async {
            let preview = client.preview_drain(&server.id, v1::Departure::Loss).await?;
            Ok(match preview.waits_for.into_iter().next() {
                Some(awaited) => Err(awaited),
                None => Ok(()),
            })
        })
        .await?;
    } else {
        let broken = before(host, client, server).await?.broken;
        let preview = client.preview_drain(&server.id, v1::Departure::Restart).await?;
        client.drain_node_for_restart(&server.id).await?;
        drain::emptied(host, client, &server.name, &preview).await?;
        drain::warn_of_forced_stops(host, client, &server.id).await?;
        drain::dispensable(host, client, server, v1::Departure::Restart, &broken).await?;
    }
    // Check again that the restart is safe, because the drain and the waits may have taken minutes.
    may_restart(client, server).await.map(drop)
}

/// Waits until the server's replicas, which it keeps during a restart, have resynced. Only then may the next
/// server restart.
pub async fn wait_for_resync(
    host: &dyn Host,
    client: &Client,
    server: &v1::Node,
    ignored: &[String],
) -> Result<()> {
    until(host, &server.name, "scpctl status", || async {
        let stale = stale_on(client, &server.id).await?;
        Ok(match stale.iter().filter(|id| !ignored.contains(id)).count() {
            0 => Ok(()),
            count => Err(format!("replicas left to resync: {count}")),
        })
    })
    .await
}

/// The volumes and databases whose replica on a node is not in sync, by id.
async fn stale_on(client: &Client, node: &str) -> std::result::Result<Vec<String>, ClientError> {
    let volumes: Vec<v1::Resource<Volume>> =
        collect(v1::ListQuery::default(), |query| client.list_resources(query)).await?;
    let databases: Vec<v1::Resource<Database>> =
        collect(v1::ListQuery::default(), |query| client.list_resources(query)).await?;

    let volumes = volumes.into_iter().filter(|volume| {
        volume.spec.replicas.iter().any(|replica| replica.node.id == node && !replica.in_sync)
    });
    let databases = databases.into_iter().filter(|database| {
        let is_primary = database.spec.primary.as_ref().is_some_and(|primary| primary.id == node);
        !is_primary && database.spec.members.iter().any(|member| member.node.id == node && !member.confirmed)
    });
    Ok(volumes.map(|volume| volume.id).chain(databases.map(|database| database.id)).collect())
}

/// Refuses a restart that would harm the city. Returns all nodes.
pub async fn may_restart(client: &Client, server: &v1::Node) -> Result<Vec<v1::Node>> {
    let name = &server.name;
    let refused = || Error::new(Exit::Refused, "not_restarted", format!("{name} is not restarted"));
    let starts_guests = format!("libvirt_starts_guests:{name}");
    let warnings = client.status().await?.warnings;
    if let Some(warning) = warnings.into_iter().find(|warning| warning.id == starts_guests) {
        return Err(refused().because(warning.message).remedy(warning.remedy.unwrap_or_default()));
    }

    let nodes = collect(v1::ListQuery::default(), |query| client.list_nodes(query)).await?;
    let is_voter = |node: &&v1::Node| matches!(node.role, NodeRole::Leader | NodeRole::Voter);
    let down =
        nodes.iter().filter(is_voter).find(|voter| voter.id != server.id && voter.phase == NodePhase::Down);
    let Some(down) = down else { return Ok(nodes) };

    let preview = client.preview_drain(&server.id, v1::Departure::Loss).await?;
    if preview.loses_quorum {
        return Err(refused()
            .because(format!("{} is down: without {name}, too, the city would have no quorum", down.name))
            .remedy(format!(
                "bring {0} back first. See why it is down: scpctl node explain {0}",
                down.name
            )));
    }
    Ok(nodes)
}

/// Whether another node takes workloads.
pub fn has_others(nodes: &[v1::Node], id: &str) -> bool {
    nodes.iter().any(|node| node.id != id && node.phase == NodePhase::Up)
}
