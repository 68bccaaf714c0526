//! Shares probes between callers, so that their cost does not grow with the number of callers.
//!
//! A probe continues after a reply that did not wait for it, and a later request gets its outcome. An expired success is never
//! returned. A failure stands until a later probe ends.

use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};

use scp_backend::probe::{Outcome, Recency, TIMEOUT, Target};
use scp_model::Text;
use tokio::{
    sync::watch,
    time::{Instant, timeout, timeout_at},
};

use super::visit::Reached;
use crate::texts;

/// How long a probe's outcome is reused for `status`. Reuse matters because the console polls after every
/// event.
const VALID_FOR: Duration = Duration::from_secs(3);
/// How long a success is reused for alerts and metrics. With the delay of an alert, an outage is reported within 90 s.
const SUCCESS_VALID_FOR: Duration = Duration::from_secs(45);
/// A probe that succeeds only after its caller has stopped waiting is cached until this long after its start.
/// The caller's next request then finds the outcomes of all slow probes.
const SLOW_SUCCESS_VALID_UNTIL: Duration = Duration::from_secs(DOWN_AFTER.as_secs() + 2);
/// A service whose probe is still running after this time is down.
const DOWN_AFTER: Duration = Duration::from_secs(8);

#[derive(Default)]
pub struct ProbeCache {
    runs: Mutex<BTreeMap<Target, Run>>,
    pub(super) reached: Reached,
}

#[derive(Clone)]
struct Run {
    started_at: Instant,
    end: watch::Receiver<Option<(Instant, Outcome)>>,
    /// The outcome of the previous probe, if it failed.
    last_failure: Option<Outcome>,
}

impl ProbeCache {
    /// Starts `probe` unless an earlier one is recent enough or still running.
    pub(super) async fn outcome(
        &self,
        target: &Target,
        recency: Recency,
        probe: impl Future<Output = Outcome> + Send + 'static,
    ) -> Outcome {
        let mut run = self.find_or_start(target, recency, probe);
        let _ = timeout_at(run.started_at + recency.reply_within(), run.end.wait_for(Option::is_some)).await;
        let ended = run.end.borrow().clone().map(|(_, outcome)| outcome);
        ended.or(run.last_failure).unwrap_or_else(|| unanswered(target, run.started_at.elapsed()))
    }

    fn find_or_start(
        &self,
        target: &Target,
        recency: Recency,
        probe: impl Future<Output = Outcome> + Send + 'static,
    ) -> Run {
        // The router has checked a member already, and reusing its result would add to that result's age.
        let is_relayed = matches!(target, Target::Member { .. });
        let recency = if is_relayed && recency == Recency::Minute { Recency::Seconds } else { recency };

        let mut runs = self.runs.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(run) = runs.get(target).filter(|run| run.satisfies(recency)) {
            return run.clone();
        }

        let now = Instant::now();
        runs.retain(|_, run| now - run.started_at < SUCCESS_VALID_FOR + TIMEOUT);
        let last = runs.get(target).and_then(|run| run.end.borrow().clone());

        let (sender, end) = watch::channel(None);
        let timed_out = unanswered(target, TIMEOUT);
        tokio::spawn(async move {
            let outcome = timeout(TIMEOUT, probe).await.unwrap_or(timed_out);
            sender.send_replace(Some((Instant::now(), outcome)));
        });

        let last_failure = last.map(|(_, outcome)| outcome).filter(is_failure);
        let run = Run { started_at: now, end, last_failure };
        runs.insert(target.clone(), run.clone());
        run
    }
}

impl Run {
    fn satisfies(&self, recency: Recency) -> bool {
        match (recency, &*self.end.borrow()) {
            (Recency::Now, _) => false,
            (_, None) => self.started_at.elapsed() <= TIMEOUT,
            (Recency::Minute, Some((at, outcome))) if is_success(outcome) => at.elapsed() < SUCCESS_VALID_FOR,
            (Recency::Minute | Recency::Seconds, Some((at, outcome))) => {
                let is_slow_success = is_success(outcome) && *at >= self.started_at + recency.reply_within();
                at.elapsed() < VALID_FOR
                    || is_slow_success && self.started_at.elapsed() < SLOW_SUCCESS_VALID_UNTIL
            }
        }
    }
}

fn is_success(outcome: &Outcome) -> bool {
    match outcome {
        Outcome::Passed | Outcome::Share(_) | Outcome::Folder(_) | Outcome::OutOfReach => true,
        Outcome::HaltedGuests(halted) => halted.is_empty(),
        _ => false,
    }
}

fn is_failure(outcome: &Outcome) -> bool {
    matches!(
        outcome,
        Outcome::Failed(_)
            | Outcome::Refused(_)
            | Outcome::Maintenance
            | Outcome::Blocked { .. }
            | Outcome::CertificateExpired
            | Outcome::CertificateUnfit
    )
}

fn unanswered(target: &Target, time: Duration) -> Outcome {
    let why = |what: Text| texts::has_had_no_answer_for(&what, &time.as_secs());
    let outcome = if time < DOWN_AFTER { Outcome::Unknown } else { Outcome::Failed };
    match target {
        Target::Guests(_) => Outcome::Unknown(why(texts::request_to_libvirt())),
        Target::Database(_) => outcome(why(texts::test_write())),
        Target::Volume(_) => outcome(why(texts::request_to_volume())),
        _ => outcome(why(texts::test_request())),
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use scp_model::ResourceId;
    use tokio::time::sleep;

    use super::*;

    const TARGET: Target = Target::Database(ResourceId::from_u128(1));

    #[tokio::test(start_paused = true)]
    async fn a_service_that_hangs_is_unchecked_and_then_down_until_it_answers() {
        let cache = ProbeCache::default();
        let hang = async |recency| cache.outcome(&TARGET, recency, pending()).await;
        cache.outcome(&TARGET, Recency::Seconds, ready(Outcome::Passed)).await;
        assert_eq!(hang(Recency::Seconds).await, Outcome::Passed);

        sleep(VALID_FOR).await;
        assert_eq!(hang(Recency::Minute).await, Outcome::Passed);
        assert!(matches!(hang(Recency::Seconds).await, Outcome::Unknown(_)));

        for _ in 0..10 {
            sleep(DOWN_AFTER).await;
            assert!(matches!(hang(Recency::Minute).await, Outcome::Failed(_)));
        }
        assert_eq!(cache.outcome(&TARGET, Recency::Now, ready(Outcome::Passed)).await, Outcome::Passed);
        assert_eq!(hang(Recency::Seconds).await, Outcome::Passed);
        assert!(matches!(hang(Recency::Now).await, Outcome::Failed(_)), "a wait reuses no success");
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_success_outlasts_the_slowest_probe_that_started_with_it() {
        let (cache, started_at) = (ProbeCache::default(), Instant::now());
        let slow = async {
            sleep(Duration::from_secs(4)).await;
            Outcome::Passed
        };
        assert!(matches!(cache.outcome(&TARGET, Recency::Seconds, slow).await, Outcome::Unknown(_)));

        tokio::time::sleep_until(started_at + DOWN_AFTER).await;
        assert_eq!(cache.outcome(&TARGET, Recency::Seconds, pending()).await, Outcome::Passed);

        tokio::time::sleep_until(started_at + SLOW_SUCCESS_VALID_UNTIL).await;
        assert!(matches!(cache.outcome(&TARGET, Recency::Seconds, pending()).await, Outcome::Unknown(_)));
    }
}
