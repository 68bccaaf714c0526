//! Benchmarks placement in a large city, through the state machine: each VM is created, planned and bound by commands that
//! `State::apply` applies in place; nothing is published, sent or stored. The city is at the current format level: each VM
//! has a memory overhead, and a port in its project's network.
//!
//! # What is measured
//! - **Fill**: 6,700 nodes of two sizes in 8 zones. VMs of five flavors and eight images are requested in batches until one is
//!   refused; a tenth are bound to a zone, and a tenth are in anti-affinity groups of five. Nodes report the image copies that
//!   the scheduler requests. The time is taken after 2,000,000 placements. Nomad's C2M placed 2,000,000 containers on 6,100
//!   clients in 22 minutes. That time includes its network, log and clients, and ours does not: the ratio shows only the order
//!   of magnitude.
//! - **Decision**: a round's time divided by the VMs that it bound; and a whole round with one waiting VM.
//! - **Loss**: a fifth of the nodes fail together in a city of 10,000 VMs; measured from the evidence until the last of about
//!   2,000 VMs is bound again.
//!
//! # What is checked, outside the timing
//! All constraints, from the records alone; the state's own invariants; the first choice of every 250th round, against a scan
//! of all nodes; and, at the first refusal, that no node was feasible.
//!
//! `SCP_BENCH_VMS` and `SCP_BENCH_NODES` reduce the size.

mod city;
mod measure;
mod oracle;

use std::{collections::BTreeSet, time::Duration};

use city::Fleet;
use measure::{Goal, cpu, percentile, print, print_goal, timed};
use mimalloc::MiMalloc;
use scp_model::{
    Actor, Command, NodeId, Report, Timestamp,
    fact::ReportBatch,
    node::{Evidence, Node},
};
use scp_scheduler::{COMMANDS_MAX, Suspicion, View, plan};
use scp_state::invariants;

/// The same allocator as in `scpd`.
#[global_allocator]
static ALLOCATOR: MiMalloc = MiMalloc;

/// Number of VMs created between two scheduler rounds. It is small enough for one round to place them all.
const BATCH: u64 = COMMANDS_MAX as u64 / 4 * 3;
const NODES: u64 = 6_700;
const VMS: u64 = 2_000_000;
/// Every this many scheduler rounds, a placement is checked against an exhaustive search of all nodes.
const CHECK_EVERY: usize = 250;
/// Number of timed scheduler rounds with a single pending VM.
const LONE_ROUNDS: usize = 500;
/// Number of VMs in the node loss scenario. A fifth of them are on the lost nodes.
const LOSS_VMS: u64 = 10_000;

fn main() {
    let nodes = number("SCP_BENCH_NODES", NODES);
    fill(nodes, number("SCP_BENCH_VMS", VMS));
    lose_a_fifth(nodes, LOSS_VMS);
}

fn number(variable: &str, default: u64) -> u64 {
    match std::env::var(variable) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{variable} is a whole number, not {text:?}")),
        Err(_) => default,
    }
}

/// Time spent in each phase of a run.
#[derive(Default)]
struct Times {
    create: Duration,
    plan: Duration,
    apply: Duration,
}

impl Times {
    fn all(&self) -> Duration {
        self.create + self.plan + self.apply
    }
}

fn ask(city: &mut Fleet) {
    for _ in 0..BATCH {
        city.create();
    }
}

fn view(city: &Fleet, suspicions: Vec<Suspicion>) -> View {
    View {
        now: city.now,
        me: city.leader,
        leader_since: Timestamp(0),
        suspicions,
        heard: BTreeSet::new(),
        time_zones: [].into(),
        servers_there: BTreeSet::new(),
    }
}

/// Runs one scheduler round. Returns the number of bindings, and the planning time.
fn round(city: &mut Fleet, view: &View, times: &mut Times) -> (u64, Duration) {
    let mut planning = Duration::ZERO;
    let commands = timed(&mut planning, || plan(&city.state, view));
    times.plan += planning;
    let bound = timed(&mut times.apply, || apply(city, commands));
    (bound, planning)
}

