//! A long partition: a server is cut off until long after its VMs were reassigned, and then its guests crash.
//!
//! By its stale state, the server still owns the VMs and should restart them. It must not: [`crate::laws`] checks each start.

use super::SimulatedCity;
use crate::{checks::Violation, entropy::SplitMix};

/// Share of runs with a long partition, in thousandths.
const CUT_PERMILLE: u64 = 200;
/// Wait before the crash, until the server is declared down and no earlier start can still be in progress.
const BEFORE_CRASH_MS: u64 = 12_000;
/// Wait after the crash, longer than a guest's first restart delays.
const AFTER_CRASH_MS: u64 = 3_000;

impl SimulatedCity {
    pub(super) fn play_long_cut(&mut self) -> Result<(), Violation> {
        // Use a separate random generator, so that the seed's other draws do not change.
        let mut rng = SplitMix::new(self.seed ^ 0xc07);
        let busy = (0..self.hosts.len()).filter(|at| !self.hosts[*at].world.running().is_empty());
        let busy: Vec<usize> = busy.collect();
        if busy.is_empty() || !rng.chance(CUT_PERMILLE) {
            return Ok(());
        }

        let host = &self.hosts[*rng.pick(&busy)];
        let (id, name, world) = (host.id, host.name.clone(), host.world.clone());
        self.say(name.as_str(), "is cut off from all for long");
        self.net.lock().set_apart(id);

        self.pass(BEFORE_CRASH_MS)?;
        self.say(name.as_str(), "its guests crash");
        world.running().into_iter().for_each(|(vm, _)| world.engine.crash(vm));
        self.pass(AFTER_CRASH_MS)?;
        self.say(name.as_str(), "is reached again");
        self.net.lock().rejoin(id);
        self.until("the city converges after a long cut", SimulatedCity::is_settled)
    }

    pub(super) fn pass(&mut self, for_ms: u64) -> Result<(), Violation> {
        let end_us = self.now_us + for_ms * 1000;
        while self.now_us < end_us {
            self.tick()?;
        }
        Ok(())
    }
}
