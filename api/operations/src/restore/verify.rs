//! The end of every restore, from a backup or an export: waits until the services work, and gives their verdict.

use std::time::Duration;

use scp_api_core::{
    probes::{Prober, plan},
    run::Run,
    texts as core_texts,
};
use scp_backend::{
    probe::{Outcome, Recency, Target},
    requests::{GetVmStats, QUICK},
};
use scp_client::{
    problem::Code,
    v1::{Problem, Time},
};
use scp_model::{
    Kind, NodeId, ResourceId, ResourceKey, Subject, Timestamp, VmId,
    app::{order::InstanceRun, status::ReleasePhase},
    database::{Database, Engine},
    operation::Work,
    texts as terms,
    unit::sandbox::Power,
    verdict::Cause,
    vm::VmPhase,
};
use scp_state::{State, apps::AppRecord};
use scp_workflow::logs;
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::{Purpose, data, note, verdict, waiting};
use crate::{POLL_INTERVAL, host, texts};

/// Time allowed for a service to work. It covers the build of a runtime, and the file system check of a
/// guest.
const WORKS_WITHIN: Duration = Duration::from_secs(15 * 60);
/// The slowest replication rate that the wait allows for. A restored database answers only once a replica has
/// copied it.
const RESYNC_BYTES_PER_S: u64 = 1 << 20;
/// A VM that is still unplaced after this long is assumed not to fit on any server.
const PLACED_WITHIN: Duration = Duration::from_secs(120);
/// Maximum number of consecutive failed starts of an application.
const FAILURES_MAX: u32 = 3;
const SSH_PORT: u16 = 22;
/// Maximum size of the log lines in an error. They must fit into the operation's record with the rest of it.
const LOG_BYTES_MAX: usize = 4 << 10;

/// Why a service does not work.
enum Obstacle {
    Unplaced(String),
    Starting(String),
    Failed(String),
}

/// `exact_moment` is the time that the user has asked for, if the data is of exactly that time.
pub(crate) async fn all(
    run: &mut Run,
    purpose: &Purpose,
    exact_moment: Option<Timestamp>,
    mut subjects: Vec<Subject>,
    data_bytes: u64,
) -> Result<(), Problem> {
    // Sort, so that applications are checked after their shares and databases.
    subjects.sort();
    subjects.dedup();
    data::renew(run).await?;

    for &subject in &subjects {
        match subject {
            Subject::Resource(ResourceKey { kind: Kind::Database, id }) => {
                note_rounding(run, exact_moment, id);
                await_service(run, purpose, subject, data_bytes / RESYNC_BYTES_PER_S).await?
            }
            Subject::Resource(ResourceKey { kind: Kind::App, id }) => {
                let health_s =
                    run.call.state.app(id).map_or(0, |app| app.spec.template.program.health.timeout_s);
                await_service(run, purpose, subject, health_s.into()).await?;
                let state = &run.call.state;
                if let Some(route) =
                    state.app(id).and_then(|app| state.routes_of(&app.spec.site).into_iter().next())
                {
                    note(run, format!("The host name of {} is {route}", state.title(subject)));
                }
            }
            Subject::Vm(_) | Subject::Resource(ResourceKey { kind: Kind::Volume, .. }) => {
                await_service(run, purpose, subject, 0).await?
            }
            _ => {}
        }
    }

    waiting(run, None);
    // No router serves a test restore, so it has no verdict.
    if *purpose == Purpose::Proof {
        return Ok(());
    }

    let faults = verdict::conclude(run, &subjects).await?;
    let Some(fault) = faults.first() else { return Ok(()) };
    Err(Problem::new(Code::Failed, texts::data_restored_but_services_fail(&faults.len()))
        .reason(fault.clone())
        .remedy(texts::restored_objects_stay_see_what().colon(&"scpctl status")))
}

/// The whole seconds before and after a moment, if the engine cannot stop between them.
fn enclosing_seconds(engine: Engine, at: Timestamp) -> Option<(Timestamp, Timestamp)> {
    let before = Timestamp(at.0 / 1000 * 1000);
    (engine == Engine::Mysql && before != at).then_some((before, before.plus_ms(1000)))
}

/// The moment that a database has after a restore to `at`, from a log that ends at `log_end`.
pub(super) fn moment_of_data(engine: Engine, at: Timestamp, log_end: Timestamp) -> Timestamp {
    enclosing_seconds(engine, at).map_or(at, |(_, after)| after.min(log_end))
}

