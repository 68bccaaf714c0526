//! Operations as the API shows them. Also converts their stored errors to messages.

use scp_api_core::{
    authorize::{Action, Scope},
    call::Call,
    view::{Names, node_reference, project_reference},
};
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_model::{
    Actor, ImageId, Subject, Text,
    operation::{
        CopySource, Operation, OperationChange, OperationError, OperationKind, OperationPhase,
        OperationUpdate, Work,
    },
    texts as terms,
};
use scp_state::State;
use scp_workflow::{Attempt, dump::what_remains};

use crate::{codes::open, rollout::Rollout, texts};

pub fn is_own(call: &Call, operation: &Operation) -> bool {
    matches!((call.actor(), operation.actor), (Actor::Local(_), Actor::Local(_)))
        || call.actor().without_address() == operation.actor.without_address()
}

/// Whether the caller may see an operation's messages that can quote database rows. A read-only API token may
/// not, even if its user started the operation.
fn sees_data(call: &Call, operation: &Operation) -> bool {
    if operation.work.is(OperationKind::CityRecovery) {
        return call.allowed(Action::BackupManage, Scope::City);
    }
    let project = if matches!(operation.work, Work::Workflow(_)) { operation.work.project() } else { None };
    is_own(call, operation)
        && project.is_none_or(|project| call.allowed(Action::ResourceManage, Scope::Project(project)))
}

/// The phase that clients see. That of a push includes its [rollout](crate::rollout).
pub fn phase(call: &Call, operation: &Operation) -> v1::OperationPhase {
    Rollout::of(call, operation).map_or_else(|| stored_phase(operation), |rollout| rollout.phase())
}

fn stored_phase(operation: &Operation) -> v1::OperationPhase {
    match operation.phase {
        OperationPhase::Running => v1::OperationPhase::Running,
        OperationPhase::Succeeded => v1::OperationPhase::Succeeded,
        OperationPhase::Failed(_) => v1::OperationPhase::Failed,
        OperationPhase::Cancelled => v1::OperationPhase::Cancelled,
    }
}

fn kind(work: &Work) -> &'static str {
    match work {
        Work::CopyImage(copy) => match copy.source {
            CopySource::Volume(_) => "volume_snapshot",
            CopySource::Backup(_) => "volume_restore",
            CopySource::City(_) => "image_pull",
        },
        Work::SnapshotVm(snapshot) => snapshot.backup.map_or("vm_snapshot", |_| "vm_restore"),
        // A user's rollback takes the lock of a push, and the return of a failed update takes none.
        Work::Workflow(workflow) if work.is(OperationKind::AppRollback) && workflow.lock.is_none() => {
            v1::AUTOMATIC_ROLLBACK
        }
        Work::Workflow(workflow) => workflow.kind.name(),
    }
}

/// Returns the verb that describes a change to an operation in the audit log.
pub fn verb(change: &OperationChange) -> &'static str {
    match change {
        OperationChange::Start { .. } => "start operation on",
        OperationChange::Assign { .. } => "move operation on",
        OperationChange::Update { update: OperationUpdate::Fill { .. }, .. } => "restore volume for",
        OperationChange::Claim { .. } | OperationChange::Update { .. } => "run operation on",
        OperationChange::Fail { .. } => "end failed operation on",
        OperationChange::Renew => "continue download of",
        OperationChange::Release => "finish download of",
        OperationChange::Cancel => "cancel operation on",
    }
}

fn name(state: &State, subject: Subject) -> String {
    state.name_of(subject).map_or_else(|| subject.id(), ToString::to_string)
}

/// Why an operation has ended without its result.
pub(crate) fn error(call: &Call, operation: &Operation) -> Option<Problem> {
    let mut problem = cause(call, operation)?;
    if let Some(drained) = &operation.drained {
        let node = name(&call.state, Subject::Node(drained.node));
        add_reason(&mut problem, format!("{node} stays cordoned until: scpctl node uncordon {node}").into());
    }

    let is_explained = problem.reason.as_ref().is_some_and(|reason| {
        reason.contains(terms::nothing_imported().as_str()) || reason.contains("is incomplete")
    });
    if operation.work.is(OperationKind::DumpImport)
        && !is_explained
        && let Some(checkpoint) = operation.checkpoints.values().next()
    {
        let remains =
            what_remains(checkpoint, Attempt { operation: operation.id.0, number: operation.attempts });
        add_reason(&mut problem, remains.into());
    }

    Some(problem)
}

fn add_reason(problem: &mut Problem, line: Text) {
    problem.reason = Some(match &problem.reason {
        Some(earlier) => format!("{earlier}\n{line}").into(),
        None => line,
    });
}

