//! The capacity check that precedes the creation of an application or its database.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::v1::Consistency;

/// What a push would add. An omitted number is 0.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct CapacityQuery {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The memory of one member of each new database, in total.
    pub database_memory_mib: u64,
    /// The storage of one member of each new database, in total.
    pub database_storage_mib: u64,
    /// The size of a new share.
    pub share_mib: u64,
    /// The maximum number of instances of a new application.
    pub instances: u64,
    pub instance_memory_mib: u64,
    pub needs_build: bool,
    /// An existing application whose instances grow to `instance_memory_mib`. The memory that they have counts as free.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resized_app: Option<String>,
    /// A host name that the caller must be allowed to add.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[param(inline)]
    pub consistency: Option<Consistency>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppCapacity {
    /// Only one server of the city runs workloads, so a database's commits cannot wait for a replica.
    pub single_server: bool,
    /// Always true. Without it, `scpctl` 0.4 would push applications that discard what they write.
    #[serde(default)]
    pub persistent: bool,
    /// The city can create shares that are private or grow: all servers have release 0.5.
    #[serde(default)]
    pub private_shares: bool,
}
