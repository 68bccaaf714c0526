//! Rejections: the reasons why a command is refused. They are deterministic and replicated; the API
//! converts them to problem details.

use serde::{Deserialize, Serialize};

use crate::{
    Country, CountryError, Kind, Name, NameError, Subject, Text, compliance::residency::Forbidden,
    message::Message, texts,
};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Rejection {
    #[error("the city is not initialised")]
    NotInitialised,
    #[error("the city is initialised already")]
    AlreadyInitialised,
    #[error("{}", texts::does_not_exist(subject))]
    NotFound { subject: Subject },
    #[error("{}", texts::name_taken_by_another(name, kind))]
    NameTaken { kind: String, name: String },
    #[error("{subject} exists already with other contents")]
    IdTaken { subject: Subject },
    #[error("{}", texts::project_may_have_has_asked(limit, resource, used, asked))]
    QuotaExceeded { resource: QuotaResource, limit: u64, used: u64, asked: u64 },
    #[error("{}", texts::in_use_by(subject, by))]
    InUse { subject: Subject, by: String },
    #[error("{}", texts::explanation(field, why))]
    Invalid { field: String, why: String },
    /// The state changed between planning and applying; the planner plans again.
    #[error("{}", texts::plan_stale(why))]
    StalePlan { why: String },
    /// The sender no longer owns the unit that it reports about.
    #[error("epoch {got} is no longer granted, {granted} is")]
    StaleEpoch { got: u64, granted: u64 },
    #[error("{}", texts::which_does_not_allow(subject, state))]
    WrongState { subject: Subject, state: String },
    #[error("the join token is unknown in this city")]
    TokenUnknown,
    #[error("the join token has expired")]
    TokenExpired,
    #[error("the join token has been used")]
    TokenUsed,
    #[error("the node speaks protocol {node}, the city {city}: too far apart")]
    ProtocolTooFar { node: u32, city: u32 },
    /// So many nodes went silent together that the cause may be the network and not the nodes, so evacuation
    /// is suspended.
    #[error("{silent} of {nodes} nodes are silent at once: nothing is evacuated until that is explained")]
    BrakeEngaged { silent: u64, nodes: u64 },
    #[error("{}", texts::not_permitted_why(why))]
    Forbidden { why: String },
    #[error("{}", texts::explanation(what, &texts::at_most_ssh_keys_max(limit)))]
    LimitReached { what: String, limit: u64 },
    /// The project's policy does not allow this data on that node.
    #[error("{}", texts::may_not_be_on_node(what, node, country, forbidden))]
    DataForbidden { what: String, node: Name, country: Country, forbidden: Forbidden },
    /// Data is in a place that the requested rules forbid.
    #[error("{}", texts::data_would_be_where_may().colon(&list_misplaced(first, *count)))]
    DataMisplaced {
        count: u64,
        /// Human-readable list of the first misplaced items.
        first: String,
    },
    /// Removing the disk would lose a volume's data.
    #[error("disk {disk} has the only current copy of volume {volume}, {}", why_copy_stays(*is_faulty))]
    DiskNeeded { disk: String, volume: Name, is_faulty: bool },
    /// No node has capacity for the requested size.
    #[error("{}", texts::has_room_nowhere_with_size(what, why))]
    NoRoom {
        what: String,
        /// What each node lacks.
        why: String,
    },
    /// The subject has changed since the requester read it.
    #[error("{subject} was changed since it was read")]
    Changed { subject: Subject },
    /// Two concurrent requests had the same idempotency key, and this one came second.
    #[error("another request with the same Idempotency-Key was carried out")]
    KeyReused,
    #[error("{}", texts::event_protected_against_deletion(subject))]
    Protected { subject: Subject },
    /// The command needs the approval of two people (the two-person rule).
    #[error("{}", texts::two_approvers_must_agree_before(&need.english()))]
    ApprovalNeeded { need: Box<crate::compliance::approval::ApprovalNeed> },
    /// A reason given as a coded message. From format level 4 on, it is used for every new reason that needs
    /// an explanatory sentence.
    #[error("{}", kind.worded(message))]
    Coded { kind: RejectionKind, message: Message },
}

/// A coded rejection is shown and handled like the [`Rejection`] of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RejectionKind {
    Invalid { field: String },
    StalePlan,
    LimitReached,
}

impl RejectionKind {
    fn worded(&self, message: &Message) -> Text {
        let why = message.text();
        match self {
            Self::Invalid { field } => texts::explanation(field, &why),
            Self::StalePlan => texts::plan_stale(&why),
            Self::LimitReached => why,
        }
    }
}

fn why_copy_stays(is_faulty: bool) -> &'static str {
    if is_faulty { "and cannot be read" } else { "for which there is no room elsewhere" }
}

/// Maximum number of items that a rejection lists as violating the requested data rules.
pub const MISPLACED_NAMED_MAX: usize = 5;

fn list_misplaced(first: &str, count: u64) -> Text {
    match count.saturating_sub(MISPLACED_NAMED_MAX as u64) {
        0 => first.into(),
        more => texts::more(&format!("{first};"), &more),
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaResource {
    Vms,
    Vcpus,
    MemoryMib,
    DiskMib,
    Images,
    Keypairs,
    Of(Kind),
}

impl std::fmt::Display for QuotaResource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Vms => f.write_str("VMs"),
            Self::Vcpus => f.write_str("vCPUs"),
            Self::MemoryMib => write!(f, "{}", texts::mib_memory()),
            Self::DiskMib => write!(f, "{}", texts::mib_disk()),
            Self::Images => f.write_str("images"),
            Self::Keypairs => f.write_str("keypairs"),
            Self::Of(kind) => write!(f, "{}s", kind.word().replace('_', " ")),
        }
    }
}

impl From<NameError> for Rejection {
    fn from(error: NameError) -> Self {
        Self::Invalid { field: "name".into(), why: error.to_string() }
    }
}

impl From<CountryError> for Rejection {
    fn from(error: CountryError) -> Self {
        Self::Invalid { field: "country".into(), why: error.to_string() }
    }
}
