//! Data residency: permitted and actual data locations.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Reference, Time};

/// The most entries in one answer; of more than that one project at a time can be asked for.
pub const WHERE_ENTRIES_MAX: usize = 50_000;

/// The country of an export.
pub const COUNTRY_UNKNOWN: &str = "ZZ";

/// One clause of a policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Clause {
    /// As it is set: `personal:home,eea,adequacy`.
    pub rule: String,
    /// What it says.
    pub text: String,
}

/// What a project says of its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DataRules {
    /// `public`, `internal`, `personal`, `special`. What declares none of them counts as the last of these.
    pub classes: Vec<String>,
    /// All of them hold. People count them from 1.
    pub policy: Vec<Clause>,
}

/// The rules of a project, and what stands against them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ProjectData {
    pub project: Reference,
    pub rules: DataRules,
    /// These follow when all data was moved to where they allow it. New data obeys them already.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<DataRules>,
    /// What is where it may not be, for people. It is being moved, as far as there is room elsewhere.
    pub misplaced: Vec<String>,
}

/// Sets both parts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DataRulesSet {
    pub classes: Vec<String>,
    /// Each as `CLASS:PLACE,PLACE`, with `home`, `eea`, `adequacy` and countries as places.
    pub policy: Vec<String>,
    /// Move data that is elsewhere first; without it the request is refused then.
    #[serde(default)]
    pub move_data: bool,
}

/// How sensitive one thing is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DataClassSet {
    /// `vm`, `image`, `volume` or `database`.
    pub kind: String,
    /// Its id or name.
    pub name: String,
    /// One of the project's classes; none: as the project says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<String>,
}

/// The law that protects personal data in a country.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LegalBasis {
    /// ISO 3166-1.
    pub country: String,
    /// `eea`, `adequacy`, `adequacy:YYYY-MM-DD` (the day on which it ends) or `none`.
    pub basis: String,
    /// An administrator has set it; else it is from the platform's own table.
    pub is_set: bool,
    /// The city's nodes there.
    pub nodes: Vec<Reference>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LegalBasisSet {
    /// None: that of the platform's own table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub basis: Option<String>,
}

/// Which holdings to tell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct WhereQuery {
    /// Only those of this project (id, name or department/name).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// As it was then (RFC 3339); now when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<String>,
    /// Also what ended after this time (RFC 3339).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// `linearizable` (default) or `stale`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub consistency: Option<String>,
}

/// Everything that holds bytes, and where it is.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Where {
    pub city: Reference,
    /// Who answers for the personal data in the city, if that is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<String>,
    /// The city's country.
    pub country: String,
    /// The time that the entries are of.
    pub at: Time,
    /// When this was answered.
    pub answered_at: Time,
    /// What ended before is not known any more.
    pub known_from: Time,
    /// None: all that the asker may see.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Reference>,
    pub holdings: Vec<Holding>,
    /// What will have to go elsewhere soon, for people.
    pub warnings: Vec<String>,
}

/// Something that holds somebody's bytes on a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Holding {
    /// `vm`, `volume_copy`, `database_member`, `database_backup`, `image_copy` or `city_log`, among others. Of a transfer or
    /// an export: `image`, `volume`, `database` or `app`.
    pub kind: String,
    pub name: String,
    /// None: the city's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<Reference>,
    /// Empty for a transfer or an export.
    pub node: Reference,
    /// Where the server stands: a rack, a room, a site.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    pub country: String,
    /// `eea`, `adequacy`, `adequacy:YYYY-MM-DD` or `none`.
    pub legal_basis: String,
    pub since: Time,
    /// None: it is still there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<Time>,
    /// The clause that forbids it there by now. It is being moved, if there is room elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forbidden: Option<String>,
    /// Its owner has deleted it, and it is kept so that it can be restored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub in_trash: bool,
    /// Present if the city does not manage it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub outside: Option<OutsideCopy>,
}

/// A copy that the city does not manage. It is listed until its erasure is confirmed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct OutsideCopy {
    /// For `POST /v1/where/erasures`.
    pub number: u64,
    pub reason: OutsideReason,
    /// For people: `left behind in /mnt/backup on n1`.
    pub place: String,
    /// It is in the data directory of a server that was removed, which `scpctl leave --erase` erases.
    pub on_former_server: bool,
    /// None: it is the city's.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub data_class: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub erasure_confirmed_by: Option<String>,
    /// Of backups in a partner city: nobody can erase them before then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retained_until: Option<Time>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum OutsideReason {
    /// On a server or in a folder.
    LeftBehind,
    /// To another city.
    Transferred,
    /// By a user. Its country is unknown: `ZZ`.
    Exported,
    /// Encrypted, in the vault of a partner city.
    PartnerBackup,
    /// Encrypted, in a backup target.
    Backup,
}

/// An administrator's statement that outside copies were erased.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ErasureConfirm {
    /// Their numbers.
    pub copies: Vec<u64>,
}

/// Who answers for the personal data in the city (GDPR, article 4).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct Controller {
    /// Name and address, in one line; none: it is not set.
    pub controller: Option<String>,
}

/// A text that a node has signed: see [`crate::signed`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SignedText {
    pub text: String,
}
