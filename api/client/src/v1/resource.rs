//! Generic resources, such as networks. All kinds have the same routes: `/v1/PATH` and `/v1/PATH/{id or name}`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use utoipa::ToSchema;

use super::{
    Alert, AlertCreate, App, AppChange, AppCreate, BackupSchedule, BackupScheduleChange,
    BackupScheduleCreate, Certificate, CertificateCreate, Database, DatabaseChange, DatabaseCreate,
    GroupRule, IscsiExport, IscsiExportChange, IscsiExportCreate, LoadBalancer, LoadBalancerChange,
    LoadBalancerCreate, Network, NetworkChange, NetworkCreate, PortSettings, Reference, Router, RouterChange,
    RouterCreate, ServerGroup, ServerGroupCreate, Share, Subnet, SubnetChange, SubnetCreate, Time,
    network::is_default,
};

/// A kind of resource: where it is, and what is asked for to make or change one.
pub trait ResourceKind: Serialize + DeserializeOwned + Clone {
    /// Behind `/v1/`.
    const PATH: &'static str;
    /// As people say it.
    const WORD: &'static str;
    type Create: Serialize;
    type Change: Serialize;
}

/// What all resources have, and what only its kind has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Resource<T> {
    pub id: String,
    pub name: String,
    /// Its owner; absent: the city.
    pub project: Option<Reference>,
    /// Raised by every change.
    pub generation: u64,
    /// It cannot be deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    /// By what users sort it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<super::Annotations>,
    pub created_at: Time,
    #[serde(flatten)]
    pub spec: T,
}

/// What a new resource of any kind is asked for with, beside what only its kind has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewResource<'a> {
    pub id: Option<&'a str>,
    pub name: &'a str,
    pub project: Option<&'a str>,
}

macro_rules! kinds {
    ($($kind:ident, $path:literal, $word:literal, $create:ident, $change:ident;)*) => {$(
        impl ResourceKind for $kind {
            const PATH: &'static str = $path;
            const WORD: &'static str = $word;
            type Create = $create;
            type Change = $change;
        }

        impl $create {
            pub fn head(&self) -> NewResource<'_> {
                let (id, project) = (self.id.as_deref(), self.project.as_deref());
                NewResource { id, name: &self.name, project }
            }
        }
    )*};
}

kinds! {
    Network, "networks", "network", NetworkCreate, NetworkChange;
    Subnet, "subnets", "subnet", SubnetCreate, SubnetChange;
    Router, "routers", "router", RouterCreate, RouterChange;
    SecurityGroup, "security-groups", "security group", SecurityGroupCreate, SecurityGroupChange;
    Port, "ports", "port", PortCreate, PortChange;
    FloatingIp, "floating-ips", "floating address", FloatingIpCreate, FloatingIpChange;
    ExternalNetwork, "external-networks", "external network", ExternalNetworkCreate, ExternalNetworkChange;
    Volume, "volumes", "volume", VolumeCreate, VolumeChange;
    Database, "databases", "database", DatabaseCreate, DatabaseChange;
    Alert, "alerts", "alert", AlertCreate, NothingToChange;
    BackupSchedule, "backup-schedules", "backup schedule", BackupScheduleCreate, BackupScheduleChange;
    App, "apps", "app", AppCreate, AppChange;
    LoadBalancer, "load-balancers", "load balancer", LoadBalancerCreate, LoadBalancerChange;
    Certificate, "certificates", "certificate", CertificateCreate, NothingToChange;
    ServerGroup, "server-groups", "server group", ServerGroupCreate, NothingToChange;
    IscsiExport, "iscsi-exports", "iSCSI export", IscsiExportCreate, IscsiExportChange;
}

/// Of kinds that stay as they were made.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NothingToChange {}

