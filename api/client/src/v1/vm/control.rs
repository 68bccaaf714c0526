//! Actions on VMs, their existing volumes, and server groups.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Reference, SecurityRule};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum VmActionKind {
    Pause,
    Unpause,
    /// Power it off and on, without a shutdown.
    HardReboot,
    Lock,
    Unlock,
    /// Power it off and replace the contents of its disk with `image`.
    Rebuild,
    /// Restart it with `flavor`; its disk grows with `confirm_resize`.
    Resize,
    ConfirmResize,
    RevertResize,
    /// Stop it without a shutdown, also while a shutdown is in progress.
    PowerOff,
    /// Give its guest `shutdown_timeout_s` to shut down.
    SetShutdownTimeout,
    /// Add the rules in `allow` to its own security group, which is created if it has none. Its outgoing traffic stays as it is.
    AddOwnGroup,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VmAction {
    pub action: VmActionKind,
    /// ID or name of the image, only for `rebuild`. Defaults to the VM's image.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// ID or name of the flavor, only for `resize`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub flavor: Option<String>,
    /// The timeout for `set_shutdown_timeout`. When absent, that action returns to the city's setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_timeout_s: Option<u32>,
    /// A `rebuild` gives up the disk's contents, instead of keeping them for the trash's retention.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub purge: bool,
    /// The incoming traffic that is allowed, only for `add_own_group`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allow: Vec<SecurityRule>,
}

impl From<VmActionKind> for VmAction {
    fn from(action: VmActionKind) -> Self {
        Self { action, image: None, flavor: None, shutdown_timeout_s: None, purge: false, allow: Vec::new() }
    }
}

/// An existing volume of a new VM.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct VmVolume {
    /// Id or name of the volume.
    pub volume: String,
    /// Whether the volume is deleted with the VM, if it is still attached then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub delete_with_vm: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum GroupPolicy {
    /// All members share a node.
    Affinity,
    /// No two members share a node.
    AntiAffinity,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServerGroup {
    pub policy: GroupPolicy,
    /// The VMs whose `affinity` or `anti_affinity` is the group's name.
    pub members: Vec<Reference>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServerGroupCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    /// Id, name or department/name; the user's only project when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    pub policy: GroupPolicy,
}
