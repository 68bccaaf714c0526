//! Probe results: whether applications, databases, shares and VMs answer requests.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The services that should be running. A caller who may not see nodes gets those of the caller's projects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Services {
    pub applications: ServiceCounts,
    pub databases: ServiceCounts,
    pub shares: ServiceCounts,
    pub vms: ServiceCounts,
    /// Up to 100 services that are not known to work; those that are down come first.
    pub problems: Vec<ServiceProblem>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceCounts {
    pub total: u64,
    pub working: u64,
    pub down: u64,
    pub unchecked: u64,
    pub starting: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceKind {
    Application,
    Database,
    Share,
    Vm,
}

/// The health of a service, ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// The service has failed a request, or has no server.
    Down,
    /// The service or its server has not answered in time.
    Unchecked,
    /// The service is being created or started.
    Starting,
    /// The service has just answered a request.
    Working,
    /// The service is not meant to be running.
    Stopped,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceProblem {
    pub kind: ServiceKind,
    pub id: String,
    pub name: String,
    pub state: ServiceState,
    pub reason: String,
}

/// The result of a real request to one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProbeResult {
    pub state: ServiceState,
    /// Empty if the service works.
    pub reason: String,
    /// The service is unchecked only because its server runs a release without probes.
    pub needs_upgrade: bool,
}
