//! Audit log entries and integrity checks.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Reference, Subject, Time};

/// Entries in one signed answer: some 20 MiB.
pub const AUDIT_EXPORT_MAX: u64 = 50_000;

/// Which entries, the newest ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct AuditQuery {
    /// Only those that concern this project (id, name or department/name). Auditors can name a deleted one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// `project` means the deleted projects of that name, even if another project has the name now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// Only what this user did (id, or the name of then).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Only entries about this object (its id, or its name at that time).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// Only what was done from this time on (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// Only those with a lower index: the `before` of the page after.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<u64>,
    /// At most this many: 1 to 1000, 100 when absent; of a signed answer 50,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// Also what nodes do by themselves: placements, reports, repairs.
    #[serde(default)]
    pub nodes: bool,
    /// `linearizable` (default) or `stale`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistency: Option<String>,
}

/// Something that somebody did, tried to do, or looked at.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// Its index in the city's log.
    pub index: u64,
    pub time: Time,
    /// By the name of then.
    pub who: String,
    /// Name of the API token that a program asked with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_token: Option<String>,
    /// Address that it was asked from; none: on a server itself, or not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// In words, with what changed after a colon: `create vm shop`, `change user ana: grant city role admin`.
    pub what: String,
    pub subject: Subject,
    /// The project that it concerns, by its present name; none: the city.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Reference>,
    /// Why it was refused, or failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// Absent in answers and exports of release 0.2.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outcome: Option<AuditOutcome>,
    /// The hash of the chain after this entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
}

/// How a request ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AuditOutcome {
    /// The change was committed, or the login succeeded.
    Done,
    /// An access was permitted. If it then failed, a later entry says so.
    Allowed,
    Refused,
    Failed,
}

/// What a signed export covers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditExport {
    pub requested_by: String,
    /// Each condition that selected its entries, the requester's permissions among them.
    pub filter: Vec<String>,
    /// The server that verified its files and signed.
    pub node: Reference,
    /// The chain is unbroken from this entry to `verified_to`. Earlier entries could not be verified.
    pub verified_from: u64,
    pub verified_to: u64,
    /// The hash of the chain after `verified_to`.
    pub hash: String,
    /// Entries that the server does not have, for people.
    pub missing: Vec<String>,
    /// Only for auditors and administrators.
    pub countersignatures: Vec<AuditCountersignature>,
}

/// The hash of an audit chain after one of its entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditHash {
    pub entry: u64,
    pub hash: String,
}

/// The latest exchange of hashes with a partner city.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditCountersignature {
    pub city: String,
    pub signed_at: Time,
    /// Of this city's log, countersigned by the partner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ours: Option<AuditHash>,
    /// Of the partner's log, countersigned by this city.
    pub theirs: AuditHash,
    /// Which log lacks a countersigned hash, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflict: Option<String>,
    /// The partner's signed text, for `scpctl verify` with the partner's CA.
    pub document: String,
}

/// What a city signs for a partner city.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditStatement {
    /// Who answers for the personal data in the city, if that is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<String>,
    pub city: Reference,
    pub answered_at: Time,
    /// Of the city's own log.
    pub latest: AuditHash,
    pub partner: Reference,
    /// The latest hash of the partner's log that the city has received.
    pub countersigns: Option<AuditHash>,
    /// A hash that the partner holds of the city's log, and that log does not have.
    pub lacks: Option<AuditHash>,
}

/// The newest entries that were asked for, in their order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditList {
    /// Who answers for the personal data in the city, if that is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<String>,
    pub city: Reference,
    pub answered_at: Time,
    pub items: Vec<AuditEntry>,
    /// `before` for the page of older ones; absent when there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<u64>,
    /// The asked node lacks some entries or cannot read them.
    pub is_incomplete: bool,
    /// Of a signed answer.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export: Option<Box<AuditExport>>,
}

/// Whose audit log to look through.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct AuditCheckQuery {
    /// That of every node, and not of the asked one only.
    #[serde(default)]
    pub all_nodes: bool,
}

/// What a look through the audit log of a node gave.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditCheck {
    pub node: Reference,
    /// Every entry is what was applied, in its place.
    pub is_unchanged: bool,
    pub entries: u64,
    /// Index of the oldest entry.
    pub from: u64,
    /// Time of the oldest entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_at: Option<Time>,
    /// Index up to which the city's state vouches for them.
    pub to: u64,
    /// What is not as it was applied, the oldest first.
    pub changed: Vec<AuditFault>,
    /// What the node never had, for people.
    pub missing: Vec<String>,
    /// Why the node writes no entries, or why it was not looked at.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// A place of the audit log that was changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditFault {
    /// Index of the entry, where that can still be told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<u64>,
    /// Index of the last good entry before it.
    pub after: u64,
    /// Path on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    pub why: String,
}

/// One for each node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditChecks {
    pub items: Vec<AuditCheck>,
    /// Entries that were written and that no node has, for people. Known only when every node was checked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub countersignatures: Vec<AuditCountersignature>,
}
