//! The demo's timeline of milestones, and its key measurements.

use std::time::{Duration, Instant};

use scp_servers::now;
use serde_json::{Value, json};

use super::figures::{Figures, Goal, Goals, ZERO};
use crate::progress;

/// The goals for the demo's measurements. The time targets apply to an idle machine with two cores.
const GOALS: Goals = &[
    // Time from switching the servers on until the city survives the loss of any one of them.
    ("ready_s", Goal::Target(90.0)),
    // Time from requesting the VM until it runs.
    ("vm_active_s", Goal::Any),
    // Time from the kill until the city reports the node as down.
    ("declared_dead_s", Goal::Target(3.0)),
    // Time from the kill until the VM's process exists on another server.
    ("vm_restarted_s", Goal::Target(5.0)),
    // Time from the kill until the guest is up again.
    ("guest_up_s", Goal::Any),
    // Time from the loss of a server whose `scpd` was already down until its VMs run elsewhere.
    ("grace_death_s", Goal::Target(5.0)),
    // Time from switching the lost server on until the city reports it as up.
    ("node_back_s", Goal::Any),
    // Time from a guest's boot on another server until a client reaches its floating IP.
    ("floating_ip_gap_s", Goal::Target(1.0)),
    // The longest time for which a client could not reach a VM on a surviving server.
    ("others_outage_s", Goal::Target(1.0)),
    // The longest time without a new record after a replica's server was killed.
    ("replica_pause_s", Goal::Target(1.0)),
    // Time from requesting a database of three members until it accepts writes.
    ("pg_create_s", Goal::Target(30.0)),
    // Time from the loss of the primary's server to the next committed row.
    ("pg_failover_s", Goal::Target(5.0)),
    ("mysql_create_s", Goal::Target(30.0)),
    ("mysql_failover_s", Goal::Target(5.0)),
    // Time from `app push`, with a new database and its dump, to the first page.
    ("app_push_s", Goal::Target(30.0)),
    ("app_rollback_s", Goal::Target(5.0)),
    // The longest time without an acknowledged order, or without an acknowledged upload, after a server was killed.
    ("app_outage_s", Goal::Target(8.0)),
    // How many times the VM was seen running twice.
    ("double_runs", ZERO),
    // How many times a VM was seen running twice while `scpd` was restarted, and after its server lost power.
    ("restart_double_runs", ZERO),
    // How many times a VM was restarted because `scpd` was restarted.
    ("restart_vms_moved", ZERO),
    // Forbidden addresses that a VM of another project reached.
    ("tenant_leaks", ZERO),
    // Allowed addresses that the other project's VM reached. This is a positive control for `tenant_leaks`.
    ("probes_allowed", Goal::AtLeast(1)),
    // Records that were acknowledged to the guest as durable.
    ("volume_acked_records", Goal::AtLeast(1000)),
    // Acknowledged records that are missing at the end.
    ("volume_lost_records", ZERO),
    // Records that the guest on the lost server wrote after the VM had restarted elsewhere.
    ("old_epoch_writes", ZERO),
    // Rows that were acknowledged to the client as committed.
    ("pg_acked_rows", Goal::AtLeast(1000)),
    // Acknowledged rows that are missing at the end.
    ("pg_lost_rows", ZERO),
    // Rows that are there more than once.
    ("pg_doubled_rows", ZERO),
    // Rows that were committed before a mistaken deletion, and are missing from the restore to that moment.
    ("pg_unrestored_rows", ZERO),
    ("mysql_acked_rows", Goal::AtLeast(1000)),
    ("mysql_lost_rows", ZERO),
    ("mysql_doubled_rows", ZERO),
    ("mysql_unrestored_rows", ZERO),
    // Requests that failed during a deployment, a broken one and a rollback.
    ("app_deploy_failed_requests", ZERO),
    ("app_acked_orders", Goal::AtLeast(500)),
    // Acknowledged orders that are missing at the end.
    ("app_lost_orders", ZERO),
    ("app_lost_uploads", ZERO),
];

/// Milestones since the servers were switched on, in the order in which they happened.
#[derive(Debug)]
pub struct Timeline {
    began: Instant,
    milestones: Vec<(Instant, String)>,
    pub figures: Figures,
}

impl Timeline {
    pub fn begin() -> Self {
        Self { began: now(), milestones: Vec::new(), figures: Figures::new(GOALS) }
    }

    pub fn measure(&mut self, name: &str, value: impl Into<Value>) {
        assert!(GOALS.iter().any(|it| it.0 == name), "{name} is not one of the figures");
        self.figures.set(name, value);
    }

    /// Records a milestone at the current time.
    pub fn reached(&mut self, what: impl Into<String>) -> Instant {
        self.reached_at(now(), what)
    }

    /// Records a milestone at the given time.
    pub fn reached_at(&mut self, at: Instant, what: impl Into<String>) -> Instant {
        let what = what.into();
        progress!("{what}");
        self.milestones.push((at, what));
        at
    }

    fn ordered(&self) -> Vec<(f64, &str)> {
        let mut milestones: Vec<_> = self.milestones.iter().map(|(at, what)| (*at, what.as_str())).collect();
        milestones.sort_by_key(|(at, _)| *at);
        milestones.into_iter().map(|(at, what)| (seconds(at.duration_since(self.began)), what)).collect()
    }

    /// Formats the timeline and the goals as aligned text.
    pub fn show(&self) -> String {
        let mut text = String::from("\nTimeline, in seconds since the servers were switched on:\n");
        for (at, what) in self.ordered() {
            text.push_str(&format!("{at:9.2}  {what}\n"));
        }
        format!("{text}\nMeasured:\n{}", self.figures.show())
    }

    /// Returns the timeline and the figures as JSON.
    pub fn json(&self) -> Value {
        let mut object = self.figures.values.clone();
        object["timeline"] =
            self.ordered().iter().map(|(at, what)| json!({"at_s": at, "what": what})).collect();
        object
    }
}

/// Converts a duration to seconds, with two decimals.
pub fn seconds(duration: Duration) -> f64 {
    (duration.as_secs_f64() * 100.0).round() / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn milestones_are_told_in_the_order_in_which_they_happened() {
        let mut timeline = Timeline::begin();
        let late = timeline.began + Duration::from_millis(2500);
        timeline.reached_at(late, "sunset");
        timeline.reached_at(timeline.began + Duration::from_millis(30), "sunrise");
        timeline.measure("declared_dead_s", 3.5);
        timeline.measure("double_runs", 0);
        assert!(timeline.figures.broken().iter().all(|it| it.ends_with("not measured")));

        let shown = timeline.show();
        assert!(shown.find("sunrise") < shown.find("sunset"), "{shown}");
        assert!(shown.contains("     2.50  sunset\n"), "{shown}");
        assert!(shown.contains("slow  declared_dead_s                3.50"), "{shown}");
        assert!(shown.contains("ok    double_runs                       0"), "{shown}");

        let json = timeline.json();
        for name in ["ready_s", "vm_active_s", "declared_dead_s", "vm_restarted_s", "double_runs"] {
            assert!(json.get(name).is_some(), "{name}");
        }
    }

    #[test]
    fn what_was_not_measured_is_not_told_as_good() {
        let timeline = Timeline::begin();
        let shown = timeline.show();
        assert!(!shown.contains("ok"), "{shown}");
        let json = timeline.json();
        assert!(json["double_runs"].is_null() && json["ready_s"].is_null(), "{json}");
    }
}
