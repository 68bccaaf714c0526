//! The audit log's metadata in the state, other than the head of the hash chain. Stored from level 3 on.

use std::collections::BTreeMap;

use scp_model::{ResourceId, Timestamp, command::AuditWitness, resource::Resource, treaty::Treaty};
use serde::{Deserialize, Serialize};

use crate::State;

const DAY_MS: u64 = 24 * 3600 * 1000;
/// How long servers retain entries: over a year, so that yearly audits find all of them.
pub const RETENTION_MS: u64 = 400 * DAY_MS;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditAnchors {
    /// The audit log is complete after this Raft index: some server has written every later entry. Earlier
    /// entries may be missing, because they predate the audit log or a restore of the city.
    pub complete_after: Option<u64>,
    /// The latest exchange of signed audit log hashes with each partner city, and its time, by treaty.
    pub witnesses: BTreeMap<ResourceId, (Timestamp, AuditWitness)>,
}

impl State {
    /// The latest exchange of signed audit log hashes with each partner city. An exchange from before the
    /// current treaty is ignored.
    pub fn audit_witnesses(&self) -> impl Iterator<Item = (&Resource, &AuditWitness)> {
        self.each::<Treaty>().filter_map(|(treaty, _)| {
            let (at, witness) = self.audit.witnesses.get(&treaty.id)?;
            if *at >= treaty.created_at { Some((treaty, witness)) } else { None }
        })
    }

    /// Records that the audit log is complete from the current index on. Called when the city rises to format level 3.
    pub(crate) fn anchor_audit(&mut self) {
        self.audit = std::sync::Arc::new(AuditAnchors {
            complete_after: Some(self.index),
            witnesses: BTreeMap::new(),
        });
    }
}
