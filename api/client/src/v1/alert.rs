//! Alerts: the destinations of warnings.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Severity, Time};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Alert {
    /// `mailto:ops@town.example` or `https://hook.example/…`.
    pub address: String,
    /// The mail server that takes mail for it; absent: the sending server's own `sendmail`.
    pub relay: Option<String>,
    /// Warnings that were sent there and are still so, by their ids.
    pub told: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AlertCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    /// Belongs to the city: leave it out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// `mailto:ops@town.example` or `https://hook.example/…`.
    pub address: String,
    /// `smtp://mail.town.example`, where the servers have no `sendmail`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<String>,
}

/// How a warning on trial arrived.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlertTest {
    /// Why it was not taken; absent: it was.
    pub failure: Option<String>,
}

/// What a hook gets, as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Notice {
    pub city: String,
    /// The same for a warning and its end.
    pub id: String,
    pub event: NoticeEvent,
    pub severity: Severity,
    pub text: String,
    pub since: Time,
    /// What to do, as a sentence.
    pub remedy: Option<String>,
    /// The command in it.
    pub command: Option<String>,
    /// The node that sent it.
    pub sent_by: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NoticeEvent {
    Begun,
    Ended,
    /// Nothing is the matter: somebody tries whether it arrives.
    Test,
}
