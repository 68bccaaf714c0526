//! Takes every kind of operation through every fault at every step. A step is a proposal of the runner.
//!
//! Routers are slow to build, so one API without runners takes all requests, and each case runs on a fork of its cluster.

use std::{panic::AssertUnwindSafe, sync::Arc, time::Duration};

use futures::FutureExt;
use scp_backend::ClusterError;
use scp_model::{
    Command, Rejection,
    operation::{Operation, OperationChange, OperationKind, OperationPhase, OperationUpdate},
};
use tokio::{
    sync::mpsc,
    task::JoinSet,
    time::{sleep, timeout},
};

use super::{
    backups::serve_fills,
    footprint::{Changes, UNFINISHED, added, changes, footprint},
    jobs::FakeJobs,
    kinds::{
        COPIES, DATABASE_PASSWORD, IN_REPLICAS, Kind, Request, WITH_COPY, add_revertible_app, add_services,
        case_of, city, with_working_services,
    },
    rehearsals::{add_live_shop, roll_out_copies},
};
use crate::{
    city::{FakeCity, TestCluster},
    cluster::Intercepted,
};

/// Timeout for a proposal. It gives a runner time to report what it waits for, so that a failed case shows the cause.
const SILENCE: Duration = Duration::from_secs(15);
const STEPS_MAX: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Trouble {
    /// The step is applied but its response is lost, so the runner repeats it.
    Repeat,
    Fail,
    Cancel,
    /// The runner dies before the step is applied, or after it.
    KillBefore,
    KillAfter,
    /// The runner hangs, and its delayed step arrives after another runner has claimed the operation.
    Wake,
}

/// One run of an operation, in which the test answers the proposals.
struct Run {
    cluster: Arc<TestCluster>,
    jobs: FakeJobs,
    proposals: mpsc::Receiver<Intercepted>,
    runners: JoinSet<()>,
    /// The fake scheduler's task, which outlives the runners.
    scheduler: JoinSet<()>,
    /// The number of proposals that [`Self::pass`] has applied.
    passed: usize,
}

impl Run {
    fn new(started: &TestCluster) -> Self {
        let (cluster, (sender, proposals)) = (Arc::new(started.fork()), mpsc::channel(8));
        cluster.interceptor.set(sender).expect("the cluster is new");

        // Fake working services only if the city has no application. An application's rollback applies a
        // command to the state that it reads, which a faked, inconsistent state would break.
        if cluster.snapshot().apps.statuses.is_empty() {
            cluster.seen_as.get_or_init(|| with_working_services);
        }

        let mut run = Self {
            cluster,
            jobs: FakeJobs::new(1),
            proposals,
            runners: JoinSet::new(),
            scheduler: JoinSet::new(),
            passed: 0,
        };

        run.scheduler.spawn(serve_fills(run.cluster.clone()));
        run.scheduler.spawn(roll_out_copies(run.cluster.clone()));
        run.add_runner();
        run
    }

    fn add_runner(&mut self) {
        self.runners.spawn(self.jobs.api(&self.cluster).run_operations(Default::default()));
    }

    fn record(&self) -> Operation {
        Operation::clone(self.cluster.snapshot().operations.all().next().expect("its record stays"))
    }

    /// Applies `count` proposals, and returns the next one, or `None` if the runners propose nothing more.
    async fn pass(&mut self, count: usize) -> Option<Intercepted> {
        for _ in 0..count {
            let (proposal, reply) = timeout(SILENCE, self.proposals.recv()).await.ok()??;
            let _ = reply.send(Ok(self.cluster.apply(proposal)));
            self.passed += 1;
        }
        timeout(SILENCE, self.proposals.recv()).await.ok()?
    }

