//! The verdicts of services: whether the clients of applications, databases, shares, VMs and load balancers are served.

use scp_model::verdict;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The services that should be running. A caller who may not see nodes gets those of the caller's projects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Services {
    pub applications: ServiceCounts,
    pub databases: ServiceCounts,
    pub shares: ServiceCounts,
    pub vms: ServiceCounts,
    #[serde(default)]
    pub load_balancers: ServiceCounts,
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
    #[serde(default)]
    pub degraded: u64,
    #[serde(default)]
    pub maintenance: u64,
    #[serde(default)]
    pub paused: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceKind {
    Application,
    Database,
    Share,
    Vm,
    LoadBalancer,
}

impl From<verdict::ServiceKind> for ServiceKind {
    fn from(kind: verdict::ServiceKind) -> Self {
        match kind {
            verdict::ServiceKind::Application => Self::Application,
            verdict::ServiceKind::Database => Self::Database,
            verdict::ServiceKind::Share => Self::Share,
            verdict::ServiceKind::Vm => Self::Vm,
            verdict::ServiceKind::LoadBalancer => Self::LoadBalancer,
        }
    }
}

/// The health of a service, ordered from worst to best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ServiceState {
    /// The service has failed a request, or has no server.
    Down,
    /// Some visitors are not served: too many requests fail, or one of several addresses does.
    Degraded,
    /// The application's own page announces maintenance.
    Maintenance,
    /// The service or its server has not answered in time.
    Unchecked,
    /// An update, a restore or a drain interrupts the service, and has not taken too long.
    Paused,
    /// The service is being created or started.
    Starting,
    /// The service has just answered a request.
    Working,
    /// The service is not meant to be running.
    Stopped,
}

impl From<verdict::ServiceState> for ServiceState {
    fn from(state: verdict::ServiceState) -> Self {
        match state {
            verdict::ServiceState::Down => Self::Down,
            verdict::ServiceState::Degraded => Self::Degraded,
            verdict::ServiceState::Maintenance => Self::Maintenance,
            verdict::ServiceState::Unchecked => Self::Unchecked,
            verdict::ServiceState::Paused => Self::Paused,
            verdict::ServiceState::Starting => Self::Starting,
            verdict::ServiceState::Working => Self::Working,
        }
    }
}

impl ServiceState {
    /// The state as it follows a service's name, without `is`.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Down => "down",
            Self::Degraded => "partly down",
            Self::Maintenance => "in maintenance",
            Self::Unchecked => "unchecked",
            Self::Paused => "paused",
            Self::Starting => "starting",
            Self::Working => "working",
            Self::Stopped => "stopped",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceProblem {
    pub kind: ServiceKind,
    pub id: String,
    pub name: String,
    pub state: ServiceState,
    pub reason: String,
    /// A code for `reason`, such as `certificate_expired`.
    #[serde(default)]
    pub cause: String,
    /// What has failed. It is equal for services that fail for one cause: a service's id, `node:NAME`, `port:NUMBER` or
    /// `directory:NAME`.
    #[serde(default)]
    pub origin: String,
    /// The next step.
    #[serde(default)]
    pub remedy: String,
}

/// The verdict of one service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProbeResult {
    pub state: ServiceState,
    /// Empty if the service works.
    pub reason: String,
    /// The service is unchecked only because its server runs a release without probes.
    pub needs_upgrade: bool,
    /// A code for `reason`, such as `certificate_expired`; empty if the service works.
    #[serde(default)]
    pub cause: String,
    /// The next step; empty if the service works.
    #[serde(default)]
    pub remedy: String,
    /// The service itself answers, so any fault is on the way to it, in some of its pages, or a full share.
    #[serde(default)]
    pub answers: bool,
}

/// A service's verdict as `GET /v1/status` has it, with the changes that have not taken effect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ServiceVerdict {
    #[serde(flatten)]
    pub result: ProbeResult,
    pub pending: Vec<PendingChange>,
}

/// A change that was accepted, and that the service's clients do not see yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum PendingChange {
    /// The application's `next_release` is being deployed.
    Release,
    /// The application is stopped, and its `next_release` is deployed when it starts.
    ReleaseAtStart,
    /// The VM has `resources_until_start`, and gets `resources` at its next start.
    SizeAtStart,
    /// The database's `upgrade` is in progress.
    Upgrade,
    /// The data of the share or of the VM's disks is being restored.
    Restore,
}

impl ProbeResult {
    /// Whether somebody who waits for the service to answer has to go on waiting.
    pub fn is_awaited(&self) -> bool {
        !(self.answers || self.needs_upgrade || self.state >= ServiceState::Working)
    }
}
