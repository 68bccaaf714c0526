//! Generic resources, such as networks. All kinds have the same routes: `/v1/PATH` and `/v1/PATH/{id or name}`.

pub(super) mod annotation;
pub(super) mod trash;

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

/// A kind of resource: its path, and the request types that create and change one.
pub trait ResourceKind: Serialize + DeserializeOwned + Clone {
    /// The kind's path segment after `/v1/`.
    const PATH: &'static str;
    /// The kind's human-readable name.
    const WORD: &'static str;
    type Create: Serialize;
    type Change: Serialize;
}

/// The fields common to all resources, plus those of one kind.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Resource<T> {
    pub id: String,
    pub name: String,
    /// The owning project; absent for the city.
    pub project: Option<Reference>,
    /// Incremented by every change.
    pub generation: u64,
    /// A protected resource cannot be deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    /// A quiet service sends no mail, runs no cron jobs, workers or events, and opens no connections until it is activated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quiet: bool,
    /// User-defined labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<super::Annotations>,
    pub created_at: Time,
    /// Applications, databases, shares and load balancers have it in a response to GET with the header `X-Scp-Verdicts: true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Box<super::ServiceVerdict>>,
    #[serde(flatten)]
    pub spec: T,
}

/// The fields common to all creation requests, plus those of one kind.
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
                NewResource { id: self.id.as_deref(), name: &self.name, project: self.project.as_deref() }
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

/// The change type of resource kinds that cannot be changed after creation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NothingToChange {}

/// A rule that allows incoming traffic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct SecurityRule {
    /// `tcp:22`, `udp:5000-5010`, `icmp` or `any`.
    pub allow: String,
    /// The source: an address range, or the id or name of a security group for its members. When absent, any
    /// source.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SecurityGroup {
    pub rules: Vec<SecurityRule>,
    /// Whether the group's members may connect to each other.
    pub admits_members: bool,
    pub ports: u64,
    /// The VM that the group belongs to: it was created for that VM, and no other uses it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<Reference>,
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
    /// The application whose instance owns the port.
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
    /// Id or name of the network.
    pub network: String,
    /// The VM to attach the port to, immediately if it is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// At most one address of each family; the others are allocated. `settings.fixed_ips` allows any number.
    #[serde(default)]
    pub addresses: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<String>,
    /// Ids or names of the security groups.
    #[serde(default)]
    pub security_groups: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: PortSettings,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PortChange {
    /// Id or name of the VM; an empty string detaches the port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// The complete new list of security groups.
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
    /// Ports that are forwarded to VMs, if the address does not lead entirely to one VM.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forwards: Vec<PortForward>,
}

/// A port of a floating IP that is forwarded to a port of a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PortForward {
    /// The external port, such as `tcp:2222` or `udp:53`.
    pub port: String,
    /// Absent if the destination NIC currently belongs to no VM.
    pub vm: Option<Reference>,
    /// The VM's port.
    pub to: u16,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PortForwardCreate {
    /// The external port, such as `tcp:2222` or `udp:53`.
    pub port: String,
    /// Id or name of the VM. The forward leads to its first NIC.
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
    /// Id or name of the external network; when absent, the only one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_network: Option<String>,
    /// The address; a free one when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// The VM to whose first port the floating IP leads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// Id or name of the destination port, instead of `vm`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<String>,
    /// The destination address on that port; its first IPv4 address when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fixed_address: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FloatingIpChange {
    /// The new destination VM. If absent, the floating IP leads to no VM and forwards no port, unless ports
    /// are named in the fields below.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// Port forwards to add to the existing ones.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forward: Vec<PortForwardCreate>,
    /// Port forwards to remove, such as `tcp:2222`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remove: Vec<String>,
    /// Id or name of the destination port, instead of `vm`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<String>,
    /// The destination address on that port; its first IPv4 address when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fixed_address: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ExternalNetwork {
    pub range: String,
    pub excluded: Vec<String>,
    pub gateway: Option<String>,
    /// The servers' interface; if absent, the one through which they reach each other.
    pub interface: Option<String>,
    pub vlan: Option<u16>,
    /// Whether guests may reach the servers' own subnets.
    pub reaches_servers: bool,
    /// Number of allocated floating IPs.
    pub given: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ExternalNetworkCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    /// External networks belong to the city, so omit this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The address range, such as `192.0.2.8/29`.
    pub range: String,
    /// Addresses and ranges that are never allocated.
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
    /// The complete new list of addresses and ranges that are never allocated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub excluded: Option<Vec<String>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reaches_servers: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Volume {
    pub size_mib: u64,
    /// Desired number of replicas, each on its own node.
    pub wanted_replicas: u8,
    pub replicas: Vec<VolumeReplica>,
    /// The image that the volume was created from.
    pub image: Option<Reference>,
    pub vm: Option<Reference>,
    /// Whether the volume's VM boots from it.
    pub boots: bool,
    /// The node on which the volume is currently writable.
    pub written_on: Option<Reference>,
    /// How often a check of the volume's replicas was requested.
    #[serde(default)]
    pub checks: u64,
    /// Maximum reads and writes per second; absent if unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iops_limit: Option<u32>,
    /// Maximum MiB read and written per second; absent if unlimited.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mib_per_s_limit: Option<u32>,
    /// Present if the volume is a share: the platform serves its file system by NFS, on the node where it is
    /// written to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub share: Option<Share>,
    #[serde(default)]
    pub encryption: super::EncryptionState,
    /// Whether the volume has copied its image's data and no longer needs the image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub flattened: bool,
    /// Whether the volume is being restored from a backup or a snapshot, and cannot be used yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub restoring: bool,
    /// The image that holds what the last revert or rebuild has replaced, until it expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub former_contents: Option<Reference>,
    /// Approximate space that the volume's snapshots use in each replica; absent if it has none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub snapshots_mib: Option<u64>,
}

