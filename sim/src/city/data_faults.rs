//! Hung processes and damaged database members (`--data-faults`).
//!
//! They occur twice in a run. In the safety phase they are mixed with all other faults, and no acknowledged write may be
//! lost. In the settled city they occur one at a time, and writes must also continue within the promised time.

use std::{collections::BTreeMap, mem::discriminant, sync::atomic::Ordering};

use scp_model::{NodeId, ResourceId};
use scp_raft::sim::Loss;

use super::{SimulatedCity, WINDOW_US};
use crate::{
    checks::Violation,
    entropy::SplitMix,
    net::Link,
    stalls::{Cause, Process, REPLACED_WITHIN_MS},
};

/// Chances per simulation step, in thousandths, that a process stalls and (next constant) that a server's
/// databases are backed up.
const STALL_PERMILLE: u64 = 8;
const BACKUP_PERMILLE: u64 = 10;
/// A hung primary is replaced by a failover, which starts after 15 s. If its successor's node is being drained, a switchover
/// follows, which may take 10 s.
const FAILOVER_WITHIN_MS: u64 = 30_000;
/// Every volume and database that is in use acknowledges a write in this time.
const WRITES_WITHIN_MS: u64 = 2_000;
/// Number of members that are damaged in the settled city, one after another.
const DAMAGE_ROUNDS: usize = 2;

/// How many writes each volume and database that is in use has acknowledged.
type Writes = BTreeMap<ResourceId, u64>;

impl SimulatedCity {
    /// Injects data faults for one step of the safety phase. Database members are damaged separately, at
    /// power cuts: see [`Self::damage_member`].
    pub(super) fn step_data_faults(&self, rng: &mut SplitMix) {
        let at = rng.below(self.hosts.len() as u64) as usize;
        if rng.chance(BACKUP_PERMILLE) {
            self.shared.databases.back_up(self.hosts[at].id);
        }

        if !rng.chance(STALL_PERMILLE) {
            return;
        }

        let processes = self.processes_on(self.hosts[at].id);
        let Some(process) = processes.get(rng.below(processes.len().max(1) as u64) as usize) else { return };

        let until_us = self.now_us + rng.between(1_000, 30_000) * 1000;
        let cause = match process {
            // A stalled database engine is killed only if another member can take over, so use a stall that ends by itself.
            Process::Engine(_) => Cause::WaitsForDisk { until_us },
            Process::DatabaseProxy => Cause::Stopped,
            Process::Gateway | Process::Head(_) | Process::StorageDaemon(_) => *rng.pick(&[
                Cause::Stopped,
                Cause::Stopped,
                Cause::Computes { until_us },
                Cause::WaitsForDisk { until_us },
            ]),
        };
        self.stall(at, *process, cause);
    }

    /// Damages a member on a server that has just lost power, at every second power cut. Returns a description.
    pub(crate) fn damage_member(&self, at: usize) -> Option<String> {
        let (me, mut rng) = (self.hosts[at].id, SplitMix::new(self.now_us ^ self.hosts[at].id.0));
        let databases = self.shared.databases.redundant_on(me);
        (!databases.is_empty() && rng.chance(500))
            .then(|| self.shared.databases.damage(me, *rng.pick(&databases), &mut rng))
    }

    pub(super) fn check_stalls(&self) -> Result<(), Violation> {
        let is_watched = |node: NodeId| {
            let host = self.hosts.iter().find(|host| host.id == node);
            host.is_some_and(|host| host.process().is_some() && host.paused_until_us < self.now_us)
        };
        self.shared.stalls.pass(self.now_us, WINDOW_US, is_watched).map_err(Violation)
    }

    /// Hangs one process of each kind in the settled city, and then damages members.
    pub(super) fn play_data_faults(&mut self, rng: &mut SplitMix) -> Result<(), Violation> {
        self.remove_delays();
        self.recover()?;

        let any = ResourceId::from_u128(0);
        let of_volumes = [Process::Head(any), Process::StorageDaemon(any), Process::Gateway];
        for kind in of_volumes.into_iter().chain([Process::DatabaseProxy, Process::Engine(any)]) {
            self.play_hang(kind, rng)?;
        }

        self.net.lock().heal();
        self.shared.databases.expect_detection();
        (0..DAMAGE_ROUNDS).try_for_each(|_| self.play_damage(rng))?;
        self.recover()
    }

    /// Removes packet loss and clock offsets, because the promised time limits assume neither. A lost packet
    /// would delay its request by 4 s, until the retry. A server that was paused has a late clock, and as the
    /// leader it would start a failover that much later.
    fn remove_delays(&self) {
        let lossless = Link { loss_permille: 0, ..self.options.link };
        for from in &self.hosts {
            self.hosts.iter().for_each(|to| self.net.lock().set_link(from.id, to.id, lossless));
            let late_us = from.time.city_us() as i64 - from.time.own_us() as i64;
            from.time.offset_ms.store(late_us / 1000, Ordering::Relaxed);
        }
    }