/// Applies the scheduler's commands. Image fetches complete immediately.
fn apply(city: &mut Fleet, commands: Vec<Command>) -> u64 {
    let mut bound = 0;
    for command in commands {
        let fetched = match &command {
            Command::AssignImage(assign) if assign.wanted => Some((assign.node, assign.image)),
            Command::BindVm(_) => {
                bound += 1;
                None
            }
            _ => None,
        };

        city.lead(command);
        if let Some((node, image)) = fetched {
            let reports = vec![Report::ImageHeld { image }];
            city.must(Actor::Node(node), Command::Report(ReportBatch { node, reports }));
        }
    }
    bound
}

fn fill(nodes: u64, vms: u64) {
    let mut city = Fleet::new(nodes);
    let (mut times, cpu_before) = (Times::default(), cpu());
    let (mut cpu_checks, mut decisions, mut rounds) = (Duration::ZERO, Vec::new(), Vec::new());
    let (mut placed, mut checked, mut wrong, mut reached) = (0, 0, 0, None);
    loop {
        timed(&mut times.create, || ask(&mut city));
        city.now = city.now.plus_ms(1);

        if rounds.len().is_multiple_of(CHECK_EVERY) {
            let before = cpu();
            checked += 1;
            wrong += u64::from(!first_is_best(&city));
            cpu_checks += cpu() - before;
        }

        let view = view(&city, Vec::new());
        let (bound, planning) = round(&mut city, &view, &mut times);
        placed += bound;
        rounds.push(planning.as_secs_f64() * 1e3);
        decisions.push(planning.as_secs_f64() * 1e6 / bound.max(1) as f64);

        if placed >= vms && reached.is_none() {
            reached = Some((times.all(), cpu() - cpu_before - cpu_checks));
            report_times(&times, placed);
        }

        if bound < BATCH {
            break;
        }
    }

    let (wall, cpu) = reached.unwrap_or((Duration::MAX, Duration::MAX));
    print("nodes", nodes as f64, "nodes");
    print("placed_at_first_refusal", placed as f64, "VMs");
    print_goal("fill_wall", wall.as_secs_f64(), Goal::AtMost(60.0), "s");
    print_goal("fill_cpu", cpu.as_secs_f64(), Goal::AtMost(120.0), "s");
    print("times_faster_than_c2m", 22.0 * 60.0 / wall.as_secs_f64(), "ratio");
    print_goal("decision_p99", percentile(&mut decisions, 99) / 1e3, Goal::AtMost(1.0), "ms");

    print("decision_p50", percentile(&mut decisions, 50) / 1e3, "ms");
    print("round_p99", percentile(&mut rounds, 99), "ms");
    print("round_p50", percentile(&mut rounds, 50), "ms");
    print_goal("full_at_first_refusal", oracle::fullness(&city.state), Goal::AtLeast(95.0), "%");
    print("choices_compared", checked as f64, "rounds");
    print_goal("choices_not_the_best", wrong as f64, Goal::AtMost(0.0), "rounds");
    check(&city);
    lone_rounds(city);
    print("memory_max", measure::memory_mib_max() as f64, "MiB");
}

fn report_times(times: &Times, placed: u64) {
    for (name, part) in [("create", times.create), ("plan", times.plan), ("apply", times.apply)] {
        print(&format!("{name}_per_vm"), part.as_secs_f64() * 1e6 / placed as f64, "us");
    }
}

/// Whether the next round's first placement matches an exhaustive search of all nodes.
fn first_is_best(city: &Fleet) -> bool {
    let first = plan(&city.state, &view(city, Vec::new())).into_iter().find_map(|command| match command {
        Command::BindVm(bind) => Some(bind),
        _ => None,
    });
    let Some(bind) = first else { return false };
    let vm = city.state.compute.vms.get(&bind.vm);
    vm.is_some_and(|vm| oracle::best(&city.state, vm) == Some(bind.node))
}

