//! A VM as Nova's server. The views borrow from the state and are serialised directly, because lists have thousands of them.

use std::{cell::LazyCell, collections::BTreeMap, net::IpAddr};

use scp_model::{
    Kind, Name, ProjectId, ResourceId, ResourceKey, Subject,
    network::spec::{FloatingIp, Port},
    resource::Resource,
    vm::Vm,
};
use scp_server::routes::resource::mac_text;
use scp_state::State;
use serde::Serialize;
use sha2::{Digest as _, Sha256};

use super::{Link, bookmark, flavors, links, status::Status};
use crate::{Os, hex, time};

/// Names of attributes that are stored in a VM's annotations.
pub(super) const ACCESS_IPV4: &str = "accessIPv4";
pub(super) const ACCESS_IPV6: &str = "accessIPv6";
pub(super) const CREATE_REQUEST: &str = "request_id";
pub(super) const KEY_NAME: &str = "key_name";
pub(super) const RESERVATION: &str = "reservation_id";

#[derive(Serialize)]
pub(super) struct Summary<'a> {
    id: String,
    name: &'a str,
    links: [Link; 2],
}

/// The fields of the responses to an update and to a rebuild.
#[derive(Serialize)]
pub(super) struct Server<'a> {
    id: String,
    name: &'a str,
    links: [Link; 2],
    status: &'static str,
    tenant_id: String,
    user_id: String,
    metadata: &'a BTreeMap<String, String>,
    #[serde(rename = "hostId")]
    host_id: String,
    image: Image,
    flavor: Reference,
    created: String,
    updated: String,
    addresses: Addresses<'a>,
    #[serde(rename = "accessIPv4")]
    access_ipv4: &'a str,
    #[serde(rename = "accessIPv6")]
    access_ipv6: &'a str,
    #[serde(rename = "OS-DCF:diskConfig")]
    disk_config: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    progress: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fault: Option<ServerFault<'a>>,
    #[serde(flatten)]
    extensions: Option<Extensions<'a>>,
}

#[derive(Serialize)]
struct Extensions<'a> {
    key_name: Option<&'a str>,
    config_drive: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    security_groups: Vec<Named<'a>>,
    #[serde(rename = "OS-EXT-AZ:availability_zone")]
    zone: &'a str,
    #[serde(rename = "OS-EXT-STS:task_state")]
    task_state: Option<&'static str>,
    #[serde(rename = "OS-EXT-STS:vm_state")]
    vm_state: &'static str,
    #[serde(rename = "OS-EXT-STS:power_state")]
    power_state: u8,
    #[serde(rename = "OS-SRV-USG:launched_at")]
    launched_at: Option<String>,
    #[serde(rename = "OS-SRV-USG:terminated_at")]
    terminated_at: (),
    #[serde(rename = "os-extended-volumes:volumes_attached")]
    volumes: Vec<Attached>,
    #[serde(rename = "OS-EXT-SRV-ATTR:host", skip_serializing_if = "Option::is_none")]
    host: Option<Option<&'a str>>,
    #[serde(rename = "OS-EXT-SRV-ATTR:hypervisor_hostname", skip_serializing_if = "Option::is_none")]
    hypervisor: Option<Option<&'a str>>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Image {
    Of(Reference),
    /// Serialised as an empty string, which is how Nova shows the image of a server that boots from a volume.
    None(&'static str),
}

#[derive(Serialize)]
struct Reference {
    id: String,
    links: [Link; 1],
}

#[derive(Serialize)]
pub(super) struct Named<'a> {
    name: &'a str,
}

#[derive(Serialize)]
struct Attached {
    id: String,
}

#[derive(Serialize)]
struct ServerFault<'a> {
    code: u16,
    created: String,
    message: &'a str,
}

/// Addresses, keyed by network name.
pub(super) type Addresses<'a> = BTreeMap<&'a str, Vec<Address>>;

