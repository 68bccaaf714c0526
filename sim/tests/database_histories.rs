//! Tests databases under all server faults: no committed row is lost, and in the end
//! each database has a primary and replicas that are in sync.
//!
//! State, scheduler and agents are the production code; an engine is a list of rows.

#[path = "../../control/scheduler/tests/town/mod.rs"]
mod town;

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use scp_agent::{Agent, Standing};
use scp_model::{
    Actor, Command, NodeId, Op, ResourceId, Unit,
    command::{CreateResource, DrainNode, MarkNodeUp, ReplacePrimary, SetNodeSchedulable},
    database::{Database, Engine},
    fact::ReportBatch,
    op::OpSubject,
};
use scp_scheduler::View;
use scp_sim::{administration::database_of, databases::Databases};
use scp_state::State;
use town::Town;

const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];
const SHOP: ResourceId = ResourceId::from_u128(1);

#[derive(Debug, Clone)]
enum Step {
    /// The leader runs the scheduler and proposes its commands.
    Lead,
    /// An agent plans from a state that may be some changes old, and executes all its ops.
    Work {
        node: usize,
        behind: usize,
        reports_lost: bool,
    },
    Wait(u64),
    /// Everything on the server ends.
    PowerOff(usize),
    PowerOn(usize),
    Drain(usize),
    Uncordon(usize),
    /// A user requests a switchover.
    SwitchOver,
}

fn step() -> impl Strategy<Value = Step> {
    let node = || 0..NODES.len();
    prop_oneof![
        12 => Just(Step::Lead),
        30 => (node(), 0..4usize, prop::bool::weighted(0.1))
            .prop_map(|(node, behind, reports_lost)| Step::Work { node, behind, reports_lost }),
        8 => (1..3_000u64).prop_map(Step::Wait),
        3 => node().prop_map(Step::PowerOff),
        4 => node().prop_map(Step::PowerOn),
        1 => node().prop_map(Step::Drain),
        1 => node().prop_map(Step::Uncordon),
        1 => Just(Step::SwitchOver),
    ]
}

struct DatabaseRig {
    town: Town,
    engines: Databases,
    agents: BTreeMap<NodeId, Agent>,
    off: BTreeSet<NodeId>,
    /// Earlier states, for agents that lag.
    past: Vec<State>,
    /// The index in `past` that each agent saw last, which never decreases.
    seen: BTreeMap<NodeId, usize>,
}

impl DatabaseRig {
    fn new(members: u8) -> Self {
        let mut town = Town::of(&NODES);

        let (name, project, spec) = (town::name("shop"), Some(town::PROJECT), database_of(members));
        let create = CreateResource { id: SHOP, name, project, spec };
        town.lead(Command::CreateResource(Box::new(create))).expect("a database");

        let agents = town.state.nodes.keys().map(|node| (*node, Agent::new(*node))).collect();
        let past = vec![town.state.clone()];
        Self {
            town,
            engines: Databases::default(),
            agents,
            off: BTreeSet::new(),
            past,
            seen: BTreeMap::new(),
        }
    }

    fn node(&self, at: usize) -> NodeId {
        self.town.node(NODES[at])
    }

    /// Proposes a command. An outdated one is refused, as in a real city.
    fn propose(&mut self, actor: Actor, command: Command) {
        let _ = self.town.propose(actor, command);
        self.past.push(self.town.state.clone());
    }

