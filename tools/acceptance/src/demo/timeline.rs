//! The demo's timeline of milestones, and its key measurements.

use std::time::{Duration, Instant};

use scp_servers::now;
use serde_json::{Value, json};

use crate::progress;

/// Goals of the demo, on an idle machine with two cores.
pub const READY_S_MAX: f64 = 90.0;
pub const DECLARED_DEAD_S_MAX: f64 = 3.0;
pub const VM_RESTARTED_S_MAX: f64 = 5.0;
pub const FLOATING_IP_GAP_S_MAX: f64 = 1.0;
pub const OTHERS_OUTAGE_S_MAX: f64 = 1.0;
pub const REPLICA_PAUSE_S_MAX: f64 = 1.0;
pub const DATABASE_CREATE_S_MAX: f64 = 30.0;
pub const FAILOVER_S_MAX: f64 = 5.0;
pub const APP_PUSH_S_MAX: f64 = 30.0;
pub const APP_ROLLBACK_S_MAX: f64 = 5.0;
pub const APP_OUTAGE_S_MAX: f64 = 8.0;

/// Milestones since the servers were switched on, in the order in which they happened.
#[derive(Debug)]
pub struct Timeline {
    began: Instant,
    milestones: Vec<(Instant, String)>,
}

/// The measured numbers; none: it did not come to it.
#[derive(Debug, Clone, Default)]
pub struct Measures {
    /// From switching the servers on to a city that survives the loss of any one of them.
    pub ready_s: Option<f64>,
    /// From asking for the VM to its running.
    pub vm_active_s: Option<f64>,
    /// From the kill to the city's saying that the node is down.
    pub declared_dead_s: Option<f64>,
    /// From the kill to the VM's process on another server.
    pub vm_restarted_s: Option<f64>,
    /// From the kill to the guest's being up again.
    pub guest_up_s: Option<f64>,
    /// From switching the lost server on again to its being up in the city.
    pub node_back_s: Option<f64>,
    /// How many times the VM was seen running twice.
    pub double_runs: Option<u64>,
    /// Addresses of others that a VM of another project reached.
    pub tenant_leaks: Option<u64>,
    /// What that VM reached of what it may reach.
    pub probes_allowed: Option<u64>,
    /// From a guest's being up on another server to a client's reaching it at its floating address.
    pub floating_ip_gap_s: Option<f64>,
    /// The longest time for which a client did not reach a VM on another server than the one that died.
    pub others_outage_s: Option<f64>,
    /// The longest time without a record after a copy's server was killed.
    pub replica_pause_s: Option<f64>,
    /// Records that a guest was told to be safe on its disk.
    pub volume_acked_records: Option<u64>,
    /// Of those, how many are not there in the end.
    pub volume_lost_records: Option<u64>,
    /// Records that the old guest wrote after its successor had begun.
    pub old_epoch_writes: Option<u64>,
    /// How many times a VM was seen running twice while `scpd` was restarted, and after its server lost power.
    pub restart_double_runs: Option<u64>,
    /// How many times a VM was restarted because `scpd` was restarted.
    pub restart_vms_moved: Option<u64>,
    /// From the loss of a server, whose `scpd` was gone before, to its VMs' processes elsewhere.
    pub grace_death_s: Option<f64>,
    pub postgres: DatabaseMeasures,
    pub mysql: DatabaseMeasures,
    pub app: AppMeasures,
}

/// Of the shop, as its customers saw it.
#[derive(Debug, Clone, Default)]
pub struct AppMeasures {
    /// From `app push`, with a new database and its dump, to the first page.
    pub push_s: Option<f64>,
    /// Requests that failed during a deployment, a broken one and a rollback.
    pub deploy_failed_requests: Option<u64>,
    pub rollback_s: Option<f64>,
    /// The longest time without an acknowledged order, or without an acknowledged upload, after a server was killed.
    pub outage_s: Option<f64>,
    pub acked_orders: Option<u64>,
    /// Acknowledged, and not there in the end.
    pub lost_orders: Option<u64>,
    pub lost_uploads: Option<u64>,
}