/// What may come in.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SecurityRule {
    /// `tcp:22`, `udp:5000-5010`, `icmp` or `any`.
    pub allow: String,
    /// A range of addresses, or the id or name of a security group whose members are meant; everybody when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SecurityGroup {
    pub rules: Vec<SecurityRule>,
    /// Whether members let each other in.
    pub admits_members: bool,
    pub ports: u64,
    /// The rules of both directions, one for each address family. A new group has two that allow all egress.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub all_rules: Vec<GroupRule>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SecurityGroupCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    #[serde(default)]
    pub rules: Vec<SecurityRule>,
    #[serde(default)]
    pub admits_members: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SecurityGroupChange {
    #[serde(default)]
    pub add: Vec<SecurityRule>,
    #[serde(default)]
    pub remove: Vec<SecurityRule>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admits_members: Option<bool>,
    /// Applied after `remove_rules`. A rule that exists already is refused.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub add_rules: Vec<GroupRule>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove_rules: Vec<GroupRule>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Port {
    pub network: Reference,
    pub vm: Option<Reference>,
    /// The application to whose instance it belongs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub app: Option<Reference>,
    pub mac: String,
    pub addresses: Vec<String>,
    pub security_groups: Vec<Reference>,
    pub floating_ip: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: PortSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PortCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Id or name.
    pub network: String,
    /// The VM that gets it, at once if it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// At most one of each family; the others are chosen. `settings.fixed_ips` allows any number.
    #[serde(default)]
    pub addresses: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<String>,
    /// Ids or names.
    #[serde(default)]
    pub security_groups: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: PortSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PortChange {
    /// Id or name; empty: of no VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// All that it is to have.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_groups: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: PortSettings,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FloatingIp {
    pub address: String,
    pub external_network: Reference,
    pub port: Option<Reference>,
    pub vm: Option<Reference>,
    /// Ports of it that lead to VMs, where it does not lead to one VM as a whole.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forwards: Vec<PortForward>,
}

/// A port of a floating address that leads to one of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PortForward {
    /// `tcp:2222` or `udp:53`.
    pub port: String,
    /// Absent: the network card that it leads to is no VM's at present.
    pub vm: Option<Reference>,
    /// The VM's port.
    pub to: u16,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PortForwardCreate {
    /// `tcp:2222` or `udp:53`.
    pub port: String,
    /// Id or name; to its first network card.
    pub vm: String,
    /// The VM's port; the same number when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<u16>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FloatingIpCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Id or name; the only one there is, when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_network: Option<String>,
    /// A free one when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The VM that it leads to; to its first port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// Id or name of the port that it leads to, instead of `vm`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<String>,
    /// The address of that port; its first one of IPv4 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fixed_address: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FloatingIpChange {
    /// The VM that it leads to from now on. Absent: to none, and it forwards no port, unless ports are named below.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// Ports that lead to VMs from now on, beside those that do so already.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forward: Vec<PortForwardCreate>,
    /// Forwarded ports that lead nowhere from now on: `tcp:2222`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<String>,
    /// Id or name of the port that it leads to, instead of `vm`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<String>,
    /// The address of that port; its first one of IPv4 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fixed_address: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExternalNetwork {
    pub range: String,
    pub excluded: Vec<String>,
    pub gateway: Option<String>,
    /// Interface of the servers; absent: the one by which they reach each other.
    pub interface: Option<String>,
    pub vlan: Option<u16>,
    /// Whether guests may reach the servers' own subnets.
    pub reaches_servers: bool,
    /// Floating addresses that are given.
    pub given: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalNetworkCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    /// Belongs to the city: leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// `192.0.2.8/29`.
    pub range: String,
    /// Addresses and ranges that are never given.
    #[serde(default)]
    pub excluded: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub interface: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vlan: Option<u16>,
    #[serde(default)]
    pub reaches_servers: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalNetworkChange {
    /// All that are never given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excluded: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reaches_servers: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Volume {
    pub size_mib: u64,
    /// On how many nodes it is to be.
    pub wanted_replicas: u8,
    pub replicas: Vec<VolumeReplica>,
    /// What it began as.
    pub image: Option<Reference>,
    pub vm: Option<Reference>,
    /// Whether its VM boots from it.
    pub boots: bool,
    /// Where it can be written to now.
    pub written_on: Option<Reference>,
    /// How often a check of its replicas was requested.
    #[serde(default)]
    pub checks: u64,
    /// The most reads and writes in a second; absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iops_limit: Option<u32>,
    /// The most MiB that are read and written in a second; absent: no limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mib_per_s_limit: Option<u32>,
    /// It is a share: the platform serves its file system by NFS, on the node where it is written to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<Share>,
    #[serde(default)]
    pub encryption: super::EncryptionState,
    /// It has copied the data of its image, and no longer needs the image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub flattened: bool,
    /// It is being restored from a backup or a snapshot, and cannot be used yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restoring: bool,
    /// About how much space its snapshots take in each replica. Absent: it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshots_mib: Option<u64>,
}

/// A copy of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VolumeReplica {
    pub node: Reference,
    /// Whether it has everything that was acknowledged.
    pub in_sync: bool,
    /// Whether its node is up, and its disk can be used.
    pub up: bool,
    /// The disk that it is on, if that was added for volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<String>,
    /// Why that disk cannot be used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_fault: Option<String>,
    /// Why its file cannot be used, such as `is truncated`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defect: Option<String>,
    /// Since when it is in sync, or is not.
    pub since: Time,
    /// `qcow2` (without checksums), `plain` or `encrypted`. Absent until its node has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    /// Blocks of 4 KiB that do not match their checksums, and have not been repaired yet.
    #[serde(default)]
    pub damaged_blocks: u64,
    /// Since the replica was created.
    #[serde(default)]
    pub repaired_blocks: u64,
    /// The newest of the volume's `checks` that is complete.
    #[serde(default)]
    pub checked: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// As large as its image when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_mib: Option<u64>,
    /// Id or name of the image that it begins as; zeros when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The VM that gets it, at once if it runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// 1 to 3; 2 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// It is a share. One that begins as an image needs an operator, because a server's kernel mounts it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub share: bool,
    /// Id or name of the network in which VMs mount a share; the project's own when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// When absent, it is encrypted if the city has encryption enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeChange {
    /// It can only grow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_mib: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// Id or name; empty: of no VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// Id or name of an image. If the volume began as another one, it is reverted to this one. Its VM has to be stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Revert it even if it began as `image`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revert: bool,
    /// Start verifying all replicas against their checksums. Damaged blocks are repaired from another replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub check: bool,
    /// The most reads and writes in a second; 0: no limit. Needs an operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iops_limit: Option<u32>,
    /// The most MiB that are read and written in a second; 0: no limit. Needs an operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mib_per_s_limit: Option<u32>,
    /// Turn it into a share, for good. Needs an operator, as reverting a share does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub share: bool,
    /// Encrypt it, one replica at a time, and copy the data of its image into it. It cannot be taken back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypt: bool,
}

/// How a new VM is connected, where it is not to be as usual.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VmPort {
    /// The id of the new port. Ports after the first are ordered by their ids in the guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Id or name of an existing port to attach, in place of the other fields. It outlives the VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<String>,
    /// Id or name; the project's own when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// Its MAC address; chosen when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<String>,
    /// Ids or names; `default` when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_groups: Option<Vec<String>>,
}
