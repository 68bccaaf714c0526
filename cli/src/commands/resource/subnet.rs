//! `scpctl subnet`: ranges of a network's addresses.

use scp_client::v1::{Subnet, SubnetChange, SubnetCreate};

use super::{Shown, Verb, network_settings::SubnetOptions, run as run_verb};
use crate::{app::App, error::Result};

/// Ranges of a network's addresses
///
/// Example:
///   scpctl subnet create lan6 --network lan --range fd12:3456:789a:1::/64
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(flatten)]
    Any(Verb),
    /// Give a network a range of addresses
    #[command(visible_alias = "add")]
    Create {
        /// Its name
        name: String,
        /// Network that it belongs to
        #[arg(long)]
        network: String,
        /// 10.20.0.0/24, or a /64 of IPv6
        #[arg(long)]
        range: String,
        /// Address of the router in it [default: the first one]
        #[arg(long, value_name = "ADDRESS")]
        gateway: Option<String>,
        #[command(flatten)]
        options: SubnetOptions,
    },
    /// Change DHCP, DNS servers, pools or routes; VMs see the change when they renew their lease
    Set {
        /// Name or id of the subnet
        name: String,
        /// Address of the router in it; possible while the subnet is unused
        #[arg(long, value_name = "ADDRESS")]
        gateway: Option<String>,
        #[command(flatten)]
        options: SubnetOptions,
    },
}

impl Shown for Subnet {
    const COLUMNS: [&str; 3] = ["RANGE", "GATEWAY", "NETWORK"];
    const CREATE: &str = "subnet create NAME --network NETWORK --range 10.20.0.0/24";

    fn columns(&self) -> [String; 3] {
        [self.range.clone(), self.gateway.clone(), self.network.name.clone()]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let [range, gateway, network] = self.columns();
        [
            vec![("range", range), ("gateway", gateway), ("network", network)],
            SubnetOptions::rows(&self.settings),
        ]
        .concat()
    }
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Any(verb) => run_verb::<Subnet>(verb, app).await,
        Command::Create { name, network, range, gateway, options } => {
            let order = SubnetCreate {
                id: None,
                name: name.clone(),
                project: app.project(),
                network: network.clone(),
                range: range.clone(),
                gateway: gateway.clone(),
                settings: options.settings(),
            };
            super::create::<Subnet>(app, &order).await
        }
        Command::Set { name, gateway, options } => {
            let change = SubnetChange { gateway: gateway.clone(), settings: options.settings() };
            super::change::<Subnet>(app, name, &change).await
        }
    }
}
