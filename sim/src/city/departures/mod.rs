//! Checks the answer to "what stops if this server goes?": each server of a random city goes in turn, and returns.
//!
//! ```text
//!  predict ─▶ (apply a database's remedy, predict again) ─▶ drain or not ─▶ power off ─▶ compare ─▶ power on
//! ```
//! - A service works afterwards exactly if it was not predicted to stop.
//! - A service that was predicted to be unaffected works all the time.
//! - The city keeps its quorum exactly if that was predicted.
//! - A drain ends, and leaves exactly the predicted units on its server.
//!
//! The last server does not return, and is removed by force.

mod clients;
mod furnishing;

use std::collections::BTreeSet;

use scp_model::{
    Command, Kind, NodeId, ResourceKey, Subject, Unit,
    command::{ChangeResource, DrainNode, RemoveNode, SetNodeSchedulable},
    database::Database,
    health::impact::{Departure, Impact, Remedy},
    resource::Spec,
};
use scp_state::State;

use super::SimulatedCity;
use crate::{
    checks::Violation,
    workload::{Outcome, request_id},
};

/// A service counts as working if it serves throughout a window of this length, and completes a write in it.
const WINDOW_MS: u64 = 3_000;
/// Every failover ends within this many windows. The slowest is that of a database which first waits for its replica.
const FAILOVER_WINDOWS: usize = 8;

/// What the clients of the services have seen since a prediction.
struct Watch {
    /// The services that worked before.
    services: BTreeSet<Subject>,
    /// The services that did not work in some window.
    interrupted: BTreeSet<Subject>,
    /// The services that did not work in the last window.
    failing: BTreeSet<Subject>,
}

