//! Processes on data paths that do not answer, and the loops of `scpd` that replace them (`--data-faults`).
//!
//! The production code decides when a process is hung: [`Silence`] for the processes of volumes, [`ProxySilence`] for the
//! database proxy, and the scheduler for the engine of a primary. [`volumes`](crate::volumes) and
//! [`databases`](crate::databases) simulate the effects on data.
//!
//! # Invariants
//! - A stopped process is killed before `scpd` has run beside it for [`REPLACED_WITHIN_MS`].
//! - A process that only computes or waits for its disk is not killed.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use scp_database::silence::ProxySilence;
use scp_host::watchdog::{Activity, PROBE_INTERVAL, Silence};
use scp_model::{Fact, NodeId, Op, ResourceId, Unit, op::OpSubject};
use tokio::{sync::mpsc, time::sleep};

use crate::volumes::Volumes;

/// Time limit for replacing a hung process, as the manual promises.
pub const REPLACED_WITHIN_MS: u64 = 15_000;
/// How long a driver waits for a process that an op needs.
const OP_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The CPU time that a process had used before it stalled.
const CPU_TICKS: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Process {
    Gateway,
    Head(ResourceId),
    StorageDaemon(ResourceId),
    DatabaseProxy,
    /// The engine of a database's primary.
    Engine(ResourceId),
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Gateway => write!(f, "the gateway"),
            Self::Head(volume) => write!(f, "the head of volume {volume}"),
            Self::StorageDaemon(volume) => write!(f, "the storage daemon of volume {volume}"),
            Self::DatabaseProxy => write!(f, "the database proxy"),
            Self::Engine(database) => write!(f, "the engine of database {database}"),
        }
    }
}

/// Why a process does not answer. Times are the city's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The process is stopped, as by SIGSTOP or a deadlock.
    Stopped,
    Computes {
        until_us: u64,
    },
    WaitsForDisk {
        until_us: u64,
    },
    /// A gateway or proxy that `scpd` has not started again yet.
    Exited,
}

struct Stall {
    cause: Cause,
    /// For how long the server's current `scpd` has run since the stall began.
    watched_us: u64,
}

/// The stalled processes of a city.
#[derive(Clone, Default)]
pub struct Stalls(Arc<Mutex<Things>>);

#[derive(Default)]
struct Things {
    is_enabled: bool,
    stalls: BTreeMap<(NodeId, Process), Stall>,
    /// The first invariant that was violated.
    broken: Option<String>,
}

