//! `scpctl port`: VMs' network cards.

use scp_client::v1::{Port, PortChange, PortCreate};

use super::{
    Shown, Verb, name as name_of, names,
    network_settings::{PortOptions, list},
    run as run_verb, taken_up,
};
use crate::{app::App, error::Result};

/// Ports: the network cards of VMs, with their addresses
///
/// A VM has one from its start. A further one, with an address of your choice:
///   scpctl port create db-backstage --network backstage --vm db --address 10.20.0.5
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(flatten)]
    Any(Verb),
    /// Create a port
    #[command(visible_alias = "add")]
    Create {
        /// Its name
        name: String,
        /// Network that it is in
        #[arg(long)]
        network: String,
        /// VM that gets it
        #[arg(long)]
        vm: Option<String>,
        /// Its address; one of each family [default: a free one]
        #[arg(long)]
        address: Vec<String>,
        /// Its hardware address [default: one of its own]
        #[arg(long)]
        mac: Option<String>,
        /// A security group; may be repeated
        #[arg(long, value_name = "GROUP")]
        security_group: Vec<String>,
        #[command(flatten)]
        options: PortOptions,
    },
    /// Change a port's addresses, address pairs, security groups or port security, or disable it
    Set {
        /// Name or id of the port
        name: String,
        /// The complete list of its security groups, with commas
        #[arg(long, value_name = "GROUP", value_delimiter = ',')]
        security_groups: Option<Vec<String>>,
        #[command(flatten)]
        options: PortOptions,
    },
    /// Attach a port to a VM
    Attach {
        /// Name or id of the port
        port: String,
        /// Name or id of the VM
        vm: String,
    },
    /// Detach a port from its VM
    Detach {
        /// Name or id of the port
        port: String,
    },
}

impl Shown for Port {
    const COLUMNS: [&str; 3] = ["ADDRESSES", "VM", "NETWORK"];
    const CREATE: &str = "port create NAME --network NETWORK --vm VM";

    fn columns(&self) -> [String; 3] {
        [self.addresses.join(", "), name_of(self.vm.as_ref()), self.network.name.clone()]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let [addresses, vm, network] = self.columns();
        let rows = vec![
            ("network", network),
            ("vm", vm),
            ("addresses", addresses),
            ("floating IP", self.floating_ip.clone().unwrap_or_default()),
            ("mac", self.mac.clone()),
            ("security groups", names(&self.security_groups)),
        ];
        [rows, PortOptions::rows(&self.settings)].concat()
    }
}

/// Attaches a port to a VM, or detaches it if `vm` is empty.
async fn set_vm(app: &App, port: &str, vm: &str) -> Result<()> {
    let before = app.client().await?.get_resource::<Port>(port, app.within(port).as_deref()).await?;
    let change = PortChange { vm: Some(vm.into()), ..PortChange::default() };
    super::change::<Port>(app, port, &change).await?;

    let former_vm = before.spec.vm.map(|vm| vm.id);
    let affected_vm = if vm.is_empty() { former_vm.as_deref() } else { Some(vm) };
    taken_up(app, affected_vm).await
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Any(verb) => run_verb::<Port>(verb, app).await,
        Command::Create { name, network, vm, address, mac, security_group, options } => {
            let order = PortCreate {
                id: None,
                name: name.clone(),
                project: app.project(),
                network: network.clone(),
                vm: vm.clone(),
                addresses: address.clone(),
                mac: mac.clone(),
                security_groups: security_group.clone(),
                settings: options.settings(),
            };

            super::create::<Port>(app, &order).await?;
            taken_up(app, vm.as_deref()).await
        }
        Command::Set { name, security_groups, options } => {
            let settings = options.settings();
            let mut security_groups = list(security_groups.as_ref());
            if security_groups.is_none() && settings.port_security == Some(false) {
                security_groups = Some(Vec::new());
            }
            super::change::<Port>(app, name, &PortChange { vm: None, security_groups, settings }).await
        }
        Command::Attach { port, vm } => set_vm(app, port, vm).await,
        Command::Detach { port } => set_vm(app, port, "").await,
    }
}
