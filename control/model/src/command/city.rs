//! Commands for city-wide settings.

use serde::{Deserialize, Serialize};

use super::{AdmitNode, CreateFlavor, CreateUser};
use crate::{CityId, Country, DepartmentId, Name, ProjectId, Timestamp, units::Overcommit};

/// The first command of every log. It creates the city, its first node, its administrator, an initial
/// department and project, and some flavors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitCity {
    pub city: CityId,
    pub name: Name,
    pub country: Country,
    pub ca_certificate: String,
    pub ca_key_sealed: Vec<u8>,
    /// The first node. Its join token is ignored, because none exists yet.
    pub node: AdmitNode,
    pub admin: CreateUser,
    /// The first department and the first project are both named `default`.
    pub department: DepartmentId,
    pub project: ProjectId,
    pub flavors: Vec<CreateFlavor>,
}

/// Sets the replicated state's time back, because it is ahead of the clocks of a majority of nodes. No other
/// command moves that time backwards.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CorrectTime {
    pub to: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetOvercommit {
    pub overcommit: Overcommit,
}

/// Switches the encryption of tenant traffic between nodes. Switching it on is refused while a node that is up has no WireGuard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetTunnelEncryption {
    pub is_on: bool,
}
