//! Alerts: an address that receives the warnings of the city or of one project, and the warnings already sent to it.
//!
//! ```text
//!   warning in status ─ persists ─▶ notified ─ clears ─▶ resolution is sent, and the warning is forgotten
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Since, Timestamp, UserId};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// Destination, such as `mailto:ops@town.example` or `https://hook.example/…`.
    pub address: String,
    /// The mail server to send through, as `smtp://…` or `smtps://…`; `None` uses the city's relay, or else the sending
    /// server's own `sendmail`.
    pub relay: Option<String>,
    /// The warnings, by id, that were sent to this address and not yet reported as resolved. They are
    /// replicated so that a node that takes over sending alerts neither repeats nor forgets any.
    pub told: BTreeMap<String, Told>,
    /// The user who added a project's alert. It receives nothing while that user has no access to the project.
    #[serde(default, with = "Since::<5>")]
    pub added_by: Option<UserId>,
}

impl Alert {
    pub fn new(address: String) -> Self {
        Self { address, relay: None, told: BTreeMap::new(), added_by: None }
    }
}

/// A warning as it was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Told {
    pub text: String,
    pub since: Timestamp,
    /// The id of the warning that led the notice, if that was another one. The warnings of one notice end in one notice.
    #[serde(default, with = "Since::<5>")]
    pub cause: Option<String>,
    #[serde(default, with = "Since::<5>")]
    pub stage: AlertStage,
}

impl Told {
    pub fn new(text: String, since: Timestamp) -> Self {
        Self { text, since, cause: None, stage: AlertStage::default() }
    }
}

/// What a recipient is assumed to know about a warning. A warning that gets worse than this is sent again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AlertStage {
    /// The warning has ended, and its end is sent with that of the others of its notice.
    Over,
    Warning,
    #[default]
    Critical,
}
