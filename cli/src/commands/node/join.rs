//! `scpctl join ADDRESS TOKEN`: make this server a node of a city.

use std::time::Duration;

use scp_client::{
    client::{Client, ClientError},
    input::address::{self, Address},
    local::{LocalJoin, LocalJoined},
    v1,
};
use tokio::time::Instant;

use crate::{
    app::{App, MESH_PORT},
    commands::{city::init, node, restore, status},
    contexts::Context,
    error::{CliError, Exit, Result},
    output::fields,
};

/// Make this server a node of a city
///
/// ADDRESS and TOKEN come from scpctl init, or from scpctl token create on any node. Starts scpd if it is
/// not running, and returns when the node has caught up with the city. When it was interrupted, the same command
/// again finishes it.
///
/// Example:
///   scpctl join 10.0.0.1:7600 SCP-… --zone rack-2
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    /// Any node of the city
    #[arg(value_name = "ADDRESS[:PORT]")]
    address: String,
    /// A join token; valid for one server
    #[arg(value_name = "TOKEN", env = "SCP_JOIN_TOKEN", hide_env_values = true)]
    token: String,
    #[command(flatten)]
    server: init::Server,
}

const POLL: Duration = Duration::from_millis(200);
/// Timeout of a request to the new node. It allows for a round trip to the leader while the node's image
/// downloads saturate the link.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for the new node to become a Raft voter or learner. After that, a node that has the full
/// state counts as a subscriber, which receives the log without being a Raft member.
const ROLE_TIMEOUT: Duration = Duration::from_secs(10);

pub async fn run(args: &Args, app: &App) -> Result<()> {
    let (local, status) = args.server.running(app).await?;
    if status.city.is_none() {
        args.server.confirm_address(app, &status)?;
    }
    let disks = args.server.disks.confirm(&local).await?;

    let order = LocalJoin {
        address: mesh_address(&args.address),
        token: args.token.clone(),
        node_name: args.server.node_name.clone(),
        zone: args.server.zone.clone(),
    };

    let spinner = app.spinner(format!("joining the city at {}", args.address));
    let joined = local.join(&order).await;
    spinner.finish_and_clear();

    let mut joined = match joined {
        Ok(joined) => joined,
        // If the server is already in a city, report that instead of the join error.
        Err(error) => {
            init::not_in_a_city(&status)?;
            return Err(error);
        }
    };

    if joined.node_name.is_empty() {
        // The node does not know its name until it has applied the Raft entry that admits it, so show its id.
        joined.node_name = joined.node.clone();
    }

    for warning in &joined.warnings {
        app.out.talk(format!("warning: {warning}"));
    }

    app.remember(
        &joined.city,
        Context {
            nodes: vec![joined.api_address.clone()],
            socket: Some(app.socket()),
            project: Some("default".into()),
            ca: Some(joined.ca_certificate.clone()),
            ..Context::default()
        },
    );

    wait_until_caught_up(app, &joined).await?;
    disks.add(app, &joined.node_name).await?;
    app.out.data(&joined, show)?;
    status::say(app).await;
    restore::city::report_ready(app).await;
    Ok(())
}

/// Converts the argument to a mesh address. If it is the URL of a node's web console, only the host is used,
/// because the mesh has another port.
pub fn mesh_address(text: &str) -> String {
    let parsed = address::read(text);
    let port = if parsed.is_link { None } else { parsed.port };
    Address { port, ..parsed }.with_port(MESH_PORT)
}

/// Waits until this node answers a linearizable read (it has every write acknowledged before) and the city
/// counts it as up.
async fn wait_until_caught_up(app: &App, joined: &LocalJoined) -> Result<()> {
    let client = Client::unix(app.socket())?.with_deadline(ANSWER_TIMEOUT);
    let spinner = app.spinner(format!("{} catches up with {}", joined.node_name, joined.city));

    let started_at = Instant::now();
    let deadline = started_at + Duration::from_secs(app.global.timeout);
    let mut last_error: Option<CliError> = None;
    loop {
        match client.get_node(&joined.node).await {
            Ok(node) if node.phase != v1::NodePhase::Down => {
                let is_raft_member = node.role != v1::NodeRole::Subscriber;
                if is_raft_member || started_at.elapsed() >= ROLE_TIMEOUT {
                    spinner.finish_and_clear();
                    app.out.detail(format!("{} is a {}", node.name, node::role(node.role)));
                    return Ok(());
                }
            }
            Ok(_) => {}
            // Fail immediately on an unreadable response, because a retry would get the same one.
            Err(error @ ClientError::BadAnswer { .. }) => {
                spinner.finish_and_clear();
                let mut error = CliError::from(error);
                error.why.push(format!("{} has joined {} all the same", joined.node_name, joined.city));
                return Err(error.remedy(
                    "scpctl and scpd are of different releases: install the same, then see scpctl node list",
                ));
            }
            Err(error) => last_error = Some(CliError::from(error)),
        }

        if Instant::now() >= deadline {
            spinner.finish_and_clear();
            let mut error = CliError::new(
                Exit::Timeout,
                "timeout",
                format!("{} has joined {} and is still catching up", joined.node_name, joined.city),
            );
            if let Some(last_error) = last_error {
                error.why.push(last_error.what);
            }
            return Err(error.remedy("it continues in the background; see its progress: scpctl node list"));
        }

        tokio::time::sleep(POLL).await;
    }
}

fn show(joined: &LocalJoined) -> String {
    fields([
        ("city", joined.city.clone()),
        ("node", format!("{} ({})", joined.node_name, joined.node)),
        ("console", format!("https://{}/", joined.api_address)),
    ])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_city_is_joined_at_the_port_where_servers_meet() {
        for (text, expected) in [
            ("10.0.0.1", "10.0.0.1:7600"),
            ("n1.city.example:7601", "n1.city.example:7601"),
            ("https://10.0.0.1:8443/", "10.0.0.1:7600"),
        ] {
            assert_eq!(mesh_address(text), expected);
        }
    }
}