fn cause(call: &Call, operation: &Operation) -> Option<Problem> {
    let ended = |why: Text| Problem::new(Code::WrongState, why);
    let servers = || texts::check_servers_try_again().colon(&"scpctl status");
    Some(match &operation.phase {
        OperationPhase::Running | OperationPhase::Succeeded => return None,
        OperationPhase::Cancelled => {
            ended(texts::operation_cancelled()).remedy(texts::see_by_whom().colon(&"scpctl audit list"))
        }
        OperationPhase::Failed(OperationError::TooManyAttempts) => {
            ended(format!("the operation was interrupted {} times", operation.attempts).into())
                .remedy(servers())
        }
        OperationPhase::Failed(OperationError::NoRunner) => {
            ended("the operation's server has failed, and no other server is up that may see the data".into())
                .remedy(servers())
        }
        OperationPhase::Failed(OperationError::Step(json)) => {
            let problem: Problem =
                open(call.cluster(), operation.work.project(), json).unwrap_or_else(|locked| locked);
            redact(call, operation, problem)
        }
    })
}

/// Removes the parts of a step's error that the caller may not see.
fn redact(call: &Call, operation: &Operation, problem: Problem) -> Problem {
    // The error texts were written for the user who started the operation, who may be allowed to see
    // more than this caller.
    let sees_texts = is_own(call, operation) || matches!(call.names(), Names::Told);
    if !sees_texts {
        return Problem {
            detail: problem.title.clone(),
            reason: None,
            remedy: None,
            invalid: Vec::new(),
            messages: Vec::new(),
            ..problem
        };
    }

    // Hide the reason from callers who may not see the data, because it can quote a database row.
    if sees_data(call, operation) { problem } else { Problem { reason: None, ..problem } }
}

/// Adds the outcome of a push's release. Whoever sees the operation also sees the application's releases.
fn add_rollout(rollout: &Rollout, shown: &mut v1::Operation) {
    let result = &mut shown.report.result;
    if let Some(release) = rollout.release {
        result["app"] = release.app.to_string().into();
        result["release"] = release.number.into();
    }
    result["release_phase"] = rollout.release_phase().into();

    shown.phase = rollout.phase();
    shown.may_cancel = rollout.may_cancel();
    shown.error = rollout.error(&shown.name);
    if shown.phase == v1::OperationPhase::Running {
        shown.ended_at = None;
    }
}

pub fn operation(call: &Call, operation: &Operation) -> v1::Operation {
    let state = &call.state;
    let is_running = operation.phase == OperationPhase::Running;
    let is_here = is_running && operation.runner == call.cluster().node();
    let live = if is_here { call.server.shared.runners.live(operation.id) } else { None };
    let progress = live.as_ref().map_or(operation.progress, |live| live.progress);
    let has_progress = is_running && progress != Default::default();
    let progress = has_progress.then(|| v1::OperationProgress {
        done_bytes: progress.done_bytes,
        total_bytes: progress.total_bytes.max(progress.done_bytes),
    });

    let stored = || open(call.cluster(), operation.work.project(), &operation.report).unwrap_or_default();
    let mut report: v1::OperationReport = live.as_ref().map_or_else(stored, |live| live.shown_report());
    if operation.checkpoints.contains_key(scp_model::operation::CANCEL_REQUESTED) {
        let what = report.waiting_for.take().unwrap_or_default();
        report.waiting_for = Some(terms::sentences(&"cancelled, and ends after this server", &what).into());
    }
    if !is_running {
        report.waiting_for = None;
    }

    if !sees_data(call, operation) {
        report = v1::OperationReport { waiting_for: report.waiting_for, ..Default::default() };
    }

    let is_stored =
        |file: &&str| file.parse::<ImageId>().is_ok_and(|id| state.compute.images.contains_key(&id));
    let stored_file = report.result["file"].as_str().filter(is_stored).map(str::to_owned);

    let object = |subject: &Subject| v1::OperationObject {
        kind: subject.kind().into(),
        id: subject.id(),
        name: name(state, *subject),
    };

    // For a failed operation, list only the created objects that still exist. Even if the operation is not
    // undone, the failing step may have deleted some.
    let error = error(call, operation);
    let created =
        operation.created.iter().filter(|subject| error.is_none() || state.name_of(**subject).is_some());
    let created = created.map(object).collect();
    let mut shown = v1::Operation {
        id: operation.id.to_string(),
        kind: kind(&operation.work).into(),
        name: operation.work.name().to_string(),
        subject: operation.work.subject().id(),
        project: operation.work.project().map(|project| project_reference(state, project)),
        started_by: match operation.actor {
            Actor::User(user, _) | Actor::Program { user, .. } => name(state, Subject::User(user)),
            Actor::Node(node) | Actor::Leader(node) | Actor::Local(node) => {
                format!("root on {}", name(state, Subject::Node(node)))
            }
        },
        phase: stored_phase(operation),
        runner: node_reference(state, operation.runner),
        attempts: operation.attempts,
        may_cancel: operation.may_cancel(),
        report,
        stored_file,
        progress,
        obstacle: live.and_then(|live| live.obstacle),
        error,
        created,
        started_at: operation.started_at.into(),
        ended_at: operation.ended_at.map(Into::into),
    };

    if let Some(rollout) = Rollout::of(call, operation) {
        add_rollout(&rollout, &mut shown);
    }
    shown
}
