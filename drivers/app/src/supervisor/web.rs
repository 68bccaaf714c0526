//! Starts, monitors, restarts and stops a web process.
//!
//! ```text
//!  Starting ──a good check──▶ Healthy ◀──any response── Unhealthy
//!     │ exit, timeout            └──exit, silence──────────▲ restart in place, with backoff
//!     ▼
//!  Failed
//! ```
//! A live release with a database or a share does not fail: it is `Unhealthy` until its first good check.

use std::{
    cell::Cell, convert::Infallible, fs, io, pin::pin, sync::atomic::Ordering::Relaxed, time::Duration,
};

use rustix::process::Signal;
use scp_model::{
    Text,
    app::{
        HealthCheck, HealthKind, PORT,
        order::{InstanceRun, Work},
    },
    backoff::Backoff,
    texts,
};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::{
    Instance, Prepared,
    health::{self, Depth, Verdict},
    load::Meter,
    net::{self, TcpState},
    patience,
    sandbox::{Exit, Running},
};
use crate::layout::read_json;

/// Intervals between checks: while nothing listens, and while the responses are bad.
pub(super) const SILENT_INTERVAL: Duration = Duration::from_millis(50);
pub(super) const BAD_INTERVAL: Duration = Duration::from_secs(1);
/// A starting instance fails after this many consecutive health checks with status 500, unless the
/// application has a longer start timeout than the default.
const BROKEN_CHECKS_MAX: u32 = 10;
/// Number of checks of a healthy process within [`crate::Limits::silence`].
pub(super) const CHECKS_IN_SILENCE: u32 = 9;
pub(super) const BACKOFF: Backoff = Backoff::from_millis(250, 15_000);
/// A process that ran for this long is restarted after the shortest delay.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(60);
/// Time allowed for a process to exit after its last request.
const EXIT_WITHIN: Duration = Duration::from_secs(5);

/// Runs and monitors the web process. Returns only if it does not become healthy.
pub(super) async fn serve(instance: &Instance, prepared: &Prepared) -> io::Result<InstanceRun> {
    if instance.spec.order.program.health.kind == HealthKind::Process {
        instance.await_activation().await?;
    }

    let sandbox = &prepared.sandbox;
    let process = &prepared.launch.process;
    instance.log.note(&format!("starting release {}", instance.spec.order.release));

    let watch = Watch { instance, prepared, is_healthy: Cell::new(false), meter: Meter::new().into() };
    let mut backoff = first_backoff(instance);
    let running = loop {
        let mut running = sandbox.start(process).await?;
        let (why, exit_code) = tokio::select! {
            exit = running.exit() => (process_ended(&exit), Some(exit.code)),
            started = watch.start() => {
                let Err(why) = started else { break running };
                if running.ran_out_of_memory() {
                    (why.semicolon(&texts::it_ended(&instance.out_of_memory())), None)
                } else {
                    (why, None)
                }
            }
        };

        if !instance.spec.order.waits_for_services {
            return Ok(InstanceRun::Failed { why, exit_code });
        }

        watch.end_and_pause(&why, &mut backoff).await;
    };

    watch.report_healthy();
    let never = tokio::select! {
        never = watch.keep_running(running) => never,
        never = watch.measure() => never,
        never = super::unshared::watch(instance) => never,
    };
    match never {}
}

fn process_ended(exit: &Exit) -> Text {
    exit.cause(texts::the_process_ended, texts::process_exited)
}

/// Runs `work`, and fails if `deadline` completes first.
async fn before<T>(deadline: impl Future<Output = ()>, work: impl Future<Output = T>) -> Result<T, ()> {
    tokio::select! {
        done = work => Ok(done),
        () = deadline => Err(()),
    }
}

/// Returns the initial restart delay. Restarting an image's entry point takes a new supervisor, which
/// continues its predecessor's backoff.
fn first_backoff(instance: &Instance) -> Duration {
    read_json(&instance.paths.backoff()).ok().flatten().unwrap_or(BACKOFF.first)
}

pub(super) fn start_timeout(instance: &Instance, prepared: &Prepared) -> Duration {
    let stated = Duration::from_secs(instance.spec.order.program.health.timeout_s.into());
    let check = prepared.entry_point.as_ref().and_then(|entry_point| entry_point.check.as_ref());
    check.map_or(stated, |check| stated.max(check.start_within))
}

