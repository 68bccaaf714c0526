//! `scpctl network`: networks that connect a project's VMs.

use scp_client::v1::{
    Egress, EgressChange, EgressRule, Network, NetworkChange, NetworkCreate, NetworkTrace, NetworkTraceQuery,
    Resource, Router, RouterChange, Subnet, SubnetCreate, SubnetSettings,
};

use super::{Shown, Verb, name, network_settings::NetworkOptions, run as run_verb};
use crate::{
    app::App,
    error::Result,
    output::{fields, table},
};

/// Networks that connect the VMs of a project
///
/// A project has one from its first VM on. A further one keeps some VMs apart from the others:
///   scpctl network create backstage --range 10.20.0.0/24 --router default
///   scpctl vm create db --image debian-12 --network default --network backstage
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(flatten)]
    Any(Verb),
    /// Create a network
    #[command(visible_alias = "add")]
    Create(Create),
    /// Disable or enable a network, or set its default for port security
    Set {
        /// Name or id of the network
        name: String,
        #[command(flatten)]
        options: NetworkOptions,
    },
    /// Show whether a connection would pass, by which rule and on which node
    Trace(Trace),
    /// Let the project's VMs reach something in the servers' network; for administrators
    Allow(Destinations),
    /// Withdraw that permission, and cut its connections
    Revoke(Destinations),
    /// What the project's VMs may reach in the servers' network
    Allowed,
    /// Show or switch the encryption of traffic between the servers, and show their network drivers
    Encryption {
        /// For administrators; it changes the MTU of tenant networks
        #[arg(value_enum)]
        switch: Option<crate::commands::node::join_approval::Switch>,
    },
}

#[derive(Debug, clap::Args)]
pub struct Create {
    /// Its name
    name: String,
    /// Range of its addresses, for example 10.20.0.0/24; may be repeated
    #[arg(long, value_name = "RANGE")]
    range: Vec<String>,
    /// Router that joins it to other networks and to the outside
    #[arg(long)]
    router: Option<String>,
    /// Bridge it to this external network, so that its VMs are hosts of that LAN; for administrators
    #[arg(long, value_name = "NETWORK", requires = "pools", conflicts_with = "router")]
    external_network: Option<String>,
    /// Addresses of the first range that its VMs get, with commas; if it is bridged, they can have no others
    #[arg(long, value_name = "FIRST-LAST", value_delimiter = ',', requires = "range")]
    pools: Option<Vec<String>>,
    /// Gateway of the first range [default: that of the external network, or the first address]
    #[arg(long, value_name = "ADDRESS", requires = "range")]
    gateway: Option<String>,
}

#[derive(Debug, clap::Args)]
pub struct Destinations {
    /// An IPv4 address or range, for example 192.168.1.5 or 192.168.1.0/24
    #[arg(value_name = "ADDRESS|RANGE")]
    pub to: String,
    /// tcp:389, udp:5000-5010, icmp or any; several with commas
    #[arg(value_name = "PROTOCOL[:PORTS]", value_delimiter = ',', required = true)]
    pub protocols: Vec<String>,
}

impl Destinations {
    fn rules(&self) -> Vec<EgressRule> {
        let rule = |protocol: &String| EgressRule { to: self.to.clone(), protocol: protocol.clone() };
        self.protocols.iter().map(rule).collect()
    }
}

#[derive(Debug, clap::Args)]
pub struct Trace {
    /// Name or id of a VM, or an address
    #[arg(value_name = "VM|ADDRESS")]
    pub from: String,
    /// The same with a port, for example db:5432; without one a ping is tried
    #[arg(value_name = "VM|ADDRESS[:PORT]")]
    pub to: String,
    /// The port is one of UDP
    #[arg(long)]
    pub udp: bool,
}

impl Trace {
    /// Splits the trace's target argument into the destination and a description of the packet. An IPv6
    /// address with a port is written in brackets.
    fn target(&self) -> (String, String) {
        let is_address = self.to.parse::<std::net::IpAddr>().is_ok();
        match self.to.rsplit_once(':').filter(|(_, port)| !is_address && port.parse::<u16>().is_ok()) {
            Some((to, port)) => {
                let protocol = if self.udp { "udp" } else { "tcp" };
                (to.trim_start_matches('[').trim_end_matches(']').into(), format!("{protocol}:{port}"))
            }
            None => (self.to.clone(), "icmp".into()),
        }
    }
}

impl Shown for Network {
    const COLUMNS: [&str; 3] = ["RANGES", "ROUTER", "PORTS"];
    const CREATE: &str = "network create NAME --range 10.20.0.0/24";

