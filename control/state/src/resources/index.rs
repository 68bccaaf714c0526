//! Indices derived from the resources: which resource uses which, and which values are allocated. A resource is added on
//! creation and removed on deletion; a recomputation adds them all again.

use std::net::{IpAddr, Ipv4Addr};

use imbl::{OrdMap, OrdSet};
use scp_model::{
    ImageId, Kind, ProjectId, ResourceId, ResourceKey, Resources, Timestamp, VmId,
    database::Database,
    network::node::{Mac, NetNumber},
    resource::{Of, Resource, Spec},
    site::Certificate,
    volume::Volume,
};

use super::database;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct ResourceIndex {
    /// How many resources of each kind a project has; no entry means none.
    pub counts: OrdMap<(ProjectId, Kind), u64>,
    /// Dependencies, as pairs of a resource and another resource that uses it.
    pub users: OrdSet<(ResourceKey, ResourceKey)>,
    /// Resources that are deleted with a VM.
    pub made_for: OrdSet<(VmId, ResourceKey)>,
    /// Ports that VMs are connected to, in the order of their ids.
    pub ports_of: OrdSet<(VmId, ResourceId)>,
    /// Numbers of networks and routers.
    pub numbers: OrdMap<NetNumber, ResourceKey>,
    /// The addresses in each network, each with its port, or with the subnet whose gateway it is.
    pub addresses: OrdMap<(ResourceId, IpAddr), ResourceKey>,
    /// Hardware addresses within each network.
    pub macs: OrdMap<(ResourceId, Mac), ResourceId>,
    /// Floating addresses within each external network, and those of databases.
    pub floating: OrdMap<(ResourceId, Ipv4Addr), ResourceId>,
    /// The floating IP that leads to a port.
    pub floating_of: OrdMap<ResourceId, ResourceId>,
    /// Pairs of a port and a floating IP that forwards to it.
    pub forwarded_by: OrdSet<(ResourceId, ResourceId)>,
    /// The volumes of each VM, the boot volume first.
    pub volumes_of: OrdSet<(VmId, bool, ResourceId)>,
    /// Volumes that need an image.
    pub volumes_from: OrdSet<(ImageId, ResourceId)>,
    /// Host names that projects have taken, each with a route's path and the resource that has it. A certificate has no path.
    pub hosts: OrdSet<(String, Option<String>, ResourceKey)>,
    /// The subdomains of the city's domain that are in use, each with its resource.
    pub subdomains: OrdMap<String, ResourceKey>,
    /// Quota used by each project's volumes and databases; no entry means none.
    pub takes: OrdMap<ProjectId, Resources>,
    /// The number of requested database members in each project that has any.
    pub members: OrdMap<ProjectId, u64>,
    /// The entries of the trash, by when they expire.
    pub trash: OrdSet<(Timestamp, ResourceKey)>,
    /// The entries of the trash by project, and by when they were deleted.
    pub trash_of: OrdSet<(ProjectId, Timestamp, ResourceKey)>,
    /// The entry of each VM in the trash.
    pub deleted_vms: OrdMap<VmId, ResourceKey>,
}

impl ResourceIndex {
    /// Adds a resource to the index. Fails if one of its unique values is already taken.
    pub fn add(&mut self, resource: &Resource) -> Result<(), String> {
        let key = resource.key();
        self.volumes_from.extend(resource.images().map(|image| (image, key.id)));
        if resource.is_purged() {
            return Ok(());
        }
        if let Some(trashed) = &resource.trashed
            && let Some(project) = resource.project
        {
            self.trash.insert((trashed.expires_at, key));
            self.trash_of.insert((project, trashed.deleted_at, key));
            if let Some(vm) = &trashed.vm {
                self.deleted_vms.insert(vm.id, key);
            }
            return Ok(());
        }

        if let Some(project) = resource.project {
            self.add_usage(project, resource);
        }
        self.users.extend(resource.spec.uses().into_iter().map(|used| (used, key)));
        if let Some(vm) = resource.made_for {
            self.made_for.insert((vm, key));
        }
        self.hosts.extend(hosts_of(resource));

        if self.claim_unique_values(resource) {
            Ok(())
        } else {
            Err(format!("something of {key} is given to another one, too"))
        }
    }