    /// The node that acts as the leader, if any can.
    fn leader(&self) -> Option<NodeId> {
        let majority = self.off.len() * 2 < NODES.len();
        self.town.state.nodes.keys().copied().find(|node| majority && !self.off.contains(node))
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Lead => self.lead(),
            Step::Work { node, behind, reports_lost } => self.work(self.node(node), behind, reports_lost),
            Step::Wait(ms) => self.town.pass_ms(ms),
            Step::PowerOff(node) => {
                let node = self.node(node);
                self.off.insert(node);
                self.engines.power_off(node);
                self.agents.insert(node, Agent::new(node));
            }
            Step::PowerOn(node) => drop(self.off.remove(&self.node(node))),
            Step::Drain(node) => {
                let node = self.node(node);
                self.ask(Command::DrainNode(DrainNode { node, keeps_data: false }));
            }
            Step::Uncordon(node) => {
                let node = self.node(node);
                self.ask(Command::SetNodeSchedulable(SetNodeSchedulable { node, schedulable: true }));
            }
            Step::SwitchOver => {
                let basis = self.town.state.storage.databases[&SHOP].revision;
                self.ask(Command::ReplacePrimary(ReplacePrimary { database: SHOP, is_planned: true, basis }));
            }
        }
    }

    fn ask(&mut self, command: Command) {
        if let Some(leader) = self.leader() {
            self.propose(Actor::Leader(leader), command);
        }
    }

    fn lead(&mut self) {
        let Some(leader) = self.leader() else { return };

        let up: Vec<NodeId> = self.town.state.nodes_up().map(|node| node.id).collect();
        for node in up.into_iter().filter(|node| self.off.contains(node)) {
            let name = self.town.node_name(node).to_owned();
            self.town.kill(&name);
        }

        let down = self.town.state.nodes.values().filter(|node| !node.is_up()).map(|node| node.id);
        let back: Vec<NodeId> = down.filter(|node| !self.off.contains(node)).collect();
        for node in back {
            self.propose(Actor::Leader(leader), Command::MarkNodeUp(MarkNodeUp { node }));
        }

        let view = View {
            now: self.town.now,
            me: leader,
            leader_since: scp_model::Timestamp(0),
            suspicions: Vec::new(),
            heard: self.town.state.nodes.keys().copied().filter(|node| !self.off.contains(node)).collect(),
            time_zones: [].into(),
            servers_there: BTreeSet::new(),
        };

        for command in scp_scheduler::plan(&self.town.state, &view) {
            self.propose(Actor::Leader(leader), command);
        }
    }

    fn work(&mut self, node: NodeId, behind: usize, reports_lost: bool) {
        if self.off.contains(&node) {
            return;
        }

        let at = self.past.len().saturating_sub(behind + 1);
        let at = at.max(self.seen.get(&node).copied().unwrap_or(0));
        self.seen.insert(node, at);
        let state = self.past[at].clone();
        let (facts, now) = (self.engines.observe(node), self.town.now);
        let agent = self.agents.get_mut(&node).expect("each node has its agent");
        agent.observed(facts);

        let mut reports = Vec::new();
        for _ in 0..3 {
            let plan = agent.plan(&state, Standing::CaughtUp, now);
            reports.extend(plan.reports);
            for op in plan.ops {
                let facts = match op.subject() {
                    OpSubject::Unit(Unit::Member(_)) => self.engines.carry_out(node, &op),
                    _ => Vec::new(),
                };
                agent.finished(&op, Ok(facts), now);
            }
        }

        // Reports cannot be committed without a quorum.
        if !reports_lost && !reports.is_empty() && self.leader().is_some() {
            self.propose(Actor::Node(node), Command::Report(ReportBatch { node, reports }));
        }
    }

    fn is_whole(&self) -> bool {
        let status = &self.town.state.storage.databases[&SHOP];
        let members = self.town.state.spec_of::<Database>(SHOP).map_or(0, |it| usize::from(it.members));
        status.primary.is_some()
            && status.members.len() == members
            && status.confirmed().count() + 1 == members
    }
}

fn play(members: u8, steps: &[Step]) -> Result<(), TestCaseError> {
    let mut rig = DatabaseRig::new(members);
    let mut done = Vec::new();
    for step in steps {
        rig.take(step);
        done.push(step);
        prop_assert_eq!(
            rig.engines.broken(),
            None,
            "after {} steps: {:?}",
            done.len(),
            rig.town.state.storage.databases
        );
    }

    rig.off.clear();
    for node in 0..NODES.len() {
        rig.take(&Step::Uncordon(node));
    }

    for _ in 0..120 {
        rig.take(&Step::Lead);
        for node in 0..NODES.len() {
            rig.take(&Step::Work { node, behind: 0, reports_lost: false });
        }
        rig.take(&Step::Wait(1_500));
    }

    prop_assert_eq!(rig.engines.broken(), None);
    prop_assert!(rig.is_whole(), "it does not become whole: {:?}", rig.town.state.storage.databases);

    Ok(())
}

#[test]
fn a_report_that_was_not_sent_is_planned_again_without_a_pause() {
    let mut rig = DatabaseRig::new(3);
    let (node, state, now) = (rig.node(0), rig.town.state.clone(), rig.town.state.time);
    let agent = rig.agents.get_mut(&node).expect("each node has its agent");
    agent.observed(vec![scp_model::Fact::Engine { engine: Engine::Postgres, version: "15".into() }]);

    let reports = agent.plan(&state, Standing::CaughtUp, now).reports;
    assert!(!reports.is_empty() && agent.plan(&state, Standing::CaughtUp, now).reports.is_empty());
    agent.not_sent(&reports);
    assert_eq!(agent.plan(&state, Standing::CaughtUp, now).reports, reports);
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn no_row_that_was_said_to_be_safe_is_lost(
        members in 1..=3u8,
        steps in prop::collection::vec(step(), 20..100),
    ) {
        play(members, &steps)?;
    }
}

#[test]
fn an_op_for_a_member_is_one_order() {
    let mut rig = DatabaseRig::new(3);
    for _ in 0..10 {
        rig.take(&Step::Lead);
        rig.take(&Step::Work { node: 0, behind: 0, reports_lost: false });
        rig.take(&Step::Wait(1_000));
    }

    let node = rig.town.node("n1");
    let (state, now) = (rig.town.state.clone(), rig.town.now);
    let agent = rig.agents.get_mut(&node).expect("each node has its agent");
    agent.observed(rig.engines.observe(node));
    let ops = agent.plan(&state, Standing::CaughtUp, now).ops;
    let is_member = |op: &&Op| matches!(op.subject(), OpSubject::Unit(Unit::Member(_)));
    assert_eq!(ops.iter().filter(is_member).count(), 0, "a member that is as ordered is left alone: {ops:?}");
}
