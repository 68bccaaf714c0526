//! The recovery: one operation that restores all lost objects in place.
//!
//! Each pass takes the [plan](scp_state::State::recovery_plan) from the state, so a later attempt or a repeat continues with what
//! is still lost. If only another node may read a repository, the runner hands the operation over to that node.
//!
//! # Failure paths
//! - An object fails: it stays lost, the others continue, and the operation fails at its end. No older backup is tried.
//! - An object lacks room, or its target does not answer: it waits, and the others continue.

mod object;
mod report;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use async_trait::async_trait;
use scp_api_core::{
    authorize::{Action, Scope},
    run::Run,
};
use scp_client::{
    problem::Code,
    v1::{Problem, Time},
};
use scp_model::{
    Command, NodeId, Subject,
    backup::target::{ChangeTarget, RecoveryChoice, TargetChange},
    operation::{OperationKind, OperationProgress, OperationUpdate, Workflow},
};
use scp_state::{
    State,
    backup_targets::{ChosenBackup, LostObject, RecoverySource},
};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use self::object::Reader;
use crate::{
    POLL_INTERVAL, Steps, queue,
    restore::data::{is_temporary, renew},
    texts,
};

/// Objects that are still waiting fail after this long without progress. It is long because signing a treaty
/// or adding a disk needs a person.
const IDLE_MAX: Duration = Duration::from_secs(24 * 3600);
/// Delay between attempts, each of which starts restic.
const RETRY_INTERVAL: Duration = Duration::from_secs(15);
/// During this many initial attempts, the runner hands the operation over as soon as an object must be
/// restored by another node. Each handover uses up one of a limited number of attempts, so later runners
/// first finish the objects that they can restore themselves.
const EAGER_ATTEMPTS: u32 = 4;
/// Maximum number of failed objects whose reasons are recorded. For further ones only the name is recorded,
/// to keep the operation's record small.
const REASONS_MAX: usize = 10;
const REASON_CHARS_MAX: usize = 500;
const FAILED: &str = "failed";

enum Outcome {
    Done,
    Failed(String),
    Waits(String),
    Elsewhere(NodeId),
}

#[derive(Default)]
struct Round {
    has_progress: bool,
    waiting: Vec<(Subject, String)>,
    elsewhere: Option<NodeId>,
}

struct Recovery<'a> {
    run: &'a mut Run,
    choice: RecoveryChoice,
    reader: Reader,
    /// Objects that failed, with the reasons.
    failed: BTreeMap<Subject, String>,
    /// The objects that this attempt has finished with. None is tried twice.
    done: BTreeSet<Subject>,
    /// The postponed objects, each with the time and the error of its last attempt.
    postponed: BTreeMap<Subject, (Instant, String)>,
}

pub struct CityRecoverySteps;

#[async_trait]
impl Steps for CityRecoverySteps {
    const KIND: OperationKind = OperationKind::CityRecovery;
    type Parameters = RecoveryChoice;

    async fn run(run: &mut Run, work: &Workflow) -> Result<Value, Problem> {
        run.call.may(Action::BackupManage, Scope::City)?;
        let choice = Self::parameters(run, work)?;
        let saved = run.record().and_then(|record| record.checkpoints.get(FAILED));
        let failed: Vec<(Subject, String)> =
            saved.and_then(|checkpoint| serde_json::from_str(checkpoint).ok()).unwrap_or_default();

        let mut recovery = Recovery {
            run,
            choice,
            reader: Reader::default(),
            failed: failed.into_iter().collect(),
            done: BTreeSet::new(),
            postponed: BTreeMap::new(),
        };

        recovery.restore_all().await?;
        let Recovery { run, choice, failed, .. } = recovery;
        report::conclude(run, &choice, &failed).await.map(|()| Value::Null)
    }
}

/// Shows why the operation waits, instead of its progress.
fn show_wait(run: &Run, reason: String) {
    run.live.send_modify(|live| {
        live.report.waiting_for = Some(reason);
        live.progress = OperationProgress::default();
    });
}

/// Sums the data to restore. The disks of a VM share one backup, which counts once.
fn total_bytes(state: &State, plan: &[LostObject]) -> u64 {
    let mut counted = BTreeSet::new();
    let mut bytes = 0;
    for object in plan {
        let RecoverySource::Backup(source) = &object.source else { continue };
        if let Subject::Image(id) = object.subject {
            bytes += state.compute.images.get(&id).map_or(0, |image| image.content.size_bytes);
            continue;
        }

        let is_new = counted.insert(source.entry.snapshot);
        if is_new {
            bytes += source.entry.backup.data_bytes;
        }
    }
    bytes
}

