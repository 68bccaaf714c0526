//! The reconciler of a node: compares the desired with the observed state, issues operations (*ops*) for the
//! differences, and reports changes. Pure: no clock, no I/O, no randomness.
//!
//! ```text
//!   State (own copy) ─────────────▶┌───────┐─▶ ops      to the drivers; each answered by `finished`
//!   Driver::observe ─▶ observed ──▶│ Agent │─▶ reports  proposed as one ReportBatch
//!   Driver::events  ─▶ noticed ───▶└───────┘─▶ wake_at  deadline for the next plan
//! ```
//!
//! # Flow
//! The node calls [`Agent::plan`] after a state change, an observation, a driver event or a finished op,
//! and at `wake_at`. The node observes at startup, every few seconds, and whenever driver events may
//! have been lost. The first start, a process restart, a server restart and a failover all take the
//! same path: observe, compare, issue ops.
//!
//! # Order of a round
//! 1. **Removals**: units evicted from this node, and instances whose epoch is no longer granted here.
//!    Nothing is started or fetched on this node until a driver has confirmed each removal. If a removal keeps
//!    failing ([`REMOVAL_STRICT_MS`], [`REMOVAL_TRIES_STRICT`]), it blocks only its own VM.
//!    Only a confirmed removal completes an eviction: a unit that is not observed may still be
//!    partly there.
//! 2. **Volumes**: replicas are served to the head (volume frontend) that the state names, and heads run with the replicas that
//!    the state names. A head's findings about its replicas are reported immediately: a guest may be waiting.
//!    Database members get their roles, and application instances are started.
//! 3. **VMs** placed here are started, stopped, rebooted, or restarted by policy. An instance with the
//!    granted epoch is *adopted* unchanged.
//! 4. **Images** are fetched if assigned or needed by a VM, and removed otherwise.
//! 5. **Reports** are sent where the state differs from the observation. A report is repeated
//!    after [`RESEND_MS`] if the state still does not reflect it.
//!
//! # Guarantees
//! - The agent removes only units that the state evicted, or granted once and no longer grants.
//!   A unit unknown to the state is an *orphan*: it is listed, never touched, and its images are retained.
//! - An instance with an epoch beyond the state's index is left alone: the local state is outdated.
//! - Nothing is started while [`Standing::Behind`] or while the node is marked down: the unit may be running
//!   elsewhere by now. Running units keep running.
//! - At most one op per subject is in progress, and [`STARTS_MAX`], [`FETCHES_MAX`], [`ENDS_MAX`] for one project.
//!   Other projects get a third more.
//! - An [`Agent`] that lost its memory converges to the same result.
//!
//! # Assumptions
//! - Drivers respond in finite time, and read facts back from the engine.
//! - The state's index never falls below an index that this node acted on (its log is durable).
//!
//! # Caveats
//! - A guest's shutdown timeout starts again when `scpd` restarts.
//! - A guest that shuts itself down just as its owner restarts it may end up stopped.

mod backoff;
mod claim;
pub mod databases;
mod disks;
mod images;
mod instances;
pub mod logins;
mod memory;
mod migrations;
pub mod network;
mod report;
mod round;
pub mod routing;
mod vm;
mod vms;
mod volumes;
mod world;

use scp_model::{
    Fact, NodeId, Op, Report, Text, Timestamp,
    fact::RunState,
    op::{Failing, OpSubject},
};
use scp_state::State;

pub use crate::instances::environment_of;
pub use crate::{
    backoff::{PAUSE_MS_MAX, PAUSE_MS_MIN},
    images::{FETCH_TRIES, UNKNOWN_IMAGE_MS},
    memory::{RESEND_MS, STABLE_MS},
    round::{ENDS_MAX, FETCHES_MAX, REMOVAL_STRICT_MS, REMOVAL_TRIES_STRICT, STARTS_MAX},
};

/// Minimum number of failed attempts before an op counts as failing. Earlier failures are normal, because a
/// dependency may be ready a moment later.
pub const FAILING_TRIES_MIN: u32 = 3;
/// Maximum number of failing ops that are reported. If more fail, they probably share a cause, so a sample is
/// enough.
pub const FAILING_MAX: usize = 20;

/// One node's agent. All of its memory can be rebuilt: a new agent converges to the same state.
#[derive(Debug, Clone)]
pub struct Agent {
    me: NodeId,
    world: world::World,
    memory: memory::Memory,
    /// The server is stopping its guests and applications, so the agent only maintains their storage.
    pub is_shutting_down: bool,
    /// The server's accelerator, and with it the CPU model of its guests, was unknown at the last observation.
    pub is_probing_kvm: bool,
}

/// How current the node's copy of the state is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Since this process started, and within the last few seconds, the leader has confirmed that the local
    /// state holds everything committed.
    CaughtUp,
    /// The local state may be outdated. No unit is started, since it may have moved to another node, and
    /// nothing is reported. Removals are still executed, because a newer state cannot revoke them.
    Behind,
}

