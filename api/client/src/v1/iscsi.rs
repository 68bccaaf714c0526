//! Volumes that are exported to physical machines over iSCSI.

use std::fmt;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Reference;

/// A volume as an iSCSI target. Its CHAP password has a route of its own.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct IscsiExport {
    pub volume: Reference,
    /// The floating IP and the port at which initiators log in.
    pub portal: String,
    /// The target's name.
    pub target: String,
    pub lun: u16,
    /// The ranges from which initiators may connect.
    pub allow: Vec<String>,
    /// The node that serves the export; absent if none does at the moment.
    pub served_by: Option<Reference>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct IscsiExportCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Id or name of a volume that no VM has.
    pub volume: String,
    /// IPv4 ranges from which initiators may connect; at least one.
    pub allow: Vec<String>,
    /// Id or name of the portal's external network; if absent, any with a free address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_network: Option<String>,
    /// The portal's address; if absent, a free one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct IscsiExportChange {
    /// Replaces the ranges from which initiators may connect.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allow: Option<Vec<String>>,
}

/// The credentials with which an initiator logs in.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ChapCredentials {
    pub user: String,
    pub password: String,
}

/// Omits the password.
impl fmt::Debug for ChapCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChapCredentials({:?})", self.user)
    }
}
