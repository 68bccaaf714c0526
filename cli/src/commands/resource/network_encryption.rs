//! `scpctl network encryption`: the tunnels between the servers.

use scp_client::v1::{NetworkDriver, NodeTunnels, TunnelEncryption, Tunnels, TunnelsChange};

use super::yes_no;
use crate::{
    app::App,
    commands::node::join_approval::Switch,
    error::Result,
    output::{fields, table},
};

pub async fn run(app: &App, switch: Option<Switch>) -> Result<()> {
    let client = app.client().await?;
    let before = client.get_tunnels().await?;
    let Some(switch) = switch else { return app.out.data(&before, show) };
    let after = client.set_tunnels(&TunnelsChange { encrypted: switch == Switch::On }).await?;
    app.out.data(&after, show)?;

    if after.mtu != before.mtu {
        app.out.talk(format!(
            "The MTU of tenant networks is now {}. Running VMs keep working with {}, and get the new one at their next start.",
            after.mtu, before.mtu
        ));
    }

    Ok(())
}

pub fn state(encryption: TunnelEncryption) -> &'static str {
    match encryption {
        TunnelEncryption::Off => "not encrypted",
        TunnelEncryption::Switching => "switching to WireGuard",
        TunnelEncryption::On => "encrypted with WireGuard",
    }
}

fn row(tunnels: &NodeTunnels) -> [String; 6] {
    let driver = match tunnels.driver {
        None => "not reported",
        Some(NetworkDriver::Kernel) => "kernel",
        Some(NetworkDriver::Ovs) => "ovs",
        Some(NetworkDriver::OvsUserspace) => "ovs (userspace)",
    };

    let traffic = match (tunnels.blocks_clear_text, &tunnels.wireguard_key) {
        (true, Some(_)) => "encrypted",
        (true, None) => "blocked",
        (false, _) => "clear text",
    };

    let [mirror, sflow] = [&tunnels.mirror, &tunnels.sflow].map(|target| target.clone().unwrap_or_default());
    [
        tunnels.node.name.clone(),
        driver.into(),
        yes_no(tunnels.wireguard_key.is_some()),
        traffic.into(),
        mirror,
        sflow,
    ]
}

fn show(tunnels: &Tunnels) -> String {
    let city = fields([("tunnels", state(tunnels.encryption).to_owned()), ("MTU", tunnels.mtu.to_string())]);
    let nodes =
        table(["NODE", "DRIVER", "WIREGUARD", "TRAFFIC", "MIRROR", "SFLOW"], tunnels.nodes.iter().map(row));
    format!("{city}\n{nodes}")
}
