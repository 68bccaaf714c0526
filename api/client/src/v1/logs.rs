//! The logs of applications, load balancers and databases.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct AppLogQuery {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// Number of newest lines to return, 1 to 5000; 200 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lines: Option<u64>,
    /// Only lines after this time, in microseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since_us: Option<u64>,
    /// Only lines before this time, in microseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until_us: Option<u64>,
    /// Only lines that contain this text, in upper or lower case. `*` stands for any text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grep: Option<String>,
    /// Only requests with one of these statuses, such as `500` or `404,5xx`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<String>,
    /// Only lines whose source begins with this, such as `web` or `router`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub source: Option<String>,
    /// Only lines that were logged on the node with this id or name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// Only lines of this release's instances.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<u64>,
    /// Only lines of this instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppLog {
    /// Every matching line of the searched period, in time order.
    pub lines: Vec<AppLogLine>,
    /// The start of the searched period. It is not before the oldest stored line.
    #[serde(default)]
    pub searched_from_us: u64,
    #[serde(default)]
    pub searched_until_us: u64,
    /// Present if older lines were not searched, because of `lines` or a time limit. Send it as `until_us` to continue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next_until_us: Option<u64>,
    /// Present if lines of the requested period, up to this time, were dropped for lack of space.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dropped_until_us: Option<u64>,
    /// Nodes that did not answer. Their lines are included as far as other nodes have replicas.
    pub unreachable: Vec<String>,
    /// Nodes that have lines which are damaged, or whose key they lack.
    #[serde(default)]
    pub unreadable: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct AppLogLine {
    /// Microseconds since 1970, by the clock of the node that logged the line.
    pub time_us: u64,
    pub node: String,
    /// An instance's name, `cron.JOB`, `router`, or a database's `engine`.
    pub source: String,
    /// Release number; 0 for the router's lines.
    pub release: u64,
    pub epoch: u64,
    /// A stack trace has line breaks.
    pub text: String,
}

/// How long the logs of a project's applications, load balancers and databases are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LogSettings {
    pub days: u64,
    /// After so many days, lines lose their IP addresses.
    pub address_days: u64,
}

/// What is absent stays as it is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct LogSettingsSet {
    /// 1 to 400. A shorter retention deletes the older lines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub days: Option<u64>,
    /// It is at most `days`. With 0, no address is stored.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address_days: Option<u64>,
}
