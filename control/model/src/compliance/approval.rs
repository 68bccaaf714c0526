//! The two-person rule: actions that need the agreement of two named people, and emergency access.
//!
//! ```text
//!   a guarded command is refused ─▶ requested ─two approvers agree─▶ approved ─the requester repeats it─▶ used
//!                                       └──────────── rejected, withdrawn or expired ────────────┘
//! ```
//! See [decision 57](../../../../docs/decisions/0057-two-named-people-and-erasure.md).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    ProjectId, Since, Subject, Timestamp, UserId,
    message::{Message, english_or},
};

const HOUR_MS: u64 = 3600 * 1000;
/// Lifetime of a request, long enough to survive a week's absence of an approver.
pub const REQUEST_MS: u64 = 7 * 24 * HOUR_MS;
/// Lifetime of a single-use approval: one given in the evening can be used on the next day.
pub const SINGLE_USE_MS: u64 = 24 * HOUR_MS;
/// How long an approved access to a project lasts: half a working day. Also the maximum duration of an emergency access.
pub const ACCESS_MS: u64 = 4 * HOUR_MS;
/// Delay after which a server's root user can change an approval rule without its approvers, in case they are
/// unavailable.
pub const NOTICE_MS: u64 = REQUEST_MS;
/// How long an emergency access is reported if no approver acknowledges it.
pub const EMERGENCY_REPORTED_MS: u64 = 30 * 24 * HOUR_MS;
/// Number of approvers who must agree.
pub const AGREEMENTS: usize = 2;
pub const APPROVERS_MAX: usize = 20;
/// Maximum length of a reason, which is a sentence or two.
pub const REASON_BYTES_MAX: usize = 500;

/// An action that the approval rule guards.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Guarded {
    /// Reading or changing a project's resources without being its member. Its approval is limited in time.
    Access,
    DeleteBackups,
    Erase,
    /// Granting a role, or taking over an account that has one.
    Grant,
    LoosenPolicy,
    ChangeRule,
}

impl Guarded {
    pub const fn word(self) -> &'static str {
        match self {
            Self::Access => "access",
            Self::DeleteBackups => "delete_backups",
            Self::Erase => "erase",
            Self::Grant => "grant",
            Self::LoosenPolicy => "loosen_policy",
            Self::ChangeRule => "change_rule",
        }
    }
}

/// One action that needs approval. An approval covers only a command whose `ApprovalNeed` is equal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApprovalNeed {
    /// The project whose two-person rule applies; `None` for the city-wide rule.
    pub rule: Option<ProjectId>,
    /// The project that the action concerns.
    pub project: Option<ProjectId>,
    pub action: Guarded,
    pub subject: Subject,
    /// For approvers: what is going to happen, starting with a verb. Empty if `messages` describe the action.
    pub what: String,
    #[serde(default, with = "Since::<4>")]
    pub messages: Vec<Message>,
}

impl ApprovalNeed {
    pub fn english(&self) -> String {
        english_or(&self.messages, &self.what)
    }
}

/// A request for approval, or an emergency access.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Approval {
    pub need: ApprovalNeed,
    /// The requesting user; `None` for root on a server.
    pub requester: Option<UserId>,
    pub reason: String,
    pub requested_at: Timestamp,
    /// The approvers who have agreed. A requester who is also an approver counts as having agreed.
    pub agreed: BTreeSet<UserId>,
    /// When the approval becomes valid; `None` while the request waits for approvers.
    pub valid_from: Option<Timestamp>,
    pub expires_at: Timestamp,
    pub is_emergency: bool,
    /// The approvers who were mailed about the request.
    #[serde(default, with = "Since::<5>")]
    pub mailed: BTreeSet<UserId>,
}

impl Approval {
    pub fn is_valid(&self, now: Timestamp) -> bool {
        self.valid_from.is_some_and(|from| from <= now) && now < self.expires_at
    }

    /// Whether the approval still appears in lists. An emergency access remains listed for a while after it has ended.
    pub fn is_listed(&self, now: Timestamp) -> bool {
        if self.is_emergency {
            now.since_ms(self.requested_at) < EMERGENCY_REPORTED_MS
        } else {
            now < self.expires_at
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ApprovalEvent {
    /// The two-person rule was set. Zero approvers means that it was switched off.
    RuleSet {
        approvers: u64,
    },
    Requested {
        number: u64,
        what: String,
        #[serde(default, with = "Since::<4>")]
        messages: Vec<Message>,
    },
    Agreed {
        number: u64,
        is_approved: bool,
    },
    Closed {
        number: u64,
    },
    Used {
        number: u64,
    },
    EmergencyAccess {
        number: u64,
        who: String,
        reason: String,
        until: Timestamp,
    },
}
