//! Turns the city's status into the notices that the [`AlertQueue`] finds due, and decides which node sends them.

use std::collections::BTreeMap;

use scp_client::v1::{self, Health, Notice, NoticeEvent};
use scp_model::{Timestamp, alert::Told};
use scp_state::alert_queue::AlertQueue;

/// Maximum notices sent to one address at a time. More would look like spam.
pub const NOTICES_MAX: usize = 20;

#[derive(Debug)]
pub struct Desk(AlertQueue);

/// Whether this node is the one that sends alerts.
///
/// Normally the leader does. Without a quorum there may be no leader; the node with the lowest id among those
/// that reach each other then sends them.
pub fn is_speaker(status: &v1::Status) -> bool {
    if status.health != Health::Unavailable {
        return status.leader.as_ref() == Some(&status.answered_by);
    }
    let answering = status.nodes.iter().filter(|node| node.answers == Some(true)).map(|node| &node.id);
    answering.min().is_none_or(|first| *first == status.answered_by)
}

fn warning_ids(status: &v1::Status) -> Vec<&str> {
    status.warnings.iter().map(|warning| warning.id.as_str()).collect()
}

impl Desk {
    pub fn new(settle_ms: u64) -> Self {
        Self(AlertQueue::new(settle_ms))
    }

    pub fn forget(&mut self) {
        self.0.clear();
    }

    /// Records the current status. `told` has the warnings that some recipient was notified of.
    pub fn look<'a>(&mut self, status: &v1::Status, told: impl Iterator<Item = &'a String>, now: Timestamp) {
        self.0.observe(&warning_ids(status), told, now);
    }

    /// Returns the notices still to be sent to a recipient, the most important first. `told` has the warnings
    /// that it has already received.
    pub fn due(&self, status: &v1::Status, told: &BTreeMap<String, Told>, now: Timestamp) -> Vec<Notice> {
        let new = self.0.begun(&warning_ids(status), told, now);
        let new = status.warnings.iter().filter_map(|it| Some(begun(status, it, *new.get(it.id.as_str())?)));
        // Report no warning as ended while the city lacks a quorum, because the status cannot confirm that.
        let is_over = |id: &str| status.health != Health::Unavailable && self.0.has_ended(id, now);
        let over = told.iter().filter(|(id, _)| is_over(id)).map(|(id, told)| ended(status, id, told));
        new.chain(over).take(NOTICES_MAX).collect()
    }
}

fn begun(status: &v1::Status, warning: &v1::Warning, seen: Timestamp) -> Notice {
    Notice {
        city: status.city.clone(),
        id: warning.id.clone(),
        event: NoticeEvent::Begun,
        severity: warning.severity,
        text: warning.message.clone(),
        since: warning.since.unwrap_or(seen.into()),
        remedy: warning.remedy.clone(),
        command: warning.remedy.as_deref().and_then(command_in),
        sent_by: name_of_sender(status),
    }
}

fn ended(status: &v1::Status, id: &str, told: &Told) -> Notice {
    Notice {
        city: status.city.clone(),
        id: id.to_owned(),
        event: NoticeEvent::Ended,
        severity: v1::Severity::Warning,
        text: told.text.clone(),
        since: told.since.into(),
        remedy: None,
        command: None,
        sent_by: name_of_sender(status),
    }
}

/// Returns the node's name, or its ID if the city has no name for it.
fn name_of_sender(status: &v1::Status) -> String {
    let by = &status.answered_by;
    status.nodes.iter().find(|node| node.id == *by).map_or_else(|| by.clone(), |node| node.name.clone())
}

