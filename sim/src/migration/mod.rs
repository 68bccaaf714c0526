//! Simulates live migrations, with a fault possible between any two steps. State, scheduler and agents are the production
//! code. Each node applies the log late, and its ops, events and reports are delayed.
//!
//! - **Safety**, at every step: a guest runs on one server, with all of its memory, and that memory matches its disk. No
//!   acknowledged write is lost.
//! - **Liveness**: without faults a drain moves the guest without a restart. It also ends if every stream is cut, or if a
//!   hypervisor hangs on a node that stays up; and that hypervisor does not delay a failover.
//!
//! A run takes a fraction of a city's time, so each seed has one in addition to its city.

mod founding;
mod machines;

use std::collections::{BTreeMap, BTreeSet};

use scp_agent::{Agent, Failure, FailureClass, Standing};
use scp_model::{
    Actor, Command, ImageId, NodeId, Op, Proposal, Rejection, Report, RequestId, Timestamp, Unit, VmId,
    command::{ControlVm, DrainNode, SetNodeSchedulable},
    fact::ReportBatch,
    node::Evidence,
    op::OpSubject,
    vm::{
        Vm, VmPhase,
        control::VmAction,
        migration::{MigrateVm, MigrationPhase, MigrationStep},
    },
};
use scp_scheduler::{Suspicion, View};
use scp_state::State;

use self::machines::Machines;
use crate::{checks::Violation, entropy::SplitMix};

const VM: VmId = VmId::from_u128(1);
const IMAGE: ImageId = ImageId::from_u128(1);
const STEPS: usize = 4_000;
const STEP_MS: u64 = 20;
/// The simulated time per fault-free round, in which all components take a step. A wait fails after `ROUNDS_MAX` rounds.
const ROUND_MS: u64 = 2_000;
const ROUNDS_MAX: usize = 400;

/// The process of a node.
struct Scpd {
    agent: Agent,
    /// Number of states of the history that this node has applied.
    applied: usize,
    ops: Vec<Op>,
    reports: Vec<Report>,
    heard_at: Timestamp,
}

struct MigrationRig {
    rng: SplitMix,
    now: Timestamp,
    history: Vec<State>,
    nodes: BTreeMap<NodeId, Scpd>,
    machines: Machines,
    /// The node that is off, or frozen or cut off while its guests keep running. With at most one, the city has a quorum.
    away: Option<NodeId>,
    /// Reports about migrations, which may be committed again at any time.
    earlier: Vec<ReportBatch>,
    cuts_streams: bool,
}

/// Runs one seed, and returns how many migrations were completed.
pub fn run(seed: u64) -> Result<u64, Violation> {
    let mut rig = MigrationRig::new(seed);
    let played = rig.play();
    let outcome = rig.machines.broken.take().map_or(played, Err);
    outcome.map_err(|why| Violation(format!("live migration: {why}")))?;

    let last =
        rig.history.iter().filter_map(|state| state.compute.vms.get(&VM)?.control.migration.as_deref());
    let done: BTreeSet<_> = last.filter(|it| it.phase == MigrationPhase::Done).map(|it| it.epoch).collect();
    Ok(done.len() as u64)
}

impl MigrationRig {
    fn new(seed: u64) -> Self {
        let mut rig = Self {
            rng: SplitMix::new(seed),
            now: Timestamp(1_000_000),
            history: vec![State::default()],
            nodes: BTreeMap::new(),
            machines: Machines::default(),
            away: None,
            earlier: Vec::new(),
            cuts_streams: false,
        };

        rig.found();
        founding::nodes().into_iter().for_each(|node| rig.restart(node));
        rig
    }