async fn become_healthy(instance: &Instance, prepared: &Prepared) -> Result<(), Text> {
    // A worker's health check just waits for a fixed time, which the start timeout must not cut short.
    let is_worker = instance.spec.order.program.health.kind == HealthKind::Process;
    let limit = start_timeout(instance, prepared);
    let start = Instant::now();
    let allowed = if is_worker { limit.max(STABLE_AFTER) } else { limit };
    let mut deadline = pin!(patience::start_stalled(instance, prepared, allowed));
    let is_patient = instance.spec.order.program.health.timeout_s > HealthCheck::default().timeout_s;

    let mut last = Text::default();
    let mut broken = 0;
    let cause = loop {
        let asked_at = Instant::now();
        let verdict = before(&mut deadline, health::check(instance, prepared, Depth::Redirects)).await;
        broken = if matches!(verdict, Ok(Verdict::Broken(_))) { broken + 1 } else { 0 };

        let (why, pause) = match verdict {
            Ok(Verdict::Good) => return Ok(()),
            Ok(Verdict::Broken(why)) if broken >= BROKEN_CHECKS_MAX && !is_patient => {
                return Err(Text::list(&[why, texts::times_in_a_row(&broken)]));
            }
            Ok(Verdict::Bad(why) | Verdict::Broken(why)) => {
                if why != last {
                    instance.log.note(&format!("health check: {why}"));
                }
                (why, BAD_INTERVAL)
            }
            Ok(Verdict::Silent(why)) => (why, SILENT_INTERVAL.max(start.elapsed() / 20).min(BAD_INTERVAL)),
            // If the deadline cut this check short, report the previous check's error, which is more
            // informative.
            Err(()) if !last.is_empty() && asked_at.elapsed() < limit / 2 => break last,
            Err(()) if instance.has_compared.load(Relaxed) => break last,
            Err(()) => break texts::process_only_accepts(),
        };

        last = why;
        if before(&mut deadline, sleep(pause)).await.is_err() {
            break last;
        }
    };

    Err(texts::not_healthy_within(&limit.as_secs()).colon(&cause))
}

/// A reading of the sandbox's counters.
struct Sample {
    at: Instant,
    cpu_time: Duration,
    oom_kills: u64,
}

/// Watches the process, and reports its state.
struct Watch<'a> {
    instance: &'a Instance,
    prepared: &'a Prepared,
    is_healthy: Cell<bool>,
    meter: std::cell::RefCell<Meter>,
}

impl<'a> Watch<'a> {
    /// Reports the state. If /run is full the last state remains, which is better than stopping the
    /// application.
    fn report(&self, run: &InstanceRun) {
        self.instance.is_starting.store(false, Relaxed);
        let _ = self.instance.report(run);
    }

    fn report_healthy(&self) {
        if !self.is_healthy.replace(true) {
            self.instance.log.note("healthy");
            self.report(&InstanceRun::Healthy(self.meter.borrow().load()));
        }
    }

    fn report_unhealthy(&self, why: &Text) {
        self.is_healthy.set(false);
        self.report(&self.instance.unhealthy(why));
    }

    /// Waits for the process to become healthy. If it may be waiting for its database or share, responses
    /// with status 500 extend the wait instead of causing a restart.
    async fn start(&self) -> Result<(), Text> {
        let Err(why) = become_healthy(self.instance, self.prepared).await else { return Ok(()) };
        if !self.instance.spec.order.waits_for_services {
            return Err(why);
        }

        self.report_unhealthy(&why);
        loop {
            let limit = start_timeout(self.instance, self.prepared);
            let check = health::check(self.instance, self.prepared, Depth::Redirects);
            match timeout(limit, check).await {
                Ok(Verdict::Good) => return Ok(()),
                Ok(Verdict::Broken(_)) => sleep(BAD_INTERVAL).await,
                Ok(Verdict::Bad(_) | Verdict::Silent(_)) | Err(_) => return Err(why),
            }
        }
    }

    async fn end_and_pause(&self, why: &Text, backoff: &mut Duration) {
        self.report_unhealthy(why);
        self.instance.is_starting.store(true, Relaxed);
        self.prepared.sandbox.kill_processes().await;
        self.instance.log.note(why);
        self.instance.log.note(&format!("restarting in {:.2} s", backoff.as_secs_f64()));
        sleep(*backoff).await;
        *backoff = BACKOFF.after(Some(*backoff));

        if self.prepared.entry_point.is_some()
            && let Ok(text) = serde_json::to_vec(backoff)
        {
            // Ignore errors: if the disk is full, the next restart delay is merely shorter.
            let _ = fs::write(self.instance.paths.backoff(), text);
        }
    }

    async fn keep_running(&self, first: Running<'a>) -> Infallible {
        let mut started: io::Result<_> = Ok(first);
        let mut backoff = first_backoff(self.instance);
        loop {
            let start = Instant::now();
            let why = match started {
                Ok(mut running) => tokio::select! {
                    exit = running.exit() => process_ended(&exit),
                    why = self.until_hung() => why,
                },
                Err(error) => Text::of(&error),
            };

            if start.elapsed() > STABLE_AFTER {
                backoff = BACKOFF.first;
            }
            self.end_and_pause(&why, &mut backoff).await;
            started = self.prepared.sandbox.start(&self.prepared.launch.process).await;
        }
    }