/// Extracts the command with which a remedy ends.
fn command_in(remedy: &str) -> Option<String> {
    let (_, last) = remedy.rsplit_once(": ")?;
    let is_command =
        ["scpctl ", "systemctl ", "timedatectl ", "df "].iter().any(|word| last.starts_with(word));
    is_command.then(|| last.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const SECOND: u64 = 1_000;

    fn status(health: Health, warnings: &[&str]) -> v1::Status {
        let warning = |id: &&str| v1::Warning {
            id: (*id).to_owned(),
            message: format!("{id} is so"),
            remedy: Some(format!("See it: scpctl node show {id}")),
            ..v1::Warning::default()
        };
        let none = json!({ "vcpus": 0, "memory_mib": 0, "disk_mib": 0 });
        let node = |id: &str, answers| {
            json!({
                "id": id, "name": format!("n{id}"), "zone": "z", "phase": "up", "role": "voter", "vms": 0,
                "offered": none, "allocated": none, "api_address": "", "answers": answers,
            })
        };
        let vms = serde_json::to_value(v1::VmCounts::default()).expect("JSON");
        let status = json!({
            "sentence": "", "health": health, "city": "agueda", "country": "PT", "answered_by": "b", "software": "",
            "leader": "b", "term": 1, "applied_index": 1, "voters": 3, "survives": 1, "nodes_total": 3, "nodes_up": 3,
            "nodes": [node("a", false), node("b", true), node("c", true)],
            "warnings": warnings.iter().map(warning).collect::<Vec<_>>(),
            "vms": vms, "offered": none, "allocated": none, "time": "2026-12-21T00:00:00Z",
        });
        serde_json::from_value(status).expect("a status")
    }

    /// A recipient of alerts, with the deliveries that the state records for it.
    struct Reader {
        desk: Desk,
        told: BTreeMap<String, Told>,
    }

    impl Reader {
        fn new() -> Self {
            Self { desk: Desk::new(30 * SECOND), told: BTreeMap::new() }
        }

        fn hears(&mut self, status: &v1::Status, at_s: u64) -> Vec<(NoticeEvent, String)> {
            let now = Timestamp(at_s * SECOND);
            self.desk.look(status, self.told.keys(), now);
            let due = self.desk.due(status, &self.told, now);
            for notice in &due {
                match notice.event {
                    NoticeEvent::Begun => {
                        let told = Told { text: notice.text.clone(), since: notice.since.0 };
                        self.told.insert(notice.id.clone(), told);
                    }
                    NoticeEvent::Ended | NoticeEvent::Test => drop(self.told.remove(&notice.id)),
                }
            }
            due.into_iter().map(|notice| (notice.event, notice.id)).collect()
        }
    }

    #[test]
    fn a_warning_and_its_end_are_told_once_each_whoever_leads() {
        let (bad, good) = (status(Health::Warned, &["full:n2"]), status(Health::Healthy, &[]));
        let mut reader = Reader::new();
        assert_eq!(reader.hears(&bad, 0), []);
        assert_eq!(reader.hears(&bad, 29), []);
        assert_eq!(reader.hears(&bad, 30), [(NoticeEvent::Begun, "full:n2".into())]);
        assert_eq!(reader.hears(&bad, 500), []);
        // Simulate a new leader, which knows only what the state records.
        reader.desk = Desk::new(30 * SECOND);
        assert_eq!(reader.hears(&bad, 600), []);
        assert_eq!(reader.hears(&bad, 700), []);
        assert_eq!(reader.hears(&good, 701), []);
        assert_eq!(reader.hears(&good, 731), [(NoticeEvent::Ended, "full:n2".into())]);
        assert_eq!(reader.hears(&good, 900), []);
    }

    #[test]
    fn what_gets_worse_is_not_told_to_be_over() {
        let mut reader = Reader::new();
        for (at_s, id) in [(0, "disk_fills_up:n2"), (100, "disk_full:n2"), (200, "node_down:n2")] {
            let now = status(Health::Degraded, &[id]);
            assert_eq!(reader.hears(&now, at_s), []);
            assert_eq!(reader.hears(&now, at_s + 30), [(NoticeEvent::Begun, id.into())]);
        }
        let good = status(Health::Healthy, &[]);
        assert_eq!(reader.hears(&good, 300), []);
        assert_eq!(reader.hears(&good, 330).len(), 3);
    }

    #[test]
    fn what_comes_and_goes_is_not_told() {
        let (bad, good) = (status(Health::Degraded, &["down:n2"]), status(Health::Healthy, &[]));
        let mut reader = Reader::new();
        for at_s in 0..200 {
            let now = if at_s / 20 % 2 == 0 { &bad } else { &good };
            assert_eq!(reader.hears(now, at_s), [], "at {at_s} s");
        }
    }

    #[test]
    fn without_a_majority_one_tells_of_those_who_answer_each_other_and_no_end() {
        let alone = status(Health::Unavailable, &["no_quorum"]);
        assert!(is_speaker(&alone), "a does not answer");
        assert!(!is_speaker(&v1::Status { answered_by: "c".into(), ..alone.clone() }));
        assert!(!is_speaker(&v1::Status { answered_by: "c".into(), ..status(Health::Healthy, &[]) }));
        let mut reader = Reader::new();
        reader.told.insert("full:n2".into(), Told { text: String::new(), since: Timestamp(0) });
        assert_eq!(reader.hears(&alone, 0), []);
        assert_eq!(reader.hears(&alone, 60), [(NoticeEvent::Begun, "no_quorum".into())]);
        let again = status(Health::Healthy, &["full:n2"]);
        assert_eq!(reader.hears(&again, 70), []);
        assert_eq!(reader.hears(&again, 100), [(NoticeEvent::Ended, "no_quorum".into())]);
    }

    #[test]
    fn a_notice_has_the_command_that_helps() {
        let bad = status(Health::Warned, &["x"]);
        let notice = begun(&bad, &bad.warnings[0], Timestamp(7));
        assert_eq!(notice.command.as_deref(), Some("scpctl node show x"));
        assert_eq!((notice.sent_by.as_str(), notice.since), ("nb", Timestamp(7).into()));
        assert_eq!(command_in("Wait a minute: voters are chosen automatically."), None);
    }
}
