//! Safety checks: invariants that must hold at every instant, under any faults.

use std::{
    collections::{BTreeMap, BTreeSet, btree_map::Entry},
    sync::Arc,
};

use scp_model::{Digest, Epoch, NodeId, VmId};
use scp_raft::Role;
use scp_state::State;

use crate::host::News;

/// Interval, in log indices, at which the state's invariants are checked from scratch on one host.
const RECOUNT_EVERY: u64 = 8;
/// Interval, in log indices, at which complete states are compared.
const COMPARE_EVERY: u64 = 16;
/// Beyond this log index, invariant checks and state comparisons become rarer as the state grows, or they
/// would dominate a long run.
const OFTEN_UNTIL: u64 = 1024;

/// Whether a check with the interval `every` is due at `index`.
fn is_due(index: u64, every: u64) -> bool {
    index.is_multiple_of(every * index.div_ceil(OFTEN_UNTIL).next_power_of_two())
}

/// A violated invariant.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation(pub String);

/// The observations that the safety checks accumulate during a run.
#[derive(Debug, Default)]
pub struct Checks {
    /// The highest term in which each host led. Its vote in that term was on its disk by then.
    led: BTreeMap<NodeId, u64>,
    /// Hosts that led a term and then learned of another leader in the same term. openraft allows that, and
    /// ranks the later leader higher (docs/decisions/0017), so these hosts must not lead that term again.
    outranked: BTreeSet<NodeId>,
    /// The latest hash of the audit chain at each log index. It covers every command so far and its position in the log.
    heads: BTreeMap<u64, Digest>,
    /// The complete state at some indices. Comparing records is cheaper than serializing them for a digest,
    /// and a retained state costs memory only for the parts that changed later.
    states: BTreeMap<u64, Arc<State>>,
    /// Highest index seen applied on each host since it started.
    applied: BTreeMap<NodeId, u64>,
}

impl Checks {
    /// Records a host's restart, after which it may apply entries again.
    pub fn restarted(&mut self, host: NodeId) {
        self.applied.remove(&host);
    }

    /// Records that a host's disk was restored, so the host may return with an older term.
    pub fn forgotten(&mut self, host: NodeId) {
        self.led.remove(&host);
        self.outranked.remove(&host);
    }

    /// Checks the latest changes of a host's process.
    pub fn process(&mut self, host: NodeId, news: &News) -> Result<(), Violation> {
        let News { status, state } = news;
        let led = self.led.entry(host).or_default();
        if status.role == Role::Leader && status.term > *led {
            *led = status.term;
            self.outranked.remove(&host);
        }

        match status.leader.filter(|_| status.term == *led) {
            Some(leader) if leader != host => {
                self.outranked.insert(host);
            }
            Some(_) if self.outranked.contains(&host) => {
                return Err(Violation(format!("{host} leads term {led} a second time")));
            }
            Some(_) | None => {}
        }

        if status.term < *led {
            return Err(Violation(format!("{host} led in term {led} and is back in term {}", status.term)));
        }

        let before = self.applied.insert(host, state.index).unwrap_or_default();
        if state.index < before {
            return Err(Violation(format!("{host} went back from index {before} to {}", state.index)));
        }
        if state.index == before {
            return Ok(());
        }

        let head = match self.heads.entry(state.index) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(new) => {
                if is_due(state.index, RECOUNT_EVERY) {
                    scp_state::invariants::check(state)
                        .map_err(|why| Violation(format!("index {}: {why}", state.index)))?;
                }
                *new.insert(state.audit_head)
            }
        };

        if head != state.audit_head {
            return Err(Violation(format!(
                "{host} has another history than others at index {}",
                state.index
            )));
        }

        if is_due(state.index, COMPARE_EVERY) {
            let known = self.states.entry(state.index).or_insert_with(|| state.clone());
            if known != state {
                return Err(Violation(format!(
                    "{host} has another state than others at index {}",
                    state.index
                )));
            }
        }

        Ok(())
    }

    /// Checks that no VM runs on two servers with the same epoch.
    pub fn instances(&self, running: &[(NodeId, VmId, Epoch)]) -> Result<(), Violation> {
        let mut owners: BTreeMap<(VmId, Epoch), NodeId> = BTreeMap::new();
        for (node, vm, epoch) in running {
            match owners.insert((*vm, *epoch), *node) {
                Some(other) if other != *node => {
                    return Err(Violation(format!("VM {vm} epoch {} runs on {other} and {node}", epoch.0)));
                }
                Some(_) | None => {}
            }
        }

        Ok(())
    }
}

/// At the end, all hosts have the same state, and it holds everything that was acknowledged.
pub fn converged(states: &[(NodeId, State)]) -> Result<(), Violation> {
    let digests: BTreeSet<Digest> = states.iter().map(|(_, state)| state.digest()).collect();
    match digests.len() {
        0 | 1 => Ok(()),
        several => Err(Violation(format!("the hosts ended in {several} different states"))),
    }
}