    fn columns(&self) -> [String; 3] {
        [self.ranges.join(", "), name(self.router.as_ref()), self.ports.to_string()]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let [ranges, router, ports] = self.columns();
        let mut rows = vec![("ranges", ranges), ("router", router), ("ports", ports)];
        if let Some(network) = &self.external_network {
            rows.push(("bridged to", network.name.clone()));
        }
        [rows, NetworkOptions::rows(&self.settings)].concat()
    }
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Any(verb) => run_verb::<Network>(verb, app).await,
        Command::Trace(trace) => {
            let (to, packet) = trace.target();
            let query = NetworkTraceQuery { from: trace.from.clone(), to, packet, project: app.project() };
            app.out.data(&app.client().await?.network_trace(&query).await?, show_trace)
        }
        Command::Create(wanted) => create(app, wanted).await,
        Command::Set { name, options } => {
            super::change::<Network>(app, name, &NetworkChange { settings: options.settings() }).await
        }
        Command::Allow(egress) => {
            change_egress(app, EgressChange { allow: egress.rules(), revoke: vec![] }).await
        }
        Command::Revoke(egress) => {
            change_egress(app, EgressChange { allow: vec![], revoke: egress.rules() }).await
        }
        Command::Encryption { switch } => super::network_encryption::run(app, *switch).await,
        Command::Allowed => {
            app.out.data(&app.client().await?.get_egress(app.project().as_deref()).await?, show_egress)
        }
    }
}

async fn change_egress(app: &App, change: EgressChange) -> Result<()> {
    app.out.data(&app.client().await?.change_egress(app.project().as_deref(), &change).await?, show_egress)
}

fn show_egress(egress: &Egress) -> String {
    let project = &egress.project.name;
    if egress.allowed.is_empty() {
        return format!("Project {project} has no allowances in the servers' network.\n");
    }

    let rows = egress
        .allowed
        .iter()
        .map(|allowance| [project.clone(), allowance.to.clone(), allowance.protocol.clone()]);
    table(["PROJECT", "TO", "PROTOCOL"], rows)
}

fn show_trace(trace: &NetworkTrace) -> String {
    fields([
        ("verdict", if trace.is_allowed { "allowed" } else { "blocked" }.into()),
        ("why", trace.why.clone()),
        ("node", trace.node.as_ref().map(|node| node.name.clone()).unwrap_or_default()),
    ])
}

/// Creates the network with all its ranges, or nothing at all.
async fn create(app: &App, wanted: &Create) -> Result<()> {
    let name = wanted.name.as_str();
    let ranges = &wanted.range;
    let router = wanted.router.as_deref();
    let client = app.client().await?;
    let project = app.project();

    let order = NetworkCreate {
        name: name.into(),
        project: project.clone(),
        external_network: wanted.external_network.clone(),
        ..NetworkCreate::default()
    };

    let network: Resource<Network> = client.create_resource::<Network>(&order).await?;
    let mut subnets = Vec::new();
    let completed = async {
        for (index, range) in ranges.iter().enumerate() {
            let is_first = index == 0;
            let order = SubnetCreate {
                name: if is_first { name.to_owned() } else { format!("{name}-{}", index + 1) },
                project: project.clone(),
                network: network.id.clone(),
                range: range.clone(),
                gateway: if is_first { wanted.gateway.clone() } else { None },
                settings: SubnetSettings {
                    pools: if is_first { wanted.pools.clone() } else { None },
                    ..SubnetSettings::default()
                },
                ..SubnetCreate::default()
            };
            let subnet = client.create_resource::<Subnet>(&order).await?;
            subnets.push(subnet.id);
        }

        if let Some(router) = router {
            let connect = RouterChange { connect: vec![network.id.clone()], ..RouterChange::default() };
            client.change_resource::<Router>(router, app.within(router).as_deref(), &connect).await?;
        }

        Ok(())
    };

    if let Err(error) = completed.await {
        // Delete the partly created network and its subnets, which would block the next attempt.
        for subnet in &subnets {
            let _ = client.delete_resource::<Subnet>(subnet, None).await;
        }
        let _ = client.delete_resource::<Network>(&network.id, None).await;
        return Err(error);
    }

    if ranges.is_empty() {
        app.out.talk(format!("VMs get no address in it until it has a range: scpctl subnet create {name} --network {name} --range 10.20.0.0/24"));
    }

    let network = client.get_resource::<Network>(&network.id, None).await?;
    app.out.data(&network, super::show)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_traced_is_read_as_people_write_addresses() {
        for (to, expected) in [
            ("db", ("db", "icmp")),
            ("db:5432", ("db", "tcp:5432")),
            ("10.0.0.5:80", ("10.0.0.5", "tcp:80")),
            ("fd00::5", ("fd00::5", "icmp")),
            ("[fd00::5]:80", ("fd00::5", "tcp:80")),
        ] {
            let trace = Trace { from: "web".into(), to: to.into(), udp: false };
            assert_eq!(trace.target(), (expected.0.to_owned(), expected.1.to_owned()));
        }
    }
}