/// Checks the constraints and invariants, and that no pending VM fits on any node.
fn check(city: &Fleet) {
    let state = &city.state;
    let unjust = state.pending_vms().filter(|vm| oracle::best(state, vm).is_some()).count();
    let violations = oracle::violations(state);
    print_goal("violated_constraints", violations as f64, Goal::AtMost(0.0), "VMs and nodes");
    print_goal("refused_though_feasible", unjust as f64, Goal::AtMost(0.0), "VMs");
    print("refused", state.derived.pending.len() as f64, "VMs");

    if let Err(broken) = invariants::check(state) {
        panic!("the state's invariants are broken: {broken}");
    }
}

/// Times scheduler rounds with a single pending VM, in the full city.
fn lone_rounds(mut city: Fleet) {
    let (mut times, cpu_before) = (Vec::new(), cpu());
    for _ in 0..LONE_ROUNDS {
        city.create();
        city.now = city.now.plus_ms(1);
        let view = view(&city, Vec::new());
        let (_, planning) = round(&mut city, &view, &mut Times::default());
        times.push(planning.as_secs_f64() * 1e3);
    }

    let used = (cpu() - cpu_before).as_secs_f64() * 1e3 / LONE_ROUNDS as f64;
    // This CPU time includes creating and binding the VM.
    print("lone_decision_cpu_mean", used, "ms");
    print_goal("lone_decision_p99", percentile(&mut times, 99), Goal::AtMost(1.0), "ms");
    print("lone_decision_p50", percentile(&mut times, 50), "ms");
}

fn lose_a_fifth(nodes: u64, vms: u64) {
    let mut city = Fleet::new(nodes);
    for _ in 0..vms.div_ceil(BATCH) {
        ask(&mut city);
        let view = view(&city, Vec::new());
        round(&mut city, &view, &mut Times::default());
    }

    let leader = city.leader;
    let lost: BTreeSet<NodeId> =
        city.state.nodes.keys().copied().filter(|node| *node != leader).step_by(5).collect();
    let witnesses: Vec<NodeId> =
        city.state.nodes.keys().copied().filter(|node| !lost.contains(node)).take(5).collect();
    let displaced = lost.iter().map(|node| city.state.vms_on(*node).count()).sum::<usize>();

    let suspicion = |node: &NodeId| {
        let observers = witnesses.iter().map(|witness| (*witness, Some(3_000))).collect();
        Suspicion { node: *node, evidence: Evidence { leader_silence_ms: 3_000, observers } }
    };

    let (mut times, cpu_before, mut rounds) = (Times::default(), cpu(), 0);
    while lost.iter().any(|node| city.state.vms_on(*node).next().is_some())
        || !city.state.derived.pending.is_empty()
    {
        let silent = lost.iter().filter(|node| city.state.nodes.get(*node).is_some_and(Node::is_up));
        let view = view(&city, silent.map(suspicion).collect());
        round(&mut city, &view, &mut times);
        rounds += 1;
        assert!(rounds < 1_000, "what was lost finds a place within bounded rounds");
    }

    let used = cpu() - cpu_before;
    print("loss_vms", displaced as f64, "VMs");
    print("loss_rounds", f64::from(rounds), "rounds");
    print_goal("loss_wall", times.all().as_secs_f64() * 1e3, Goal::AtMost(250.0), "ms");
    print("loss_plan", times.plan.as_secs_f64() * 1e3, "ms");
    print("loss_cpu", used.as_secs_f64() * 1e3, "ms");

    let violations = oracle::violations(&city.state);
    print_goal("loss_violated_constraints", violations as f64, Goal::AtMost(0.0), "VMs and nodes");

    if let Err(broken) = invariants::check(&city.state) {
        panic!("the state's invariants are broken: {broken}");
    }
}
