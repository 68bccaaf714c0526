//! `scpctl node restart`: drained, restarted in order, and in service again.

use scp_client::{
    client::{Client, collect},
    v1::{self, Database, NodePhase, Volume},
};

use crate::{
    app::App,
    commands::node,
    error::{CliError, Result},
    terminal, wait,
};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Name or id of the node
    #[arg(id = "node_name", value_name = "NODE")]
    name: String,
    /// Its VMs are off until it is back, instead of moving
    #[arg(long)]
    leave_vms: bool,
    /// Do not ask
    #[arg(long, short)]
    yes: bool,
}

pub async fn run(args: &Args, app: &App, client: &Client) -> Result<()> {
    let server = client.get_node(&args.name).await?;
    let name = &server.name;
    let nodes = collect(v1::ListQuery::default(), |query| client.list_nodes(query)).await?;
    let has_others = nodes.iter().any(|it| it.id != server.id && it.phase == NodePhase::Up);
    let is_drained = has_others && !args.leave_vms;
    let mut staying = 0;
    if is_drained {
        let preview = client.preview_drain(&server.id).await?;
        staying = preview.staying.len() as u64;
        app.out.talk(node::consequences(name, &preview).trim_end());
        if staying > 0 {
            app.out.talk(format!("What cannot move is off until {name} is back, usually some minutes."));
        }
    } else {
        app.out.talk(off(name, has_others, &all_vms(client, &server).await?));
    }
    terminal::confirm(&format!("Restart {name}?"), args.yes)?;
    if is_drained {
        client.drain_node(&server.id).await?;
        wait::emptied(app, client, (name, staying)).await?;
        wait::warn_of_forced_stops(app, client, &server.id).await?;
    }
    if has_others {
        wait::level_elsewhere(app, client, (name, &server.id)).await?;
    }
    // A node that took no VMs before takes none afterwards.
    let uncordon =
        (is_drained && server.phase == NodePhase::Up).then(|| format!("scpctl node uncordon {name}"));
    let is_here = match app.local() {
        Ok(local) => local.status().await.is_ok_and(|status| status.node == server.id),
        Err(_) => false,
    };
    if let Some(uncordon) = uncordon.as_ref().filter(|_| is_here) {
        app.out.talk(format!("{name} is this server. When it is back: {uncordon}"));
    }
    let with_next = |error: CliError| match &uncordon {
        Some(uncordon) => error.because(format!("{name} takes no VMs until: {uncordon}")),
        None => error,
    };
    client.restart_node(&server.id, args.leave_vms).await.map_err(|error| with_next(error.into()))?;
    app.out.talk(format!("{name} restarts."));
    if is_here {
        return Ok(());
    }
    wait::restarted(app, client, name).await.map_err(with_next)?;
    if uncordon.is_some() {
        client.uncordon_node(&server.id).await?;
    }
    app.out.talk(format!("{name} is back."));
    Ok(())
}

/// VMs of a node that stay there.
async fn all_vms(client: &Client, node: &v1::Node) -> Result<Vec<String>> {
    let vms = collect(v1::ListQuery::default(), |query| client.list_vms(query)).await?;
    let here = vms.into_iter().filter(|vm| vm.node.as_ref().is_some_and(|on| on.id == node.id));
    Ok(here.map(|vm| vm.name).collect())
}

fn off(name: &str, has_others: bool, vms: &[String]) -> String {
    if vms.is_empty() {
        return format!("{name} has no VMs.");
    }
    let why = match has_others {
        false => "there is no other server",
        true => "they wait for it, and start elsewhere after five minutes",
    };
    format!("Off until {name} is back, usually some minutes: {} ({why}).", vms.join(", "))
}

/// What would be away with a node, or could lose something with it: volumes and databases without a level copy elsewhere.
pub fn needed(
    node: &str,
    volumes: &[v1::Resource<Volume>],
    databases: &[v1::Resource<Database>],
) -> Vec<String> {
    let volumes = volumes.iter().filter(|volume| {
        let copies = &volume.spec.replicas;
        // Of what has one copy only no other is made.
        copies.iter().any(|copy| copy.node.id == node)
            && volume.spec.wanted_replicas > 1
            && !copies.iter().any(|copy| copy.node.id != node && copy.up && copy.in_sync)
    });
    let databases = databases.iter().filter(|database| {
        let members = &database.spec.members;
        let primary = database.spec.primary.as_ref().map(|primary| &primary.id);
        let is_level = |it: &&v1::DatabaseMember| it.confirmed || Some(&it.node.id) == primary;
        members.iter().any(|member| member.node.id == node)
            && database.spec.wanted_members > 1
            && !members.iter().filter(is_level).any(|member| member.node.id != node && member.up)
    });
    let volumes = volumes.map(|volume| format!("volume {}", volume.name));
    volumes.chain(databases.map(|database| format!("database {}", database.name))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn what_stays_is_named_with_how_long_it_is_off() {
        let vms = ["web".to_owned(), "shop".to_owned()];
        let alone = off("n1", false, &vms);
        assert_eq!(
            alone,
            "Off until n1 is back, usually some minutes: web, shop (there is no other server)."
        );
        assert!(off("n1", true, &vms[..1]).contains("web (they wait for it"));
        assert_eq!(off("n1", true, &[]), "n1 has no VMs.");
    }

    #[test]
    fn a_volume_waits_for_a_level_copy_on_another_server_that_is_up() {
        let volume = |copies: &[(&str, bool, bool)]| {
            let copy = |(node, up, in_sync): &(&str, bool, bool)| {
                json!({ "node": { "id": node, "name": node }, "up": up, "in_sync": in_sync,
                        "since": "2026-01-01T00:00:00Z" })
            };
            let volume = json!({
                "id": "v", "name": "disk", "generation": 1, "created_at": "2026-01-01T00:00:00Z", "size_mib": 1,
                "wanted_replicas": 2, "replicas": copies.iter().map(copy).collect::<Vec<_>>(), "boots": false,
            });
            [serde_json::from_value::<v1::Resource<Volume>>(volume).expect("a volume")]
        };
        let waits = |copies| !needed("a", &volume(copies), &[]).is_empty();
        assert!(waits(&[("a", true, true)]) && waits(&[("a", true, true), ("b", true, false)]));
        assert!(waits(&[("a", true, true), ("b", false, true)]));
        assert!(!waits(&[("a", true, true), ("b", true, true)]) && !waits(&[("b", true, true)]));
    }
}
