//! The options that `create` and `change` share for networks, subnets, routers and ports.

use scp_client::v1::{NetworkSettings, PortSettings, RouterSettings, SubnetSettings};

use super::yes_no;

type Rows = Vec<(&'static str, String)>;

/// Converts a list option, dropping empty arguments so that `""` gives an empty list.
pub fn list(words: Option<&Vec<String>>) -> Option<Vec<String>> {
    words.map(|words| words.iter().filter(|word| !word.is_empty()).cloned().collect())
}

/// A row for each setting that is switched off, and for each list that has items.
fn rows(flags: &[(&'static str, Option<bool>)], lists: &[(&'static str, &Option<Vec<String>>)]) -> Rows {
    let mut rows = Rows::new();
    for &(name, is_on) in flags {
        if is_on == Some(false) {
            rows.push((name, yes_no(false)));
        }
    }

    for &(name, items) in lists {
        let text = items.as_deref().unwrap_or_default().join(", ");
        if !text.is_empty() {
            rows.push((name, text));
        }
    }

    rows
}

#[derive(Debug, clap::Args)]
pub struct NetworkOptions {
    /// With false, none of its ports passes traffic
    #[arg(long, value_name = "true|false")]
    enabled: Option<bool>,
    /// The default for new ports that name no security groups
    #[arg(long, value_name = "true|false")]
    port_security: Option<bool>,
}

impl NetworkOptions {
    pub fn settings(&self) -> NetworkSettings {
        NetworkSettings { enabled: self.enabled, port_security: self.port_security }
    }

    pub fn rows(settings: &NetworkSettings) -> Rows {
        rows(&[("enabled", settings.enabled), ("port security", settings.port_security)], &[])
    }
}

#[derive(Debug, clap::Args)]
pub struct SubnetOptions {
    /// With false, VMs get no default route
    #[arg(long, value_name = "true|false")]
    default_route: Option<bool>,
    /// With false, VMs have to configure their addresses themselves
    #[arg(long, value_name = "true|false")]
    dhcp: Option<bool>,
    /// DNS servers, with commas; '' for the router's own
    #[arg(long, value_name = "ADDRESSES", value_delimiter = ',')]
    dns: Option<Vec<String>>,
    /// Addresses to allocate from, with commas; '' for the whole range
    #[arg(long, value_name = "FIRST-LAST", value_delimiter = ',')]
    pools: Option<Vec<String>>,
    /// Routes that VMs get by DHCP, with commas; '' for none
    #[arg(long, value_name = "RANGE=NEXT_HOP", value_delimiter = ',')]
    routes: Option<Vec<String>>,
}

impl SubnetOptions {
    pub fn settings(&self) -> SubnetSettings {
        SubnetSettings {
            default_route: self.default_route,
            dhcp: self.dhcp,
            dns_servers: list(self.dns.as_ref()),
            pools: list(self.pools.as_ref()),
            routes: list(self.routes.as_ref()),
        }
    }

    pub fn rows(settings: &SubnetSettings) -> Rows {
        let lists = [
            ("DNS servers", &settings.dns_servers),
            ("pools", &settings.pools),
            ("routes", &settings.routes),
        ];
        rows(&[("default route", settings.default_route), ("DHCP", settings.dhcp)], &lists)
    }
}

#[derive(Debug, clap::Args)]
pub struct RouterOptions {
    /// With false, it forwards nothing
    #[arg(long, value_name = "true|false")]
    enabled: Option<bool>,
    /// Static routes, with commas; '' for none
    #[arg(long, value_name = "RANGE=NEXT_HOP", value_delimiter = ',')]
    routes: Option<Vec<String>>,
}

impl RouterOptions {
    pub fn settings(&self) -> RouterSettings {
        RouterSettings { enabled: self.enabled, external_network: None, routes: list(self.routes.as_ref()) }
    }

    pub fn rows(settings: &RouterSettings) -> Rows {
        let external = settings.external_network.clone().map(|name| vec![name]);
        rows(
            &[("enabled", settings.enabled)],
            &[("external network", &external), ("routes", &settings.routes)],
        )
    }
}

#[derive(Debug, clap::Args)]
pub struct PortOptions {
    /// With false, it passes no traffic
    #[arg(long, value_name = "true|false")]
    enabled: Option<bool>,
    /// With false, it has no security groups, and its VM may use the project's other addresses
    #[arg(long, value_name = "true|false")]
    port_security: Option<bool>,
    /// All of its addresses, with commas; a subnet stands for any of its addresses; '' for none
    #[arg(long, value_name = "ADDRESS|SUBNET", value_delimiter = ',')]
    fixed_ips: Option<Vec<String>>,
    /// Further addresses that its VM may use, with commas; '' for none
    #[arg(long, value_name = "RANGE[=MAC]", value_delimiter = ',')]
    address_pairs: Option<Vec<String>>,
}

impl PortOptions {
    pub fn settings(&self) -> PortSettings {
        PortSettings {
            enabled: self.enabled,
            port_security: self.port_security,
            fixed_ips: list(self.fixed_ips.as_ref()),
            address_pairs: list(self.address_pairs.as_ref()),
        }
    }

    pub fn rows(settings: &PortSettings) -> Rows {
        rows(
            &[("enabled", settings.enabled), ("port security", settings.port_security)],
            &[("address pairs", &settings.address_pairs)],
        )
    }
}
