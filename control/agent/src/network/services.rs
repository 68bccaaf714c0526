//! The network services of databases and iSCSI exports, with their floating IPs.

use std::net::{IpAddr, Ipv4Addr};

use scp_model::{
    ResourceId,
    database::Database,
    network::node::{Duty, Floating, Forward, ForwardProtocol, LeadsTo, Service},
    volume::iscsi::{ISCSI_PORT, IscsiExport},
};

use super::{Builder, ipv4};

impl Builder<'_> {
    /// Returns the network services through which guests reach a database. They also serve external clients
    /// if this node has a duty for the database's external address.
    pub(super) fn services(&mut self, id: ResourceId, database: &Database) -> Vec<Service> {
        let ports = [0, 1].map(|further| database.engine.port() + further);
        let public = database.outside.as_ref();
        let public = public.and_then(|outside| Some((outside, self.state.duty(id, self.me)?)));
        if let Some((outside, duty)) = public
            && let Some(uplink) = self.uplinks.iter().position(|network| outside.external == Some(*network))
            && let Some(address) = outside.address
            && let Some(to) = ipv4(&database.addresses)
        {
            self.add_duty(duty, Floating { address, uplink, leads_to: same_ports(to, &ports) });
        }

        let service = |address: &IpAddr| Service {
            address: *address,
            first_port: ports[0],
            last_port: ports[1],
            outside: public.map(|(outside, _)| outside.from.clone()).unwrap_or_default(),
        };
        database.addresses.iter().map(service).collect()
    }

    pub(super) fn add_duty(&mut self, duty: Duty, floating: Floating) {
        self.router.duties.insert(floating.address, duty);
        self.router.floating.push(floating);
    }

    /// Returns the network service for an iSCSI export's portal, if this node serves the exported volume.
    pub(super) fn portal(&mut self, export: &IscsiExport) -> Option<Service> {
        let (external, address) = export.portal()?;
        if self.state.server_of(export.volume) != Some(self.me) {
            return None;
        }

        let uplink = self.uplinks.iter().position(|network| *network == external)?;
        let to = export.inner_address?;
        self.router.floating.push(Floating { address, uplink, leads_to: same_ports(to, &[ISCSI_PORT]) });

        Some(Service {
            address: to.into(),
            first_port: ISCSI_PORT,
            last_port: ISCSI_PORT,
            outside: export.allow.clone(),
        })
    }
}

/// Forwards TCP ports to the same ports of a service.
pub(super) fn same_ports(to: Ipv4Addr, ports: &[u16]) -> LeadsTo {
    let forward = |port: &u16| Forward { protocol: ForwardProtocol::Tcp, port: *port, to, to_port: *port };
    LeadsTo::Forwards(ports.iter().map(forward).collect())
}
