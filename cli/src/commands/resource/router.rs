//! `scpctl router`: routers that connect networks to each other and to the outside.

use scp_client::v1::{Router, RouterChange, RouterCreate, RouterInterface};

use super::{Shown, Verb, names, network_settings::RouterOptions, run as run_verb, yes_no};
use crate::{app::App, error::Result};

/// Routers, which join networks to each other and to the outside
///
/// Examples:
///   scpctl router connect default backstage
///   scpctl router create quiet --network archive --no-way-out
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(flatten)]
    Any(Verb),
    /// Create a router
    #[command(visible_alias = "add")]
    Create {
        /// Its name
        name: String,
        /// Network that it joins; may be repeated
        #[arg(long)]
        network: Vec<String>,
        /// Keep the VMs inside: no way to the internet
        #[arg(long)]
        no_way_out: bool,
    },
    /// Set static routes, or disable or enable a router
    Set {
        /// Name or id of the router
        name: String,
        #[command(flatten)]
        options: RouterOptions,
    },
    /// Join networks to a router
    Connect(Networks),
    /// Remove networks from a router
    Disconnect(Networks),
}

#[derive(Debug, clap::Args)]
pub struct Networks {
    /// Name or id of the router
    pub router: String,
    /// Names or ids of networks
    #[arg(value_name = "NETWORK", required_unless_present = "subnet")]
    pub networks: Vec<String>,
    /// One subnet instead of a whole network; may be repeated
    #[arg(long)]
    pub subnet: Vec<String>,
}

impl Shown for Router {
    const COLUMNS: [&str; 3] = ["NETWORKS", "WAY OUT", "COUNT"];
    const CREATE: &str = "router create NAME --network NETWORK";

    fn columns(&self) -> [String; 3] {
        [names(&self.networks), yes_no(self.way_out), self.networks.len().to_string()]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let mut rows = vec![("networks", names(&self.networks)), ("subnets", names(&self.subnets))];
        rows.push(("way out", yes_no(self.way_out)));
        [rows, RouterOptions::rows(&self.settings)].concat()
    }
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Any(verb) => run_verb::<Router>(verb, app).await,
        Command::Create { name, network, no_way_out } => {
            let order = RouterCreate {
                id: None,
                name: name.clone(),
                project: app.project(),
                networks: network.clone(),
                no_way_out: *no_way_out,
                ..RouterCreate::default()
            };
            super::create::<Router>(app, &order).await
        }
        Command::Set { name, options } => {
            let change = RouterChange { settings: options.settings(), ..RouterChange::default() };
            super::change::<Router>(app, name, &change).await
        }
        Command::Connect(Networks { router, networks, subnet }) => {
            let connect_subnets =
                subnet.iter().map(|subnet| RouterInterface { subnet: subnet.clone(), port: None }).collect();
            let change =
                RouterChange { connect: networks.clone(), connect_subnets, ..RouterChange::default() };
            super::change::<Router>(app, router, &change).await
        }
        Command::Disconnect(Networks { router, networks, subnet }) => {
            let change = RouterChange {
                disconnect: networks.clone(),
                disconnect_subnets: subnet.clone(),
                ..RouterChange::default()
            };
            super::change::<Router>(app, router, &change).await
        }
    }
}