#[derive(Serialize)]
pub(super) struct Address {
    version: u8,
    pub(super) addr: IpAddr,
    #[serde(rename = "OS-EXT-IPS:type", skip_serializing_if = "Option::is_none")]
    kind: Option<&'static str>,
    #[serde(rename = "OS-EXT-IPS-MAC:mac_addr", skip_serializing_if = "Option::is_none")]
    mac: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Detail {
    Basic,
    Extended,
}

pub(super) fn name_of(state: &State, kind: Kind, id: ResourceId) -> &str {
    state.display_name(Subject::Resource(ResourceKey { kind, id }))
}

/// The VM's ports, in the order of the guest's NICs.
pub(super) fn ports<'a>(state: &'a State, vm: &Vm) -> Vec<(&'a Resource, &'a Port)> {
    let mut ports: Vec<_> = state.ports_of(vm.id).collect();
    ports.sort_by_key(|(port, spec)| (spec.mac != Some(vm.spec.mac), port.created_at, port.id));
    ports
}

/// The ports' security groups, without duplicates, in port order.
pub(super) fn security_groups(ports: &[(&Resource, &Port)]) -> Vec<ResourceId> {
    let mut groups = Vec::new();
    for group in ports.iter().flat_map(|(_, port)| &port.groups) {
        if !groups.contains(group) {
            groups.push(*group);
        }
    }
    groups
}

pub(super) fn group_names<'a>(state: &'a State, ports: &[(&Resource, &Port)]) -> Vec<Named<'a>> {
    let groups = security_groups(ports).into_iter();
    groups.map(|group| Named { name: name_of(state, Kind::SecurityGroup, group) }).collect()
}

pub(super) fn addresses<'a>(state: &'a State, ports: &[(&Resource, &Port)], detail: Detail) -> Addresses<'a> {
    let mut by_network = Addresses::new();
    let is_extended = detail == Detail::Extended;
    for (resource, port) in ports {
        let floating = state.derived.resources.floating_of.get(&resource.id);
        let floating = floating.and_then(|id| state.spec_of::<FloatingIp>(*id)?.address);
        let fixed = port.addresses.iter().map(|address| (*address, "fixed"));
        let addresses = fixed.chain(floating.map(|address| (address.into(), "floating")));

        let mac = is_extended.then(|| mac_text(port.mac.unwrap_or_default()));
        let of_network = by_network.entry(name_of(state, Kind::Network, port.network)).or_default();
        of_network.extend(addresses.map(|(addr, kind)| Address {
            version: if addr.is_ipv4() { 4 } else { 6 },
            addr,
            kind: is_extended.then_some(kind),
            mac: mac.clone(),
        }));
    }

    by_network
}

/// The volumes that Cinder shows: all but the disk that was created with the VM.
pub(super) fn attached_volumes<'a>(state: &'a State, vm: &Vm) -> impl Iterator<Item = ResourceId> + use<'a> {
    let has_boot_volume = state.boot_volume_of(vm.id).is_some();
    let volumes = state.volumes_of(vm.id).filter(move |(_, volume)| has_boot_volume || !volume.is_root);
    volumes.map(|(volume, _)| volume.id)
}

/// The requested zone, or else the zone of its node.
pub(super) fn zone<'a>(state: &'a State, vm: &'a Vm) -> &'a str {
    let any = || state.annotations(Subject::Vm(vm.id)).attribute(crate::zone::REQUESTED);
    let of_node = || Some(state.nodes.get(&vm.node()?)?.profile.zone.as_str());
    vm.spec.zone.as_ref().map(Name::as_str).or_else(any).or_else(of_node).unwrap_or_default()
}

pub(super) fn disk_config(vm: &Vm) -> &'static str {
    if vm.spec.setup.keeps_partitions { "MANUAL" } else { "AUTO" }
}

pub(super) fn host<'a>(state: &'a State, vm: &Vm) -> Option<&'a str> {
    Some(state.nodes.get(&vm.node()?)?.profile.name.as_str())
}

pub(super) fn summary<'a>(os: &'a Os, vm: &Vm) -> Summary<'a> {
    let id = vm.id.to_string();
    Summary { links: links(os, "servers", &id), id, name: os.state.display_name(Subject::Vm(vm.id)) }
}

type KeyNames<'a> = BTreeMap<(ProjectId, &'a str), &'a str>;

/// Data shared by all servers of one response.
pub(super) struct Viewer<'a> {
    os: &'a Os,
    is_admin: bool,
    flavor_ids: BTreeMap<&'a Name, String>,
    /// Key pair names for VMs created through `/v1`, which have keys but no key pair name.
    key_names: LazyCell<KeyNames<'a>, Box<dyn FnOnce() -> KeyNames<'a> + 'a>>,
}

