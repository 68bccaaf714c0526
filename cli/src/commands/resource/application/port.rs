//! `scpctl app port`: the TCP and UDP ports of a Compose application.

use scp_client::v1::{AppChange, AppPort, AppPortPublish};

use super::{
    change::{self, Named},
    find,
};
use crate::{app::App, error::Result, output::table};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Publish a port of a service at the router's address, or replace the networks of a published one
    #[command(visible_alias = "add")]
    Publish {
        /// Name or id of the application
        name: String,
        /// The service, and the port or range inside its container
        #[arg(value_name = "SERVICE:PORT[/udp]")]
        target: String,
        /// The port at the router; outside 20000 to 29999 it needs an operator [default: the present one, or a free one]
        #[arg(long)]
        port: Option<u16>,
        /// The networks that may connect; 0.0.0.0/0 admits everybody
        #[arg(long, value_name = "CIDR", value_delimiter = ',', required = true)]
        allow: Vec<String>,
    },
    /// Close a published port, and its connections
    #[command(visible_aliases = ["remove", "delete", "rm"])]
    Unpublish {
        /// Name or id of the application
        name: String,
        /// The port at the router
        #[arg(value_name = "PORT[/udp]")]
        port: String,
    },
    /// Its published ports
    #[command(visible_alias = "ls")]
    List(Named),
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    let found = match command {
        Command::Publish { name, target, port, allow } => {
            let publish = AppPortPublish { target: target.clone(), port: *port, allow: allow.clone() };
            let change = AppChange { publish: vec![publish], ..AppChange::default() };
            let found = change::apply(name, &change, false, app).await?;
            app.out.talk(format!("Clients connect to {}.", found.spec.router_addresses.join(" or ")));
            found
        }
        Command::Unpublish { name, port } => {
            let change = AppChange { unpublish: vec![port.clone()], ..AppChange::default() };
            change::apply(name, &change, false, app).await?
        }
        Command::List(Named { name }) => find(name, app).await?,
    };

    for port in &found.spec.ports {
        if let Some(why) = &port.held {
            app.out.talk(format!("warning: {} is not served: {why}", port.published));
        }
    }

    let row = |port: &AppPort| [port.published.clone(), port.target.clone(), port.allow.join(", ")];
    app.out.data(&found.spec.ports, |ports| table(["PORT", "LEADS TO", "ALLOWED"], ports.iter().map(row)))
}
