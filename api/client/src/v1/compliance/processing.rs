//! The record of processing activities (GDPR, article 30).

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Reference, Time};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProcessingRecord {
    pub city: Reference,
    pub country: String,
    /// The city's data controller; absent if not set.
    pub controller: Option<String>,
    pub answered_at: Time,
    /// One activity for each project that the caller may see.
    pub activities: Vec<ProcessingActivity>,
}

/// What one project does with data. Each item of its lists is a human-readable phrase.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProcessingActivity {
    pub project: Reference,
    pub department: String,
    /// The project's description.
    pub purposes: Option<String>,
    /// The item `legal-basis` of the project's metadata: why the processing is lawful (GDPR, article 6).
    pub legal_basis: Option<String>,
    /// The project's VMs, applications, databases and volumes.
    pub systems: Vec<String>,
    pub data_classes: Vec<String>,
    pub policy: Vec<String>,
    /// Countries, each with the legal basis for data there.
    pub locations: Vec<String>,
    /// Transfers, exports and data that was left behind.
    pub outside_copies: Vec<String>,
    /// Partner cities that may see the project's contents.
    pub partner_cities: Vec<String>,
    /// The server that receives the mail of the project's applications.
    #[serde(default)]
    pub mail_relay: Option<String>,
    pub retention: Vec<String>,
    /// The last test restore of each database and each volume that has backups.
    pub last_test_restores: Vec<String>,
}
