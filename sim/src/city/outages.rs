//! Outages of the whole city, after which one server returns later than the others. No VM may move.

use scp_model::{Epoch, VmId};
use scp_raft::{Role, sim::Loss};
use scp_state::State;

use super::SimulatedCity;
use crate::checks::Violation;

/// Duration of an outage: the time for which the Spanning Tree Protocol blocks the ports of a restarted switch.
const OUTAGE_MS: u64 = 30_000;
/// Long enough to elect a leader and to mark a missing node down.
const FAILOVER_MS: u64 = 15_000;

impl SimulatedCity {
    pub(super) fn play_outages(&mut self) -> Result<(), Violation> {
        let (all, before) = (0..self.hosts.len(), self.placements()?);
        let late = all.clone().max_by_key(|at| self.hosts[*at].world.running().len()).unwrap_or(0);
        let others = all.clone().filter(|at| *at != late);

        self.say("city", "the switch restarts");
        self.hosts.iter().for_each(|host| self.net.lock().set_apart(host.id));
        self.pass(OUTAGE_MS)?;
        others.clone().for_each(|at| self.net.lock().rejoin(self.hosts[at].id));
        self.pass(FAILOVER_MS)?;
        let leader = self.current_leader()?.0;
        self.kill(leader);
        self.hosts[leader].disk = self.hosts[leader].disk.crash(Loss::Nothing);
        self.start(leader);
        self.await_hold(late)?;
        self.net.lock().rejoin(self.hosts[late].id);
        self.until("the city converges after the switch's restart", SimulatedCity::is_settled)?;

        self.say("city", "a cold start");
        all.for_each(|at| self.switch_off(at));
        others.for_each(|at| self.start(at));
        self.await_hold(late)?;
        self.start(late);
        self.until("the city converges after the cold start", SimulatedCity::is_settled)?;
        if self.placements()? != before {
            return Err(Violation("a VM was evacuated after an outage of the whole city".into()));
        }

        for at in [self.current_leader()?.0, late] {
            self.say(self.hosts[at].name.as_str(), "crashes alone");
            self.switch_off(at);
            self.pass(FAILOVER_MS)?;
            if self.is_held(at)? {
                return Err(Violation("the crash of one server was taken for an outage".into()));
            }

            self.start(at);
            self.until("the city converges after the crash", SimulatedCity::is_settled)?;
            // The restarted node must have received heartbeats before the next crash.
            self.pass(3_000)?;
        }
        Ok(())
    }

    pub(super) fn switch_off(&mut self, at: usize) {
        self.kill(at);
        self.net.lock().set_kernel_off(self.hosts[at].id, u64::MAX);
        self.hosts[at].world.power_off();
        self.hosts[at].disk = self.hosts[at].disk.crash(Loss::All);
    }

    fn await_hold(&mut self, at: usize) -> Result<(), Violation> {
        self.pass(FAILOVER_MS)?;
        let missing = || Violation(format!("{} is late, and has no evacuation hold", self.hosts[at].name));
        self.is_held(at)?.then_some(()).ok_or_else(missing)
    }

    fn is_held(&self, at: usize) -> Result<bool, Violation> {
        let (_, state) = self.current_leader()?;
        Ok(state.evacuation_hold(&state.nodes[&self.hosts[at].id], state.time).is_some())
    }

    fn placements(&self) -> Result<Vec<(VmId, Epoch)>, Violation> {
        let (_, state) = self.current_leader()?;
        Ok(state.compute.vms.values().filter_map(|vm| Some((vm.id, vm.placement?.epoch))).collect())
    }

    /// Returns the host index and the state of the leader with the highest term.
    pub(super) fn current_leader(&self) -> Result<(usize, State), Violation> {
        let leaders = self.hosts.iter().enumerate().filter_map(|(at, host)| {
            let proposer = &host.process()?.core.proposer;
            let status = proposer.raft.status().borrow().clone();
            (status.role == Role::Leader)
                .then(|| (status.term, at, State::clone(&proposer.published.state())))
        });
        let newest = leaders.max_by_key(|(term, ..)| *term).map(|(_, at, state)| (at, state));
        newest.ok_or_else(|| Violation("the city has no leader".into()))
    }
}
