//! What the state knows about the audit log beside the chain's head, from level 3 on.

use std::collections::BTreeMap;

use scp_model::{
    ProjectId, ResourceId, Subject, Timestamp, command::AuditWitness, resource::Resource, treaty::Treaty,
};
use serde::{Deserialize, Serialize};

use crate::State;

const DAY_MS: u64 = 24 * 3600 * 1000;
/// How long servers retain entries: over a year, so that yearly audits find all of them.
pub const RETENTION_MS: u64 = 400 * DAY_MS;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditAnchors {
    /// Some server has written every entry after this index. Earlier ones may precede the audit log, or a restore of the city.
    pub complete_after: Option<u64>,
    /// When entries stopped holding tenants' content; none: no entry ever held any.
    pub content_ended_at: Option<Timestamp>,
    /// The latest exchange of hashes under each treaty, and its time.
    pub witnesses: BTreeMap<ResourceId, (Timestamp, AuditWitness)>,
}

/// Whether servers' audit files hold a project's user data, variables and passwords as they were sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AuditContent {
    None,
    /// The city is below level 3, so new entries still hold content. Each is retained for [`RETENTION_MS`].
    StillWritten,
    /// Files from before level 3 hold content. Every running server has removed them by then.
    Until(Timestamp),
}

impl State {
    /// What the audit files of every server may hold of a project.
    pub fn audit_content(&self, project: ProjectId, now: Timestamp) -> AuditContent {
        if self.level < scp_model::Level::THIRD {
            return AuditContent::StillWritten;
        }
        let Some(ended_at) = self.audit.content_ended_at else { return AuditContent::None };
        // Servers look for expired files at least once a day.
        let until = ended_at.plus_ms(RETENTION_MS + DAY_MS);
        let is_newer = self.tenancy.projects.get(&project).is_some_and(|it| it.created_at > ended_at);
        if is_newer || now >= until { AuditContent::None } else { AuditContent::Until(until) }
    }

    /// The latest exchange of hashes with each partner city. One under an earlier treaty does not count.
    pub fn audit_witnesses(&self) -> impl Iterator<Item = (&Resource, &AuditWitness)> {
        self.each::<Treaty>().filter_map(|(treaty, _)| {
            let (at, witness) = self.audit.witnesses.get(&treaty.id)?;
            (*at >= treaty.created_at).then_some((treaty, witness))
        })
    }

    /// The city rises to level 3.
    pub(crate) fn anchor_audit(&mut self) {
        let has_all_events = self.events.len() as u64 == self.next_event;
        let had_workloads =
            self.events.iter().any(|it| matches!(it.subject, Subject::Vm(_) | Subject::Resource(_)));
        self.audit = std::sync::Arc::new(AuditAnchors {
            complete_after: Some(self.index),
            content_ended_at: (had_workloads || !has_all_events).then_some(self.time),
            witnesses: BTreeMap::new(),
        });
    }
}