impl Recovery<'_> {
    async fn restore_all(&mut self) -> Result<(), Problem> {
        let mut idle = Duration::ZERO;
        loop {
            renew(self.run).await?;
            let mut plan = self.run.call.state.recovery_plan(&self.choice);
            plan.retain(|lost| {
                !self.failed.contains_key(&lost.subject) && !self.done.contains(&lost.subject)
            });

            let round = self.run_round(&plan).await;
            if round.has_progress {
                idle = Duration::ZERO;
                continue;
            }

            let is_eager = self.run.record().is_some_and(|record| record.attempts <= EAGER_ATTEMPTS);
            if let Some(node) = round.elsewhere
                && (is_eager || self.postponed.is_empty())
            {
                return self.hand_over(node).await;
            }

            self.end_pending_recovery(&plan).await?;

            let awaited = if idle < IDLE_MAX { round.waiting.first() } else { None };
            let Some((_, why)) = awaited else {
                for (subject, why) in &round.waiting {
                    self.fail(*subject, why);
                }
                return Ok(());
            };

            show_wait(self.run, why.clone());
            sleep(POLL_INTERVAL).await;
            idle += POLL_INTERVAL;
        }
    }

    /// Clears the backup target's pending-recovery state as soon as its repositories have been listed.
    /// New backups of the restored services can then start, even while other objects still wait.
    async fn end_pending_recovery(&mut self, plan: &[LostObject]) -> Result<(), Problem> {
        let Some(target) = self.run.call.state.backups.lineage.recovery.clone() else { return Ok(()) };
        let is_unlisted =
            |lost: &LostObject| matches!(&lost.source, RecoverySource::Unlisted(key) if key.target == target);
        if plan.iter().any(is_unlisted) {
            return Ok(());
        }

        let end = ChangeTarget { target, change: TargetChange::EndRecovery };
        self.run.commit(Command::ChangeTarget(Box::new(end))).await
    }

    async fn run_round(&mut self, plan: &[LostObject]) -> Round {
        self.postponed.retain(|subject, _| plan.iter().any(|lost| lost.subject == *subject));
        let mut round = Round::default();
        let total = self.run.live.borrow().progress.done_bytes + total_bytes(&self.run.call.state, plan);
        for object in plan {
            let outcome = self.advance(object, total).await;
            round.has_progress |= matches!(outcome, Outcome::Done | Outcome::Failed(_));
            match outcome {
                Outcome::Done => {
                    self.done.insert(object.subject);
                }
                Outcome::Failed(why) => self.fail(object.subject, &why),
                Outcome::Waits(why) => round.waiting.push((object.subject, why)),
                Outcome::Elsewhere(node) => round.elsewhere = round.elsewhere.or(Some(node)),
            }
        }

        self.reader = Reader::default();
        round
    }

    async fn advance(&mut self, object: &LostObject, total_bytes: u64) -> Outcome {
        let state = self.run.call.state.clone();
        let now = self.run.call.cluster().now();
        match &object.source {
            RecoverySource::Missing => Outcome::Failed(texts::has_no_intact_backup_for().into()),
            RecoverySource::Empty(key) => match object::restart_empty(self.run, *key).await {
                Ok(()) => Outcome::Done,
                Err(problem) => Outcome::Failed(report::text(&problem)),
            },
            RecoverySource::Unlisted(key) => {
                match (state.backup_worker(key, now), state.listing_failure(key)) {
                    (None, _) => Outcome::Waits(report::unreachable(&state, key, now)),
                    (Some(_), None) => Outcome::Waits(format!("listing the backups in {}", key.target)),
                    (Some(_), Some(failure)) => Outcome::Failed(format!(
                        "the newest backups in {} cannot be listed, and --to accepts older ones: {}",
                        key.target, failure.why
                    )),
                }
            }
            RecoverySource::Backup(ChosenBackup { vanished: Some(newer), at, repository, .. })
                if self.choice.to.is_none() =>
            {
                let newer = Time(*newer);
                let at = Time(*at);
                let target = &repository.target;
                Outcome::Failed(format!(
                    "a backup of {newer} is damaged or missing in {target}; --to {newer} accepts the data of {at}"
                ))
            }
            RecoverySource::Backup(backup) => {
                let key = &backup.repository;
                let here = self.run.call.cluster().node();
                let may_read = state.backup_nodes(key, now).iter().any(|node| node.id == here);
                if may_read {
                    return self.restore(object.subject, backup, total_bytes).await;
                }
                self.postponed.remove(&object.subject);
                let waits = || Outcome::Waits(report::unreachable(&state, key, now));
                state.backup_worker(key, now).map_or_else(waits, Outcome::Elsewhere)
            }
        }
    }

    async fn restore(&mut self, subject: Subject, backup: &ChosenBackup, total_bytes: u64) -> Outcome {
        if let Some((since, why)) = self.postponed.get(&subject)
            && since.elapsed() < RETRY_INTERVAL
        {
            return Outcome::Waits(why.clone());
        }

        self.run.live.send_modify(|live| {
            live.report.waiting_for = None;
            live.progress.total_bytes = total_bytes;
        });

        let restored = Box::pin(self.reader.restore(self.run, subject, backup, &self.choice)).await;
        let Err(problem) = restored else { return Outcome::Done };

        self.reader = Reader::default();
        if !is_temporary(&problem) && problem.code != Code::NoRoom.text() {
            return Outcome::Failed(report::text(&problem));
        }

        let title = report::title(&self.run.call.state, subject);
        let remedy = problem.remedy.as_deref();
        let why = format!("{title} waits: {}. {}", report::text(&problem), remedy.unwrap_or_default());
        self.postponed.insert(subject, (Instant::now(), why.clone()));
        Outcome::Waits(why)
    }

    fn fail(&mut self, subject: Subject, why: &str) {
        self.run.say(format!("warning: {} stays lost: {why}", report::title(&self.run.call.state, subject)));
        let chars = if self.failed.len() < REASONS_MAX { REASON_CHARS_MAX } else { 0 };
        self.failed.insert(subject, why.chars().take(chars).collect());
    }

    /// Hands the operation to another node. Never returns `Ok`, because the new epoch ends this attempt.
    async fn hand_over(&self, runner: NodeId) -> Result<(), Problem> {
        let value = json!(Vec::from_iter(&self.failed)).to_string();
        self.run.update(OperationUpdate::Checkpoint { name: FAILED.into(), value }).await?;
        queue::hand_over(self.run, runner).await
    }
}