    /// Counts a resource towards its project's totals.
    fn add_usage(&mut self, project: ProjectId, resource: &Resource) {
        *self.counts.entry((project, resource.key().kind)).or_default() += 1;

        let members = members_of(&resource.spec);
        if members > 0 {
            *self.members.entry(project).or_default() += members;
        }

        let takes = takes_of(&resource.spec);
        if takes != Resources::default() {
            let sum = self.takes.entry(project).or_default();
            *sum = sum.plus(takes);
        }
    }

    /// Subtracts a resource from its project's totals, and removes the totals that reach zero.
    fn remove_usage(&mut self, project: ProjectId, resource: &Resource) {
        let counter = (project, resource.key().kind);
        let count = self.counts.get_mut(&counter).expect("what there is was counted");
        *count -= 1;
        if *count == 0 {
            self.counts.remove(&counter);
        }

        if let Some(members) = self.members.get_mut(&project) {
            *members -= members_of(&resource.spec);
            if *members == 0 {
                self.members.remove(&project);
            }
        }

        if let Some(sum) = self.takes.get_mut(&project) {
            *sum = sum.minus(takes_of(&resource.spec));
            if *sum == Resources::default() {
                self.takes.remove(&project);
            }
        }
    }

    /// Indexes a resource's numbers, addresses and names. Returns whether all were free.
    fn claim_unique_values(&mut self, resource: &Resource) -> bool {
        let key = resource.key();
        match &resource.spec {
            Spec::Network(network) => claim(&mut self.numbers, network.number, key),
            Spec::Router(router) => claim(&mut self.numbers, router.number, key),
            Spec::Subnet(subnet) => {
                claim(&mut self.addresses, subnet.gateway.map(|at| (subnet.network, at)), key)
            }
            Spec::Port(port) => {
                let mut given = port.addresses.iter().map(|at| (port.network, *at));
                let addresses = given.all(|at| claim(&mut self.addresses, Some(at), key));
                if let Some(vm) = port.vm {
                    self.ports_of.insert((vm, key.id));
                }
                addresses && claim(&mut self.macs, port.mac.map(|mac| (port.network, mac)), key.id)
            }
            Spec::FloatingIp(floating) => {
                let at = floating.address.map(|at| (floating.external, at));
                self.forwarded_by.extend(floating.forwards.iter().map(|forward| (forward.port, key.id)));
                claim(&mut self.floating, at, key.id) && claim(&mut self.floating_of, floating.port, key.id)
            }
            Spec::Database(database) => {
                let mut given = database.addresses.iter().zip(database.network.iter().cycle());
                let inside =
                    given.all(|(at, network)| claim(&mut self.addresses, Some((*network, *at)), key));
                inside && claim(&mut self.floating, outside(database), key.id)
            }
            Spec::Volume(volume) => {
                if let Some(vm) = volume.vm {
                    self.volumes_of.insert((vm, !volume.is_root, key.id));
                }
                claim(&mut self.addresses, share_address(volume), key)
            }
            Spec::LoadBalancer(balancer)
                if balancer.private_address().is_some() && balancer.vip_port().is_none() =>
            {
                let at = balancer.private_address().map(|(network, at)| (network, at.into()));
                claim(&mut self.addresses, at, key)
            }
            Spec::IscsiExport(export) => {
                claim(&mut self.addresses, export.inner(), key)
                    && claim(&mut self.floating, export.portal(), key.id)
            }
            Spec::AppSettings(settings) => claim(&mut self.floating, settings.address, key.id),
            spec => claim(&mut self.subdomains, spec.site().and_then(|site| site.subdomain.clone()), key),
        }
    }

    pub fn remove(&mut self, resource: &Resource) {
        let key = resource.key();
        for image in resource.images() {
            self.volumes_from.remove(&(image, key.id));
        }

        if let Some(trashed) = &resource.trashed
            && let Some(project) = resource.project
        {
            self.trash.remove(&(trashed.expires_at, key));
            self.trash_of.remove(&(project, trashed.deleted_at, key));
            if let Some(vm) = &trashed.vm {
                self.deleted_vms.remove(&vm.id);
            }
            return;
        }

        if let Some(project) = resource.project {
            self.remove_usage(project, resource);
        }

        for used in resource.spec.uses() {
            self.users.remove(&(used, key));
        }

        if let Some(vm) = resource.made_for {
            self.made_for.remove(&(vm, key));
        }

        for host in hosts_of(resource) {
            self.hosts.remove(&host);
        }
        self.release(resource);
    }