/// Of one engine.
#[derive(Debug, Clone, Default)]
pub struct DatabaseMeasures {
    /// From asking for a database of three members to its taking writes.
    pub create_s: Option<f64>,
    /// From the death of the primary's server to the first row that is safe.
    pub failover_s: Option<f64>,
    /// Rows that a client was told are safe.
    pub acked_rows: Option<u64>,
    /// Of those, how many are not there in the end.
    pub lost_rows: Option<u64>,
    /// Rows that are there more than once.
    pub doubled_rows: Option<u64>,
    /// Rows that were safe before a mistake, and are not in what was restored of that moment.
    pub unrestored_rows: Option<u64>,
}

impl Timeline {
    pub fn begin() -> Self {
        Self { began: now(), milestones: Vec::new() }
    }

    /// Something happened now.
    pub fn reached(&mut self, what: impl Into<String>) -> Instant {
        self.reached_at(now(), what)
    }

    /// Something was found to have happened at that time.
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

    /// The aligned timeline and the goals, for people.
    pub fn show(&self, measures: &Measures) -> String {
        let mut text = String::from("\nTimeline, in seconds since the servers were switched on:\n");
        for (at, what) in self.ordered() {
            text.push_str(&format!("{at:9.2}  {what}\n"));
        }
        text.push_str("\nMeasured:\n");
        // Each part of the demo measures only some of the figures.
        for (name, value, goal) in measures.goals() {
            let Some(value) = value else { continue };
            let (mark, goal) = match goal {
                Some(goal) if value <= goal => ("ok  ", format!("goal: at most {goal}")),
                Some(goal) => ("slow", format!("goal: at most {goal}, on an idle machine")),
                None => ("    ", String::new()),
            };
            text.push_str(&format!("  {mark}  {name:<26} {value:>8.2}  {goal}\n"));
        }
        for (name, value, promise, is_kept) in measures.promises() {
            let Some(value) = value else { continue };
            let mark = if is_kept(value) { "ok  " } else { "BAD " };
            text.push_str(&format!("  {mark}  {name:<26} {value:>8}  promise: {promise}\n"));
        }
        text
    }

    /// The same for programs.
    pub fn json(&self, measures: &Measures) -> Value {
        let mut object = serde_json::Map::new();
        for (name, value, _) in measures.goals() {
            object.insert(name.into(), json!(value));
        }
        for (name, value, _, _) in measures.promises() {
            object.insert(name.into(), json!(value));
        }
        let timeline: Vec<_> =
            self.ordered().iter().map(|(at, what)| json!({"at_s": at, "what": what})).collect();
        object.insert("timeline".into(), json!(timeline));
        Value::Object(object)
    }
}

/// Name, value, what is promised, and whether it is kept.
type Promise = (&'static str, Option<u64>, &'static str, fn(u64) -> bool);

impl Measures {
    fn promises(&self) -> [Promise; 20] {
        [
            ("double_runs", self.double_runs, "0", |runs| runs == 0),
            ("restart_double_runs", self.restart_double_runs, "0", |runs| runs == 0),
            ("restart_vms_moved", self.restart_vms_moved, "0", |moved| moved == 0),
            ("tenant_leaks", self.tenant_leaks, "0", |leaks| leaks == 0),
            ("probes_allowed", self.probes_allowed, "more than 0", |probes| probes > 0),
            ("volume_acked_records", self.volume_acked_records, "1000 or more", |records| records >= 1000),
            ("volume_lost_records", self.volume_lost_records, "0", |records| records == 0),
            ("old_epoch_writes", self.old_epoch_writes, "0", |writes| writes == 0),
            ("pg_acked_rows", self.postgres.acked_rows, "1000 or more", |rows| rows >= 1000),
            ("pg_lost_rows", self.postgres.lost_rows, "0", |rows| rows == 0),
            ("pg_doubled_rows", self.postgres.doubled_rows, "0", |rows| rows == 0),
            ("pg_unrestored_rows", self.postgres.unrestored_rows, "0", |rows| rows == 0),
            ("mysql_acked_rows", self.mysql.acked_rows, "1000 or more", |rows| rows >= 1000),
            ("mysql_lost_rows", self.mysql.lost_rows, "0", |rows| rows == 0),
            ("mysql_doubled_rows", self.mysql.doubled_rows, "0", |rows| rows == 0),
            ("mysql_unrestored_rows", self.mysql.unrestored_rows, "0", |rows| rows == 0),
            ("app_deploy_failed_requests", self.app.deploy_failed_requests, "0", |requests| requests == 0),
            ("app_acked_orders", self.app.acked_orders, "500 or more", |orders| orders >= 500),
            ("app_lost_orders", self.app.lost_orders, "0", |orders| orders == 0),
            ("app_lost_uploads", self.app.lost_uploads, "0", |uploads| uploads == 0),
        ]
    }

