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
    /// `mailto:ops@town.example` or `https://hook.example/…`.
    pub address: String,
    /// The mail server that takes mail for it, as `smtp://…` or `smtps://…`; none: the sending server's own `sendmail`.
    pub relay: Option<String>,
    /// Warnings that were told there and whose end was not, by their ids. Written by the node that told them, so that the
    /// next one neither repeats nor forgets any.
    pub told: BTreeMap<String, Told>,
}

/// A warning as it was told.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Told {
    pub text: String,
    pub since: Timestamp,
}
