//! Keeps wrong passwords below the threshold at which a directory locks an account, also for the person's own computer.
//!
//! ```text
//! count a failure in the state ─▶ bind ─▶ if the password is right, forget the account's failures
//! ```
//! # Guarantees
//! - Failures are counted by account, as the directory does, and for the whole city. A password is counted before it is sent, so
//!   concurrent logins cannot exceed the limit.
//!
//! # Caveats
//! - Without a quorum, or below level 5, each server counts in memory, and allows its share of the tries, but at least one.

use std::{hash::BuildHasher, time::Duration};

use scp_api_core::{attempts::NOBODY, login_limits::LOGINS_MAX, shared::Server, throttle::too_many};
use scp_backend::{Consensus, Consistency};
use scp_model::{
    Actor, Command, Level, Proposal, Rejection, RequestId, Timestamp, tenancy::provider::ChangeLogins,
};
use scp_state::State;
use tokio::time::timeout;
use uuid::Uuid;

use super::ldap::Password;
use crate::v1::Problem;

const MINUTE_MS: u64 = 60_000;
/// Maximum number of tries, which also slows guessing in a directory that locks nobody.
const TRIES_MAX: u32 = 5;
/// Commit timeout. Two commits and a bind fit in the time limit of a login.
const COMMIT_WITHIN: Duration = Duration::from_secs(4);

/// How many wrong passwords the city may send for an account, and how long it must then wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Policy {
    tries: u32,
    window_ms: u64,
}

impl Policy {
    /// For a directory whose policy is unreadable: the threshold of the CIS benchmark, and the default window of Active Directory.
    pub(super) fn assumed() -> Self {
        Self::new(5, 30 * MINUTE_MS)
    }

    /// For a directory that locks an account at `threshold` failures, or never if that is 0, and forgets them after `window_ms`.
    pub(super) fn new(threshold: u32, window_ms: u64) -> Self {
        if threshold == 0 {
            return Self { tries: TRIES_MAX, window_ms: 10 * MINUTE_MS };
        }
        // Leave half of the failures to the person's other devices, and a minute for differing clocks.
        Self { tries: threshold.div_ceil(2).min(TRIES_MAX), window_ms: window_ms.saturating_add(MINUTE_MS) }
    }

    /// The policy that satisfies both.
    pub(super) fn and(self, other: Self) -> Self {
        Self { tries: self.tries.min(other.tries), window_ms: self.window_ms.max(other.window_ms) }
    }
}

/// Proposes a change of the count. Returns `None` if the city cannot store it.
async fn propose(
    cluster: &dyn Consensus,
    state: &State,
    change: ChangeLogins,
) -> Option<Result<(), Rejection>> {
    if state.level < Level::FIFTH || cluster.leader().is_none() {
        return None;
    }

    let proposal = Proposal {
        request: RequestId(Uuid::now_v7()),
        actor: Actor::User(NOBODY, None),
        time: cluster.now(),
        command: Command::ChangeLogins(Box::new(change)),
    };
    let Ok(Ok(applied)) = timeout(COMMIT_WITHIN, cluster.propose(proposal)).await else { return None };
    Some(applied.result)
}

/// Runs `bind`, which sends a password of the account `subject` to its directory, unless the account has no try left.
pub(super) async fn counted(
    server: &Server,
    subject: &str,
    policy: Policy,
    bind: impl Future<Output = Result<Password, Problem>>,
) -> Result<Password, Problem> {
    let binds = &server.shared.providers.binds;
    let cluster = &*server.shared.cluster;
    let shard_index = binds.hasher.hash_one(subject) as usize % LOGINS_MAX;
    let mut shard = binds.shards[shard_index].lock().await;

    let state = cluster.read(Consistency::Stale).await?.state;
    let now = cluster.now();
    let refused_until = |end: Timestamp| {
        Err(too_many("failed logins as this user", Duration::from_millis(end.since_ms(now))))
    };

    shard.retain(|_, failed| now < failed.forgotten_at);
    let in_memory = shard.get(subject).copied().unwrap_or_default();
    let in_city = state.failed_logins(subject, now);
    let limit = policy.tries.saturating_sub(in_memory.count);
    if in_city.count >= limit {
        return refused_until(in_city.forgotten_at.max(in_memory.forgotten_at));
    }

    let count =
        ChangeLogins::CountFailure { subject: subject.to_owned(), limit, window_ms: policy.window_ms };
    let tries_per_node = (policy.tries as usize / state.nodes.len().max(1)).max(1);
    match propose(cluster, &state, count).await {
        Some(Ok(())) => {}
        Some(Err(_)) => return refused_until(now.plus_ms(policy.window_ms)),
        // The city cannot store the count, so this node counts for itself.
        None if in_memory.count as usize >= tries_per_node => return refused_until(in_memory.forgotten_at),
        None => {
            shard.insert(subject.to_owned(), in_memory.with_another(now, policy.window_ms));
        }
    }

    let verdict = bind.await?;
    if verdict != Password::Refused {
        shard.remove(subject);
        propose(cluster, &state, ChangeLogins::ForgetFailures { subject: subject.to_owned() }).await;
    }
    Ok(verdict)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_city_stays_below_the_threshold_and_waits_out_the_window() {
        for threshold in 2..1000 {
            let policy = Policy::new(threshold, 15 * MINUTE_MS);
            assert!(
                (1..threshold).contains(&policy.tries) && policy.window_ms > 15 * MINUTE_MS,
                "{threshold}"
            );
        }
    }
}
