//! Turns the city's status into a recipient's notices, and decides which node sends them.

use scp_client::v1::{self, Health, Notice};
use scp_model::ProjectId;

use super::queue::{Batch, Situation};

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

/// What an address of the city, or of one project, learns about.
pub fn situation(status: &v1::Status, project: Option<ProjectId>) -> Situation<'_> {
    let project = project.map(|id| id.to_string());
    let warnings = status.warnings.iter().filter(|warning| project.is_none() || warning.project == project);
    let warnings = warnings.map(|warning| match &warning.for_project {
        Some(own) if project.is_some() => &**own,
        _ => warning,
    });
    let problems = status.services.iter().flat_map(|services| &services.problems);
    Situation {
        warnings: warnings.collect(),
        origins: problems.map(|problem| (problem.id.as_str(), problem.origin.as_str())).collect(),
        has_quorum: status.health != Health::Unavailable,
    }
}

pub fn notice(status: &v1::Status, batch: &Batch, link: &str) -> Notice {
    let lead = &batch.warnings[0];
    let lines: Vec<&str> = batch.warnings.iter().map(|warning| warning.text.as_str()).collect();
    Notice {
        city: status.city.clone(),
        id: lead.id.clone(),
        event: batch.event,
        severity: batch.severity,
        text: lines.join("\n"),
        since: batch.since.into(),
        remedy: lead.remedy.clone(),
        command: lead.remedy.as_deref().and_then(command_in),
        sent_by: name_of_sender(status),
        link: link.to_owned(),
        warnings: batch.warnings.clone(),
    }
}

/// Returns the node's name, or its ID if the city has no name for it.
fn name_of_sender(status: &v1::Status) -> String {
    let by = &status.answered_by;
    match status.nodes.iter().find(|node| node.id == *by) {
        Some(node) => node.name.clone(),
        None => by.clone(),
    }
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
    use scp_model::Timestamp;
    use serde_json::json;

    use super::*;
    use crate::alerts::queue::{Queue, Records};

    fn status(health: Health) -> v1::Status {
        let warning = |id: &str, project: Option<u128>| v1::Warning {
            id: id.to_owned(),
            message: format!("{id} is so").into(),
            remedy: Some(format!("See it: scpctl node show {id}").into()),
            severity: v1::Severity::Critical,
            project: project.map(|number| ProjectId::from_u128(number).to_string()),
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
            "warnings": [warning("x", None), warning("ours", Some(1)), warning("theirs", Some(2))],
            "vms": vms, "offered": none, "allocated": none, "time": "2026-12-21T00:00:00Z",
        });
        serde_json::from_value(status).expect("a status")
    }

    fn first_notice(project: Option<ProjectId>) -> Notice {
        let status = status(Health::Degraded);
        let situation = situation(&status, project);
        let mut queue = Queue::new(0);
        queue.observe(&situation, &Records::new(), Timestamp(7));
        notice(&status, &queue.due(&situation, &Records::new())[0], "link")
    }

    #[test]
    fn without_a_quorum_one_of_the_nodes_that_reach_each_other_sends() {
        let alone = status(Health::Unavailable);
        assert!(is_speaker(&alone), "a does not answer");
        assert!(!is_speaker(&v1::Status { answered_by: "c".into(), ..alone }));
        assert!(!is_speaker(&v1::Status { answered_by: "c".into(), ..status(Health::Healthy) }));
    }

    #[test]
    fn a_notice_names_all_its_warnings_and_has_the_command_that_helps() {
        let notice = first_notice(None);
        assert_eq!(notice.text, "x is so\nours is so\ntheirs is so");
        assert_eq!(notice.command.as_deref(), Some("scpctl node show x"));
        assert_eq!((notice.sent_by.as_str(), notice.since), ("nb", Timestamp(7).into()));
        assert_eq!(command_in("Wait a minute: voters are chosen automatically."), None);
    }

    #[test]
    fn a_project_learns_only_of_its_own_warnings() {
        assert_eq!(first_notice(Some(ProjectId::from_u128(1))).text, "ours is so");
    }

    #[test]
    fn a_project_learns_of_no_namesake() {
        let mut status = status(Health::Degraded);
        let own = status.warnings[1].clone();
        status.warnings[1].for_project = Some(Box::new(own));
        status.warnings[1].message = "ours in project library is so".into();

        assert_eq!(situation(&status, None).warnings[1].message, "ours in project library is so");
        assert_eq!(situation(&status, Some(ProjectId::from_u128(1))).warnings[0].message, "ours is so");
    }
}
