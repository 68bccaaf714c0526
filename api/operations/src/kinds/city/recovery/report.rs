//! Builds the recovery operation's messages for the user, and its final result.

use std::{collections::BTreeMap, time::Duration};

use scp_api_core::{probes::Prober, run::Run};
use scp_backend::probe::Recency;
use scp_client::{
    problem::Code,
    v1::{OperationReport, Problem, Time},
};
use scp_model::{
    Subject, Text, Timestamp,
    backup::target::{RecoveryChoice, RepositoryKey, TargetLocation},
    operation::{OperationKind, OperationPhase},
    texts as terms,
    unit::sandbox::Power,
};
use scp_state::{State, backup_targets::ChosenBackup};
use tokio::time::{Instant, sleep};

use super::show_wait;
use crate::{
    POLL_INTERVAL, codes,
    restore::{data::renew, verdict},
    texts,
};

/// Stop waiting for the restored services when none has come up for this long.
const SILENT_MAX: Duration = Duration::from_secs(600);
/// Maximum size of the error's `reason` field. It leaves room for the other fields and for JSON escaping
/// within the size limit of an operation's error.
const REASON_BYTES_MAX: usize = 6 << 10;
/// Once the report has this many notes (messages for the user), further success messages are omitted to leave room for warnings.
const NOTES_MAX: usize = 60;

/// A subject's display name, for example `share files of project shop`.
pub(super) fn title(state: &State, subject: Subject) -> String {
    let own = state.saved_object(subject).map(|object| format!("{} {}", object.kind.word(), object.name));
    let project =
        state.project_of(subject).map(|project| format!(" of {}", state.title(Subject::Project(project))));
    own.unwrap_or_else(|| state.title(subject)) + &project.unwrap_or_default()
}

pub(super) fn text(problem: &Problem) -> String {
    match &problem.reason {
        Some(reason) => Text::of(problem).colon(reason).into(),
        None => problem.to_string(),
    }
}

/// Why no node can read a repository.
pub(super) fn unreachable(state: &State, key: &RepositoryKey, now: Timestamp) -> String {
    let name = &key.target;
    let Some(target) = state.backups.targets.get(name) else { return format!("{name} was removed") };

    if let TargetLocation::Partner { city } = &target.access.location
        && state.vault_treaty(city, now).is_err()
    {
        return format!("waiting for a new treaty with {city} that allows backups: scpctl federate list");
    }

    if state.nodes_up().any(|node| target.is_reached_by(node.id)) {
        let project = state.title(key.owner());
        return format!(
            "waiting for a server that reaches {name}, and that the residency rules of {project} allow"
        );
    }

    match target.reach.values().filter_map(|reach| reach.fault.as_ref()).max_by_key(|fault| fault.kind) {
        Some(fault) => format!("waiting for {name}, which no server reaches: {}", fault.why),
        None => format!("connecting to {name}"),
    }
}

pub(super) fn restored(run: &Run, subject: Subject, backup: &ChosenBackup) {
    let state = &run.call.state;
    let target = &backup.repository.target;
    let title = title(state, subject);

    let follows = if backup.files_at.is_none() { backup.app } else { None };
    let files = follows.map(|app| format!(", the instant of the files of {}", state.title(app)));
    let snapshot = backup.entry.snapshot.to_string();
    let mut note = format!(
        "Restored {title} from {target} as of {}{} (snapshot {snapshot:.8}).",
        Time(backup.at),
        files.unwrap_or_default()
    );

    if let Some((later, object)) = backup.later.zip(state.saved_object(subject)) {
        let command = "scpctl restore";
        let kind = object.kind.word();
        let id = subject.id();
        note += &format!(
            " For a copy with its later changes: {command} {kind} {id} --to {} --as NEW",
            Time(later)
        );
    }

    let has_room = run.live.borrow().report.notes.len() < NOTES_MAX;
    if has_room || backup.later.is_some() {
        run.say(note);
    }

    if let Some(at) = backup.files_at {
        run.say(texts::warning_later_rows_lack_files(&title, &Time(at)).into());
    }

    if let Some(at) = backup.vanished {
        run.say(format!(
            "warning: a newer backup for {title}, of {}, is damaged or missing in {target}",
            Time(at)
        ));
    }
}