    fn play_hang(&mut self, kind: Process, rng: &mut SplitMix) -> Result<(), Violation> {
        let before = self.writes();
        self.pass(WRITES_WITHIN_MS)?;
        let mut active = self.writes();
        active.retain(|id, writes| before.get(id).is_some_and(|before| *before < *writes));

        let on = |at: usize| self.processes_on(self.hosts[at].id).into_iter().map(move |it| (at, it));
        let all = (0..self.hosts.len()).flat_map(on);
        let candidates: Vec<_> = all.filter(|(_, it)| discriminant(it) == discriminant(&kind)).collect();
        if candidates.is_empty() {
            return Ok(());
        }

        let (at, process) = *rng.pick(&candidates);
        let (cause, limit_ms) = match process {
            // No watchdog probes a database engine, so any cause of a permanent stall will do.
            Process::Engine(_) => (Cause::WaitsForDisk { until_us: u64::MAX }, FAILOVER_WITHIN_MS),
            Process::Gateway | Process::Head(_) | Process::StorageDaemon(_) | Process::DatabaseProxy => {
                (Cause::Stopped, REPLACED_WITHIN_MS)
            }
        };
        self.stall(at, process, cause);

        let (me, began_us) = (self.hosts[at].id, self.now_us);
        let mut when_replaced = None;
        self.within(limit_ms, &format!("{process} is replaced, and writes continue"), |city| {
            let is_replaced = city.shared.stalls.is_empty() && !city.shared.volumes.is_ended(me, process);
            is_replaced && city.have_grown(&active, when_replaced.get_or_insert_with(|| city.writes()))
        })?;

        let took_ms = (self.now_us - began_us) / 1000;
        self.say(self.hosts[at].name.as_str(), format!("{process} is replaced after {took_ms} ms"));
        self.recover()
    }

    /// Damages one of a database's three members while its server is off. A second member's server fails
    /// before or just after the first returns. Only the third member can then reveal that restored data is
    /// outdated, and its replication gateway may hang at first.
    fn play_damage(&mut self, rng: &mut SplitMix) -> Result<(), Violation> {
        self.hosts.iter().for_each(|host| self.shared.databases.back_up(host.id));
        self.pass(rng.between(3_000, 6_000))?;

        let databases = self.shared.databases.with_three_members();
        if databases.is_empty() {
            return Ok(());
        }

        let (database, members) = rng.pick(&databases);
        let mut servers: Vec<usize> =
            (0..self.hosts.len()).filter(|at| members.contains(&self.hosts[*at].id)).collect();
        let damaged = servers.swap_remove(rng.below(servers.len() as u64) as usize);
        let lost = servers.swap_remove(rng.below(servers.len() as u64) as usize);
        self.cut_power(damaged);

        let text = self.shared.databases.damage(self.hosts[damaged].id, *database, rng);
        self.say(self.hosts[damaged].name.as_str(), text);

        let is_lost_early = rng.chance(500);
        if is_lost_early {
            self.cut_power(lost);
        }
        self.pass(rng.between(100, 5_000))?;
        self.restore_power(damaged);

        if rng.chance(500) {
            self.stall(servers[0], Process::Gateway, Cause::Stopped);
        }
        if !is_lost_early {
            self.pass(rng.between(0, 1_500))?;
            self.cut_power(lost);
        }

        self.pass(rng.between(3_000, 20_000))?;
        self.restore_power(lost);
        self.recover()?;

        let before = Writes::from([(*database, self.writes().get(database).copied().unwrap_or_default())]);
        self.until("a repaired database accepts writes", |city| city.have_grown(&before, &before))?;
        self.shared.databases.broken().map_or(Ok(()), |why| Err(Violation(why)))
    }

    fn recover(&mut self) -> Result<(), Violation> {
        self.until("the city recovers from data faults", |city| {
            city.shared.stalls.is_empty() && city.shared.databases.is_repaired() && city.is_settled()
        })
    }

    /// The processes of a server that run and answer.
    fn processes_on(&self, me: NodeId) -> Vec<Process> {
        let mut all = vec![Process::Gateway, Process::DatabaseProxy];
        all.extend(self.shared.volumes.processes_on(me));
        all.extend(self.shared.databases.replaceable_primaries_on(me).into_iter().map(Process::Engine));
        all.retain(|process| self.shared.stalls.answers(me, *process));
        all
    }

    fn stall(&self, at: usize, process: Process, cause: Cause) {
        self.say(self.hosts[at].name.as_str(), format!("{process} does not answer: {cause:?}"));
        self.shared.stalls.begin(self.hosts[at].id, process, cause);
    }

    fn writes(&self) -> Writes {
        self.shared.volumes.writes().into_iter().chain(self.shared.databases.writes()).collect()
    }

    /// Whether each `active` volume and database that is still in use has acknowledged more writes than `since` records.
    fn have_grown(&self, active: &Writes, since: &Writes) -> bool {
        self.writes().iter().all(|(id, writes)| !active.contains_key(id) || since.get(id) < Some(writes))
    }

    fn cut_power(&mut self, at: usize) {
        self.say(self.hosts[at].name.as_str(), "loses power");
        self.kill(at);
        self.hosts[at].world.power_off();
        self.net.lock().set_kernel_off(self.hosts[at].id, u64::MAX);
        self.hosts[at].disk = self.hosts[at].disk.crash(Loss::All);
    }

    fn restore_power(&mut self, at: usize) {
        self.say(self.hosts[at].name.as_str(), "starts");
        self.start(at);
    }
}