impl Stalls {
    fn things(&self) -> MutexGuard<'_, Things> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn enable(&self) {
        self.things().is_enabled = true;
    }

    /// Whether the run has data faults. Without them, every process always answers.
    pub fn is_enabled(&self) -> bool {
        self.things().is_enabled
    }

    pub fn answers(&self, node: NodeId, process: Process) -> bool {
        self.cause(node, process).is_none()
    }

    fn cause(&self, node: NodeId, process: Process) -> Option<Cause> {
        self.things().stalls.get(&(node, process)).map(|stall| stall.cause)
    }

    pub fn begin(&self, node: NodeId, process: Process, cause: Cause) {
        self.things().stalls.insert((node, process), Stall { cause, watched_us: 0 });
    }

    /// Ends a stall, because the process has resumed or exited.
    pub fn end(&self, node: NodeId, process: Process) {
        self.things().stalls.remove(&(node, process));
    }

    /// Whether every process answers.
    pub fn is_empty(&self) -> bool {
        self.things().stalls.is_empty()
    }

    pub fn power_off(&self, me: NodeId) {
        if self.is_enabled() {
            self.things().stalls.retain(|(node, _), _| *node != me);
            self.begin(me, Process::Gateway, Cause::Exited);
            self.begin(me, Process::DatabaseProxy, Cause::Exited);
        }
    }

    /// Lets `step_us` pass until `now_us`, and checks the invariants. `is_watched`: whether `scpd` ran on a server meanwhile.
    pub fn pass(&self, now_us: u64, step_us: u64, is_watched: impl Fn(NodeId) -> bool) -> Result<(), String> {
        let things = &mut *self.things();
        things.stalls.retain(|(node, process), stall| match stall.cause {
            Cause::Computes { until_us } | Cause::WaitsForDisk { until_us } => now_us < until_us,
            Cause::Exited => true,
            Cause::Stopped => {
                stall.watched_us += if is_watched(*node) { step_us } else { 0 };
                if stall.watched_us > REPLACED_WITHIN_MS * 1000 {
                    let why = format!(
                        "a hung process is not killed in {REPLACED_WITHIN_MS} ms: {process} on {node}"
                    );
                    things.broken.get_or_insert(why);
                }
                true
            }
        });
        things.broken.clone().map_or(Ok(()), Err)
    }

    /// Waits for the process that an op on a volume needs. Returns whether the op can be executed.
    pub async fn await_process_of(&self, me: NodeId, op: &Op) -> bool {
        let process = match op.subject() {
            OpSubject::Unit(Unit::Head(volume)) => Process::Head(volume),
            OpSubject::Unit(Unit::Replica(volume)) => Process::StorageDaemon(volume),
            OpSubject::Unit(Unit::Vm(_) | Unit::Member(_) | Unit::Instance(_))
            | OpSubject::Disk(_)
            | OpSubject::Image(_) => return true,
        };
        self.answers(me, process) || tokio::time::timeout(OP_TIMEOUT, self.answer(me, process)).await.is_ok()
    }

    async fn answer(&self, me: NodeId, process: Process) {
        while !self.answers(me, process) {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Starts the watchdog loops of a newly started `scpd` on its runtime. They know nothing of the previous `scpd`'s probes.
    pub fn supervise(&self, me: NodeId, volumes: &Volumes, facts: &mpsc::Sender<Fact>) {
        if self.is_enabled() {
            let mut things = self.things();
            let here = things.stalls.iter_mut().filter(|((node, _), _)| *node == me);
            here.for_each(|(_, stall)| stall.watched_us = 0);
            tokio::spawn(self.clone().watch_volumes(me, volumes.clone(), facts.clone()));
            tokio::spawn(self.clone().watch_proxy(me));
        }
    }

    async fn watch_volumes(self, me: NodeId, volumes: Volumes, facts: mpsc::Sender<Fact>) {
        let mut silences = BTreeMap::<Process, Silence>::new();
        for probe in 0..=u64::MAX {
            self.start_if_exited(me, Process::Gateway);
            let probed = self.silent_volume_processes(me);
            sleep(PROBE_INTERVAL).await;

            let mut before = std::mem::take(&mut silences);
            for process in probed {
                let activity = match self.cause(me, process) {
                    None | Some(Cause::Exited) => continue,
                    Some(Cause::Stopped) => Activity { cpu_ticks: CPU_TICKS, is_waiting: false },
                    Some(Cause::WaitsForDisk { .. }) => Activity { cpu_ticks: CPU_TICKS, is_waiting: true },
                    Some(Cause::Computes { .. }) => {
                        Activity { cpu_ticks: CPU_TICKS + probe, is_waiting: false }
                    }
                };

                let mut silence = before.remove(&process).unwrap_or_default();
                if silence.is_hung(activity) {
                    self.kill(me, process);
                    // If the queue is full, drop the fact, as the real driver does. The next observation finds it again.
                    if let Some(fact) = volumes.kill(me, process) {
                        drop(facts.try_send(fact));
                    }
                } else {
                    silences.insert(process, silence);
                }
            }
        }
    }

    fn silent_volume_processes(&self, me: NodeId) -> Vec<Process> {
        let things = self.things();
        let here = things.stalls.keys().filter(|(node, _)| *node == me).map(|(_, process)| *process);
        here.filter(|process| !matches!(process, Process::DatabaseProxy | Process::Engine(_))).collect()
    }

    async fn watch_proxy(self, me: NodeId) {
        let mut silence = ProxySilence::default();
        loop {
            if silence.is_hung() {
                self.kill(me, Process::DatabaseProxy);
                silence = ProxySilence::default();
            }
            self.start_if_exited(me, Process::DatabaseProxy);

            let request = async {
                self.answer(me, Process::DatabaseProxy).await;
                Ok(())
            };

            // Ignore an error: the loop retries, and `silence` decides when the proxy counts as hung.
            drop(silence.await_answer(request).await);
            sleep(PROBE_INTERVAL).await;
        }
    }

    fn start_if_exited(&self, me: NodeId, process: Process) {
        if self.cause(me, process) == Some(Cause::Exited) {
            self.end(me, process);
        }
    }

    fn kill(&self, me: NodeId, process: Process) {
        if matches!(self.cause(me, process), Some(Cause::Computes { .. } | Cause::WaitsForDisk { .. })) {
            self.things().broken.get_or_insert(format!("a busy process is killed: {process} on {me}"));
        }
        match process {
            Process::Gateway | Process::DatabaseProxy => self.begin(me, process, Cause::Exited),
            Process::Head(_) | Process::StorageDaemon(_) | Process::Engine(_) => self.end(me, process),
        }
    }
}
