//! `scpctl floating-ip`: external addresses that lead to VMs.

use scp_client::v1::{FloatingIp, FloatingIpChange, FloatingIpCreate, PortForwardCreate};

use super::{Shown, Verb, name as name_of, run as run_verb};
use crate::{app::App, error::Result};

/// Floating IPs: a VM is reached from outside by one, wherever it runs
///
/// Examples:
///   scpctl floating-ip create shop --vm web
///   scpctl floating-ip attach shop web-2
///
/// Several VMs behind one address, each at a port of its own:
///   scpctl floating-ip create town
///   scpctl floating-ip forward town tcp:443 web
///   scpctl floating-ip forward town tcp:2222 db:22
#[derive(Debug, clap::Subcommand)]
#[command(verbatim_doc_comment)]
pub enum Command {
    #[command(flatten)]
    Any(Verb),
    /// Allocate a floating IP
    #[command(visible_alias = "add")]
    Create {
        /// Its name
        name: String,
        /// VM that it leads to
        #[arg(long)]
        vm: Option<String>,
        /// Port that it leads to, such as one that reserves a shared address
        #[arg(long, conflicts_with = "vm")]
        port: Option<String>,
        /// This address [default: a free one]
        #[arg(long)]
        address: Option<String>,
        /// Of this external network; needed where there are several
        #[arg(long, value_name = "NETWORK")]
        external_network: Option<String>,
    },
    /// Attach a floating IP to one VM
    Attach {
        /// Name or id of the floating IP
        name: String,
        /// Name or id of the VM
        vm: String,
    },
    /// Forward one port of a floating IP to a VM
    Forward {
        /// Name or id of the floating IP, or the address itself
        name: String,
        /// The address's port, for example tcp:443 or udp:53
        #[arg(required_unless_present = "remove", requires = "vm")]
        port: Option<String>,
        /// Name or id of the VM, with its port where that is another one: db:22
        #[arg(value_name = "VM[:PORT]")]
        vm: Option<String>,
        /// Stop forwarding this port; may be repeated
        #[arg(long, value_name = "PORT")]
        remove: Vec<String>,
    },
    /// Detach a floating IP and its forwarded ports; it stays allocated
    Detach {
        /// Name or id of the floating IP
        name: String,
    },
}

impl Shown for FloatingIp {
    const COLUMNS: [&str; 3] = ["ADDRESS", "LEADS TO", "EXTERNAL NETWORK"];
    const CREATE: &str = "floating-ip create NAME --vm VM";

    fn columns(&self) -> [String; 3] {
        let to = if !self.forwards.is_empty() {
            forwards(self)
        } else if let Some(port) = &self.port
            && self.vm.is_none()
        {
            format!("port {}", port.name)
        } else {
            name_of(self.vm.as_ref())
        };
        [self.address.clone(), to, self.external_network.name.clone()]
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let [address, _, external] = self.columns();
        vec![
            ("address", address),
            ("vm", name_of(self.vm.as_ref())),
            ("forwarded ports", forwards(self)),
            ("port", name_of(self.port.as_ref())),
            ("external network", external),
        ]
    }
}

/// Formats the forwards as `tcp:443 to web, tcp:2222 to db:22`.
fn forwards(floating: &FloatingIp) -> String {
    let described = floating
        .forwards
        .iter()
        .map(|forwarded| forward(&forwarded.port, forwarded.to, &name_of(forwarded.vm.as_ref())));
    described.collect::<Vec<_>>().join(", ")
}

/// Formats a port forward as `tcp:2222 to db:22`. The VM's port is omitted if it equals the external port,
/// and the VM's name if it is implied.
pub(crate) fn forward(port: &str, to: u16, vm: &str) -> String {
    let is_same = port.rsplit(':').next() == Some(to.to_string().as_str());
    match (vm, is_same) {
        ("", true) => port.to_owned(),
        ("", false) => format!("{port} to port {to}"),
        (vm, true) => format!("{port} to {vm}"),
        (vm, false) => format!("{port} to {vm}:{to}"),
    }
}

/// Parses a VM and its optional port, as in `db:22`.
fn vm_and_port(text: &str) -> (String, Option<u16>) {
    match text.rsplit_once(':').and_then(|(vm, port)| Some((vm, port.parse().ok()?))) {
        Some((vm, port)) => (vm.to_owned(), Some(port)),
        None => (text.to_owned(), None),
    }
}

pub async fn run(command: &Command, app: &App) -> Result<()> {
    match command {
        Command::Any(verb) => run_verb::<FloatingIp>(verb, app).await,
        Command::Create { name, vm, port, address, external_network } => {
            let order = FloatingIpCreate {
                id: None,
                name: name.clone(),
                project: app.project(),
                external_network: external_network.clone(),
                address: address.clone(),
                vm: vm.clone(),
                port: port.clone(),
                ..FloatingIpCreate::default()
            };
            super::create::<FloatingIp>(app, &order).await
        }
        Command::Attach { name, vm } => {
            let change = FloatingIpChange { vm: Some(vm.clone()), ..FloatingIpChange::default() };
            super::change::<FloatingIp>(app, name, &change).await
        }
        Command::Forward { name, port, vm, remove } => {
            let mut forward = Vec::new();
            if let Some(port) = port
                && let Some(vm) = vm
            {
                let (vm, to) = vm_and_port(vm);
                forward.push(PortForwardCreate { port: port.clone(), vm, to });
            }

            let change = FloatingIpChange { forward, remove: remove.clone(), ..FloatingIpChange::default() };
            super::change::<FloatingIp>(app, name, &change).await?;

            if port.is_some() {
                app.out.talk(
                    "The VM's security groups decide who is let in, by clients' own addresses. To see whether one is: \
                     scpctl network trace CLIENT ADDRESS:PORT",
                );
            }

            Ok(())
        }
        Command::Detach { name } => {
            super::change::<FloatingIp>(app, name, &FloatingIpChange::default()).await
        }
    }
}

#[cfg(test)]
mod tests {
    use scp_client::v1::PortForward;

    use super::*;
    use crate::testing;

    #[test]
    fn forwarded_ports_are_told_as_they_are_asked_for() {
        let forward =
            |port: &str, vm, to| PortForward { port: port.into(), vm: Some(testing::reference(vm)), to };
        let floating = FloatingIp {
            address: "203.0.113.10".into(),
            external_network: testing::reference("public"),
            port: None,
            vm: None,
            forwards: vec![forward("tcp:443", "web", 443), forward("tcp:2222", "db", 22)],
        };

        assert_eq!(floating.columns()[1], "tcp:443 to web, tcp:2222 to db:22");
        assert_eq!(vm_and_port("db:22"), ("db".into(), Some(22)));
        assert_eq!(vm_and_port("db"), ("db".into(), None));
    }
}
