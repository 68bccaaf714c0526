//! The agent's loop: passes the desired and the observed state to the agent, and executes its plan.
//!
//! ```text
//!   state changed ─┐                       ┌─▶ ops ─▶ drivers ─▶ finished ─┐
//!   observed ──────┼─▶ agent.plan(...) ────┼─▶ reports ─▶ proposer         │
//!   noticed ───────┤                       └─▶ wake_at                     │
//!   finished ──────┴◀──────────────────────────────────────────────────────┘
//! ```
//!
//! The agent decides, and this loop executes. Slow work runs concurrently with the loop, so that a slow
//! image never delays a stop.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use scp_agent::{Agent, Failure, FailureClass, Standing};
use scp_model::{
    Actor, Command, Fact, Level, Op, Report, Text, Timestamp,
    fact::{REPORTS_MAX, ReportBatch},
    message::Codes,
    op::{Failing, OpSubject, Role},
    vm::migration::MigrationOp,
};
use scp_vm::{Driver, DriverError, Hypervisor};
use tokio::{
    sync::{oneshot, watch},
    task::JoinSet,
    time::Instant,
};
use tokio_util::sync::CancellationToken;

use crate::{
    consensus::{freshness, proposer::Proposer},
    workloads::shutdown::Stage,
};

/// Interval at which all workloads are observed again even without events, so that a lost event causes at
/// most this delay.
const OBSERVE_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while KVM is probed, because VMs wait for the first observation after the probe.
const OBSERVE_INTERVAL_WHILE_PROBING: Duration = Duration::from_secs(2);

/// The result of a task that ran concurrently with the loop.
enum Done {
    Op(Op, Result<Vec<Fact>, DriverError>),
    Observed(Result<Vec<Fact>, DriverError>),
    Reported,
}

/// The ops that wait for a guest to shut down. Removing an entry cancels its op.
type GuestWaits = BTreeMap<OpSubject, oneshot::Sender<()>>;

/// Runs the agent of this node until cancelled.
pub struct AgentLoop {
    pub proposer: Proposer,
    pub driver: Arc<dyn Driver>,
    pub hypervisor: Arc<dyn Hypervisor>,
    /// When this node last confirmed that its state was current.
    pub fresh: watch::Receiver<Option<Instant>>,
    /// Receives the list of what keeps failing on this node.
    pub failing: watch::Sender<Vec<Failing>>,
    /// The stage of the server's shutdown.
    pub stage: watch::Receiver<Stage>,
}

impl AgentLoop {
    pub async fn run(self, stop: CancellationToken) {
        let mut agent = Agent::new(self.proposer.me());
        let mut events = self.driver.events();
        let mut applied = self.proposer.published.applied();
        let mut fresh = self.fresh.clone();
        let mut stage = self.stage.clone();
        let mut waits = GuestWaits::new();
        let mut running = JoinSet::new();
        let mut reporting = false;
        let mut observing = true;

        // An observation that starts during the probe lacks the processor, without which a guest could not migrate.
        let mut observes_during_probe = self.hypervisor.is_probing_kvm();
        let mut observe_at = self.next_observation();
        self.observe(&mut agent, &mut running);

        let mut wake_at: Option<Timestamp> = None;
        let mut planned = self.proposer.published.state();
        let mut standing = self.standing();
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                Ok(()) = applied.changed() => if self.proposer.published.state().has_machines_of(&planned) {
                    continue;
                },
                // The leader confirms every second that this node is up to date. Plan again only when the
                // node gains or loses that status.
                Ok(()) = fresh.changed() => if self.standing() == standing {
                    continue;
                },
                // Cancel the ops that wait for a guest to stop, because the server's shutdown stops the
                // guests itself, within its own deadline.
                Ok(()) = stage.changed() => waits.clear(),
                Some(fact) = next_event(&mut events) => agent.noticed(fact),
                () = tokio::time::sleep_until(observe_at), if !observing => {
                    observes_during_probe = self.hypervisor.is_probing_kvm();
                    observe_at = self.next_observation();
                    self.observe(&mut agent, &mut running);
                    observing = true;
                }
                () = self.sleep_until_wake(wake_at) => {}
                Some(done) = running.join_next() => match done {
                    Ok(Done::Op(op, outcome)) => self.finished(&mut agent, &op, outcome),
                    Ok(Done::Observed(Ok(facts))) => {
                        observing = false;
                        agent.is_probing_kvm = observes_during_probe;
                        agent.observed(facts);
                    }
                    Ok(Done::Observed(Err(error))) => {
                        observing = false;
                        observe_at = Instant::now() + Duration::from_secs(1);
                        tracing::warn!(%error, "cannot see what runs here");
                    }
                    Ok(Done::Reported) => reporting = false,
                    // The runtime is shutting down.
                    Err(error) if error.is_cancelled() => break,
                    Err(error) => panic!("a driver panicked: {error}"),
                },
            }
            planned = self.proposer.published.state();
            standing = self.standing();

