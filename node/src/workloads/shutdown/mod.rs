//! Stops this server's workloads before it powers off, alone or with the whole city.
//!
//! ```text
//!  Running ─▶ Guests ─▶ GuestsStopped ─▶ Storage ─▶ Stopped ─▶ systemctl poweroff
//!             VMs,      wait for the     databases,  wait for the
//!             apps      other nodes      shares      other nodes
//! ```
//! Guests use databases and replicas on other servers, so in a shutdown of the city the nodes wait for each other.
//!
//! # Guarantees
//! - The replicated state does not change. So no quorum is needed, and the next start brings back what ran.
//! - A node that takes part in a shutdown of the city schedules nothing, so nothing fails over.
//! - Every step has a deadline. A step that fails does not prevent the next.
//!
//! # Failure paths
//! - A node misses the request, or its `scpd` restarts: the nodes that wait for it repeat the request.
//! - A node is silent for [`SILENCE_MAX`]: the others stop waiting for it.
//! - The server is still on [`RESUME_AFTER`] its deadline: its workloads start again.

mod steps;

use std::time::Duration;

use futures::future::join_all;
use scp_backend::requests::ShutDown;
use scp_host::program::{self, Limit};
use scp_model::{NodeId, Text};
use serde::{Deserialize, Serialize};
use tokio::{
    sync::watch,
    time::{Instant, sleep, sleep_until, timeout, timeout_at},
};

use crate::{
    consensus::proposer::Proposer,
    peers::wire::{self, GetShutdownStage},
    startup::services::Service,
    workloads::{chunks::Engines, reboot::systemctl},
};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
const SILENCE_MAX: Duration = Duration::from_secs(15);
const RESUME_AFTER: Duration = Duration::from_secs(600);
/// Time limit for a server that shuts down alone. systemd ends a shutdown by force after 30 minutes; see also
/// `scpd.service`.
pub(crate) const ALONE_WITHIN: Duration = Duration::from_secs(25 * 60);
/// Time limit for stopping storage when only this server shuts down. It is short because nothing fails over
/// meanwhile. The systemd unit's `ExecStopPost` waits for slower database engines.
const ALONE_STORAGE_WITHIN: Duration = Duration::from_secs(5);
/// Fraction of the shutdown time after which guests are powered off. Storage stops after
/// `BEFORE_STORAGE_PART` at the latest.
const GUESTS_PART: f64 = 0.7;
const BEFORE_STORAGE_PART: f64 = 0.8;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    Running,
    Guests,
    GuestsStopped,
    Storage,
    Stopped,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ShutdownScope {
    City { deadline: Instant },
    Server,
}

/// The handle of a node's shutdown.
#[derive(Clone, Default)]
pub struct Shutdown {
    order: watch::Sender<Option<ShutdownScope>>,
    stage: watch::Sender<Stage>,
}

impl Shutdown {
    pub fn stage(&self) -> watch::Receiver<Stage> {
        self.stage.subscribe()
    }

    pub fn is_of_city(&self) -> bool {
        matches!(*self.order.borrow(), Some(ShutdownScope::City { .. }))
    }

    /// Starts a shutdown together with the rest of the city. A later request can shorten the deadline.
    pub async fn start_with_city(&self, within_ms: u64) -> Result<(), Text> {
        let deadline = Instant::now() + Duration::from_millis(within_ms);
        if self.order.borrow().is_none() && system_state().await.is_none_or(|state| state == "offline") {
            return Err("this server cannot be powered off, because systemd does not run on it".into());
        }

        self.order.send_if_modified(|order| {
            let is_earlier = match *order {
                None => true,
                Some(ShutdownScope::City { deadline: known }) => deadline + SILENCE_MAX < known,
                Some(ShutdownScope::Server) => false,
            };
            if is_earlier {
                *order = Some(ShutdownScope::City { deadline });
            }
            is_earlier
        });
        Ok(())
    }

    /// If the whole server is shutting down, waits until its workloads have stopped. If only `scpd` stops,
    /// they keep running.
    pub async fn before_exit(&self) {
        if system_state().await.is_some_and(|state| state == "stopping") {
            self.order.send_if_modified(|order| {
                let is_first = order.is_none();
                if is_first {
                    *order = Some(ShutdownScope::Server);
                }
                is_first
            });
            let _ = timeout(ALONE_WITHIN, self.stage().wait_for(|stage| *stage == Stage::Stopped)).await;
        }
    }

    /// Executes shutdown requests. Never returns.
    pub async fn run(self, proposer: Proposer, engines: Engines) {
        let mut orders = self.order.subscribe();
        let node = steps::Node { proposer, engines };
        loop {
            let order = *orders.borrow_and_update();
            let execute = async {
                match order {
                    None => std::future::pending().await,
                    Some(ShutdownScope::City { deadline }) => self.shut_down_with_city(&node, deadline).await,
                    Some(ShutdownScope::Server) => self.shut_down_alone(&node).await,
                }
                sleep(RESUME_AFTER).await;
                tracing::warn!("the server is still on after its shutdown; its workloads start again");
                self.order.send_replace(None);
                self.stage.send_replace(Stage::Running);
            };

            tokio::select! {
                biased;
                _ = orders.changed() => {}
                () = execute => {}
            }
        }
    }

