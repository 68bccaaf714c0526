//! Connects VMs to networks automatically, so that users need not create a network first.
//!
//! ```text
//!   project's first VM ─▶ network, subnets, router with external access, security group: all named `default`
//!   each VM            ─▶ a port, named after the VM; on request its own security group and a floating IP
//!   VM deleted         ─▶ resources created for it are deleted; manually created ports and volumes stay, detached;
//!                         so does its floating IP, unless that still points only to this VM
//! ```
//! Ids derive from those of the VM and the project, so that every node computes the same ids.

use std::{collections::BTreeSet, net::Ipv6Addr, sync::Arc};

use scp_model::{
    Kind, Level, Name, ProjectId, Rejection, ResourceId, ResourceKey, VmId,
    command::CreateResource,
    network::{
        IpRange,
        spec::{
            FloatingIp, Network, NewPort, NewPortId, Port, Public, Router, SecurityGroup, Subnet, VmNetwork,
        },
    },
    resource::{Of, Resource, Spec},
    volume::Volume,
};
use sha2::{Digest as _, Sha256};

use super::devices::PortDefaults;
use crate::{
    NameScope, State,
    apply::{Change, Verdict, check::invalid},
    resources,
};

/// Candidate ranges for a project's own network; the first free one is used. Office networks rarely use these
/// ranges, so office clients are not mistaken for guests.
const HOME_RANGES: [&str; 4] = ["10.200.0.0/16", "10.201.0.0/16", "172.29.0.0/16", "192.168.192.0/18"];
const INDEXED: &str = "the index names what is there";

impl Change<'_> {
    /// Creates a database, share or application. Its defaults are the project's own network and security
    /// group, which are created when first needed.
    pub(in crate::apply) fn create_at_home(&mut self, asked: &CreateResource, project: ProjectId) -> Verdict {
        self.state.known_project(project)?;
        self.whole(|change| {
            let mut spec = asked.spec.clone();
            change.fill_in_home(project, &mut spec)?;
            change.create_resource(CreateResource { spec, ..asked.clone() }, None)
        })
    }

    pub(in crate::apply) fn fill_in_home(&mut self, project: ProjectId, spec: &mut Spec) -> Verdict {
        if !needs_home(spec) {
            return Ok(());
        }

        let home = self.home(project)?;
        let network = match spec {
            Spec::Database(database) => &mut database.network,
            Spec::Volume(Volume { share: Some(share), .. }) => &mut share.network,
            Spec::IscsiExport(export) => &mut export.network,
            Spec::App(app) => {
                app.groups.get_or_insert_with(|| [home.group].into());
                &mut app.network
            }
            _ => return Ok(()),
        };

        network.get_or_insert(home.network);
        Ok(())
    }
}

/// Whether a request leaves its network or its security groups to the project's defaults.
pub(in crate::apply) fn needs_home(spec: &Spec) -> bool {
    match spec {
        Spec::Database(database) => database.network.is_none(),
        Spec::IscsiExport(export) => export.network.is_none(),
        Spec::Volume(volume) => volume.share.is_some_and(|share| share.network.is_none()),
        Spec::App(app) => app.network.is_none() || app.groups.is_none(),
        _ => false,
    }
}

/// The default network and security group of a project's VMs.
pub(in crate::apply) struct Home {
    pub(in crate::apply) network: ResourceId,
    group: ResourceId,
}

/// Derives an id from another one.
pub fn derived_id(of: uuid::Uuid, what: &str) -> ResourceId {
    let hash: [u8; 32] = Sha256::new().chain_update(what).chain_update(of.as_bytes()).finalize().into();
    ResourceId(
        uuid::Builder::from_custom_bytes(*hash.first_chunk().expect("SHA-256 has 32 bytes")).into_uuid(),
    )
}

/// The security group `default` as a project gets it when it is first needed, and its id.
pub fn default_group(project: ProjectId) -> (ResourceId, SecurityGroup) {
    (
        derived_id(project.0, "security group"),
        SecurityGroup { admits_members: true, ..SecurityGroup::default() },
    )
}

/// The id of the volume that a VM boots from.
pub fn root_volume_id(vm: VmId) -> ResourceId {
    derived_id(vm.0, "disk")
}

/// The project's resource of this kind that is named `default`.
fn find_default(state: &State, kind: Kind, project: ProjectId) -> Option<ResourceId> {
    state.find_resource(kind, Some(project), "default").map(|resource| resource.id)
}