            let mut codes = Codes::default();
            let mut plan = codes.record(|| self.plan(&mut agent, &planned, standing));
            waits.retain(|subject, wait| !wait.is_closed() && !plan.cancelled.contains(subject));
            for op in plan.ops {
                self.carry_out(&mut running, &mut waits, op);
            }

            if reporting {
                // Send one batch of reports at a time, so that they arrive in order. Planning runs again when
                // the batch is done.
                agent.not_sent(&plan.reports);
            } else if !plan.reports.is_empty() {
                reporting = true;
                if plan.reports.len() < REPORTS_MAX
                    && let Some(report) = self.codes_report(&planned, &codes)
                {
                    plan.reports.push(report);
                }
                self.report(&mut running, plan.reports);
            }

            wake_at = plan.wake_at;
            self.failing.send_if_modified(|known| {
                let failing = agent.failing();
                let is_news = *known != failing;
                *known = failing;
                is_news
            });
        }
    }

    fn plan(&self, agent: &mut Agent, state: &scp_state::State, standing: Standing) -> scp_agent::Plan {
        let stage = *self.stage.borrow();
        agent.is_shutting_down = stage > Stage::Running;
        if stage < Stage::Storage { agent.plan(state, standing, self.now()) } else { Default::default() }
    }

    /// Reports the codes of a plan's sentences unless the state has them. A changed sentence is a report itself, so
    /// they need no batch of their own.
    fn codes_report(&self, state: &scp_state::State, codes: &Codes) -> Option<Report> {
        let known = &state.nodes.get(&self.proposer.me())?.codes;
        let codes = codes.within(scp_state::limits::CODES_BYTES_MAX);
        if state.level >= Level::FIFTH && *known != codes { Some(Report::Codes(codes)) } else { None }
    }

    fn now(&self) -> Timestamp {
        self.proposer.clock.now()
    }

    fn standing(&self) -> Standing {
        if scp_mutant::on("lagging-agent") {
            return Standing::CaughtUp;
        }
        if freshness::is_caught_up(&self.fresh) { Standing::CaughtUp } else { Standing::Behind }
    }

    async fn sleep_until_wake(&self, wake_at: Option<Timestamp>) {
        match wake_at {
            Some(at) => tokio::time::sleep(Duration::from_millis(at.since_ms(self.now()).max(1))).await,
            None => std::future::pending().await,
        }
    }

    fn next_observation(&self) -> Instant {
        let is_probing = self.hypervisor.is_probing_kvm();
        Instant::now() + if is_probing { OBSERVE_INTERVAL_WHILE_PROBING } else { OBSERVE_INTERVAL }
    }

    fn observe(&self, agent: &mut Agent, running: &mut JoinSet<Done>) {
        agent.begin_observation();
        let driver = self.driver.clone();
        running.spawn(async move { Done::Observed(driver.observe().await) });
    }

    fn carry_out(&self, running: &mut JoinSet<Done>, waits: &mut GuestWaits, op: Op) {
        tracing::info!(op = %summary(&op), "carrying out");
        let driver = self.driver.clone();

        let (wait, cancelled) = oneshot::channel();
        if op.waits_for_guest() {
            waits.insert(op.subject(), wait);
        }
        running.spawn(async move {
            let outcome = tokio::select! {
                biased;
                outcome = driver.carry_out(&op) => outcome,
                _ = cancelled, if op.waits_for_guest() => Err(DriverError::retryable("shutting down", "cancelled")),
            };
            Done::Op(op, outcome)
        });
    }

    fn finished(&self, agent: &mut Agent, op: &Op, outcome: Result<Vec<Fact>, DriverError>) {
        match &outcome {
            Ok(_) => tracing::info!(op = %summary(op), "carried out"),
            Err(error) => tracing::warn!(op = %summary(op), %error, "not carried out"),
        }
        agent.finished(op, outcome.map_err(|error| failure(&error)), self.now());
    }

    fn report(&self, running: &mut JoinSet<Done>, reports: Vec<Report>) {
        let proposer = self.proposer.clone();
        running.spawn(async move {
            let node = proposer.me();
            let command = Command::Report(ReportBatch { node, reports });
            match proposer.command(Actor::Node(node), command).await {
                Ok(answer) => {
                    if let Err(rejection) = answer.result {
                        tracing::warn!(%rejection, "a report was rejected");
                    }
                }
                Err(error) => tracing::debug!(%error, "a report has to wait"),
            }

            Done::Reported
        });
    }
}