    /// Advances the shutdown to `stage`. The stage never goes back, even when a request with a shorter
    /// deadline restarts the steps.
    fn enter(&self, stage: Stage) {
        tracing::info!(?stage, "shutdown");
        self.stage.send_modify(|known| *known = stage.max(*known));
    }

    async fn shut_down_with_city(&self, node: &steps::Node, deadline: Instant) {
        let start = Instant::now();
        let after = |part| start + (deadline - start).mul_f64(part);
        self.enter(Stage::Guests);

        let guests = async {
            tokio::join!(node.stop_guests(after(GUESTS_PART)), node.stop_instances());
            self.enter(Stage::GuestsStopped);
        };

        let others = wait_for_others(&node.proposer, Stage::GuestsStopped, deadline);
        run_until(after(BEFORE_STORAGE_PART), async { tokio::join!(guests, others) }).await;
        self.enter(Stage::Storage);
        run_until(deadline, node.stop_storage()).await;
        self.enter(Stage::Stopped);
        run_until(deadline, wait_for_others(&node.proposer, Stage::Stopped, deadline)).await;

        // Wait a little, so that the other nodes can still read our final stage.
        sleep_until(deadline.min(Instant::now() + 2 * POLL_INTERVAL)).await;
        if let Err(why) = systemctl("poweroff").await {
            tracing::error!(%why, "the shutdown cannot power off this server");
        }
        sleep_until(deadline).await;
    }

    /// Shuts down only this node. Applications keep serving until the VMs have stopped, because their
    /// instances are replaced elsewhere only once the node is down.
    async fn shut_down_alone(&self, node: &steps::Node) {
        let start = Instant::now();
        let after = |part| start + ALONE_WITHIN.mul_f64(part);
        self.enter(Stage::Guests);
        run_until(after(BEFORE_STORAGE_PART), node.stop_guests(after(GUESTS_PART))).await;
        run_until(after(BEFORE_STORAGE_PART), node.stop_instances()).await;
        self.enter(Stage::Storage);
        run_until(Instant::now() + ALONE_STORAGE_WITHIN, node.stop_storage()).await;
        self.enter(Stage::Stopped);
    }

    /// Wraps a service that would otherwise restart what the shutdown has stopped.
    pub fn pausing<S: Service>(&self, service: S) -> Pausing<S> {
        Pausing { service, stage: self.stage() }
    }
}

/// The output of `systemctl is-system-running`; `None` if that program is missing.
async fn system_state() -> Option<String> {
    let mut command = tokio::process::Command::new("systemctl");
    let output = program::output(command.arg("is-system-running"), Limit::PROGRESS).await.ok()?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

async fn run_until<T>(deadline: Instant, step: impl Future<Output = T>) {
    if timeout_at(deadline, step).await.is_err() {
        tracing::warn!("a step of the shutdown has run out of time");
    }
}

async fn wait_for_others(proposer: &Proposer, stage: Stage, deadline: Instant) {
    let state = proposer.published.state();
    let others = state.nodes.keys().filter(|node| **node != proposer.me());
    let waits: Vec<_> = others.map(|node| wait_for(proposer, *node, stage, deadline)).collect();
    join_all(waits).await;
}

async fn wait_for(proposer: &Proposer, node: NodeId, wanted: Stage, deadline: Instant) {
    let transport = &*proposer.transport;
    let mut seen_at = Instant::now();
    while seen_at.elapsed() < SILENCE_MAX {
        match wire::call(transport, node, GetShutdownStage {}, ANSWER_TIMEOUT).await {
            Ok(stage) if stage >= wanted => return,
            // The node has missed the shutdown request, so repeat it. Do not when waiting for the final
            // stage: by then the node may have shut down and been switched on again.
            Ok(Stage::Running) if wanted < Stage::Stopped => {
                let within_ms = steps::ms_until(deadline);
                let _ = wire::call(transport, node, ShutDown { within_ms }, ANSWER_TIMEOUT).await;
            }
            Ok(Stage::Running) | Err(_) => {}
            Ok(_) => seen_at = Instant::now(),
        }
        sleep(POLL_INTERVAL).await;
    }

    tracing::warn!(%node, "the shutdown continues without a node");
}

/// A service that does nothing from [`Stage::Storage`] on.
pub struct Pausing<S> {
    service: S,
    stage: watch::Receiver<Stage>,
}

impl<S: Service> Service for Pausing<S> {
    const NAME: &str = S::NAME;
    const RETRY_PAUSE_MAX: Duration = S::RETRY_PAUSE_MAX;
    const DEADLINE: Duration = S::DEADLINE;
    const FINISHES_ROUND: bool = S::FINISHES_ROUND;

    async fn wait_until_ready(&mut self) {
        self.service.wait_until_ready().await;
    }

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        tokio::select! {
            biased;
            _ = self.stage.wait_for(|stage| *stage >= Stage::Storage) => Ok(()),
            outcome = self.service.reconcile() => outcome,
        }
    }

    async fn wait(&mut self) {
        let _ = self.stage.wait_for(|stage| *stage < Stage::Storage).await;
        self.service.wait().await;
    }
}