    /// Removes the index entries that are specific to the resource's kind: its numbers, addresses and names.
    fn release(&mut self, resource: &Resource) {
        let key = resource.key();
        match &resource.spec {
            Spec::Network(network) => forget(&mut self.numbers, network.number),
            Spec::Router(router) => forget(&mut self.numbers, router.number),
            Spec::Subnet(subnet) => {
                forget(&mut self.addresses, subnet.gateway.map(|at| (subnet.network, at)))
            }
            Spec::Port(port) => {
                forget(&mut self.addresses, port.addresses.iter().map(|at| (port.network, *at)));
                forget(&mut self.macs, port.mac.map(|mac| (port.network, mac)));
                if let Some(vm) = port.vm {
                    self.ports_of.remove(&(vm, key.id));
                }
            }
            Spec::FloatingIp(floating) => {
                forget(&mut self.floating, floating.address.map(|at| (floating.external, at)));
                forget(&mut self.floating_of, floating.port);
                for forward in &floating.forwards {
                    self.forwarded_by.remove(&(forward.port, key.id));
                }
            }
            Spec::Database(database) => {
                let given = database.addresses.iter().zip(database.network.iter().cycle());
                forget(&mut self.addresses, given.map(|(at, network)| (*network, *at)));
                forget(&mut self.floating, outside(database));
            }
            Spec::Volume(volume) => {
                if let Some(vm) = volume.vm {
                    self.volumes_of.remove(&(vm, !volume.is_root, key.id));
                }
                forget(&mut self.addresses, share_address(volume));
            }
            Spec::LoadBalancer(balancer)
                if balancer.private_address().is_some() && balancer.vip_port().is_none() =>
            {
                let at = balancer.private_address().map(|(network, at)| (network, at.into()));
                forget(&mut self.addresses, at);
            }
            Spec::IscsiExport(export) => {
                forget(&mut self.addresses, export.inner());
                forget(&mut self.floating, export.portal());
            }
            Spec::AppSettings(settings) => forget(&mut self.floating, settings.address),
            spec => forget(&mut self.subdomains, spec.site().and_then(|site| site.subdomain.clone())),
        }
    }
}

fn hosts_of(resource: &Resource) -> impl Iterator<Item = (String, Option<String>, ResourceKey)> {
    let routes = resource.spec.site().into_iter().flat_map(|site| &site.routes);
    let routes = routes.map(|route| (route.host.clone(), Some(route.path.clone()), resource.key()));
    routes.chain(
        Certificate::of(&resource.spec).map(|certificate| (certificate.host.clone(), None, resource.key())),
    )
}

fn share_address(volume: &Volume) -> Option<(ResourceId, IpAddr)> {
    let share = volume.share?;
    Some((share.network?, IpAddr::V4(share.address?)))
}

/// The database's external network and address.
fn outside(database: &Database) -> Option<(ResourceId, Ipv4Addr)> {
    let outside = database.outside.as_ref()?;
    Some((outside.external?, outside.address?))
}

/// The quota that a resource uses, in addition to counting as one of its kind.
pub(crate) fn takes_of(spec: &Spec) -> Resources {
    match spec {
        Spec::Volume(volume) => Resources { disk_mib: volume.size_mib, ..Resources::default() },
        Spec::Database(database) => database::takes(database),
        Spec::App(app) => super::app::takes(app),
        Spec::ExternalNetwork(_)
        | Spec::Network(_)
        | Spec::Subnet(_)
        | Spec::Router(_)
        | Spec::SecurityGroup(_)
        | Spec::Port(_)
        | Spec::FloatingIp(_)
        | Spec::Treaty(_)
        | Spec::Alert(_)
        | Spec::BackupSchedule(_)
        | Spec::LoadBalancer(_)
        | Spec::Certificate(_)
        | Spec::AppSettings(_)
        | Spec::ServerGroup(_)
        | Spec::IscsiExport(_) => Resources::default(),
    }
}

pub(super) fn members_of(spec: &Spec) -> u64 {
    if let Spec::Database(database) = spec { database.members.into() } else { 0 }
}

fn forget<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, V>, keys: impl IntoIterator<Item = K>) {
    for key in keys {
        map.remove(&key);
    }
}

/// Inserts the key, if there is one. Returns false if it was already taken.
fn claim<K: Ord + Clone, V: Clone>(map: &mut OrdMap<K, V>, key: Option<K>, value: V) -> bool {
    key.is_none_or(|key| map.insert(key, value).is_none())
}
