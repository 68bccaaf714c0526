//! Federation: treaties with other cities, and queries to them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{ResourceKind, Time};

/// Header that addresses a request to another city by name, to which the node forwards it. Only `GET`
/// requests are forwarded. In a response, it names the responding city.
pub const CITY: &str = "x-scp-city";

/// The header in responses to another city that lists this city's server addresses, separated by commas.
pub const ADDRESSES: &str = "x-scp-addresses";

/// A kind of query that a treaty can allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// The status of the city's cloud, and its VM flavors.
    Status,
    /// The city's servers.
    Nodes,
    /// The city's public images, which may also be copied.
    Images,
    /// The contents of the city's projects.
    Projects,
    /// The city's catalog of published applications, which may be installed.
    Apps,
    /// Storing encrypted backups there, if its administrator agrees.
    Backups,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TreatyPhase {
    InForce,
    /// This city has suspended the treaty.
    Suspended,
    /// The treaty has expired.
    Ended,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Treaty {
    pub phase: TreatyPhase,
    /// The other city's country.
    pub country: String,
    /// The other city's data controller.
    pub controller: String,
    /// SHA-256 of the other city's CA certificate.
    pub key: String,
    pub questions: Vec<Question>,
    /// The most sensitive data class of the projects that responses may cover: `public`, `internal`,
    /// `personal` or `special`.
    pub data: String,
    /// Rate limit for queries, per server.
    pub questions_a_minute: u32,
    pub until: Time,
    /// The text that both cities signed.
    pub document: String,
}

/// A treaty that another city has signed. This city signs it too, if it has not yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TreatyAccept {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub document: String,
    /// This city's data controller. Required if this city has not signed yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TreatyChange {
    /// While the treaty is suspended, no queries are sent or answered.
    pub suspended: bool,
}

/// The terms of a new treaty.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TreatyOffer {
    /// Name of the city that is invited.
    pub with: String,
    /// This city's data controller.
    pub controller: String,
    pub questions: Vec<Question>,
    /// `public`, `internal` (default), `personal` or `special`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub questions_a_minute: Option<u32>,
    /// The treaty ends at the start of this day, such as `2027-12-31`.
    pub until: String,
}

/// A treaty signed by this city, to be sent to the other one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TreatyOffered {
    pub document: String,
}

impl ResourceKind for Treaty {
    const PATH: &'static str = "treaties";
    const WORD: &'static str = "treaty";
    type Create = TreatyAccept;
    type Change = TreatyChange;
}
