//! Stores the counts of slow and failing pages, slow queries, memory kills and exhausted connections as lines of their owner's
//! log, so that they outlast `scpd` and its server.

use std::io;

use scp_backend::logs::TALLIES;
use scp_host::lock;
use scp_model::{
    NodeId, ResourceId, Timestamp,
    app::order::LogLine,
    tally::{Tallies, Topic},
};
use scp_state::State;

use super::{Logs, Owner};

/// While a log cannot be stored, counts join its waiting lines only up to this number.
const WAITING_LINES_MAX: usize = 64;

impl Logs {
    /// Adds what this node has counted in one sample. The collector's next round stores it. This blocks.
    pub(crate) fn add_tallies(
        &self,
        state: &State,
        me: NodeId,
        owner: ResourceId,
        tallies: &Tallies,
        at: Timestamp,
    ) -> io::Result<()> {
        Owner::find(state, owner, me, at).map_or(Ok(()), |owner| self.add_tallies_of(&owner, tallies, at))
    }

    pub(super) fn add_tallies_of(&self, owner: &Owner, tallies: &Tallies, at: Timestamp) -> io::Result<()> {
        // An idle application can stay at its memory limit, so only a kill is worth a line.
        let listed: Vec<_> = tallies
            .iter()
            .filter(|(topic, tally)| !matches!(topic, Topic::Memory { .. }) || tally.failures > 0)
            .collect();
        if listed.is_empty() {
            return Ok(());
        }

        let text = serde_json::to_string(&listed)?;
        let line = LogLine { time_us: at.0 * 1000, source: TALLIES.into(), release: 0, epoch: 0, text };
        let mut writers = lock(&self.writers);
        let waiting = &mut writers.entry(owner.id).or_default().waiting;
        if waiting.len() < WAITING_LINES_MAX {
            waiting.push_back(line);
        }
        Ok(())
    }
}