    async fn disturb(&mut self, step: Intercepted, trouble: Trouble) {
        let (cluster, (proposal, reply)) = (self.cluster.clone(), step);
        match trouble {
            Trouble::Repeat => {
                cluster.apply(proposal);
                let _ = reply.send(Err(ClusterError::NoQuorum { why: "an election".into() }));
            }
            Trouble::Fail => drop(reply.send(Err(ClusterError::refused("the step fails")))),
            Trouble::Cancel => {
                cluster.must(self.record().command(OperationChange::Cancel));
                let _ = reply.send(Ok(cluster.apply(proposal)));
            }
            Trouble::KillBefore | Trouble::KillAfter => {
                self.runners.abort_all();
                sleep(Duration::from_secs(1)).await;
                assert!(reply.is_closed(), "the runner outlives its node");
                if trouble == Trouble::KillAfter {
                    cluster.apply(proposal);
                }
                self.add_runner();
            }
            Trouble::Wake => {
                self.add_runner();
                let (next, next_reply) = self.pass(1).await.expect("the successor continues");
                let is_unfenced =
                    matches!(proposal.command, Command::RecordAccess(_) | Command::ReportTarget(_));
                let late = cluster.apply(proposal);
                assert!(is_unfenced || matches!(late.result, Err(Rejection::StaleEpoch { .. })), "{late:?}");
                let _ = (reply.send(Ok(late)), next_reply.send(Ok(cluster.apply(next))));
            }
        }
    }

    /// Runs the operation to its end, and returns its record. Asserts that neither the record nor the audit
    /// log contains a password, even though the test cluster encrypts nothing.
    async fn finish(&mut self) -> Operation {
        assert!(self.pass(STEPS_MAX).await.is_none(), "the runners do not end");
        let record = self.record();
        assert_ne!(record.phase, OperationPhase::Running, "{}", record.report);

        let stored = format!("{record:?} {:?}", self.cluster.audit.lock().expect("no panic"));
        let passwords = self.jobs.passwords.lock().expect("no panic");
        for password in passwords.iter().map(String::as_str).chain([DATABASE_PASSWORD]) {
            assert!(!stored.contains(password), "the record or the audit log has the password {password}");
        }

        record
    }

    fn changes_since(&self, before: &[String]) -> Changes {
        changes(before, &footprint(&self.cluster, &self.jobs))
    }
}

/// The baseline for the fault cases: an operation that no runner has claimed yet, and its outcome when no fault is injected.
struct Baseline {
    request: Request,
    started: TestCluster,
    /// The city's objects before the operation's input files were uploaded. An undo must return to this list,
    /// so it has to delete the uploads too.
    before: Vec<String>,
    complete: Changes,
    steps: usize,
}

impl Baseline {
    async fn new(city: &FakeCity, kind: Kind) -> Self {
        let ((kind, result, count), before) = (kind, footprint(&city.cluster, &FakeJobs::new(1)));
        let request = Request::prepare(city, kind).await;
        request.start(city).await;
        assert_eq!(city.get("admin", "/v1/operations").await.ok()["items"][0]["kind"], request.kind);

        let started = city.cluster.fork();
        let mut run = Run::new(&started);
        assert_eq!(run.finish().await.phase, OperationPhase::Succeeded);

        let complete = run.changes_since(&before);
        let found = [result, "archive operation-file", "cordon", "user export", UNFINISHED];
        let expected = [count, i32::from(kind.ends_with("export") || kind == "checkout"), 0, 0, 0];
        assert_eq!(found.map(|it| added(&complete, it)), expected, "{complete:?}");

        if kind == "app_rollback" {
            let live: Vec<_> = run.cluster.snapshot().apps().map(|it| it.status.live).collect();
            assert_eq!(live, [Some(2)], "the newer release could start on the reverted files");
        }

        let steps = run.passed;
        assert!(steps >= 3, "it has only {steps} steps");
        Self { request, started, before, complete, steps }
    }

