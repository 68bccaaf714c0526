//! Services of a node: whatever derives this node's configuration from the state, applies it, and reports.
//!
//! ```text
//!   wait_until_ready ─▶ reconcile ─▶ wait ─▶ reconcile ─▶ …
//!                          └─ fails or hangs ─▶ retried after a pause ─▶ keeps failing ─▶ a warning in `scpctl status`
//! ```
//! To add one, implement [`Service`] and start it in [`crate::startup::member`]. What the scheduler places on a node (VMs, replicas,
//! database members) is not a service: the agent issues ops for it.
//!
//! A service that panics ends the process, as every task of a [`crate::startup::core::Core`] does.

use std::{
    collections::BTreeMap,
    future::Future,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use anyhow::{Result, anyhow};
use futures::FutureExt;
use scp_backend::ServiceHealth;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::texts::explained;

/// A background task of a node. It runs in rounds, each of which is one call of `reconcile`.
pub trait Service: Send + 'static {
    /// The service's name in logs, metrics and `scpctl status`.
    const NAME: &str;
    /// The longest pause after `reconcile` has failed.
    const RETRY_PAUSE_MAX: Duration = Duration::from_secs(10);
    /// A call of `reconcile` that takes longer is cancelled, and counts as failed.
    const DEADLINE: Duration = Duration::from_secs(300);
    /// Whether a shutdown waits for a running `reconcile` to finish.
    const FINISHES_ROUND: bool = false;

    /// Waits until `reconcile` can be called for the first time.
    fn wait_until_ready(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Reconciles this node with the state. A call may be cancelled at any point, so each must start from
    /// what it observes.
    fn reconcile(&mut self) -> impl Future<Output = Result<()>> + Send;

    /// Waits until the next call of `reconcile` is due.
    fn wait(&mut self) -> impl Future<Output = ()> + Send;
}

/// Creates a timer for a service that reconciles at a fixed rate, however long each pass takes. The first
/// tick is one period from now.
pub fn every(period: Duration) -> Interval {
    let mut ticks = interval_at(Instant::now() + period, period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

#[derive(Default)]
struct Record {
    health: ServiceHealth,
    failing_since: Option<Instant>,
}

/// The health of a node's services.
#[derive(Clone, Default)]
pub struct Services(Arc<Mutex<BTreeMap<&'static str, Record>>>);

impl Services {
    fn records(&self) -> MutexGuard<'_, BTreeMap<&'static str, Record>> {
        self.0.lock().expect("nothing panics while it holds this lock")
    }

    /// Runs a service until `stop` is cancelled. Its futures are boxed, so that all services share the code around them.
    pub async fn run<S: Service>(self, mut service: S, stop: CancellationToken) {
        self.records().insert(S::NAME, Record::default());
        let mut due = stop.run_until_cancelled(service.wait_until_ready().boxed()).await;
        while due.is_some() {
            let round = timeout(S::DEADLINE, service.reconcile().boxed());
            let outcome =
                if S::FINISHES_ROUND { Some(round.await) } else { stop.run_until_cancelled(round).await };

            let Some(outcome) = outcome else { return };
            let outcome =
                outcome.unwrap_or_else(|_| Err(anyhow!("no result after {} s", S::DEADLINE.as_secs())));
            let has_failed = outcome.is_err();
            self.record(S::NAME, outcome);

            let pause = async {
                tokio::select! {
                    biased;
                    () = service.wait() => {}
                    () = sleep(S::RETRY_PAUSE_MAX), if has_failed => {}
                }
            };
            due = stop.run_until_cancelled(pause.boxed()).await;
        }
    }

    fn record(&self, service: &'static str, outcome: Result<()>) {
        let mut records = self.records();
        let Record { health, failing_since } = records.entry(service).or_default();
        health.rounds += 1;

        let Err(error) = outcome else {
            if failing_since.take().is_some() {
                tracing::info!(service, "the service works again");
            }
            health.failures_in_a_row = 0;
            health.error = None;
            return;
        };

        let error = String::from(explained(&error));
        if health.error.as_ref() != Some(&error) {
            tracing::warn!(service, %error, "the service failed, and is retried");
        }

        failing_since.get_or_insert_with(Instant::now);
        health.failures += 1;
        health.failures_in_a_row += 1;
        health.error = Some(error);
    }

    /// All services that were started, by name.
    pub fn health(&self) -> Vec<ServiceHealth> {
        let records = self.records();
        let services = records.iter().map(|(name, record)| ServiceHealth {
            name: (*name).to_owned(),
            failing_for_s: record.failing_since.map_or(0, |since| since.elapsed().as_secs()),
            ..record.health.clone()
        });
        services.collect()
    }
}

#[cfg(test)]
mod tests {
    use anyhow::bail;
    use tokio::sync::watch;

    use super::*;

    #[derive(Clone, Copy)]
    enum Behaviour {
        Works,
        Fails,
        Hangs,
    }

    struct Scripted(watch::Receiver<Behaviour>);

    impl Service for Scripted {
        const NAME: &str = "scripted";

        async fn reconcile(&mut self) -> Result<()> {
            let behaviour = *self.0.borrow();
            match behaviour {
                Behaviour::Works => Ok(()),
                Behaviour::Fails => bail!("the disk is full"),
                Behaviour::Hangs => std::future::pending().await,
            }
        }

        async fn wait(&mut self) {
            sleep(Duration::from_secs(3600)).await;
        }
    }

    fn start(behaviour: Behaviour) -> (Services, watch::Sender<Behaviour>, CancellationToken) {
        let (services, behaviour) = (Services::default(), watch::Sender::new(behaviour));
        let stop = CancellationToken::new();
        tokio::spawn(services.clone().run(Scripted(behaviour.subscribe()), stop.clone()));
        (services, behaviour, stop)
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_round_is_retried_soon_and_reported_once_it_keeps_failing() {
        let (services, behaviour, stop) = start(Behaviour::Fails);
        sleep(Duration::from_secs(15)).await;
        assert!(!services.health()[0].keeps_failing());
        sleep(Duration::from_secs(20)).await;
        let health = services.health().remove(0);
        assert!(health.keeps_failing());
        assert_eq!((health.failures, health.error.as_deref()), (4, Some("the disk is full")));

        behaviour.send_replace(Behaviour::Works);
        sleep(Duration::from_secs(600)).await;
        let health = services.health().remove(0);
        assert_eq!((health.rounds, health.keeps_failing(), health.error), (5, false, None));

        stop.cancel();
        sleep(Duration::from_secs(7200)).await;
        assert_eq!(services.health()[0].rounds, 5);
    }

    #[tokio::test(start_paused = true)]
    async fn a_hung_round_is_dropped_and_the_service_starts_another() {
        let (services, behaviour, _stop) = start(Behaviour::Hangs);
        sleep(Duration::from_secs(305)).await;
        assert_eq!(services.health()[0].error.as_deref(), Some("no result after 300 s"));
        behaviour.send_replace(Behaviour::Works);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(services.health()[0].error, None);
    }
}