impl SimulatedCity {
    pub(super) fn play_departures(&mut self) -> Result<(), Violation> {
        self.found()?;
        self.furnish()?;

        let last = self.hosts.len() - 1;
        for at in 0..=last {
            let departure =
                *self.rng.pick(&[Departure::Loss, Departure::Loss, Departure::Drain, Departure::Restart]);
            if self.rng.chance(400) {
                self.try_remedy(at, departure)?;
            }
            let (_, before) = self.current_leader()?;
            let (impact, mut watch) = self.depart(at, departure)?;
            if at == last {
                return if impact.loses_quorum { Ok(()) } else { self.remove_by_force(at, &mut watch) };
            }

            let node = self.hosts[at].id;
            self.start(at);
            self.until("the city converges after a return", SimulatedCity::is_settled)?;
            self.ask(at, Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable: true }))?;
            let schedulable = before.nodes[&node].schedulable;
            self.ask(at, Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable }))?;
            self.come_to_rest()?;
        }
        Ok(())
    }

    /// Waits until the city has settled, and has changed nothing for a window.
    fn come_to_rest(&mut self) -> Result<(), Violation> {
        let mut since = (0, 0);
        self.until("the city comes to rest", |city| {
            if since.0 != city.laws.index() {
                since = (city.laws.index(), city.now_us);
            }
            city.now_us - since.1 >= WINDOW_MS * 1000 && city.is_settled()
        })
    }

    fn predict(&self, at: usize, departure: Departure) -> Result<Impact, Violation> {
        let (leader, state) = self.current_leader()?;
        let voters = self.voters_at(leader);
        Ok(scp_scheduler::impact(&state, &voters, self.hosts[at].id, departure, state.time))
    }

    fn voters_at(&self, at: usize) -> BTreeSet<NodeId> {
        let process = self.hosts[at].process();
        process.map(|process| process.core.proposer.raft.status().borrow().voters.clone()).unwrap_or_default()
    }

    fn depart(&mut self, at: usize, departure: Departure) -> Result<(Impact, Watch), Violation> {
        let (_, state) = self.current_leader()?;
        let services = self.working(&state, &clients::services(&state))?;
        let mut watch = Watch { services, interrupted: BTreeSet::new(), failing: BTreeSet::new() };
        let impact = self.predict(at, departure)?;
        self.say(self.hosts[at].name.as_str(), format!("{departure:?}, with the prediction {impact:?}"));

        if departure != Departure::Loss {
            self.drain(at, departure, &impact, &state, &mut watch)?;
        }
        self.switch_off(at);
        self.await_failovers(&state, &impact, &mut watch)?;

        let wrong = |what: String| Violation(format!("{departure:?} of {}: {what}", self.hosts[at].name));
        compare(&state, &impact, &watch).map_err(wrong)?;
        let voters = self.voters_at((at + 1) % self.hosts.len());
        let running = self.hosts.iter().filter(|host| host.is_running() && voters.contains(&host.id));
        let has_quorum = running.count() * 2 > voters.len();
        if has_quorum == impact.loses_quorum {
            return Err(wrong(format!(
                "the prediction of the quorum was wrong, which is kept: {has_quorum}"
            )));
        }
        Ok((impact, watch))
    }

    fn drain(
        &mut self,
        at: usize,
        departure: Departure,
        impact: &Impact,
        before: &State,
        watch: &mut Watch,
    ) -> Result<(), Violation> {
        let node = self.hosts[at].id;
        let end_us = self.now_us + self.options.liveness_ms * 1000;
        self.ask(at, Command::DrainNode(DrainNode { node, keeps_data: departure == Departure::Restart }))?;
        while !self.predict(at, departure).is_ok_and(|now| now.moving == 0) {
            if self.now_us > end_us {
                return Err(Violation(format!("a drain does not end: {:?}", self.predict(at, departure))));
            }
            self.observe(before, watch)?;
        }
        // What has moved has to start, and the voters change.
        self.observe(before, watch)?;
        self.observe(before, watch)?;

        let (_, state) = self.current_leader()?;
        let is_placed = |unit: &Unit| !matches!(unit, Unit::Head(_));
        let left: BTreeSet<Unit> = state.units_on(node).filter(is_placed).collect();
        let predicted = impact.staying.iter().map(|staying| staying.unit);
        let predicted: BTreeSet<Unit> =
            predicted.chain(impact.copies.iter().map(|copy| copy.unit)).filter(is_placed).collect();
        if left != predicted {
            let name = &self.hosts[at].name;
            return Err(Violation(format!(
                "{departure:?} of {name} leaves {left:?} instead of {predicted:?}"
            )));
        }
        Ok(())
    }

    fn observe(&mut self, state: &State, watch: &mut Watch) -> Result<(), Violation> {
        watch.failing = &watch.services - &self.working(state, &watch.services)?;
        watch.interrupted.extend(&watch.failing);
        Ok(())
    }

    /// Observes until all services work. One that is predicted to stop gets the full time to prove that wrong.
    fn await_failovers(
        &mut self,
        state: &State,
        impact: &Impact,
        watch: &mut Watch,
    ) -> Result<(), Violation> {
        for window in 0..FAILOVER_WINDOWS {
            self.observe(state, watch)?;
            if window > 0 && watch.failing.is_empty() && impact.stops().next().is_none() {
                break;
            }
        }
        Ok(())
    }

    fn remove_by_force(&mut self, at: usize, watch: &mut Watch) -> Result<(), Violation> {
        let (leader, state) = self.current_leader()?;
        let impact = self.predict(at, Departure::Removal)?;
        let removal = Command::RemoveNode(RemoveNode { node: self.hosts[at].id, force: true });
        let request = request_id(&mut self.rng);
        // The city refuses to remove the only copy of anything.
        if !matches!(self.ask_once(leader, request, removal)?, Outcome::Answered(answer) if answer.result.is_ok())
        {
            return Ok(());
        }
        self.say(self.hosts[at].name.as_str(), format!("is removed, with the prediction {impact:?}"));

        // A service that has lost its place already is no longer part of this server's impact.
        let is_here =
            |service: &Subject| state.units_on(self.hosts[at].id).any(|unit| unit.subject() == *service);
        let gone: BTreeSet<Subject> =
            watch.failing.iter().copied().filter(|service| !is_here(service)).collect();
        watch.services = &watch.services - &gone;
        self.await_failovers(&state, &impact, watch)?;
        watch.interrupted.clear();
        compare(&state, &impact, watch).map_err(|what| Violation(format!("forced removal: {what}")))
    }

    /// Applies the remedies of a database that would stop, and checks that it then does not.
    fn try_remedy(&mut self, at: usize, departure: Departure) -> Result<(), Violation> {
        let impact = self.predict(at, departure)?;
        let (_, state) = self.current_leader()?;
        let is_database =
            |service: Subject| matches!(service, Subject::Resource(key) if key.kind == Kind::Database);
        let mut stops = impact.stops().filter(|(service, _)| is_database(*service) && !impact.loses_quorum);
        let Some((database, stop)) = stops.next() else { return Ok(()) };
        let commands: Option<Vec<Command>> =
            stop.remedies.iter().map(|remedy| command_of(&state, *remedy)).collect();
        let Some(commands) = commands else { return Ok(()) };

        commands.into_iter().try_for_each(|command| self.ask(at, command))?;
        self.come_to_rest()?;
        let after = self.predict(at, departure)?;
        match after.is_stopped(database) {
            true => Err(Violation(format!("{stop:?} does not help against {departure:?}: {after:?}"))),
            false => Ok(()),
        }
    }
}

/// The command of a remedy; `None` if the remedy takes more than a command.
fn command_of(state: &State, remedy: Remedy) -> Option<Command> {
    match remedy {
        Remedy::Uncordon(node) => {
            Some(Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable: true }))
        }
        Remedy::SetMembers(id, members) => {
            let basis = state.resources.get(&ResourceKey { kind: Kind::Database, id })?.generation;
            let spec = Spec::Database(Database { members, ..state.spec_of::<Database>(id)?.clone() });
            Some(Command::ChangeResource(Box::new(ChangeResource { id, basis, spec })))
        }
        Remedy::BringBack(_)
        | Remedy::SetReplicas(..)
        | Remedy::Purge(_)
        | Remedy::EndMaintenance
        | Remedy::AddServer => None,
    }
}

fn compare(state: &State, impact: &Impact, watch: &Watch) -> Result<(), String> {
    for service in &watch.services {
        let predicted = impact.effects.get(service);
        let found = match (watch.failing.contains(service), impact.is_stopped(*service)) {
            (true, false) => "has stopped",
            (false, true) => "works",
            (false, false) if predicted.is_none() && watch.interrupted.contains(service) => "has paused",
            (true, true) | (false, false) => continue,
        };
        let name = state.name_of(*service).map(ToString::to_string).unwrap_or_default();
        return Err(format!("{name} {found}, and the prediction was {predicted:?}"));
    }
    Ok(())
}