    async fn check(&self, city: &FakeCity, step: usize, trouble: Trouble) {
        let (kind, mut run) = (self.request.kind, Run::new(&self.started));
        let held = run.pass(step).await.expect("every run has the same steps");
        // An injected failure fails the operation, except at step 0 (the claim, which is retried) or in a
        // report (which is optional). An image pull also fails if the response to step 1 is lost, because a
        // query to another city needs a confirmed audit entry.
        let fails = trouble == Trouble::Fail && step > 0 && !is_report(&held.0.command)
            || (kind, trouble, step) == ("image_pull", Trouble::Repeat, 1);
        let is_cancelled = trouble == Trouble::Cancel && !run.record().is_published;
        run.disturb(held, trouble).await;

        // A snapshot fails after a takeover, unless its data is complete. The takeover undoes the images of a VM's snapshot.
        let has_data = kind.ends_with("volume_snapshot") && !run.record().created.is_empty()
            || kind == "openstack_copy" && has_complete_image(&run);
        let Operation { phase, is_published, attempts, .. } = run.finish().await;
        let fails =
            fails || (kind.ends_with("_snapshot") || kind == "openstack_copy") && attempts > 1 && !has_data;
        assert_eq!(matches!(phase, OperationPhase::Failed(_)), fails, "{phase:?}");
        assert_eq!(phase == OperationPhase::Cancelled, is_cancelled, "{phase:?}");
        assert!(!is_published || !self.request.is_copy(), "a copy can be undone until it ends");

        let mut left = run.changes_since(&self.before);
        if phase == OperationPhase::Succeeded {
            assert_eq!(left, self.complete);
            city.cluster.reset(run.cluster.snapshot());
            self.request.repeat(city).await;
            run.cluster.reset(city.cluster.snapshot());
            assert_eq!(run.changes_since(&self.before), self.complete, "after a repeated request");
        } else if is_published || matches!(kind, "city_recovery" | "vault_restore") {
            // A lost object keeps its restored data even if the operation fails.
            left.remove(UNFINISHED);
            assert!(left.is_empty() || left == self.complete, "{left:?} is a part of {:?}", self.complete);
        } else {
            assert!(left.is_empty(), "{phase:?} leaves {left:?}");
        }
    }
}

/// Whether the image that has the operation's id has its data.
fn has_complete_image(run: &Run) -> bool {
    let image = scp_model::ImageId(run.record().id.0);
    run.cluster.snapshot().compute.images.get(&image).is_some_and(|image| image.pending.is_none())
}

fn is_report(command: &Command) -> bool {
    let Command::ChangeOperation(it) = command else { return false };
    matches!(it.change, OperationChange::Update { update: OperationUpdate::Report(_), .. })
}

/// Adds the panic of a case to `failures`, so that one run of the test reports all cases.
async fn caught<T>(failures: &mut Vec<String>, case: &str, work: impl Future<Output = T>) -> Option<T> {
    let outcome = AssertUnwindSafe(work).catch_unwind().await;
    if let Err(panic) = &outcome {
        let text = panic.downcast_ref::<String>().map(String::as_str);
        let text = text.or(panic.downcast_ref::<&str>().copied()).unwrap_or_default();
        failures.push(format!("{case}: {text}"));
    }
    outcome.ok()
}

#[tokio::test(start_paused = true)]
async fn every_operation_is_complete_or_leaves_nothing_whatever_happens_at_any_step() {
    use Trouble::*;

    let city = add_services(city().await, &FakeJobs::new(1)).await;
    // Dropping this future stops the API's runners for good.
    assert!(city.api.run_operations(Default::default()).now_or_never().is_none());

    let (furnished, mut failures) = (city.cluster.snapshot(), Vec::new());
    let copies = COPIES.into_iter().chain(IN_REPLICAS).map(|case| (case, None));
    let workflows = OperationKind::ALL.iter().map(|&kind| (case_of(kind), Some(kind)));
    for (kind, workflow) in copies.chain(workflows).chain([(WITH_COPY, Some(OperationKind::RehearsedPush))]) {
        city.cluster.reset(furnished.clone());
        if kind.0 == "app_rollback" {
            caught(&mut failures, kind.0, add_revertible_app(&city)).await;
        }
        if kind == WITH_COPY {
            caught(&mut failures, kind.0, add_live_shop(&city)).await;
        }
        let Some(baseline) = caught(&mut failures, kind.0, Baseline::new(&city, kind)).await else {
            continue;
        };
        let started = baseline.started.snapshot().operations.all().next().map(|record| record.work.kind());
        assert_eq!(started, Some(workflow), "the case {} starts another kind", kind.0);

        for trouble in [Repeat, Fail, Cancel, KillBefore, KillAfter, Wake] {
            for step in 0..baseline.steps {
                let case = format!("{}, {trouble:?} at step {step} of 0..{}", kind.0, baseline.steps);
                caught(&mut failures, &case, baseline.check(&city, step, trouble)).await;
            }
        }
    }

    assert!(failures.is_empty(), "{} cases fail:\n{}", failures.len(), failures.join("\n"));
}