/// Adds a note to the report if a database can have changes from after the requested moment.
fn note_rounding(run: &Run, exact_moment: Option<Timestamp>, id: ResourceId) {
    let state = &run.call.state;
    if let Some(at) = exact_moment
        && let Some(database) = state.spec_of::<Database>(id)
        && let Some((before, after)) = enclosing_seconds(database.engine, at)
    {
        note(run, texts::mariadb_restores_whole_seconds(&Time(after), &Time(before)));
    }
}

async fn await_service(
    run: &mut Run,
    purpose: &Purpose,
    subject: Subject,
    extra_s: u64,
) -> Result<(), Problem> {
    let mut started_at = Instant::now();
    let limit = (WORKS_WITHIN + Duration::from_secs(extra_s)).max(requested_wait(run));
    let title = run.call.state.title(subject);
    let unplaced_max =
        if let Subject::Vm(_) = subject { PLACED_WITHIN } else { WORKS_WITHIN.max(requested_wait(run)) };
    let (code, why) = loop {
        if is_rolling_out(&run.call.state, subject) {
            started_at = Instant::now();
        }

        match obstacle(run, purpose, subject).await {
            None => return Ok(()),
            Some(Obstacle::Failed(why)) => break (Code::Failed, why),
            Some(Obstacle::Unplaced(why)) if started_at.elapsed() > unplaced_max => {
                break (Code::NoRoom, why);
            }
            Some(Obstacle::Starting(why)) if started_at.elapsed() > limit => break (Code::Failed, why),
            Some(Obstacle::Unplaced(why) | Obstacle::Starting(why)) => {
                waiting(run, Some(terms::explanation(&title, &why).into()))
            }
        }

        sleep(POLL_INTERVAL).await;
        data::renew(run).await?;
    };

    let detail = texts::data_restored_but_was_not(&title, &why);
    let mut problem = Problem::new(code, detail);
    if *purpose != Purpose::Proof
        && let Some(lines) = last_log_lines(run, subject).await
    {
        problem = problem.reason(lines);
    }
    Err(problem.remedy(match purpose {
        Purpose::Proof => "Examine a copy, which --as creates: scpctl restore --help".into(),
        Purpose::Return | Purpose::Copy(_) => texts::restored_objects_stay_see_what().colon(&"scpctl status"),
    }))
}

/// The client's `--timeout`, which can only extend a wait.
fn requested_wait(run: &Run) -> Duration {
    match run.record().map(|record| &record.work) {
        Some(Work::Workflow(work)) => Duration::from_secs(work.wait_s.into()),
        Some(Work::CopyImage(_) | Work::SnapshotVm(_)) | None => Duration::ZERO,
    }
}

fn app_of(state: &State, subject: Subject) -> Option<AppRecord<'_>> {
    let Subject::Resource(ResourceKey { kind: Kind::App, id }) = subject else { return None };
    state.app(id)
}

/// Whether a first release runs its command, or starts. That needs no time limit, because the city ends it if it hangs.
fn is_rolling_out(state: &State, subject: Subject) -> bool {
    app_of(state, subject).is_some_and(|AppRecord { status, .. }| {
        status.live.is_none() && status.next.is_some() && !status.instances.is_empty()
    })
}

