//! The outcome of a push, which is that of its release.
//!
//! A push's record succeeds when the release is created, and the scheduler rolls that out. So no lock or runner is held
//! during a rollout, and a later push, a rollback or a deletion can end it. The API derives the rest of the push from the
//! application's status, and from the city's events once that status has forgotten the release.

use std::cmp::Ordering;

use scp_api_core::{call::Call, texts::release_failed, view::app::release_failure};
use scp_client::{
    problem::Code,
    v1::{self, Problem},
};
use scp_model::{
    EventKind, Kind, ResourceId, ResourceKey, Subject, Text, Timestamp,
    app::{
        status::{AppEvent, Release, ReleasePhase},
        update::AppUpdatePhase,
    },
    operation::{Operation, OperationKind, OperationPhase},
    unit::sandbox::Power,
};
use scp_state::{State, apps::AppRecord};
use scp_workflow::{push::Pushed, texts::see_whole_release_log};

use crate::{texts, workflow};

/// The release that a push has created.
#[derive(Debug, Clone, Copy)]
pub struct PushedRelease {
    pub app: ResourceId,
    pub number: u64,
}

pub(crate) enum Outcome {
    /// Holds the word for the release's phase, as does `Live`.
    RollingOut(&'static str),
    /// The release is live, or has been.
    Live(&'static str),
    /// The release has failed, and the data is returning to its restore point.
    Returning,
    Failed(Text),
    Cancelled,
    /// The rollout continues if the application is started again.
    Stopped,
    /// The release and its events are forgotten, or this server cannot decrypt the record.
    Unknown,
}

pub(crate) struct Rollout {
    /// Absent if the record cannot be decrypted.
    pub release: Option<PushedRelease>,
    pub outcome: Outcome,
}

pub fn is_push(operation: &Operation) -> bool {
    matches!(operation.work.kind(), Some(OperationKind::Push | OperationKind::RehearsedPush))
}

pub fn pushed_release(call: &Call, operation: &Operation) -> Option<PushedRelease> {
    Rollout::of(call, operation)?.release
}

impl Rollout {
    /// Returns `None` unless the operation is a push that has ended its steps with a new release.
    pub(crate) fn of(call: &Call, operation: &Operation) -> Option<Self> {
        if !is_push(operation) || operation.phase != OperationPhase::Succeeded {
            return None;
        }

        // This reads the record without its codes, because the caller may not be allowed to see the notes.
        let opened: Result<v1::OperationReport, Problem> =
            workflow::open(call.cluster(), operation.work.project(), &operation.report);
        let Ok(report) = opened else { return Some(Self { release: None, outcome: Outcome::Unknown }) };
        let pushed: Pushed = serde_json::from_value(report.result).ok()?;
        let release = PushedRelease { app: pushed.app.parse().ok()?, number: pushed.release? };

        let state = &call.state;
        let kept = state.app(release.app).and_then(|app| {
            let kept = app.status.releases.get(&release.number)?;
            Some(outcome_in_status(state, app, release.number, kept))
        });
        let outcome = kept.or_else(|| outcome_in_events(state, release, operation.started_at));
        Some(Self { release: Some(release), outcome: outcome.unwrap_or(Outcome::Unknown) })
    }

    pub(crate) fn phase(&self) -> v1::OperationPhase {
        match self.outcome {
            Outcome::RollingOut(_) | Outcome::Returning => v1::OperationPhase::Running,
            Outcome::Live(_) => v1::OperationPhase::Succeeded,
            Outcome::Unknown => v1::OperationPhase::Unknown,
            Outcome::Failed(_) => v1::OperationPhase::Failed,
            Outcome::Cancelled | Outcome::Stopped => v1::OperationPhase::Cancelled,
        }
    }

    pub(crate) fn release_phase(&self) -> &'static str {
        match self.outcome {
            Outcome::RollingOut(word) | Outcome::Live(word) => word,
            Outcome::Returning | Outcome::Failed(_) => "failed",
            Outcome::Cancelled => "cancelled",
            Outcome::Stopped => "stopped",
            Outcome::Unknown => "unknown",
        }
    }

    pub(crate) fn may_cancel(&self) -> bool {
        matches!(self.outcome, Outcome::RollingOut(_))
    }

    /// Why the release of the application `name` has not gone live, or is not known to have.
    pub(crate) fn error(&self, name: &str) -> Option<Problem> {
        let number = self.release.map(|release| release.number);
        let ended = |why: Text| {
            let show = format!("scpctl app show {name}");
            Problem::new(Code::WrongState, why).remedy(texts::see_state().colon(&show))
        };

        match &self.outcome {
            Outcome::RollingOut(_) | Outcome::Live(_) | Outcome::Returning => None,
            Outcome::Unknown => {
                let releases = texts::see_state().colon(&format!("scpctl app releases {name}"));
                Some(Problem::new(Code::Failed, texts::outcome_of_push_is_unknown()).remedy(releases))
            }
            Outcome::Failed(why) => {
                let log = see_whole_release_log().colon(&format!("scpctl app logs {name}"));
                Some(Problem::new(Code::Failed, release_failed(&number?, why)).remedy(log))
            }
            Outcome::Cancelled => Some(ended(texts::rollout_was_cancelled(&number?))),
            Outcome::Stopped => Some(ended(texts::rollout_was_stopped(&number?))),
        }
    }
}

fn outcome_in_status(state: &State, app: AppRecord<'_>, number: u64, release: &Release) -> Outcome {
    let is_stopped = app.spec.power == Power::Stopped || app.resource.is_trashed();
    let is_returning =
        app.status.update_in(AppUpdatePhase::Returning).is_some_and(|update| update.release == number);

    match &release.phase {
        ReleasePhase::Building | ReleasePhase::Preparing | ReleasePhase::Starting => {
            if is_stopped {
                Outcome::Stopped
            } else {
                Outcome::RollingOut(release.phase.word())
            }
        }
        ReleasePhase::Live | ReleasePhase::Retired => Outcome::Live(release.phase.word()),
        ReleasePhase::Failed(_) if is_returning => Outcome::Returning,
        ReleasePhase::Failed(why) => {
            let codes = state.apps.codes.get(&app.resource.id).map(|codes| codes.of([why.as_str()]));
            Outcome::Failed(Text::with_codes(release_failure(state, app, why), codes.unwrap_or_default()))
        }
        // A restore of older data also cancels the releases that have been live since.
        ReleasePhase::Cancelled if release.live_at != Timestamp(0) => {
            Outcome::Live(ReleasePhase::Retired.word())
        }
        ReleasePhase::Cancelled => Outcome::Cancelled,
    }
}

/// Returns `None` if the events do not reach back to the push, which has started at `started_at`.
fn outcome_in_events(state: &State, pushed: PushedRelease, started_at: Timestamp) -> Option<Outcome> {
    if state.events.front()?.time > started_at {
        return None;
    }

    // No event compares as equal, so the search ends at the first one that is not older than the push.
    let (Ok(first) | Err(first)) =
        state.events.binary_search_by(|event| event.time.cmp(&started_at).then(Ordering::Greater));
    let events = state.events_from(state.events.get(first)?.sequence).ok()?;
    let subject = Subject::Resource(ResourceKey { kind: Kind::App, id: pushed.app });

    let mut outcome = None;
    for event in events.filter(|event| event.subject == subject) {
        match &event.kind {
            // A cancellation has no event.
            EventKind::App(AppEvent::ReleaseCreated { release }) if *release == pushed.number => {
                outcome = Some(Outcome::Cancelled);
            }
            EventKind::App(AppEvent::ReleaseLive { release }) if *release == pushed.number => {
                return Some(Outcome::Live(ReleasePhase::Retired.word()));
            }
            EventKind::App(AppEvent::ReleaseFailed { release, why }) if *release == pushed.number => {
                return Some(Outcome::Failed(Text::with_codes(why.as_str(), event.codes.clone())));
            }
            _ => {}
        }
    }
    outcome
}
