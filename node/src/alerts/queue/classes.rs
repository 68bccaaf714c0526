//! What a warning's code says about its urgency, and about its likely cause.

use scp_client::v1::{Severity, Warning};

/// The number of delays within which planned work ends and replicas are rebuilt: a quarter of an hour by default.
pub(super) const LONG: u64 = 45;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    Outage,
    /// A critical warning that only adds details to those with the code `of`.
    Repetition {
        of: &'static str,
    },
    /// Often the result of an outage, and therefore not sent during a recent one.
    Symptom,
    /// The expected result of planned work or of a lost server, which the city repairs by itself. It is not sent while
    /// a server or a disk is lost.
    Repairing,
    /// A server that was switched off on purpose.
    DrainedServer,
    Other,
}

impl Class {
    pub(super) fn of(warning: &Warning) -> Self {
        match (warning.severity, warning.code.as_str()) {
            (Severity::Critical, "vm_pending" | "vm_crashed" | "vm_failing") => {
                Self::Repetition { of: "vm_unavailable" }
            }
            (Severity::Critical, _) => Self::Outage,
            (Severity::Warning, _) if is_lost_server(warning) => Self::DrainedServer,
            (
                Severity::Warning,
                "app_degraded"
                | "backup_failed"
                | "database_needs_help"
                | "database_out_of_memory"
                | "keeps_failing"
                | "pages_slow"
                | "service_failing"
                | "share_fills_up"
                | "slow_disk",
            ) => Self::Symptom,
            (
                Severity::Warning,
                "database_replica_lagging"
                | "database_under_replicated"
                | "evacuation_held"
                | "few_voters"
                | "frequent_elections"
                | "image_under_replicated"
                | "maintenance"
                | "mixed_releases"
                | "no_spare_room"
                | "old_volume_heads"
                | "services_unchecked"
                | "snapshot_under_replicated"
                | "tunnels_unconfirmed"
                | "volume_restoring"
                | "volume_under_replicated",
            ) => Self::Repairing,
            (Severity::Warning, _) => Self::Other,
        }
    }

    /// For how many delays a warning must last before it is sent.
    pub(super) fn delays(self) -> u64 {
        match self {
            Self::Outage | Self::Repetition { .. } => 1,
            Self::Symptom | Self::Other => 3,
            Self::Repairing | Self::DrainedServer => LONG,
        }
    }
}

pub(super) fn is_lost_server(warning: &Warning) -> bool {
    warning.id.starts_with("node_down:")
}

pub(super) fn costs_replicas(warning: &Warning) -> bool {
    is_lost_server(warning) || matches!(warning.code.as_str(), "disk_faulty" | "disk_full" | "disk_hung")
}

/// Orders warnings so that a cause precedes its effects.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Quorum,
    Server,
    Platform,
    Dependency,
    Service,
    Detail,
}

pub(super) fn rank(warning: &Warning) -> Rank {
    if warning.code == "no_quorum" {
        return Rank::Quorum;
    }
    if is_lost_server(warning) {
        return Rank::Server;
    }
    if matches!(Class::of(warning), Class::Repetition { .. }) {
        return Rank::Detail;
    }

    match warning.code.split('_').next() {
        Some("database" | "share" | "volume" | "route") => Rank::Dependency,
        Some("app" | "vm" | "load" | "iscsi") => Rank::Service,
        Some(_) | None => Rank::Platform,
    }
}

/// Ids of the more severe warnings that replace this one. While any of them is present, this warning is not
/// announced as resolved.
pub(super) fn hidden_by(id: &str) -> Vec<String> {
    let mut parts = id.split(':');
    let Some(code) = parts.next() else { return Vec::new() };
    let Some(about) = parts.next() else { return Vec::new() };
    let worse: &[&str] = match code {
        "disk_fills_up" => &["disk_full", "disk_faulty"],
        "disk_full" => &["disk_faulty"],
        "agreement_stands_still" => &["read_only"],
        _ => &[],
    };
    worse.iter().chain(&["node_down"]).map(|code| format!("{code}:{about}")).collect()
}
