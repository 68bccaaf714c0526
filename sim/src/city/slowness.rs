//! Slow disks and slow nodes (`--slow`): first beside the other faults, then alone.
//!
//! # Invariants
//! - With syncs of [`SYNC_MS`], a killed leader's successor commits within [`ELECTION_MS_MAX`].
//! - Slow disks and stalls alone cause at most [`ELECTIONS_MAX`] elections in [`OVERLOAD_MS`], and no node is declared down.

use std::time::Duration;

use scp_raft::{Role, Status, sim::Loss};

use super::SimulatedCity;
use crate::{checks::Violation, entropy::SplitMix};

const SYNC_MS: u64 = 250;
const ELECTION_MS_MAX: u64 = 10_000;
const OVERLOAD_MS: u64 = 60_000;
const ELECTIONS_MAX: u64 = 2;
/// The longest time for which a slow node gets no processor: longer than an idle city's election timeout.
const STALL_MS_MAX: u64 = 600;
/// Chance in each window that a node stalls: about every two seconds.
const STALL_PERMILLE: u64 = 10;
/// Chance in each window that a disk changes its speed: about every five seconds.
const DISK_PERMILLE: u64 = 4;

impl SimulatedCity {
    pub(super) fn step_slowness(&mut self, rng: &mut SplitMix) {
        for host in &mut self.hosts {
            if rng.chance(DISK_PERMILLE) {
                host.disk.set_delay(Duration::from_millis(rng.between(0, 2 * SYNC_MS)));
            }
            if host.paused_until_us < self.now_us && rng.chance(STALL_PERMILLE) {
                host.paused_until_us = self.now_us + rng.between(20, STALL_MS_MAX) * 1000;
            }
        }
    }

    pub(super) fn play_slowness(&mut self, rng: &mut SplitMix) -> Result<(), Violation> {
        self.overload(rng)?;
        self.set_sync_delay(SYNC_MS);
        self.until("the city converges on slow disks", SimulatedCity::is_settled)?;
        self.kill_slow_leader()?;
        self.set_sync_delay(0);
        self.until("the city converges after a slow election", SimulatedCity::is_settled)
    }

    fn overload(&mut self, rng: &mut SplitMix) -> Result<(), Violation> {
        self.say("city", "all disks and nodes are slow");
        let term =
            |city: &SimulatedCity| city.raft_statuses().map(|(_, status)| status.term).max().unwrap_or(0);
        let (term_before, end_us) = (term(self), self.now_us + OVERLOAD_MS * 1000);
        while self.now_us < end_us {
            self.step_slowness(rng);
            self.tick()?;
            let processes = self.hosts.iter().filter_map(|host| host.process());
            let mut states = processes.map(|process| process.core.proposer.published.state());
            if states.any(|state| state.nodes.values().any(|node| !node.is_up())) {
                return Err(Violation("a node that is only slow is declared down".into()));
            }
        }

        match term(self) - term_before {
            0..=ELECTIONS_MAX => Ok(()),
            elections => Err(Violation(format!("slowness alone causes {elections} elections"))),
        }
    }

    fn kill_slow_leader(&mut self) -> Result<(), Violation> {
        let leader = self.raft_statuses().find(|(_, status)| status.role == Role::Leader);
        let Some((at, old)) = leader.filter(|(_, status)| status.voters.len() >= 3) else { return Ok(()) };

        self.say("city", "the leader is killed while all disks are slow");
        self.kill(at);
        self.hosts[at].disk = self.hosts[at].disk.crash(Loss::Nothing);

        let end_us = self.now_us + ELECTION_MS_MAX * 1000;
        while !self.raft_statuses().any(|(_, new)| new.role == Role::Leader && new.committed > old.last_log) {
            if self.now_us > end_us {
                return Err(Violation(format!(
                    "no leader commits within {ELECTION_MS_MAX} ms on slow disks"
                )));
            }
            self.tick()?;
        }

        self.start(at);
        Ok(())
    }

    fn set_sync_delay(&self, delay_ms: u64) {
        self.hosts.iter().for_each(|host| host.disk.set_delay(Duration::from_millis(delay_ms)));
    }

    /// The Raft status of each running host, with the host's index.
    fn raft_statuses(&self) -> impl Iterator<Item = (usize, Status)> {
        let hosts = self.hosts.iter().enumerate();
        hosts
            .filter_map(|(at, host)| Some((at, host.process()?.core.proposer.raft.status().borrow().clone())))
    }
}