fn home_range_v4(state: &State) -> IpRange {
    let ranges: [IpRange; 4] = HOME_RANGES.map(|text| text.parse().expect("the constant is a range"));
    let is_free = |range: &IpRange| state.level < Level::THIRD || state.range_conflict(*range).is_none();
    ranges.into_iter().find(is_free).unwrap_or(ranges[0])
}

/// A unique IPv6 range for each project (RFC 4193).
fn home_range_v6(project: ProjectId) -> IpRange {
    let hash: [u8; 32] =
        Sha256::new().chain_update("range").chain_update(project.0.as_bytes()).finalize().into();
    let word = |at: usize| u16::from_be_bytes([hash[at], hash[at + 1]]);
    let first = Ipv6Addr::new(0xfd00 | (word(0) & 0xff), word(2), word(4), word(6), 0, 0, 0, 0);
    IpRange::new(first.into(), 64).expect("it has no bits behind its prefix")
}

impl Change<'_> {
    /// Connects a VM that never had a port to its project's own network. Errors are ignored, because they
    /// must not keep the VM from running.
    pub(in crate::apply) fn connect_if_alone(&mut self, id: VmId) {
        let has_lost_port = self.state.compute.vms.get(&id).is_some_and(|vm| vm.control.has_lost_port);
        if self.state.level < Level::RESOURCES || has_lost_port || self.state.ports_of(id).next().is_some() {
            return;
        }
        let _ = self.whole(|change| change.connect(id, &VmNetwork::default()));
    }

    /// Creates the VM's root volume. The disk's size then counts against the quota as that volume, and not as part of the VM.
    pub(super) fn make_root(&mut self, id: VmId, replicas: u8) -> Verdict {
        let spec = self.state.known_vm(id)?.spec.clone();
        let size_mib = spec.resources.disk_mib;
        let usage = self.state.derived.usage.get_mut(&spec.project).expect("a project has its usage");
        usage.resources.disk_mib -= size_mib;

        let volume = Volume {
            image: spec.base_image(),
            vm: Some(id),
            is_root: true,
            is_encrypted: self.state.keys.is_enabled(),
            ..Volume::new(size_mib, replicas)
        };
        self.make(root_volume_id(id), spec.project, &spec.name, Spec::Volume(volume), Some(id))
    }

    pub(in crate::apply) fn connect(&mut self, id: VmId, wanted: &VmNetwork) -> Verdict {
        let spec = self.state.known_vm(id)?.spec.clone();
        let own_group = self.own_group(id, wanted)?;
        let default = [NewPort::default()];
        let ports = if wanted.ports.is_empty() { &default[..] } else { &wanted.ports[..] };
        if ports.len() > resources::PORTS_OF_VM_MAX {
            return Err(invalid("ports", format!("a VM has at most {}", resources::PORTS_OF_VM_MAX)));
        }

        for (at, new) in ports.iter().enumerate() {
            // The first NIC gets the MAC address from the VM's spec.
            let port = derived_id(id.0, &format!("port {at}"));
            let mac = (at == 0).then_some(spec.mac);
            self.plug_port(id, new, PortDefaults { id: port, mac, group: own_group })?;
        }

        match wanted.public {
            None => Ok(()),
            Some(public) => self.make_public(id, public),
        }
    }

    /// Creates a port for the VM, or attaches an existing one.
    pub(super) fn plug_port(&mut self, vm: VmId, new: &NewPort, defaults: PortDefaults) -> Verdict {
        let id = match new.id {
            NewPortId::Derived => defaults.id,
            NewPortId::Chosen(id) => id,
            NewPortId::Existing(id) => return self.attach_port(vm, id, defaults.group),
        };

        let key = ResourceKey { kind: Kind::Port, id };
        if new.id != NewPortId::Derived && self.state.resources.contains_key(&key) {
            return Err(Rejection::IdTaken { subject: scp_model::Subject::Resource(key) });
        }

        let spec = self.state.known_vm(vm)?.spec.clone();
        let home =
            if new.network.is_none() || new.groups.is_none() { Some(self.home(spec.project)?) } else { None };
        let network = new.network.or_else(|| home.as_ref().map(|home| home.network));
        let network = network.expect("a port without a network is in the project's own");
        let groups = new.groups.clone().or_else(|| home.as_ref().map(|home| [home.group].into()));

        let mut port = Port {
            vm: Some(vm),
            mac: new.mac.or(defaults.mac),
            addresses: new.addresses.clone(),
            groups: groups.unwrap_or_default().into_iter().chain(defaults.group).collect(),
            ..Port::in_network(network)
        };

        let names_no_group = defaults.group.is_none() && new.groups.as_ref().is_none_or(BTreeSet::is_empty);
        if names_no_group
            && self.state.spec_of::<Network>(network).is_some_and(|network| network.has_no_port_security)
        {
            port.groups = BTreeSet::new();
            port.options.has_no_port_security = true;
        }

        self.make(id, spec.project, &spec.name, Spec::Port(port), Some(vm))
    }

    /// Creates the VM's own security group, if it requests one.
    fn own_group(&mut self, vm: VmId, wanted: &VmNetwork) -> Result<Option<ResourceId>, Rejection> {
        if wanted.allow.is_empty() {
            return Ok(None);
        }

        let spec = self.state.known_vm(vm)?.spec.clone();
        let group = SecurityGroup { rules: wanted.allow.clone(), ..SecurityGroup::default() };
        let id = derived_id(vm.0, "group");
        self.make(id, spec.project, &spec.name, Spec::SecurityGroup(group), Some(vm))?;
        Ok(Some(id))
    }

    fn make_public(&mut self, vm: VmId, public: Public) -> Verdict {
        let spec = self.state.known_vm(vm)?.spec.clone();
        let external = match public {
            Public::Of(external) => external,
            Public::Any => resources::external_with_room(self.state)?,
        };

        let port = self.state.port_for_floating_ip(vm);
        let floating = FloatingIp { port, ..FloatingIp::of_network(external) };
        let id = derived_id(vm.0, "floating");
        self.make(id, spec.project, &spec.name, Spec::FloatingIp(floating), Some(vm))
    }

    /// The project's own network, made when it is first needed.
    pub(super) fn home(&mut self, project: ProjectId) -> Result<Home, Rejection> {
        let name = Name::new("default").expect("`default` is a name");
        let network = match find_default(self.state, Kind::Network, project) {
            Some(network) => network,
            None => self.make_home_network(project, &name)?,
        };

        let group = match find_default(self.state, Kind::SecurityGroup, project) {
            Some(group) => group,
            None => {
                let (id, group) = default_group(project);
                self.make(id, project, &name, Spec::SecurityGroup(group), None)?;
                id
            }
        };
        Ok(Home { network, group })
    }

    /// Creates a project's own network with its subnets and, unless one exists, its router.
    fn make_home_network(&mut self, project: ProjectId, name: &Name) -> Result<ResourceId, Rejection> {
        let network = derived_id(project.0, "network");
        self.make(network, project, name, Spec::Network(Network::default()), None)?;

        let v4 = home_range_v4(self.state);
        for (label, range) in [("ipv4", v4), ("ipv6", home_range_v6(project))] {
            let subnet = Spec::Subnet(Subnet { network, range, gateway: None, options: Default::default() });
            let label = Name::new(format!("default-{label}")).expect("letters and digits are a name");
            self.make(derived_id(project.0, label.as_str()), project, &label, subnet, None)?;
        }

        if find_default(self.state, Kind::Router, project).is_none() {
            let router = Router { networks: [network].into(), has_way_out: true, ..Router::default() };
            self.make(derived_id(project.0, "router"), project, name, Spec::Router(router), None)?;
        }
        Ok(network)
    }

    /// Creates a resource under that name, with a number appended if the name is taken.
    pub(in crate::apply) fn make(
        &mut self,
        id: ResourceId,
        project: ProjectId,
        name: &Name,
        spec: Spec,
        made_for: Option<VmId>,
    ) -> Verdict {
        let name = self.free_name(spec.kind(), project, name, id);
        self.create_resource(CreateResource { id, name, project: Some(project), spec }, made_for)
    }

    /// Returns `name`, with a number appended if it is taken.
    pub(in crate::apply) fn free_name(
        &self,
        kind: Kind,
        project: ProjectId,
        name: &Name,
        id: ResourceId,
    ) -> Name {
        let scope = NameScope::Resources(kind, Some(project));
        let is_free = |name: &Name| !self.state.derived.names.contains_key(&(scope, name.clone()));
        // The longest names have no room for a number; the id is then used as the name.
        let numbered = (2..100u32).filter_map(|number| Name::new(format!("{name}-{number}")).ok());
        let by_id = Name::new(id.to_string()).ok();
        let mut names = std::iter::once(name.clone()).chain(numbered).chain(by_id);
        names.find(is_free).unwrap_or_else(|| name.clone())
    }

    /// The resources that were created for this VM alone and are deleted with it.
    pub(in crate::apply) fn made_for(&self, vm: VmId) -> Vec<ResourceKey> {
        let least = ResourceKey { kind: Kind::ALL[0], id: ResourceId::from_u128(0) };
        let made = self.state.derived.resources.made_for.range((vm, least)..);
        made.take_while(|(of, _)| *of == vm).map(|(_, key)| *key).collect()
    }

    /// Removes the resources that were created for a deleted VM.
    pub(in crate::apply) fn disconnect(&mut self, vm: VmId) {
        let mut made = self.made_for(vm);
        // Remove dependent resources first: each kind is declared after the kinds that it uses.
        made.sort_by_key(|key| std::cmp::Reverse(key.kind));

        let (kept, made): (Vec<_>, Vec<_>) = made.into_iter().partition(|key| self.outlives(*key, vm));
        for key in kept {
            let resource = self.state.resources.get_mut(&key).expect(INDEXED);
            Arc::make_mut(resource).made_for = None;
            self.state.derived.resources.made_for.remove(&(vm, key));
        }

        for key in made {
            self.release(key);
            self.delete_for_good(key);
        }

        let ports: Vec<ResourceKey> = self.state.ports_of(vm).map(|(port, _)| port.key()).collect();
        for key in ports {
            let port = self.state.resources.get(&key).and_then(|port| Port::of(&port.spec).cloned());
            let port = port.expect("the port was listed above");
            self.end_forwards(key.id);
            self.respec(key, Spec::Port(Port { vm: None, ..port }));
        }

        self.keep_firmware(vm);
        let volumes: Vec<(ResourceKey, Volume)> =
            self.state.volumes_of(vm).map(|(volume, spec)| (volume.key(), *spec)).collect();
        for (key, volume) in volumes {
            self.respec(key, Spec::Volume(Volume { vm: None, is_root: false, ..volume }));
        }
    }

    /// Whether the resource is a security group that others use too, or a floating IP that was detached from the VM, or also
    /// leads to other VMs.
    pub(in crate::apply) fn outlives(&self, key: ResourceKey, vm: VmId) -> bool {
        if key.kind == Kind::SecurityGroup && self.state.level >= Level::FIFTH {
            let group = self.state.resources.get(&key);
            return group.is_some_and(|group| self.state.owner_of_group(group).is_none());
        }

        let floating = self.state.resources.get(&key).and_then(|resource| FloatingIp::of(&resource.spec));
        let Some(floating) = floating else { return false };
        let ports = floating.port.into_iter().chain(floating.forwards.iter().map(|forward| forward.port));
        let leads_to: BTreeSet<_> = ports.map(|port| self.state.spec_of::<Port>(port)?.vm).collect();
        leads_to != BTreeSet::from([Some(vm)])
    }

    /// Removes the references to this resource from the resources that use it.
    pub(in crate::apply) fn release(&mut self, key: ResourceKey) {
        let users: Vec<Arc<Resource>> = self
            .state
            .users_of(key)
            .filter_map(|user| self.state.resources.get(&user.key()).cloned())
            .collect();
        for user in users {
            let spec = match user.spec.clone() {
                Spec::Port(mut port) => {
                    port.groups.remove(&key.id);
                    Spec::Port(port)
                }
                Spec::App(mut app) => {
                    app.groups.iter_mut().for_each(|groups| groups.retain(|group| *group != key.id));
                    Spec::App(app)
                }
                Spec::SecurityGroup(mut group) => {
                    group.forget_groups(|id| id == key.id);
                    Spec::SecurityGroup(group)
                }
                _ => continue,
            };
            self.respec(user.key(), spec);
        }

        let floating = self.state.derived.resources.floating_of.get(&key.id).copied();
        if key.kind == Kind::Port
            && let Some(id) = floating
        {
            let floating = self.state.spec_of::<FloatingIp>(id).cloned().expect(INDEXED);
            let key = ResourceKey { kind: Kind::FloatingIp, id };
            self.respec(key, Spec::FloatingIp(FloatingIp { port: None, ..floating }));
        }

        self.end_forwards(key.id);
    }

    /// Removes all floating IP forwards to this port.
    pub(super) fn end_forwards(&mut self, port: ResourceId) {
        let floating_ips: Vec<ResourceId> =
            self.state.forwarded_by(port).map(|(floating, _)| floating.id).collect();
        for id in floating_ips {
            let mut floating = self.state.spec_of::<FloatingIp>(id).cloned().expect(INDEXED);
            floating.forwards.retain(|forward| forward.port != port);
            self.respec(ResourceKey { kind: Kind::FloatingIp, id }, Spec::FloatingIp(floating));
        }
    }
}
