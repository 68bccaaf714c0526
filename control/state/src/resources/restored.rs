//! Adjusts the spec of a resource that is restored from the trash or from a backup. It gets its former
//! addresses if they are still free, and new ones otherwise.

use std::{collections::BTreeSet, net::Ipv4Addr};

use scp_model::{
    Kind, ProjectId, Rejection, ResourceId, ResourceKey,
    app::App,
    database::{Database, Outside},
    network::spec::{FloatingIp, Port},
    resource::Spec,
    site::{Front, LoadBalancer},
    volume::Volume,
};

use super::{
    addresses::{is_available, one_of_each_family},
    bridged,
    external::{external_with_room, free_address},
    index::takes_of,
    inside::pair_refusal,
    quota_suffices,
};
use crate::State;

/// Whether a project still has this resource. Ids are made by clients, so another project may have taken the id.
pub(crate) fn has(state: &State, project: ProjectId, kind: Kind, id: ResourceId) -> bool {
    let resource = state.resources.get(&ResourceKey { kind, id });
    resource.is_some_and(|resource| resource.project == Some(project) && !resource.is_trashed())
}

/// Clears a trash entry's references to networks and security groups that are gone.
pub(crate) fn forget_lost_networks(state: &State, project: ProjectId, spec: &mut Spec) {
    let network = match spec {
        Spec::Database(database) => &mut database.network,
        Spec::Volume(Volume { share: Some(share), .. }) => &mut share.network,
        Spec::App(app) => {
            let exists = |group: &ResourceId| has(state, project, Kind::SecurityGroup, *group);
            if let Some(groups) = &mut app.groups {
                groups.retain(exists);
            }
            &mut app.network
        }
        _ => return,
    };
    network.take_if(|id| !has(state, project, Kind::Network, *id));
}

/// Prepares a resource's return from the trash: checks the quota, and assigns its addresses.
pub(crate) fn entry(
    state: &State,
    key: ResourceKey,
    project: ProjectId,
    spec: Spec,
) -> Result<Spec, Rejection> {
    let takes = state.without_shared_vcpus(takes_of(&spec), super::index::members_of(&spec));
    quota_suffices(state, Some(project), takes)?;

    match spec {
        Spec::Database(database) => readdress_database(state, database).map(Spec::Database),
        Spec::App(app) => super::app::restored(state, key, project, app).map(Spec::App),
        Spec::Volume(volume) => {
            let share = volume.share.map(|share| super::volume::share_address(state, share)).transpose()?;
            Ok(Spec::Volume(Volume { share, ..volume }))
        }
        spec => Ok(spec),
    }
}

fn readdress_database(state: &State, database: Database) -> Result<Database, Rejection> {
    let addresses = match database.network {
        Some(network) => one_of_each_family(state, network, &database.addresses)?,
        None => BTreeSet::new(),
    };

    let outside = database.outside.clone().and_then(|outside| {
        let (external, address) = floating_address(state, outside.external?, outside.address)?;
        Some(Outside { external: Some(external), address: Some(address), ..outside })
    });
    Ok(Database { addresses, outside, ..database })
}

/// Prepares a resource from a backup, dropping references to objects that no longer exist.
pub(crate) fn from_backup(
    state: &State,
    key: ResourceKey,
    project: ProjectId,
    mut spec: Spec,
) -> Result<Spec, Rejection> {
    let exists = |kind, id| has(state, project, kind, id);
    match &mut spec {
        Spec::Router(router) => {
            router.networks.retain(|id| exists(Kind::Network, *id) && state.router_of(*id).is_none());
            router.options.interfaces.retain(|subnet, _| exists(Kind::Subnet, *subnet));
        }
        Spec::LoadBalancer(LoadBalancer { front: Front::Http(site), .. }) => {
            *site = super::site::restored(state, key, project, site.clone());
        }
        _ => {}
    }

    let spec = part(state, project, spec.clone()).unwrap_or(spec);
    entry(state, key, project, spec)
}

/// Copies the database addresses or the subdomain that [`from_backup`] has chosen into the newly created
/// spec, because a create request cannot specify them.
pub(crate) fn keep_addresses(created: &mut Spec, chosen: Spec) {
    let subdomain = chosen.site().and_then(|site| site.subdomain.clone());
    match (created, chosen) {
        (Spec::Database(created), Spec::Database(chosen)) => created.addresses = chosen.addresses,
        (
            Spec::App(App { site, .. }) | Spec::LoadBalancer(LoadBalancer { front: Front::Http(site), .. }),
            _,
        ) => {
            site.subdomain = subdomain.or(site.subdomain.take());
        }
        _ => {}
    }
}

/// Prepares a resource that belongs to a restored VM, such as a port, by dropping its references to missing
/// objects. Returns `None` if it cannot be recreated.
pub(crate) fn part(state: &State, project: ProjectId, spec: Spec) -> Option<Spec> {
    let exists = |kind, id| has(state, project, kind, id);
    match spec {
        Spec::SecurityGroup(mut group) => {
            group.forget_groups(|id| !exists(Kind::SecurityGroup, id));
            Some(Spec::SecurityGroup(group))
        }
        Spec::Port(mut port) if exists(Kind::Network, port.network) => {
            port.groups.retain(|group| exists(Kind::SecurityGroup, *group));
            port.mac.take_if(|mac| {
                state.derived.resources.macs.contains_key(&(port.network, *mac))
                    || bridged::has_mac(state, port.network, *mac)
            });
            port.options
                .address_pairs
                .retain(|pair| pair_refusal(state, None, port.network, *pair).is_none());

            if port.options.has_exact_addresses {
                return Some(Spec::Port(exact_addresses(state, port)));
            }

            // A full network needs no handling here, because creating the port then fails with that error.
            let addresses = one_of_each_family(state, port.network, &port.addresses).unwrap_or_default();
            Some(Spec::Port(Port { addresses, ..port }))
        }
        Spec::FloatingIp(mut floating) => {
            let (external, address) = floating_address(state, floating.external, floating.address)?;
            floating.forwards.retain(|forward| exists(Kind::Port, forward.port));
            let port = floating.port.filter(|port| exists(Kind::Port, *port));
            let leads_somewhere = port.is_some() || !floating.forwards.is_empty();
            let floating = FloatingIp { external, address: Some(address), port, ..floating };
            leads_somewhere.then_some(Spec::FloatingIp(floating))
        }
        _ => None,
    }
}

/// Gives a restored port its former addresses. An address that is taken is replaced by a free one from the same subnet.
fn exact_addresses(state: &State, mut port: Port) -> Port {
    let network = port.network;
    for address in std::mem::take(&mut port.addresses) {
        match state.subnets_by_id(network).find(|(_, subnet)| subnet.range.contains(address)) {
            Some((_, subnet)) if is_available(state, subnet, address) => {
                port.addresses.insert(address);
            }
            Some((id, _)) => port.options.allocate_from.push(id),
            None => {}
        }
    }

    port
}

/// Chooses a floating IP and its external network. Returns `None` instead of an error if no address is free,
/// because that must not keep the owner from restoring data.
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
