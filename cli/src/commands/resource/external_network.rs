//! `scpctl external-network`: address ranges for floating IPs.

use scp_client::v1::{ExternalNetwork, ExternalNetworkChange, ExternalNetworkCreate};

use super::{Shown, Verb, run as run_verb, yes_no};
use crate::{app::App, error::Result};

/// External networks: where floating IPs come from
///
/// A town hall with five free public addresses, on the servers' own network card:
///   scpctl external-network create public --range 203.0.113.8/29 --gateway 203.0.113.9
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(flatten)]
    Any(Verb),
    /// Define a range of floating IPs
    #[command(visible_alias = "add")]
    Create {
        /// Its name
        name: String,
        /// Range of the addresses, for example 203.0.113.8/29
        #[arg(long)]
        range: String,
        /// Replies of the VMs leave through it [default: as the servers' own packets do]
        #[arg(long, value_name = "ADDRESS")]
        gateway: Option<String>,
        /// Addresses and ranges in it that somebody else uses; may be repeated
        #[arg(long, value_name = "ADDRESS|RANGE", value_delimiter = ',')]
        exclude: Vec<String>,
        /// Network interface of the servers [default: the one by which they reach each other]
        #[arg(long)]
        interface: Option<String>,
        /// VLAN on that interface
        #[arg(long, value_parser = clap::value_parser!(u16).range(1..=4094))]
        vlan: Option<u16>,
        /// Let VMs reach the servers' own network
        #[arg(long)]
        reaches_servers: bool,
    },
    /// Change the excluded addresses, or whether VMs reach the servers' network
    Set {
        /// Its name or id
        name: String,
        /// All addresses and ranges that are never given to VMs
        #[arg(long, value_name = "ADDRESS|RANGE", value_delimiter = ',')]
        exclude: Option<Vec<String>>,
        /// Whether VMs may reach the servers' own network
        #[arg(long, value_name = "true|false")]
        reaches_servers: Option<bool>,
    },
}

impl Shown for ExternalNetwork {
    const COLUMNS: [&str; 3] = ["RANGE", "GATEWAY", "FLOATING IPS"];
    const IS_OF_CITY: bool = true;
    const CREATE: &str = "external-network create NAME --range 203.0.113.8/29 --gateway 203.0.113.9";

    fn columns(&self) -> [String; 3] {
        [self.range.clone(), self.gateway.clone().unwrap_or_default(), self.given.to_string()]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let [range, gateway, given] = self.columns();
        vec![
            ("range", range),
            ("gateway", gateway),
            ("never given", self.excluded.join(", ")),
            ("interface", self.interface.clone().unwrap_or_default()),
            ("vlan", self.vlan.map(|vlan| vlan.to_string()).unwrap_or_default()),
            ("VMs reach servers", yes_no(self.reaches_servers)),
            ("floating IPs", given),
        ]
    }
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Any(verb) => run_verb::<ExternalNetwork>(verb, app).await,
        Command::Create { name, range, gateway, exclude, interface, vlan, reaches_servers } => {
            let order = ExternalNetworkCreate {
                id: None,
                name: name.clone(),
                project: None,
                range: range.clone(),
                excluded: exclude.clone(),
                gateway: gateway.clone(),
                interface: interface.clone(),
                vlan: *vlan,
                reaches_servers: *reaches_servers,
            };
            super::create::<ExternalNetwork>(app, &order).await
        }
        Command::Set { name, exclude, reaches_servers } => {
            let change =
                ExternalNetworkChange { excluded: exclude.clone(), reaches_servers: *reaches_servers };
            super::change::<ExternalNetwork>(app, name, &change).await
        }
    }
}
