//! Why an application is slow or fails: its load, its pages, and its databases' queries.

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::v1::{History, HistoryRange, Reference, Time};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DiagnosisQuery {
    /// Project in which the name is looked up; needed only where several projects have that name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// The time range; `hour` when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(inline)]
    pub range: Option<HistoryRange>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct TroubleQuery {
    /// Only the applications of this project.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TroubleList {
    pub items: Vec<AppTrouble>,
}

/// An application with slow or failed requests, or a killed process, in the last five minutes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct AppTrouble {
    pub app: Reference,
    pub cause: LikelyCause,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct AppDiagnosis {
    /// The cause comes from the last five minutes, whatever the range. It is absent unless the evidence is clear.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<LikelyCause>,
    /// The series of the history's kinds `app` and `latency`.
    pub load: History,
    /// Releases and failovers, oldest first.
    pub marks: Vec<TimeMark>,
    /// The lists of pages begin at this time, which is at most a week ago.
    pub counted_since: Time,
    /// A sentence for each memory limit at which a process was killed since then.
    pub limits_reached: Vec<String>,
    /// They are ordered by the time that their slow requests took together.
    pub slow_pages: Vec<PageTally>,
    /// They are ordered by their number of failures.
    pub failing_pages: Vec<PageTally>,
    pub databases: Vec<DatabaseDiagnosis>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseDiagnosis {
    pub database: Reference,
    pub load: History,
    /// Failovers and switchovers, oldest first.
    pub marks: Vec<TimeMark>,
    /// The list of queries begins at this time, which is at most a week ago.
    pub counted_since: Time,
    /// A sentence for each limit at which the connections ran out since then.
    pub limits_reached: Vec<String>,
    /// They are ordered by the time that their slow runs took together.
    pub slow_queries: Vec<SlowQuery>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LikelyCause {
    pub kind: LikelyCauseKind,
    pub message: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum LikelyCauseKind {
    Share,
    Memory,
    Connections,
    Query,
    Release,
    Page,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TimeMark {
    pub time: Time,
    pub message: String,
}

/// A page's slow and failed requests.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PageTally {
    pub method: String,
    /// The path has `*` for ids and values.
    pub path: String,
    /// As `grep` of the application's log, it finds the router's lines of this page.
    pub log_text: String,
    /// The requests whose response took 250 ms or more to start.
    pub slow_requests: u64,
    /// The mean counts only the slow requests.
    pub mean_ms: u64,
    pub longest_ms: u64,
    /// The responses with a status of 500 or more.
    pub failures: u64,
    /// The status of a recent failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
}

/// A statement's runs of 250 ms or more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct SlowQuery {
    /// The statement has `?` for each value or list of values.
    pub statement: String,
    pub runs: u64,
    pub mean_ms: u64,
    pub longest_ms: u64,
}

/// A request's or a query's time as the console's tables show it: `250 ms`, `1 s` or `1.1 s`.
pub fn response_time(ms: u64) -> String {
    if ms < 1000 {
        return format!("{ms} ms");
    }
    format!("{} s", (ms as f64 / 100.0).round() / 10.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_in_seconds_from_one_second_on() {
        assert_eq!(
            [999, 1000, 1049, 1122, 12_350].map(response_time),
            ["999 ms", "1 s", "1 s", "1.1 s", "12.4 s"]
        );
    }
}
