//! Alerts: an address that receives the city's warnings, and the warnings already sent to it.
//!
//! ```text
//!   warning in status ─ persists ─▶ notified ─ clears ─▶ resolution is sent, and the warning is forgotten
//! ```

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::Timestamp;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    /// Destination, such as `mailto:ops@town.example` or `https://hook.example/…`.
    pub address: String,
    /// The mail server to send through, as `smtp://…` or `smtps://…`; `None` uses the sending server's own
    /// `sendmail`.
    pub relay: Option<String>,
    /// The warnings, by id, that were sent to this address and not yet reported as resolved. They are
    /// replicated so that a node that takes over sending alerts neither repeats nor forgets any.
    pub told: BTreeMap<String, Told>,
}

/// A warning as it was sent.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Told {
    pub text: String,
    pub since: Timestamp,
}
