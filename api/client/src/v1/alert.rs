//! Alerts: the destinations of warnings.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Severity, Time};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Alert {
    /// Destination, such as `mailto:ops@town.example` or `https://hook.example/…`.
    pub address: String,
    /// The mail server to send through; if absent, the sending server's own `sendmail` is used.
    pub relay: Option<String>,
    /// Ids of the warnings that were sent to this address and are still active.
    pub told: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AlertCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    /// Alerts belong to the city, so omit this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Destination, such as `mailto:ops@town.example` or `https://hook.example/…`.
    pub address: String,
    /// A mail relay such as `smtp://mail.town.example`, for servers that have no `sendmail`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub relay: Option<String>,
}

/// The result of sending a test warning.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AlertTest {
    /// Why the test message was not accepted; absent if it was.
    pub failure: Option<String>,
}

/// The JSON body that a webhook receives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Notice {
    pub city: String,
    /// The id, which is the same for a warning and its end.
    pub id: String,
    pub event: NoticeEvent,
    pub severity: Severity,
    pub text: String,
    pub since: Time,
    /// The suggested remedy, as a sentence.
    pub remedy: Option<String>,
    /// The command that the remedy contains.
    pub command: Option<String>,
    /// The node that sent the notice.
    pub sent_by: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NoticeEvent {
    Begun,
    Ended,
    /// A delivery test; nothing is wrong.
    Test,
}