/// A replica of a volume.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VolumeReplica {
    pub node: Reference,
    /// Whether the replica has every acknowledged write.
    pub in_sync: bool,
    /// Whether the replica's node is up, and its disk is usable.
    pub up: bool,
    /// The replica's disk, if that was added for volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<String>,
    /// Why the replica's disk cannot be used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_fault: Option<String>,
    /// Why the replica's file cannot be used, such as `is truncated`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub defect: Option<String>,
    /// When the replica last became in sync or stale.
    pub since: Time,
    /// `qcow2` (without checksums), `plain` or `encrypted`. Absent until its node has reported it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub format: Option<String>,
    /// Blocks of 4 KiB that do not match their checksums, and have not been repaired yet.
    #[serde(default)]
    pub damaged_blocks: u64,
    /// Blocks repaired since the replica was created.
    #[serde(default)]
    pub repaired_blocks: u64,
    /// The newest of the volume's `checks` that is complete.
    #[serde(default)]
    pub checked: u64,
    /// How much of the data a running conversion, encryption or flattening has copied. Absent below 5.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub converted_percent: Option<u8>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Defaults to the size of the image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_mib: Option<u64>,
    /// Id or name of the image with the initial contents; zeros when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// The VM to attach the volume to, immediately if it is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// Number of replicas, 1 to 3; 2 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// Creates a share. A share that starts from an image needs an operator, because a server's kernel mounts
    /// it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub share: bool,
    /// Only the applications that use the share reach it; VMs and other instances do not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub private: bool,
    /// The share grows by itself when it runs short of space or inodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub grows: bool,
    /// Id or name of the network in which VMs mount a share; the project's own when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// When absent, the volume is encrypted if the city has encryption enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VolumeChange {
    /// New size. A volume can only grow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub size_mib: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u8>,
    /// Id or name of the VM; an empty string detaches the volume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm: Option<String>,
    /// Id or name of an image. If the volume was created from another image, it is reverted to this one. Its
    /// VM has to be stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// Reverts the volume even if it was created from `image`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub revert: bool,
    /// Reverts the volume even if `image` is a snapshot or copy of another volume.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
    /// A revert gives up the present contents, instead of keeping them for the trash's retention.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub purge: bool,
    /// Start verifying all replicas against their checksums. Damaged blocks are repaired from another replica.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub check: bool,
    /// Maximum reads and writes per second; 0 for no limit. Needs an operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub iops_limit: Option<u32>,
    /// Maximum MiB read and written per second; 0 for no limit. Needs an operator.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mib_per_s_limit: Option<u32>,
    /// Turns the volume into a share permanently. Needs an operator, as reverting a share does.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub share: bool,
    /// Closes a share to the VMs and instances of its network, or opens it to all of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private: Option<bool>,
    /// Lets a share grow by itself, or fixes its size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grows: Option<bool>,
    /// Encrypts the volume, one replica at a time, and copies the data of its image into it. This cannot be
    /// undone.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypt: bool,
}

/// A port of a new VM that departs from the defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VmPort {
    /// The id of the new port. Ports after the first are ordered by their ids in the guest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Id or name of an existing port to attach, in place of the other fields. It outlives the VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<String>,
    /// Id or name of the network; the project's own when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub addresses: Vec<String>,
    /// The port's MAC address; assigned automatically when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mac: Option<String>,
    /// Ids or names of the security groups; `default` when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub security_groups: Option<Vec<String>>,
}
