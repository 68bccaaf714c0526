//! Federation: treaties with other cities, and queries to them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ResourceKind, Time};

/// Asks another city, by its name: the node passes the question on. Only `GET` goes to other cities. In an answer: whose it is.
pub const CITY: &str = "x-scp-city";

/// In answers to another city: where this one's servers are reached, with commas.
pub const ADDRESSES: &str = "x-scp-addresses";

/// What may be asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Question {
    /// How the city's cloud is, and what sizes of VMs it has.
    Status,
    /// Its servers.
    Nodes,
    /// Its public images, which may be copied, too.
    Images,
    /// What is in its projects.
    Projects,
    /// Its catalog of published applications, which may be installed.
    Apps,
    /// Storing encrypted backups there, if its administrator agrees.
    Backups,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum TreatyPhase {
    InForce,
    /// By this city.
    Suspended,
    /// Its time is over.
    Ended,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Treaty {
    pub phase: TreatyPhase,
    /// The other city's country.
    pub country: String,
    /// Who answers for the data there.
    pub controller: String,
    /// SHA-256 of the certificate of the other city's authority.
    pub key: String,
    pub questions: Vec<Question>,
    /// Answers are about projects whose data is no more sensitive: `public`, `internal`, `personal` or `special`.
    pub data: String,
    /// So many are answered by each server.
    pub questions_a_minute: u32,
    pub until: Time,
    /// The text that both cities signed.
    pub document: String,
}

/// A treaty that another city signed; with it this one signs, too, where it has not yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TreatyAccept {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub document: String,
    /// Who answers for the data in this city; needed where this city has not signed yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TreatyChange {
    /// Nothing is asked or answered while it is.
    pub suspended: bool,
}

/// What a new treaty is to say.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TreatyOffer {
    /// Name of the city that is invited.
    pub with: String,
    /// Who answers for the data in this city.
    pub controller: String,
    pub questions: Vec<Question>,
    /// `public`, `internal` (default), `personal` or `special`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub questions_a_minute: Option<u32>,
    /// It ends when this day begins: `2027-12-31`.
    pub until: String,
}

/// Signed by this city, to be sent to the other one.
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
