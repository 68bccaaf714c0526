//! Flavors: named VM sizes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Resources, Time};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Flavor {
    pub id: String,
    pub name: String,
    pub resources: Resources,
    /// Whether VMs of this flavor can run virtual machines themselves.
    #[serde(default)]
    pub nested_virtualisation: bool,
    /// User-defined labels.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub annotations: Option<crate::v1::Annotations>,
    pub created_at: Time,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct FlavorCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    pub resources: Resources,
    /// Whether VMs of this flavor can run virtual machines themselves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nested_virtualisation: Option<bool>,
}
