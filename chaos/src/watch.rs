//! Polls the nodes' Raft status during a run: leader, term and applied index.
//!
//! A node that does not answer is not recorded. Changes between two polls are not seen: a leader that lasts 0.1 s may be
//! missed. The samples serve one check: no node returns to a term lower than one in which it led.

use std::{
    collections::BTreeMap,
    path::PathBuf,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Context, Result};
use futures::future::join_all;
use scp_client::{client::Client, v1::Consistency};

use crate::{
    city::Testbed,
    history::{Clock, Micros},
};

/// Poll interval. An election takes longer, and a poll costs a node a millisecond.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// Timeout of a poll, so that a paused node does not delay the polls of the others.
const ANSWER_WITHIN: Duration = Duration::from_millis(200);

/// One sample of a node's Raft status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sighting {
    pub at: Micros,
    /// The server's name.
    pub node: String,
    /// The node's id. A server that was emptied and joined again is another node.
    pub id: String,
    pub term: u64,
    pub leads: bool,
    pub applied: u64,
}

#[derive(Debug, Default)]
struct Shared {
    /// Each node's socket, by server.
    doors: Mutex<BTreeMap<String, PathBuf>>,
    sightings: Mutex<Vec<Sighting>>,
    stop: AtomicBool,
}

/// Ignores poisoning: no holder of these locks panics, so the data is consistent.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The polling thread.
pub struct Watch {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Watch {
    pub fn start(clock: Clock) -> Result<Self> {
        let shared = Arc::<Shared>::default();
        let inside = shared.clone();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.context("the async runtime cannot be made")?;
        let thread = std::thread::Builder::new().name("watch".into());
        let thread = thread.spawn(move || runtime.block_on(inside.run(clock)));
        Ok(Self { shared, thread: Some(thread.context("the watching thread cannot be started")?) })
    }

    /// Updates the sockets to poll, which change whenever a server is switched on.
    pub fn follow(&self, city: &Testbed) {
        let door =
            |name: &String| Some((name.clone(), city.server(name).ok()?.path(crate::city::SOCKET).ok()?));
        *lock(&self.shared.doors) = city.members.keys().filter_map(door).collect();
    }

    /// All samples so far.
    pub fn sightings(&self) -> Vec<Sighting> {
        lock(&self.shared.sightings).clone()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed.
            let _ = thread.join();
        }
    }
}

impl Shared {
    async fn run(&self, clock: Clock) {
        while !self.stop.load(Ordering::Relaxed) {
            let doors = lock(&self.doors).clone();
            let looks = doors.into_iter().map(|(node, door)| look(clock, node, door));
            let seen = join_all(looks).await;
            lock(&self.sightings).extend(seen.into_iter().flatten());
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }
}

async fn look(clock: Clock, node: String, path: PathBuf) -> Option<Sighting> {
    let client = Client::unix(path).ok()?.with_deadline(ANSWER_WITHIN).with_consistency(Consistency::Stale);
    let status = client.status().await.ok()?;
    let (id, applied) = (status.answered_by, status.applied_index);
    let leads = status.leader.as_ref() == Some(&id);
    Some(Sighting { at: clock.now(), node, id, term: status.term, leads, applied })
}

/// Reports nodes whose term is lower than one in which they led. A leader's vote is durable, so this
/// invariant holds across restarts too. `sim/` checks the same.
pub fn terms_gone_back(sightings: &[Sighting]) -> Vec<String> {
    let mut led: BTreeMap<&str, u64> = BTreeMap::new();
    let mut wrong = Vec::new();
    for Sighting { node, id, term, leads, .. } in sightings {
        let led = led.entry(id).or_default();
        if *term < *led {
            wrong.push(format!("{node} led in term {led} and is back in term {term}"));
            // Report the violation once, not for every later sample.
            *led = 0;
        }
        if *leads {
            *led = *term;
        }
    }

    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(looks: &[(&str, u64, bool)]) -> Vec<String> {
        let sighting = |(id, term, leads): &(&str, u64, bool)| Sighting {
            at: 0,
            node: "n1".into(),
            id: (*id).into(),
            term: *term,
            leads: *leads,
            applied: 0,
        };
        terms_gone_back(&looks.iter().map(sighting).collect::<Vec<_>>())
    }

    #[test]
    fn a_node_that_led_in_a_term_does_not_go_back_behind_it() {
        let back = told(&[("a", 5, true), ("a", 4, false), ("a", 4, false)]);
        assert_eq!(back, ["n1 led in term 5 and is back in term 4"]);
        assert!(told(&[("a", 5, true), ("a", 5, false), ("a", 7, true)]).is_empty());
        // Neither case is a violation: `b` is a new node on the same server, and `a` falls back only from
        // term 6, in which it was not leader.
        assert!(told(&[("a", 5, true), ("b", 1, false), ("a", 6, false), ("a", 5, false)]).is_empty());
    }
}
