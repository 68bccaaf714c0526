//! What a resource is when it returns from the trash. It gets its former addresses where they are still free, and others
//! where they are not.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr},
};

use scp_model::{
    Kind, ProjectId, Rejection, ResourceId, ResourceKey,
    database::{Database, Outside},
    network::{
        node::Source,
        spec::{FloatingIp, Port, SecurityGroup},
    },
    resource::Spec,
    volume::Volume,
};

use super::{
    external::{external_with_room, free_address},
    index::takes_of,
    network::subnets,
    port::next_address,
    quota_suffices,
};
use crate::State;

/// Whether a project still has this resource. Ids are made by clients, so another project may have taken the id.
pub(crate) fn has(state: &State, project: ProjectId, kind: Kind, id: ResourceId) -> bool {
    let found = state.resources.get(&ResourceKey { kind, id });
    found.is_some_and(|it| it.project == Some(project) && !it.is_trashed())
}

/// Leaves open what an entry of the trash had of networks and security groups that are gone.
pub(crate) fn forget_lost_networks(state: &State, project: ProjectId, spec: &mut Spec) {
    let network = match spec {
        Spec::Database(database) => &mut database.network,
        Spec::Volume(Volume { share: Some(share), .. }) => &mut share.network,
        Spec::App(app) => {
            let exists = |group: &ResourceId| has(state, project, Kind::SecurityGroup, *group);
            app.groups.iter_mut().for_each(|groups| groups.retain(exists));
            &mut app.network
        }
        _ => return,
    };
    network.take_if(|id| !has(state, project, Kind::Network, *id));
}

/// Checks the quota for an entry of the trash, and decides its addresses.
pub(crate) fn entry(
    state: &State,
    key: ResourceKey,
    project: ProjectId,
    spec: Spec,
) -> Result<Spec, Rejection> {
    quota_suffices(state, Some(project), takes_of(&spec))?;
    let database = match spec {
        Spec::Database(database) => database,
        Spec::App(app) => return super::app::restored(state, key, project, app).map(Spec::App),
        Spec::Volume(volume) => {
            let share = volume.share.map(|share| super::volume::share_address(state, share)).transpose()?;
            return Ok(Spec::Volume(Volume { share, ..volume }));
        }
        spec => return Ok(spec),
    };
    let addresses = match database.network {
        Some(network) => addresses(state, network, &database.addresses)?,
        None => BTreeSet::new(),
    };
    let outside = database.outside.clone().and_then(|outside| {
        let (external, address) = floating_address(state, outside.external?, outside.address)?;
        Some(Outside { external: Some(external), address: Some(address), ..outside })
    });
    Ok(Spec::Database(Database { addresses, outside, ..database }))
}

/// A part of a VM, without its references to what is gone. None: it cannot be recreated.
pub(crate) fn part(state: &State, project: ProjectId, spec: Spec) -> Option<Spec> {
    let has = |kind, id| has(state, project, kind, id);
    match spec {
        Spec::SecurityGroup(SecurityGroup { mut rules, admits_members }) => {
            rules.retain(|rule| !matches!(rule.from, Source::Group(id) if !has(Kind::SecurityGroup, id)));
            Some(Spec::SecurityGroup(SecurityGroup { rules, admits_members }))
        }
        Spec::Port(mut port) if has(Kind::Network, port.network) => {
            port.groups.retain(|group| has(Kind::SecurityGroup, *group));
            // If the network is full, creating the port fails and says so.
            let addresses = addresses(state, port.network, &port.addresses).unwrap_or_default();
            let is_free = |mac: &_| !state.derived.resources.macs.contains_key(&(port.network, *mac));
            Some(Spec::Port(Port { addresses, mac: port.mac.filter(is_free), ..port }))
        }
        Spec::FloatingIp(mut floating) => {
            let (external, address) = floating_address(state, floating.external, floating.address)?;
            floating.forwards.retain(|forward| has(Kind::Port, forward.port));
            let port = floating.port.filter(|port| has(Kind::Port, *port));
            let leads_somewhere = port.is_some() || !floating.forwards.is_empty();
            let floating = FloatingIp { external, address: Some(address), port, ..floating };
            leads_somewhere.then_some(Spec::FloatingIp(floating))
        }
        _ => None,
    }
}

/// One address of each subnet.
fn addresses(
    state: &State,
    network: ResourceId,
    former: &BTreeSet<IpAddr>,
) -> Result<BTreeSet<IpAddr>, Rejection> {
    let is_free = |at: &IpAddr| !state.derived.resources.addresses.contains_key(&(network, *at));
    let chosen = subnets(state, network).map(|subnet| {
        let kept = former.iter().copied().find(|at| subnet.range.contains(*at) && is_free(at));
        kept.map_or_else(|| next_address(state, subnet), Ok)
    });
    chosen.collect()
}

/// An address and its external network; none: no address is free. A lack of addresses must not keep data from its owner.
fn floating_address(
    state: &State,
    external: ResourceId,
    former: Option<Ipv4Addr>,
) -> Option<(ResourceId, Ipv4Addr)> {
    let exists = state.resources.contains_key(&ResourceKey { kind: Kind::ExternalNetwork, id: external });
    let external = if exists { external } else { external_with_room(state).ok()? };
    let address = free_address(state, external, former).or_else(|_| free_address(state, external, None));
    Some((external, address.ok()?))
}