    fn play(&mut self) -> Result<(), String> {
        self.until("the VM starts", Self::is_at_rest)?;

        // Some seeds have few faults, so that migrations also get to their last steps.
        let faults_per_mille = [2, 10, 30][self.draw(3)];
        for _ in 0..STEPS {
            if self.rng.chance(faults_per_mille) {
                self.fault();
            }
            self.step();
        }

        self.heal()?;
        let boots = self.machines.boots;
        self.drain("a drain without faults", |_, _| ())?;
        if self.machines.boots != boots {
            return Err("a drain without faults has restarted the guest".into());
        }

        self.drain("a drain whose streams are cut", |rig, _| rig.cuts_streams = true)?;
        self.drain("a drain to a hung hypervisor", |rig, to| rig.machines.on(to).is_hypervisor_hung = true)?;

        self.drain("a failover beside a hung hypervisor", |rig, to| {
            rig.machines.on(to).is_hypervisor_hung = true;
            let home = rig.home();
            rig.lose_power(home);
        })
    }

    fn state(&self) -> &State {
        self.history.last().expect("the history begins with the empty state")
    }

    fn vm(&self) -> &Vm {
        &self.state().compute.vms[&VM]
    }

    fn home(&self) -> NodeId {
        self.vm().node().unwrap_or(founding::nodes()[0])
    }

    fn draw(&mut self, bound: usize) -> usize {
        usize::try_from(self.rng.below(bound as u64)).expect("it is below a small number")
    }

    fn any_node(&mut self) -> NodeId {
        founding::nodes()[self.draw(3)]
    }

    fn leader(&self) -> NodeId {
        founding::nodes().into_iter().find(|node| Some(*node) != self.away).expect("one node at most is away")
    }

    fn propose(&mut self, actor: Actor, command: Command) -> Result<(), Rejection> {
        let mut state = self.state().clone();
        let index = state.index + 1;
        let proposal =
            Proposal { request: RequestId::from_u128(index.into()), actor, time: self.now, command };
        let result = state.apply(index, &proposal).answer.result;
        self.history.push(state);
        result
    }

    /// Proposes a command, and ignores a refusal.
    fn ask(&mut self, command: Command) {
        let _ = self.propose(Actor::Local(self.leader()), command);
    }

    fn restart(&mut self, node: NodeId) {
        self.machines.on(node).end_scpd();
        let (mut agent, heard_at) = (Agent::new(node), self.now);
        agent.observed(self.machines.observe(node));
        let applied = self.nodes.get(&node).map_or(self.history.len(), |before| before.applied);
        self.nodes.insert(node, Scpd { agent, applied, ops: Vec::new(), reports: Vec::new(), heard_at });
    }

    fn lose_power(&mut self, node: NodeId) {
        if self.away.is_none() {
            self.away = Some(node);
            self.machines.on(node).cut_power();
        }
    }

    fn bring_back(&mut self) {
        if let Some(node) = self.away.take()
            && std::mem::take(&mut self.machines.on(node).is_off)
        {
            self.restart(node);
        }
    }

    fn fault(&mut self) {
        let node = self.any_node();
        match self.draw(12) {
            0 => self.lose_power(node),
            1 => self.away = self.away.or(Some(node)),
            2 if self.away != Some(node) => self.restart(node),
            3 => self.machines.on(node).crash_guest(),
            4 | 5 => self.machines.on(node).kill_head(),
            6 => self.machines.cut_stream(node),
            7 => {
                let epoch = self.vm().migration().map(|migration| migration.epoch).unwrap_or_default();
                let step = MigrationStep::Cancel { epoch, why: "it was cancelled".into() };
                self.ask(Command::MigrateVm(MigrateVm::new(VM, step)));
            }
            8 => {
                let action = if self.vm().control.is_paused { VmAction::Unpause } else { VmAction::Pause };
                self.ask(Command::ControlVm(Box::new(ControlVm { vm: VM, action })));
            }
            _ if !self.earlier.is_empty() => {
                let at = self.draw(self.earlier.len());
                let batch = self.earlier[at].clone();
                let _ = self.propose(Actor::Node(batch.node), Command::Report(batch));
            }
            _ => {}
        }
    }