/// Fails if an object is still lost, or a restored service is down or degraded.
pub(super) async fn conclude(
    run: &mut Run,
    choice: &RecoveryChoice,
    failed: &BTreeMap<Subject, String>,
) -> Result<(), Problem> {
    renew(run).await?;
    let state = run.call.state.clone();
    let mut lines = Vec::new();
    for object in state.recovery_plan(choice) {
        // A lost runtime image needs no restore: the city rebuilds it when a service needs it.
        if let Subject::Image(id) = object.subject
            && state.compute.images.get(&id).is_some_and(|image| image.is_built_root())
        {
            continue;
        }

        let name = title(&state, object.subject);
        lines.push(match failed.get(&object.subject) {
            Some(why) if !why.is_empty() => format!("{name} is lost: {why}"),
            _ => format!("{name} is lost"),
        });
    }

    let lost = lines.len();
    let mut services = state.recovered_services();
    services.retain(|service| lost == 0 || !state.lacks_data(*service));

    let mut faults = await_services(run, services.clone()).await?;
    note_the_rest(run);
    if faults.is_empty() {
        faults.extend(verdict::conclude(run, &services).await?.into_iter().map(String::from));
    }

    if lost == 0 && faults.is_empty() {
        return Ok(());
    }

    let detail = format!(
        "the recovery is incomplete; lost objects: {lost}, services that do not work: {}",
        faults.len()
    );

    let mut reason = String::new();
    for line in lines.iter().chain(&faults) {
        if reason.len() + line.len() < REASON_BYTES_MAX {
            reason = reason + line + "\n";
        }
    }

    let remedy = match lost {
        0 => terms::see_why().colon(&"scpctl status").then(&"Then check again: scpctl restore city"),
        _ => {
            "What is restored stays. Remove the cause, or choose other backups with --to or --from, and repeat: scpctl restore city".into()
        }
    };
    Err(Problem::new(Code::Failed, detail).reason(reason.trim_end()).remedy(remedy))
}

/// Adds messages for the user about objects that a recovery does not restore. If this recovery had nothing to
/// do, repeats the previous recovery's messages, which may have gone unread.
fn note_the_rest(run: &Run) {
    let state = &run.call.state;
    let is_silent = run.live.borrow().report.notes.is_empty();

    let earlier = state
        .operations
        .ended
        .values()
        .filter(|operation| operation.work.is(OperationKind::CityRecovery))
        .max_by_key(|operation| operation.ended_at);
    if is_silent
        && let Some(earlier) = earlier
        && earlier.phase == OperationPhase::Succeeded
    {
        let report: OperationReport =
            codes::open(run.call.cluster(), None, &earlier.report).unwrap_or_default();
        // The earlier verdict is outdated.
        let verdict = texts::restored_services_that_work(&0, &0);
        let heading = verdict.as_str().split(':').next().unwrap_or_default();
        for note in report.notes {
            if !note.starts_with(heading) {
                run.say(note);
            }
        }
        return;
    }

    if let Some(earlier) = earlier {
        run.say(format!("For what the previous recovery has restored: scpctl operation show {}", earlier.id));
    }

    let rebuilt_at = state.backups.lineage.ancestors.last().map(|ancestor| ancestor.rebuilt_at);
    for vm in state.compute.vms.values().filter(|vm| Some(vm.created_at) <= rebuilt_at) {
        if state.root_of(vm.id).is_none() && vm.spec.power == Power::Stopped {
            let title = title(state, Subject::Vm(vm.id));
            run.say(format!("warning: {title} is stopped: its disk was ephemeral, and has no backup"));
        }
    }

    let damaged =
        state.backups.repositories.iter().filter(|(_, repository)| repository.status.damage.is_some());
    for (key, _) in damaged {
        let owner = state.title(key.owner());
        let target = &key.target;
        run.say(format!("warning: some backups of {owner} in {target} are damaged, perhaps the newest"));
    }

    for (id, name) in state.deleted_projects_with_backups() {
        if state.backups.of_project(id).any(|(_, repository)| repository.status.sealed_password.is_some()) {
            run.say(format!(
                "warning: the restored state lacks project {name}, which has backups: scpctl restore project {name}"
            ));
        }
    }
}

/// Waits for the restored services to answer probes, and returns a line of text for each one that has not.
async fn await_services(run: &mut Run, mut awaited: Vec<Subject>) -> Result<Vec<String>, Problem> {
    let mut answered_at = Instant::now();
    loop {
        renew(run).await?;
        let state = &run.call.state;
        let cluster = run.call.cluster();
        let (subjects, services): (Vec<_>, Vec<_>) = awaited
            .drain(..)
            .filter_map(|subject| Some((subject, verdict::service(state, subject, cluster.now())?)))
            .unzip();
        let checked = Prober::new(cluster, state, Recency::Now).check(services).await;

        let mut silent = Vec::new();
        for (subject, checked) in subjects.into_iter().zip(checked) {
            if checked.result.answers {
                answered_at = Instant::now();
            } else {
                awaited.push(subject);
                silent.push(
                    terms::does_not_answer(&title(state, subject)).colon(&checked.result.reason).into(),
                );
            }
        }

        if silent.is_empty() || answered_at.elapsed() > SILENT_MAX {
            return Ok(silent);
        }

        show_wait(run, format!("waiting for the services; {}", silent[0]));
        sleep(POLL_INTERVAL).await;
    }
}