/// The end of an application's log. Only an operation of its project gets it, whose error is sealed with that project's key.
async fn last_log_lines(run: &Run, subject: Subject) -> Option<String> {
    let app = app_of(&run.call.state, subject)?;
    if run.record()?.work.project() != app.resource.project {
        return None;
    }

    let client = host::client(run, run.step()).ok()?;
    let id = app.resource.id.to_string();
    let release = app.status.releases.keys().next_back().copied();
    let log = logs::of_failure(&client, &id, release).await;

    let mut lines: Vec<String> = log.iter().map(logs::brief).collect();
    while json!(lines).to_string().len() > LOG_BYTES_MAX {
        lines.remove(0);
    }
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Returns why a service does not work. Returns `None` if it works or, except in a test restore, is not meant
/// to run.
async fn obstacle(run: &Run, purpose: &Purpose, subject: Subject) -> Option<Obstacle> {
    let state = &*run.call.state;
    let cluster = run.call.cluster();
    let is_proof = *purpose == Purpose::Proof;

    if state.saved_object(subject).is_none() {
        return Some(Obstacle::Failed("it was deleted meanwhile".into()));
    }

    let service = match subject {
        Subject::Vm(id) => {
            let vm = state.compute.vms.get(&id).filter(|vm| is_proof || vm.spec.power == Power::Running)?;
            let Some(node) = vm.node() else {
                return Some(Obstacle::Unplaced("no server has taken it".into()));
            };
            if vm.status.phase != VmPhase::Running {
                let why = vm.status.message.clone().unwrap_or_else(|| core_texts::guest_not_running().into());
                return Some(Obstacle::Starting(why));
            }
            return if is_proof { boot_obstacle(run, id, node).await } else { None };
        }
        Subject::Resource(key) if key.kind == Kind::App => {
            let app = state.app(key.id).filter(|app| is_proof || app.spec.power == Power::Running)?;
            let instance_obstacle = app_obstacle(app);
            // Skip the check through the router for a test restore, which no router serves.
            if instance_obstacle.is_some() || is_proof {
                return instance_obstacle;
            }
            plan::resource(state, key, cluster.now())?
        }
        Subject::Resource(key) => plan::resource(state, key, cluster.now())?,
        _ => return None,
    };

    let checked = Prober::new(cluster, state, Recency::Now).check(vec![service]).await.pop()?;
    // A share that reports its usage is mounted, even if it is full.
    let is_mounted = checked.usage.is_some();

    // A database that refuses its clients, as a read-only one does, is restored as it was.
    let is_refusing = checked.verdict.cause.as_ref().is_some_and(is_refusal);
    let works = checked.result.answers || is_mounted || is_refusing;
    (!works).then_some(Obstacle::Starting(checked.result.reason))
}

fn is_refusal(cause: &Cause) -> bool {
    match cause {
        Cause::Planned(_, interrupted) => is_refusal(interrupted),
        other => matches!(other, Cause::DatabaseRefuses(_)),
    }
}

fn app_obstacle(app: AppRecord<'_>) -> Option<Obstacle> {
    // This comes first, because the instance of a failed release can be healthy until it is removed.
    if app.status.newest().is_none() {
        let mut text = texts::first_release_has_failed();
        let last = app.status.releases.values().next_back();
        if let Some(ReleasePhase::Failed(why)) = last.map(|release| &release.phase) {
            text = text.colon(why);
        }
        return Some(Obstacle::Failed(text.into()));
    }

    let instances = &app.status.instances;
    if instances.values().any(|instance| matches!(instance.run, InstanceRun::Healthy(_))) {
        return None;
    }

    Some(match &app.status.failures {
        Some(failures) if failures.count >= FAILURES_MAX => Obstacle::Failed(failures.why.clone()),
        Some(failures) => Obstacle::Starting(failures.why.clone()),
        None if instances.is_empty() => Obstacle::Unplaced("no server has taken its instance".into()),
        None => Obstacle::Starting(texts::has_not_passed_health_check().into()),
    })
}

async fn boot_obstacle(run: &Run, vm: VmId, node: NodeId) -> Option<Obstacle> {
    let cluster = run.call.cluster();
    // A refused connection also comes from a running guest.
    let answers = cluster
        .connect(vm, SSH_PORT)
        .await
        .err()
        .is_none_or(|error| error.to_string().contains("Connection refused"));
    let stats = cluster.call(node, GetVmStats { vm }, QUICK).await.unwrap_or_default();

    // If the guest does not answer, count it as booted only if it has both sent packets and written to disk.
    // Either alone is not enough: firmware can request an address, and a boot loader can write.
    let sign = if answers {
        "it answers on the network"
    } else if stats.net_tx_bytes > 0 && stats.disk_write_bytes > 0 {
        "it uses the network, and writes to its disk"
    } else {
        let agent = (node, Target::GuestAgent(vm));
        let evidence = Prober::new(cluster, &run.call.state, Recency::Now).gather(vec![agent.clone()]).await;
        if evidence.get(&agent) != Some(&Outcome::Passed) {
            let why = "it runs, but neither the network nor qemu-guest-agent shows that its guest has booted";
            return Some(Obstacle::Starting(why.into()));
        }
        "its guest agent answers"
    };

    note(run, format!("The VM has booted: {sign}."));
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mariadb_rounds_a_moment_with_a_fraction() {
        let seconds = Some((Timestamp(7_000), Timestamp(8_000)));
        assert_eq!(enclosing_seconds(Engine::Mysql, Timestamp(7_001)), seconds);
        assert_eq!(enclosing_seconds(Engine::Mysql, Timestamp(7_000)), None);
        assert_eq!(enclosing_seconds(Engine::Postgres, Timestamp(7_001)), None);
    }

    #[test]
    fn mariadb_has_the_next_whole_second_as_far_as_its_log_goes() {
        let moment = |engine, log_end| moment_of_data(engine, Timestamp(7_001), Timestamp(log_end)).0;
        assert_eq!(moment(Engine::Mysql, 9_000), 8_000);
        assert_eq!(moment(Engine::Mysql, 7_500), 7_500);
        assert_eq!(moment(Engine::Postgres, 9_000), 7_001);
    }
}