    /// Returns when the process has not responded to health checks for too long.
    async fn until_hung(&self) -> Text {
        let silence = self.instance.spec.config.limits.silence;
        let interval = silence / CHECKS_IN_SILENCE;
        let mut deadline = Instant::now() + silence.max(start_timeout(self.instance, self.prepared));
        let mut complaint = None;
        loop {
            if self.is_healthy.get() {
                sleep(interval).await;
                deadline = Instant::now() + silence;
            }

            let mut answer = pin!(self.until_answered());
            let answer = match timeout(silence / 3, &mut answer).await {
                Ok(answer) => answer,
                Err(_) => {
                    if self.is_healthy.get() {
                        let why = self.silent_for(silence / 3);
                        self.report_unhealthy(&why);
                        self.instance.log.note(&format!("health check: {why}"));
                    }

                    let rest = patience::used_up(self.prepared.sandbox.group(), deadline - Instant::now());
                    let Ok(answer) = before(rest, answer).await else {
                        return self.silent_for(silence);
                    };
                    answer
                }
            };

            if answer != complaint
                && let Some(why) = answer.as_ref()
            {
                self.instance.log.note(&format!("health check: {why}"));
            }

            complaint = answer;
            self.report_healthy();
        }
    }

    fn silent_for(&self, time: Duration) -> Text {
        let seconds = time.as_secs();
        if self.prepared.entry_point.as_ref().is_some_and(|entry_point| entry_point.check.is_some()) {
            return texts::image_check_silent(&seconds);
        }

        match self.instance.spec.order.program.health.kind {
            HealthKind::Automatic => texts::process_silent_to_first_page(&seconds),
            HealthKind::Http { .. } => texts::process_silent_to_check(&seconds),
            HealthKind::Port | HealthKind::Process => texts::process_silent(&seconds),
        }
    }

    /// Repeats the health check until the process responds. Returns the reason if the response is unhealthy.
    async fn until_answered(&self) -> Option<Text> {
        let mut pause = SILENT_INTERVAL;
        loop {
            match health::check(self.instance, self.prepared, Depth::FirstResponse).await {
                Verdict::Good => return None,
                Verdict::Bad(why) | Verdict::Broken(why) => return Some(why),
                Verdict::Silent(_) => sleep(pause).await,
            }
            pause = (pause + SILENT_INTERVAL).min(BAD_INTERVAL);
        }
    }

    /// Measures the load. Also logs when the kernel kills a worker, which the main process survives.
    async fn measure(&self) -> Infallible {
        let sandbox = &self.prepared.sandbox;
        let sample = || Sample {
            at: Instant::now(),
            cpu_time: sandbox.group().cpu_time().unwrap_or_default(),
            oom_kills: sandbox.oom_kills(),
        };
        let mut before = sample();
        loop {
            super::next_second().await;
            let now = sample();
            let load = self.meter.borrow().load();
            self.meter.borrow_mut().record(
                now.cpu_time.saturating_sub(before.cpu_time),
                now.at - before.at,
                self.instance.spec.order.vcpus,
            );

            if self.is_healthy.get() && self.meter.borrow().load() != load {
                self.report(&InstanceRun::Healthy(self.meter.borrow().load()));
            }
            if self.is_healthy.get() && now.oom_kills > before.oom_kills {
                self.instance.log.note(&format!("a process {}", self.instance.out_of_memory()));
            }
            before = now;
        }
    }
}

/// Lets requests in progress finish, and asks the processes to exit. The listeners work meanwhile.
pub(super) async fn stop(instance: &Instance, prepared: &Prepared) {
    let sandbox = &prepared.sandbox;
    let drain = instance.spec.config.limits.drain;

    // Give a persistent instance only half the drain time, because the router holds new requests until the
    // next instance starts, and can do so only briefly.
    let is_persistent = instance.spec.order.persistence.is_some();
    let deadline = Instant::now() + if is_persistent && prepared.front.is_some() { drain / 2 } else { drain };
    if let Some(front) = &prepared.front {
        let _ = timeout_at(deadline, front.close()).await;
    }

    if let Some(service) = instance.spec.order.own_service()
        && instance.spec.member().is_some()
    {
        return super::service::stop(service, prepared).await;
    }

    // Timeouts below are ignored, because the caller kills any remaining processes.
    if let Some(signal) = prepared.launch.graceful_signal {
        sandbox.signal_main(signal);
        let _ = timeout_at(deadline, sandbox.wait_until_empty()).await;
        return;
    }

    // Most programs exit immediately on SIGTERM, so first wait for the router to close its connections, which
    // it does when their requests have ended.
    let is_web = instance.spec.order.work == Work::Web;
    while is_web
        && !is_persistent
        && Instant::now() < deadline
        && net::ports(sandbox.first(), TcpState::Established).contains(&PORT)
    {
        sleep(SILENT_INTERVAL).await;
    }

    if let Some(entry_point) = &prepared.entry_point {
        let exit_deadline = deadline.max(Instant::now() + EXIT_WITHIN.min(drain));
        let _ = timeout_at(exit_deadline, entry_point.stop(sandbox)).await;
        return;
    }

    sandbox.signal_all(Signal::TERM);
    let _ = timeout(EXIT_WITHIN.min(drain), sandbox.wait_until_empty()).await;
}