    fn step(&mut self) {
        self.now = self.now.plus_ms(STEP_MS);
        let node = self.any_node();
        match self.draw(100) {
            0..15 => self.machines.work(node),
            15..20 => self.schedule(),
            20..23 if self.state().migration_target(self.vm()).is_ok() && self.vm().migration().is_none() => {
                self.ask(Command::MigrateVm(MigrateVm::new(VM, MigrationStep::Begin { to: node })));
            }
            23 if self.rng.chance(400) => self.bring_back(),
            _ if self.away == Some(node) => {}
            24..26 => self.observe(node),
            26..36 => self.machines.transfer(node),
            36..55 => self.catch_up(node),
            55..80 => self.carry_out(node),
            80..100 => self.report(node),
            _ => {}
        }
    }

    fn scpd(&mut self, node: NodeId) -> &mut Scpd {
        self.nodes.get_mut(&node).expect("each node has its process")
    }

    fn observe(&mut self, node: NodeId) {
        let facts = self.machines.observe(node);
        self.machines.on(node).events.clear();
        self.scpd(node).agent.observed(facts);
    }

    /// Brings the node up to the newest state, passes pending driver events to its agent, and lets the agent plan.
    fn catch_up(&mut self, node: NodeId) {
        (self.scpd(node).applied, self.scpd(node).heard_at) = (self.history.len(), self.now);
        self.plan(node);
    }

    fn plan(&mut self, node: NodeId) {
        let scpd = self.nodes.get_mut(&node).expect("each node has its process");
        self.machines.on(node).events.drain(..).for_each(|fact| scpd.agent.noticed(fact));

        let is_fresh = self.now.since_ms(scpd.heard_at) < 1_500;
        let standing = if is_fresh { Standing::CaughtUp } else { Standing::Behind };
        let plan = scpd.agent.plan(&self.history[scpd.applied - 1], standing, self.now);
        scpd.ops.extend(plan.ops);

        match scpd.reports.is_empty() {
            true => scpd.reports = plan.reports,
            false => scpd.agent.not_sent(&plan.reports),
        }
    }

    fn carry_out(&mut self, node: NodeId) {
        let (count, now) = (self.scpd(node).ops.len(), self.now);
        let at = self.draw(count.max(1));

        let is_hung = self.machines.on(node).is_hypervisor_hung;
        let returns = |op: &Op| !is_hung || op.subject() != OpSubject::Unit(Unit::Vm(VM));
        if self.scpd(node).ops.get(at).is_some_and(returns) {
            let op = self.scpd(node).ops.remove(at);
            let fenced = Failure { class: FailureClass::Fenced, message: "fenced".into() };
            self.plan_with_events(node);
            let outcome = self.machines.carry_out(node, &op).ok_or(fenced);
            self.scpd(node).agent.finished(&op, outcome, now);
            self.plan(node);
        }
    }

    /// Delivers pending driver events to the agent, so that an event from before an op never arrives after the op's result.
    fn plan_with_events(&mut self, node: NodeId) {
        if !self.machines.on(node).events.is_empty() {
            self.plan(node);
        }
    }

    fn report(&mut self, node: NodeId) {
        let reports = std::mem::take(&mut self.scpd(node).reports);
        if reports.is_empty() {
            return;
        }
        let of_migration = reports.iter().filter(|report| matches!(report, Report::Migration { .. }));
        self.earlier.extend(of_migration.map(|report| ReportBatch { node, reports: vec![report.clone()] }));
        let _ = self.propose(Actor::Node(node), Command::Report(ReportBatch { node, reports }));
    }