/// The agent's next actions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Plan {
    /// Ops to run concurrently, at most one at a time per subject. The result of each must be passed to
    /// [`Agent::finished`].
    pub ops: Vec<Op>,
    /// The objects whose running op [waits for a guest](Op::waits_for_guest) but has become obsolete. The
    /// caller must abort each such op and report it as failed.
    pub cancelled: Vec<OpSubject>,
    /// At most [`REPORTS_MAX`](scp_model::fact::REPORTS_MAX) reports. Propose batches in order, one at a
    /// time. No response is needed: a report that the state does not reflect after a while is issued again.
    pub reports: Vec<Report>,
    /// When to plan again although nothing happened.
    pub wake_at: Option<Timestamp>,
}

/// Why an op failed: the driver's error, reduced to what matters here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    pub class: FailureClass,
    /// Human-readable reason. It must not vary between attempts, or every attempt is reported.
    pub message: Text,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureClass {
    /// A later attempt may succeed.
    Retryable,
    /// The failure needs an administrator. The op is retried at long intervals.
    Terminal,
    /// The node has a unit with a higher epoch, so its copy of the state is stale.
    Fenced,
}

impl Agent {
    pub fn new(me: NodeId) -> Self {
        Self {
            me,
            world: world::World::default(),
            memory: memory::Memory::new(me),
            is_shutting_down: false,
            is_probing_kvm: false,
        }
    }

    /// Records that a full observation starts. Events and ops that update a unit until it ends take precedence over it.
    /// Otherwise a slow observation would report a stopped VM as stopping again, or a crashed instance as healthy.
    pub fn begin_observation(&mut self) {
        self.world.begin_observation();
    }

    /// Records a full observation of the node (`Driver::observe`). Nothing is planned before the first call,
    /// because an unobserved node is not known to be empty.
    pub fn observed(&mut self, facts: Vec<Fact>) {
        self.world.observe(facts);
    }

    /// Handles an event that a driver sent without being polled (`Driver::events`).
    pub fn noticed(&mut self, fact: Fact) {
        self.world.learn(fact);
    }

    /// Records reports of the last plan that could not be sent. The next plan repeats them without the usual
    /// resend delay.
    pub fn not_sent(&mut self, reports: &[Report]) {
        self.memory.forget_reports(reports);
    }

    /// Records the outcome of an op that [`Agent::plan`] returned.
    pub fn finished(&mut self, op: &Op, outcome: Result<Vec<Fact>, Failure>, now: Timestamp) {
        let failure = match outcome {
            Ok(facts) => {
                self.memory.note_force(&facts);
                self.world.carried_out(op, facts);
                None
            }
            Err(Failure { class: FailureClass::Fenced, message }) => match op {
                // The VM on this node has a newer epoch, so the VM that was to be removed is already gone.
                Op::RemoveVm { vm, epoch } => {
                    self.world.removed((*vm).into(), *epoch);
                    None
                }
                Op::RemoveUnit { unit, epoch } => {
                    self.world.removed(*unit, *epoch);
                    None
                }
                Op::EnsureVm(_)
                | Op::StopVm { .. }
                | Op::RebootVm { .. }
                | Op::EnsureReplica(_)
                | Op::EnsureHead(_)
                | Op::RemoveDisk { .. }
                | Op::EnsureMember(_)
                | Op::EnsureInstance(_)
                | Op::Migrate(_)
                | Op::StoreBuild(_)
                | Op::EnsureImage(_)
                | Op::RemoveImage { .. } => Some(Failure { class: FailureClass::Fenced, message }),
            },
            Err(failure) => Some(failure),
        };

        self.memory.doubt(op, failure.as_ref(), self.world.observations);
        self.memory.finished(op, failure, now);

        let is_paused = |key| self.world.vms.get(&key).is_some_and(|fact| fact.run == RunState::Paused);
        if matches!(op, Op::EnsureReplica(_) | Op::EnsureHead(_) | Op::EnsureMember(_))
            || matches!(op, Op::EnsureVm(order) if is_paused((order.vm, order.epoch)))
        {
            self.memory.retry_soon(op.subject(), now);
        }
    }

    /// The objects whose ops keep failing on this node, with their latest errors; at most [`FAILING_MAX`].
    pub fn failing(&self) -> Vec<Failing> {
        self.memory.failing(FAILING_TRIES_MIN).take(FAILING_MAX).collect()
    }

    /// Plans the next actions from the node's own copy of the state.
    pub fn plan(&mut self, state: &State, standing: Standing, now: Timestamp) -> Plan {
        if !self.world.complete {
            return Plan::default();
        }

        self.memory.follow_clock(now);
        let view = round::NodeView {
            me: self.me,
            state,
            standing,
            now,
            is_shutting_down: self.is_shutting_down,
            is_probing_kvm: self.is_probing_kvm,
        };

        let plan = round::Round::plan(&view, &self.world, &mut self.memory);
        self.world.forget_removals(|unit| state.evictions.contains_key(&(self.me, unit)));
        self.world.forget_migrations(|vm| state.migration_of(vm).map(|migration| migration.epoch));
        plan
    }
}
