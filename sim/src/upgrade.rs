//! Rolling upgrades: cities start on the previous release and are upgraded server by server, under all faults.
//!
//! Both releases run the same code with different capability tables ([`Release`]): the older release reads only older format
//! levels, and some commands are new in the newer one. The older release must never receive data that it cannot read.

use scp_model::{Command, Level};
use scp_node::startup::release::Release;
use scp_raft::sim::Loss;

use crate::{checks::Violation, city::SimulatedCity, entropy::SplitMix, host::Host};

/// Share of cities, in thousandths, that start on the previous release.
const OLD_PERMILLE: u64 = 300;
/// Salt of this module's random generator, which leaves runs without an upgrade unchanged.
const ASIDE: u64 = 18_050;

const OLD: Release = Release { known: Level(Level::KNOWN.0 - 1), level_of };
const NEW: Release = Release { known: Level::KNOWN, level_of };

/// A command's format level, pretending that some commands came with the newer release.
fn level_of(command: &Command) -> Level {
    match command {
        Command::RebootVm(_) => Level::KNOWN,
        other => other.level(),
    }
}

/// Upgrades one server after the other.
pub struct Upgrade {
    rng: SplitMix,
    /// Servers that are still to be upgraded, the next one last.
    old: Vec<usize>,
    next_us: u64,
    every_us: u64,
}

impl Upgrade {
    /// Decides whether this seed has an upgrade. If so, its servers start on the previous release.
    pub fn draw(seed: u64, hosts: &mut [Host], lasts_ms: u64) -> Option<Self> {
        let mut rng = SplitMix::new(seed ^ ASIDE);
        if !rng.chance(OLD_PERMILLE) {
            return None;
        }

        hosts.iter_mut().for_each(|host| host.release = OLD);
        let mut old: Vec<usize> = (0..hosts.len()).collect();
        for at in (1..old.len()).rev() {
            old.swap(at, rng.below(at as u64 + 1) as usize);
        }

        let every_us = lasts_ms * 1000 / hosts.len() as u64;
        Some(Self { rng, old, next_us: 0, every_us })
    }

    /// Upgrades the next server when it is due.
    pub fn step(&mut self, city: &mut SimulatedCity) {
        if self.next_us == 0 {
            self.next_us = city.now_us() + self.rng.below(self.every_us);
        }

        let Some(&at) = self.old.last().filter(|_| city.now_us() >= self.next_us) else { return };
        let host = &city.hosts[at];
        // Do not upgrade a server while its disk is failing.
        if host.disk.is_dead() || host.rot.is_some() {
            return;
        }

        self.old.pop();
        self.next_us = city.now_us() + self.rng.between(1, 2 * self.every_us);
        upgrade(city, at);
    }

    /// Upgrades all remaining servers.
    pub fn finish(&mut self, city: &mut SimulatedCity) {
        self.old.drain(..).for_each(|at| upgrade(city, at));
    }
}

/// Installs the newer release on a host, and restarts its process if that is running.
fn upgrade(city: &mut SimulatedCity, at: usize) {
    city.say(&city.hosts[at].name.to_string(), "is upgraded");
    if let Some(state) = city.hosts[at].process().map(|process| process.core.proposer.published.state()) {
        assert!(state.level_needed() <= state.level, "the state holds what {} cannot store", state.level);
    }
    city.hosts[at].release = NEW;

    if city.hosts[at].is_running() {
        city.kill(at);
        city.hosts[at].disk = city.hosts[at].disk.crash(Loss::Nothing);
        city.start(at);
    }
}

/// Checks that a running host has never received data that its release cannot read.
pub fn all_is_read(host: &Host) -> Result<(), Violation> {
    let Some(process) = host.process() else { return Ok(()) };
    let too_new = process.core.proposer.published.too_new();
    let too_new = too_new.borrow();
    let broken = too_new.as_ref().map(|why| format!("{} was sent what it cannot read: {why}", host.name));
    broken.map_or(Ok(()), |broken| Err(Violation(broken)))
}