    fn schedule(&mut self) {
        let heard: BTreeSet<NodeId> =
            self.nodes.keys().copied().filter(|node| Some(*node) != self.away).collect();
        let silent = self.away.filter(|node| self.state().nodes[node].is_up());
        let suspicions = silent.map(|node| {
            let silence = self.now.since_ms(self.nodes[&node].heard_at);
            let observers = heard.iter().map(|observer| (*observer, Some(silence))).collect();
            Suspicion { node, evidence: Evidence { leader_silence_ms: silence, observers } }
        });
        let (me, suspicions) = (self.leader(), suspicions.into_iter().collect());

        let view = View {
            now: self.now,
            me,
            leader_since: Timestamp(0),
            suspicions,
            heard,
            time_zones: [].into(),
            servers_there: BTreeSet::new(),
        };

        for command in scp_scheduler::plan(self.state(), &view) {
            let _ = self.propose(Actor::Leader(me), command);
        }
    }

    /// Steps all components until the condition holds.
    fn until(&mut self, what: &str, holds: impl Fn(&Self) -> bool) -> Result<(), String> {
        for _ in 0..ROUNDS_MAX {
            self.now = self.now.plus_ms(ROUND_MS);
            for node in
                founding::nodes().into_iter().filter(|node| Some(*node) != self.away).collect::<Vec<_>>()
            {
                self.observe(node);
                self.catch_up(node);
                (0..self.scpd(node).ops.len()).for_each(|_| self.carry_out(node));
                if self.cuts_streams {
                    self.machines.cut_stream(node);
                }
                self.machines.transfer(node);
                self.machines.work(node);
                self.report(node);
            }

            self.schedule();
            if holds(self) {
                return Ok(());
            }
        }

        Err(format!(
            "this does not happen: {what}; the VM is {:?} with {:?}",
            self.vm().status,
            self.vm().control.migration
        ))
    }

    /// The VM runs where the state says and nowhere else, can move live, and has two replicas in sync.
    fn is_at_rest(&self) -> bool {
        let (state, vm) = (self.state(), self.vm());
        let runs_on =
            self.machines.all.iter().filter(|(_, machine)| machine.is_running()).map(|(node, _)| *node);
        let is_whole = |status: &scp_model::volume::VolumeStatus| {
            status.in_sync().count() == 2 && status.replicas.len() == 2
        };
        runs_on.eq(vm.node())
            && state.migration_target(vm).is_ok()
            && state.evictions.is_empty()
            && state.nodes_up().count() == 3
            && state.storage.volumes.values().all(is_whole)
            && vm.control.migration.as_ref().is_none_or(|migration| !migration.is_in_progress())
    }

    fn heal(&mut self) -> Result<(), String> {
        self.bring_back();
        self.cuts_streams = false;
        self.ask(Command::ControlVm(Box::new(ControlVm { vm: VM, action: VmAction::Unpause })));

        for node in founding::nodes() {
            self.machines.on(node).is_hypervisor_hung = false;
            self.ask(Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable: true }));
        }

        for _ in 0..3 {
            let before = self.machines.acknowledged;
            self.until("the VM runs and writes", |rig| {
                rig.is_at_rest() && rig.machines.acknowledged > before + 3
            })?;
            // Advance the time until earlier migration failures are forgotten.
            self.now = self.now.plus_ms(scp_model::vm::migration::FAILURES_REMEMBERED_MS);
        }

        Ok(())
    }

    /// Drains the VM's node, and calls `trouble` with the destination as soon as a migration has begun.
    fn drain(&mut self, what: &str, trouble: impl Fn(&mut Self, NodeId)) -> Result<(), String> {
        let node = self.home();
        self.ask(Command::DrainNode(DrainNode { node, keeps_data: false }));
        self.schedule();

        let to = self.vm().migration().ok_or_else(|| format!("{what} begins no migration"))?.to;
        trouble(self, to);

        // Also accept a placement on the hung hypervisor, where the VM cannot run: the scheduler may put a
        // restarted VM there like any new VM.
        let has_left = |rig: &Self| {
            let is_hung = |at: NodeId| rig.machines.all[&at].is_hypervisor_hung;
            rig.vm()
                .node()
                .is_some_and(|at| at != node && (is_hung(at) || rig.vm().status.phase == VmPhase::Running))
        };
        self.until(&format!("{what} ends"), has_left)?;
        self.heal()
    }
}
