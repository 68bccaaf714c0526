//! Virtual machines.

pub(super) mod control;
pub(super) mod flavor;
pub(super) mod hardware;
pub(super) mod import;
pub(super) mod keypair;
pub(super) mod snapshot;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{
    Consistency, Hardware, HardwareChange, Reference, Resources, SecurityRule, Time, VmPort, VmVolume,
};

/// Default number of bytes returned from the end of the console log.
pub const CONSOLE_LOG_BYTES_DEFAULT: u64 = 64 << 10;
/// Maximum number of bytes of a console log that are returned.
pub const CONSOLE_LOG_BYTES_MAX: u64 = 1 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum VmPhase {
    /// The VM waits for a node.
    Pending,
    /// The VM is assigned to a node.
    Bound,
    Starting,
    Running,
    Stopping,
    Stopped,
    Crashed,
    Deleting,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Power {
    #[default]
    Running,
    Stopped,
}

/// What to do when the guest exits without having been asked to.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum RestartPolicy {
    /// Restart the VM regardless of how it stopped.
    Always,
    /// Restart the VM after a crash, but not after a shutdown from inside.
    #[default]
    OnFailure,
    /// The VM is never restarted.
    Never,
}

/// A port of a floating IP that is forwarded to a VM.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VmForward {
    pub address: String,
    /// The external port, such as `tcp:2222` or `udp:53`.
    pub port: String,
    /// The VM's port.
    pub to: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Vm {
    pub id: String,
    pub name: String,
    pub project: Reference,
    pub phase: VmPhase,
    /// When the phase began.
    pub since: Time,
    /// Human-readable description of what blocks the VM.
    pub message: Option<String>,
    /// Number of crashes and failed starts since the VM last ran stably.
    pub failures: u32,
    /// The requested power state.
    pub power: Power,
    /// The node on which the VM is placed.
    pub node: Option<Reference>,
    /// The VM's node is down, so `phase` is only the last one that was reported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub node_down: bool,
    /// Why the running guest cannot use a disk, which is full or damaged. Only responses to GET have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<String>,
    /// Present in a response to GET with the header `X-Scp-Verdicts: true`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Box<super::ServiceVerdict>>,
    /// Epoch of the VM's placement, which increases whenever it is placed again.
    pub epoch: Option<u64>,
    pub placed_at: Option<Time>,
    /// Name of the flavor at creation, or when it was resized.
    pub flavor: String,
    pub resources: Resources,
    /// The size that a resized VM keeps until its next start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resources_until_start: Option<Resources>,
    /// The source image. Its id and name are empty if the disk started blank.
    pub image: Reference,
    #[serde(default)]
    pub hardware: Hardware,
    pub ssh_keys: Vec<String>,
    pub user_data_bytes: u64,
    /// MAC address of the VM's NIC.
    pub mac: String,
    /// Addresses of the VM's ports, starting with the first port.
    #[serde(default)]
    pub addresses: Vec<String>,
    /// The address at which the VM is reached from outside.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub floating_ip: Option<String>,
    /// Ports of floating IPs that are forwarded to the VM.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub forwards: Vec<VmForward>,
    /// The security group whose rules apply only to this VM. The action `add_own_group` adds rules to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_security_group: Option<Reference>,
    /// The VM's disks that survive the loss of its server, the boot disk first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Reference>,
    pub zone: Option<String>,
    pub anti_affinity: Option<String>,
    pub restart: RestartPolicy,
    pub reboots: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<String>,
    /// The owner has paused the VM; `phase` stays `running`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused: bool,
    /// Every change is refused until it is unlocked.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub locked: bool,
    /// How long its guest has to shut down before it is powered off: the VM's own setting, or else the city's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_timeout_s: Option<u32>,
    /// The previous flavor, while a resize waits for its confirmation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resized_from: Option<String>,
    /// The current or most recent live migration, unless the VM has left the node to which that moved it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub migration: Option<Box<VmMigration>>,
    /// Whether the VM boots from a volume that existed before it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_boot_volume: bool,
    /// The volumes, other than its boot disk, that are deleted with the VM.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub deleted_with_it: Vec<Reference>,
    /// A protected VM cannot be deleted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub protected: bool,
    /// A quiet VM opens no connections until it is activated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quiet: bool,
    /// User-defined labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<super::Annotations>,
    /// Incremented by every change that the VM's node has to apply.
    pub generation: u64,
    /// The generation that the node had applied when it last reported.
    pub observed_generation: u64,
    pub created_at: Time,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VmCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    /// Id, name or department/name; the user's only project when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// ID or name of the flavor. Defaults to `small`, or to the smallest that the image fits.
    #[serde(default)]
    pub flavor: String,
    /// ID or name of the image. Empty with `boot_volume`, or for a blank disk, which needs `hardware.cdrom`,
    /// or a stopped VM with `disk_mib`.
    pub image: String,
    #[serde(default, skip_serializing_if = "HardwareChange::is_empty")]
    pub hardware: HardwareChange,
    /// IDs or names of at most 20 key pairs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub keypairs: Vec<String>,
    /// cloud-init user data in base64, at most 64 KiB before encoding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user_data_base64: Option<String>,
    /// Restricts placement to this zone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// Anti-affinity group. No two VMs of one project and group share a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub anti_affinity: Option<String>,
    #[serde(default)]
    pub restart: RestartPolicy,
    #[serde(default)]
    pub power: Power,
    /// The VM's ports. When absent, it gets one port in the project's own network.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<VmPort>,
    /// Incoming traffic to allow in addition to what the VM's security groups allow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<SecurityRule>,
    /// Gives the VM a floating IP, which is deleted with it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub public: bool,
    /// The external network of the floating IP (id or name).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_network: Option<String>,
    /// If true, the disk is not a volume, and is lost with the VM's server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ephemeral_disk: bool,
    /// Number of replicas of the VM's disk, 1 to 3; 2 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_replicas: Option<u8>,
    /// Disk size, overriding that of the flavor.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_mib: Option<u64>,
    /// Affinity group. All VMs of one project and group share a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub affinity: Option<String>,
    /// An existing volume to boot from, in place of a new disk.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot_volume: Option<VmVolume>,
    /// Further existing volumes to attach.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VmVolume>,
    /// Password that cloud-init sets for `root` at the first boot. Only its hash is stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub root_password: Option<String>,
    /// cloud-init does not grow the root partition and its file system with the disk.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_partitions: bool,
    /// User-defined labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
}

