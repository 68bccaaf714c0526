//! Commands for city-wide settings.

use serde::{Deserialize, Serialize};

use super::{AdmitNode, CreateFlavor, CreateUser};
use crate::{CityId, Country, DepartmentId, Name, ProjectId, Timestamp, units::Overcommit};

/// The first command of every log: the city, its first node, its administrator, a department and a
/// project to begin in, and some flavors.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InitCity {
    pub city: CityId,
    pub name: Name,
    pub country: Country,
    pub ca_certificate: String,
    pub ca_key_sealed: Vec<u8>,
    /// Its token is ignored: there is none yet.
    pub node: AdmitNode,
    pub admin: CreateUser,
    /// Both are named `default`.
    pub department: DepartmentId,
    pub project: ProjectId,
    pub flavors: Vec<CreateFlavor>,
}

/// Sets the city's time back: a majority of its clocks says that it is ahead. The only way in which it ever goes back.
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
