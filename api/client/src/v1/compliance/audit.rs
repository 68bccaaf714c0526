//! Audit log entries and integrity checks.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::v1::{Reference, Subject, Time};

/// Maximum number of entries in one signed response: some 20 MiB.
pub const AUDIT_EXPORT_MAX: u64 = 50_000;

/// Selects the newest matching audit entries.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct AuditQuery {
    /// Only entries that concern this project (id, name or department/name). Auditors can name a deleted one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// `project` means the deleted projects of that name, even if another project has the name now.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deleted: bool,
    /// Only actions of this user (id, or the user's name at that time).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Only entries about this object (its id, or its name at that time).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub object: Option<String>,
    /// Only entries in which each of these words is a part of the user's or the object's name, ignoring case, or a whole id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub search: Option<String>,
    /// Only actions at or after this time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// Only entries with a lower index. For paging, pass the `before` of the newer page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<u64>,
    /// Maximum number of entries: 1 to 1000, 100 when absent; 50,000 for a signed response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u64>,
    /// Include the nodes' own actions: placements, reports, repairs. A list then also has the steps of a VM's snapshot.
    #[serde(default)]
    pub nodes: bool,
    /// Read consistency: `linearizable` (default) or `stale`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistency: Option<String>,
}

/// A record of something that somebody did, attempted, or accessed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditEntry {
    /// The entry's index in the city's log.
    pub index: u64,
    pub time: Time,
    /// The actor's name at that time.
    pub who: String,
    /// Name of the API token used for the request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_token: Option<String>,
    /// The request's source address; absent if it came from a server itself, or is not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    /// A description, with what changed after a colon: `create vm shop`,
    /// `change user ana: grant city role admin`.
    pub what: String,
    pub subject: Subject,
    /// The project concerned, by its current name; absent for the city. Of several, it is the queried one or the owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Reference>,
    /// `DEPARTMENT/PROJECT`, if the caller sees another project of the same name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project_path: Option<String>,
    /// Why the request was refused or failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<String>,
    /// Absent in exports of release 0.2.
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
    /// Each condition that selected the export's entries, including the requester's permissions.
    pub filter: Vec<String>,
    /// The server that verified its files and signed.
    pub node: Reference,
    /// The chain is unbroken from this entry to `verified_to`. Earlier entries could not be verified.
    pub verified_from: u64,
    pub verified_to: u64,
    /// The hash of the chain after `verified_to`.
    pub hash: String,
    /// Human-readable list of the entries that the server does not have.
    pub missing: Vec<String>,
    /// Countersignatures; shown only to auditors and administrators.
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
    /// Hash of this city's log, countersigned by the partner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ours: Option<AuditHash>,
    /// Hash of the partner's log, countersigned by this city.
    pub theirs: AuditHash,
    /// Human-readable note on which log lacks a countersigned hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conflict: Option<String>,
    /// The partner's signed text, for `scpctl verify` with the partner's CA.
    pub document: String,
}

/// The statement about its audit log that a city signs for a partner city.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditStatement {
    /// The city's data controller, if set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<String>,
    pub city: Reference,
    pub answered_at: Time,
    /// Latest hash of the city's own log.
    pub latest: AuditHash,
    pub partner: Reference,
    /// The latest hash of the partner's log that the city has received.
    pub countersigns: Option<AuditHash>,
    /// Set if the partner has stored a hash of this city's audit log that the log does not contain, which
    /// indicates a rewrite or rollback.
    pub lacks: Option<AuditHash>,
}

/// The newest matching entries, in log order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditList {
    /// The city's data controller, if set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<String>,
    pub city: Reference,
    pub answered_at: Time,
    pub items: Vec<AuditEntry>,
    /// The `before` value for the page of older entries; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<u64>,
    /// The responding node lacks some entries or cannot read them.
    pub is_incomplete: bool,
    /// Present in a signed response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub export: Option<Box<AuditExport>>,
}

/// Selects the nodes whose audit logs are verified.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct AuditCheckQuery {
    /// Verify the log of every node, not only of the node that receives the request.
    #[serde(default)]
    pub all_nodes: bool,
}

/// The result of verifying one node's audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditCheck {
    pub node: Reference,
    /// The node answered and read its files. Otherwise `is_unchanged` is false without a fault, and `trouble` has the reason.
    #[serde(default)]
    pub is_checked: bool,
    /// Every entry matches what was applied, and is in its place.
    pub is_unchanged: bool,
    pub entries: u64,
    /// Index of the oldest entry.
    pub from: u64,
    /// Time of the oldest entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub oldest_at: Option<Time>,
    /// Index up to which the city's state vouches for the entries.
    pub to: u64,
    /// Entries that differ from what was applied, oldest first.
    pub changed: Vec<AuditFault>,
    /// Human-readable list of the entries that the node never had.
    pub missing: Vec<String>,
    /// Why the node writes no entries, or why its log was not verified.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trouble: Option<String>,
}

/// A place in the audit log that was altered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditFault {
    /// Index of the entry, if it can still be determined.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub entry: Option<u64>,
    /// Index of the last intact entry before this place.
    pub after: u64,
    /// Path on the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
    pub why: String,
}

/// The verification results, one per node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AuditChecks {
    pub items: Vec<AuditCheck>,
    /// Human-readable list of entries that were written and that no node has. Known only when every node was
    /// checked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub countersignatures: Vec<AuditCountersignature>,
}