    /// The promises that were looked at and are broken.
    pub fn broken(&self) -> Vec<String> {
        let broken = self.promises().into_iter().filter_map(|(name, value, promise, is_kept)| {
            let value = value.filter(|value| !is_kept(*value))?;
            Some(format!("{name} is {value}, and the promise is {promise}"))
        });
        broken.collect()
    }

    /// The value of a figure, if it was measured and misses its goal or breaks its promise.
    pub fn missed(&self, figure: &str) -> Option<String> {
        if let Some((_, value, goal)) = self.goals().into_iter().find(|(name, ..)| *name == figure) {
            return (value? > goal?).then_some(value?.to_string());
        }
        let (_, value, _, is_kept) = self.promises().into_iter().find(|(name, ..)| *name == figure)?;
        (!is_kept(value?)).then_some(value?.to_string())
    }

    fn goals(&self) -> [(&'static str, Option<f64>, Option<f64>); 17] {
        [
            ("ready_s", self.ready_s, Some(READY_S_MAX)),
            ("vm_active_s", self.vm_active_s, None),
            ("declared_dead_s", self.declared_dead_s, Some(DECLARED_DEAD_S_MAX)),
            ("vm_restarted_s", self.vm_restarted_s, Some(VM_RESTARTED_S_MAX)),
            ("guest_up_s", self.guest_up_s, None),
            ("grace_death_s", self.grace_death_s, Some(VM_RESTARTED_S_MAX)),
            ("node_back_s", self.node_back_s, None),
            ("floating_ip_gap_s", self.floating_ip_gap_s, Some(FLOATING_IP_GAP_S_MAX)),
            ("others_outage_s", self.others_outage_s, Some(OTHERS_OUTAGE_S_MAX)),
            ("replica_pause_s", self.replica_pause_s, Some(REPLICA_PAUSE_S_MAX)),
            ("pg_create_s", self.postgres.create_s, Some(DATABASE_CREATE_S_MAX)),
            ("pg_failover_s", self.postgres.failover_s, Some(FAILOVER_S_MAX)),
            ("mysql_create_s", self.mysql.create_s, Some(DATABASE_CREATE_S_MAX)),
            ("mysql_failover_s", self.mysql.failover_s, Some(FAILOVER_S_MAX)),
            ("app_push_s", self.app.push_s, Some(APP_PUSH_S_MAX)),
            ("app_rollback_s", self.app.rollback_s, Some(APP_ROLLBACK_S_MAX)),
            ("app_outage_s", self.app.outage_s, Some(APP_OUTAGE_S_MAX)),
        ]
    }
}

/// Seconds with the two digits that mean something here.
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
        let shown = timeline.show(&Measures {
            declared_dead_s: Some(3.5),
            double_runs: Some(0),
            ..Measures::default()
        });
        assert!(shown.find("sunrise") < shown.find("sunset"), "{shown}");
        assert!(shown.contains("     2.50  sunset\n"), "{shown}");
        assert!(shown.contains("slow  declared_dead_s                3.50"), "{shown}");
        assert!(shown.contains("ok    double_runs                       0"), "{shown}");
        let json = timeline.json(&Measures::default());
        for name in ["ready_s", "vm_active_s", "declared_dead_s", "vm_restarted_s", "double_runs"] {
            assert!(json.get(name).is_some(), "{name}");
        }
    }

    #[test]
    fn what_was_not_measured_is_not_told_as_good() {
        let timeline = Timeline::begin();
        let shown = timeline.show(&Measures::default());
        assert!(!shown.contains("ok"), "{shown}");
        let json = timeline.json(&Measures::default());
        assert!(json["double_runs"].is_null() && json["ready_s"].is_null(), "{json}");
    }
}