/// Waits for the driver's next event. Never returns if the driver has no events, or has closed their channel.
async fn next_event(events: &mut Option<tokio::sync::mpsc::Receiver<Fact>>) -> Option<Fact> {
    if let Some(receiver) = events
        && let Some(fact) = receiver.recv().await
    {
        return Some(fact);
    }

    *events = None;
    std::future::pending().await
}

fn failure(error: &DriverError) -> Failure {
    let class = match error {
        DriverError::Retryable { .. } | DriverError::DiskFull { .. } => FailureClass::Retryable,
        DriverError::Terminal { .. } => FailureClass::Terminal,
        DriverError::Fenced { .. } => FailureClass::Fenced,
    };
    Failure { class, message: Text::of(error) }
}

/// Summarises an op in one line, without its cloud-init seed and its keys, which must not reach a log.
fn summary(op: &Op) -> String {
    match op {
        Op::EnsureImage(order) => format!("ensure image {}", order.image),
        Op::RemoveImage { image } => format!("remove image {image}"),
        Op::EnsureVm(order) => format!("ensure vm {} epoch {}", order.vm, order.epoch.0),
        Op::StopVm { vm, epoch, .. } => format!("stop vm {vm} epoch {}", epoch.0),
        Op::RebootVm { vm, epoch, .. } => format!("reboot vm {vm} epoch {}", epoch.0),
        Op::RemoveVm { vm, epoch } => format!("remove vm {vm} epoch {}", epoch.0),
        Op::EnsureReplica(order) => {
            let head = match order.serves {
                Some(head) => format!("epoch {}", head.epoch.0),
                None => "nobody".into(),
            };
            format!("ensure copy of volume {} for {head}", order.volume)
        }
        Op::EnsureHead(order) => {
            format!(
                "ensure head of volume {} epoch {} revision {}",
                order.volume, order.epoch.0, order.revision
            )
        }
        Op::EnsureMember(order) => {
            let role = match &order.role {
                Role::Primary { .. } => "primary",
                Role::Replica { .. } => "replica",
                Role::Halted => "halted",
                Role::Dormant => "dormant",
            };
            format!("ensure member of database {} as {role} revision {}", order.database, order.revision)
        }
        Op::EnsureInstance(order) => {
            format!("ensure {} of app {} epoch {}", order.label, order.name, order.key.epoch.0)
        }
        Op::Migrate(op) => {
            let step = match **op {
                MigrationOp::Receive { .. } => "receive",
                MigrationOp::Send(_) => "send",
                MigrationOp::Abort { .. } => "stop sending",
            };
            let (vm, epoch) = op.key();
            format!("{step} vm {vm} in migration {}", epoch.0)
        }
        Op::StoreBuild(key) => format!("store the build of app {} epoch {}", key.app, key.epoch.0),
        Op::RemoveUnit { unit, epoch } => format!("remove {unit} epoch {}", epoch.0),
        Op::RemoveDisk { disk } => format!("let go of disk {disk}"),
    }
}
