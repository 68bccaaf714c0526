//! `scpctl vm create --address`: assigns each address to the VM's port in the matching network.

use std::net::IpAddr;

use scp_client::v1::{Network, VmPort};
use scp_model::network::IpRange;

use crate::{
    app::App,
    error::{CliError, Result},
};

pub(super) async fn assign(ports: &mut Vec<VmPort>, addresses: &[IpAddr], app: &App) -> Result<()> {
    if addresses.is_empty() {
        return Ok(());
    }

    if ports.iter().all(|port| port.port.is_some()) {
        ports.push(VmPort::default());
    }

    let mut new: Vec<_> = ports.iter_mut().filter(|port| port.port.is_none()).collect();
    if let [only] = new.as_mut_slice() {
        only.addresses = addresses.iter().map(ToString::to_string).collect();
        return Ok(());
    }

    let mut left = addresses.to_vec();
    for port in new {
        let name = port.network.clone().unwrap_or_else(|| "default".into());
        let network =
            app.client().await?.get_resource::<Network>(&name, app.within(&name).as_deref()).await?;

        // Give this port at most one requested address from each of its network's ranges. Further addresses
        // are left for the VM's other ports in the same network.
        for range in network.spec.ranges.iter().filter_map(|text| text.parse::<IpRange>().ok()) {
            if let Some(place) = left.iter().position(|address| range.contains(*address)) {
                port.addresses.push(left.remove(place).to_string());
            }
        }
    }

    match left.first() {
        None => Ok(()),
        Some(address) => {
            Err(CliError::usage(format!("no --network has a subnet left for --address {address}"))
                .remedy("see the ranges: scpctl network list"))
        }
    }
}
