//! Alerts: the destinations of warnings.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::v1::{Severity, Time};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Alert {
    /// Destination, such as `mailto:ops@town.example` or `https://hook.example/…`.
    pub address: String,
    /// The mail server to send through; if absent, the city's relay is used, or else the sending server's own `sendmail`.
    pub relay: Option<String>,
    /// Ids of the warnings that were sent to this address and are still active.
    pub told: Vec<String>,
    /// The name of the user who added a project's alert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub added_by: Option<String>,
    /// Nothing is sent, because that user can no longer see the project.
    #[serde(default)]
    pub paused: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AlertCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    /// The project whose warnings are sent. Without it, an administrator's alert gets all warnings of the city.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Destination, such as `mailto:ops@town.example` or `https://hook.example/…`.
    pub address: String,
    /// A mail relay such as `smtp://mail.town.example`, instead of the city's. A project's alert cannot have one.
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
    /// The id of the warning that is most likely the cause. It is the same for a warning and its end.
    pub id: String,
    pub event: NoticeEvent,
    pub severity: Severity,
    /// One line for each of `warnings`.
    pub text: String,
    pub since: Time,
    /// The suggested remedy, as a sentence.
    pub remedy: Option<String>,
    /// The command that the remedy contains.
    pub command: Option<String>,
    /// The node that sent the notice.
    pub sent_by: String,
    /// The console, at a server that worked when the notice was sent.
    #[serde(default)]
    pub link: String,
    /// The warnings that the notice is about, the most likely cause first.
    #[serde(default)]
    pub warnings: Vec<NoticeWarning>,
}

/// One of the warnings in a notice.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct NoticeWarning {
    pub id: String,
    pub text: String,
    pub remedy: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum NoticeEvent {
    Begun,
    Ended,
    /// A delivery test; nothing is wrong.
    Test,
}