/// Changes to a VM, applied atomically. Absent fields stay unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VmChange {
    /// New name. DNS uses it immediately; the guest's own host name does not change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// ID or name of a new flavor. It applies to a running guest from its next start. The disk never shrinks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flavor: Option<String>,
    #[serde(default, skip_serializing_if = "HardwareChange::is_empty")]
    pub hardware: HardwareChange,
    /// Labels to set. `null` removes a label; labels that are not named stay unchanged.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, Option<String>>,
}

/// Explains why a VM is on its node, or unplaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Explanation {
    pub vm: String,
    pub summary: String,
    pub nodes: Vec<NodeVerdict>,
    /// The simplest remedy available to an administrator.
    pub remedy: Option<String>,
}

/// Explains where a volume's replicas or a database's members are, and why there are no more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CopiesExplanation {
    /// Id of the volume or the database.
    pub id: String,
    pub summary: String,
    /// The verdict for each node. A node is feasible if it can keep its replica or could take one.
    pub nodes: Vec<NodeVerdict>,
    /// The simplest remedy available to an administrator.
    pub remedy: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NodeVerdict {
    pub node: Reference,
    pub feasible: bool,
    /// The first check that failed: `down`, `cordoned`, `draining`, `no_compute`, `zone`,
    /// `anti_affinity`, `affinity`, `vcpus`, `memory` or `disk`.
    pub obstacle: Option<String>,
    /// The obstacle as a clause for people, with the relevant numbers.
    pub why: Option<String>,
}

/// A VM's usage, from its hypervisor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VmStats {
    pub cpu_time_ms: u64,
    pub memory_rss_kib: u64,
    pub disk_read_bytes: u64,
    pub disk_write_bytes: u64,
    pub net_rx_bytes: u64,
    pub net_tx_bytes: u64,
}

/// Which port of a VM to connect to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ConnectQuery {
    /// TCP port.
    pub port: u16,
    /// The VM's project, which is needed when several projects use the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

/// Selects how much of a console log is returned.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct ConsoleLogQuery {
    /// Maximum number of bytes from the end of the log: up to 1 MiB; 64 KiB when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(inline)]
    pub consistency: Option<Consistency>,
}

/// A live migration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct VmMigration {
    /// Epoch that identifies the migration. The VM has this epoch afterwards.
    pub epoch: u64,
    pub from: Reference,
    pub to: Reference,
    pub phase: MigrationPhase,
    /// When the phase began.
    pub since: Time,
    /// Why the migration failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MigrationPhase {
    Preparing,
    Copying,
    /// The destination has the VM, and resumes it.
    Resuming,
    Done,
    Failed,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VmMigrate {
    /// Name or id of the destination. Default: a node with a replica of the disk, then the one with the most free memory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
}