impl<'a> Viewer<'a> {
    pub(super) fn new(os: &'a Os) -> Self {
        let state: &'a State = &os.state;
        let flavors = state.compute.flavors.values();
        let key_names = move || {
            let keypairs = state.tenancy.keypairs.values();
            keypairs
                .map(|keypair| {
                    (
                        (keypair.project, &*keypair.public_key),
                        state.display_name(Subject::Keypair(keypair.id)),
                    )
                })
                .collect()
        };

        Self {
            os,
            is_admin: os.is_admin(),
            flavor_ids: flavors.map(|flavor| (&flavor.name, flavors::id_of(state, flavor))).collect(),
            key_names: LazyCell::new(Box::new(key_names)),
        }
    }

    /// Returns the id of the VM's flavor, or the flavor's name if it has been deleted.
    pub(super) fn flavor_id<'b>(&'b self, vm: &'b Vm) -> &'b str {
        self.flavor_ids.get(&vm.spec.flavor).map_or(vm.spec.flavor.as_str(), String::as_str)
    }

    pub(super) fn key_name(&self, vm: &'a Vm) -> Option<&'a str> {
        let state: &'a State = &self.os.state;
        let by_key = || {
            let key = vm.spec.ssh_keys.first()?;
            self.key_names.get(&(vm.spec.project, key.as_str())).copied()
        };
        state.annotations(Subject::Vm(vm.id)).attribute(KEY_NAME).or_else(by_key)
    }

    pub(super) fn server(&self, vm: &'a Vm, detail: Detail) -> Server<'a> {
        let os = self.os;
        let subject = Subject::Vm(vm.id);
        let state: &'a State = &os.state;
        let annotations = state.annotations(subject);
        let status = Status::of(state, vm);
        let ports = ports(state, vm);
        let reference = |collection, id: String| Reference { links: [bookmark(os, collection, &id)], id };

        let Summary { id, name, links } = summary(os, vm);
        let fault = || ServerFault {
            code: 500,
            created: time::seconds(vm.status.since),
            message: vm.status.message.as_deref().unwrap_or("The guest has crashed."),
        };
        Server {
            id,
            name,
            links,
            status: status.status,
            tenant_id: hex(vm.spec.project.0),
            user_id: hex(annotations.creator.unwrap_or_default().0),
            metadata: &annotations.metadata,
            host_id: host_id(vm),
            image: match vm.spec.base_image() {
                Some(image) if state.boot_volume_of(vm.id).is_none() => {
                    Image::Of(reference("images", image.to_string()))
                }
                _ => Image::None(""),
            },
            flavor: reference("flavors", self.flavor_id(vm).to_owned()),
            created: time::seconds(vm.created_at),
            updated: time::seconds(annotations.changed_at.max(vm.status.since)),
            addresses: addresses(state, &ports, detail),
            access_ipv4: annotations.attribute(ACCESS_IPV4).unwrap_or_default(),
            access_ipv6: annotations.attribute(ACCESS_IPV6).unwrap_or_default(),
            disk_config: disk_config(vm),
            progress: status.has_progress().then_some(0),
            fault: (status.status == "ERROR").then(fault),
            extensions: (detail == Detail::Extended).then(|| self.extensions(vm, status, &ports)),
        }
    }

    fn extensions(&self, vm: &'a Vm, status: Status, ports: &[(&Resource, &Port)]) -> Extensions<'a> {
        let state: &'a State = &self.os.state;
        let host = self.is_admin.then(|| host(state, vm));
        Extensions {
            key_name: self.key_name(vm),
            config_drive: "",
            security_groups: group_names(state, ports),
            zone: zone(state, vm),
            task_state: status.task_state,
            vm_state: status.vm_state,
            power_state: status.power_state(vm),
            launched_at: vm.control.launched_at.map(time::micros),
            terminated_at: (),
            volumes: attached_volumes(state, vm).map(|id| Attached { id: id.to_string() }).collect(),
            host,
            hypervisor: host,
        }
    }
}

/// Returns an ID that is equal for two servers of a project exactly if they share a node.
fn host_id(vm: &Vm) -> String {
    let Some(node) = vm.node() else { return String::new() };
    let hash = Sha256::new().chain_update(vm.spec.project.0.as_bytes()).chain_update(node.0.to_be_bytes());
    // Nova's host ids are SHA-224 hashes, which have 28 bytes.
    data_encoding::HEXLOWER.encode(&hash.finalize()[..28])
}
