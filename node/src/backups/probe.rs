//! Probes a target from this node, and reports the result. All jobs of the target share the probes.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use futures::FutureExt;
use scp_backup::engine::{Error, Target};
use scp_model::{
    Actor, Command, Level, Name, Timestamp,
    backoff::Backoff,
    backup::target::{
        BackupTarget, KeyDirectory, ReportTarget, RepositoryKey, TargetAccess, TargetFault, TargetFaultKind,
        TargetProtection, TargetReport, TargetSettings,
    },
    message,
    message::Codes,
};
use scp_state::{State, limits::CODES_BYTES_MAX};
use tokio::{
    sync::Mutex,
    time::{Instant, sleep},
};

use super::{Backups, connect::Remote, rebuild::revive_identity, setup::protection};
use crate::{identity::secrets::Unreadable, texts::explained_with};

const INTERVAL: Duration = Duration::from_secs(600);
const RETRY_BACKOFF: Backoff = Backoff { first: Duration::from_secs(5), longest: INTERVAL };
/// How often to check the state for a requested probe.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A probe that fails after this long counts as hung. A refused connection and ssh's connect timeout both
/// fail sooner.
const HUNG_AFTER: Duration = Duration::from_secs(60);

/// State shared by the jobs of one target on this node.
pub(super) struct TargetHandle {
    pub(super) backups: Backups,
    pub(super) name: Name,
    /// Files were written since this node last locked the bucket's objects.
    pub(super) has_new_files: AtomicBool,
    /// The directory that the jobs send to. A new recovery code ends them, and the handle.
    pub(super) directory: Option<KeyDirectory>,
    access: TargetAccess,
    last: Mutex<Option<Probed>>,
}

/// When a backup run was last requested for a target, and the target's settings. When either changes, probes
/// and paused jobs become due.
pub(super) type Trigger = (Timestamp, TargetSettings);

pub(super) fn trigger(target: &BackupTarget) -> Trigger {
    (target.requested_at, target.settings.clone())
}

#[derive(Clone)]
struct Probed {
    trigger: Trigger,
    at: Instant,
    valid_for: Duration,
    fault: Option<TargetFault>,
    protection: Option<TargetProtection>,
}

impl TargetHandle {
    pub(super) fn new(
        backups: Backups,
        name: Name,
        access: TargetAccess,
        directory: Option<KeyDirectory>,
    ) -> Self {
        Self {
            backups,
            name,
            has_new_files: AtomicBool::new(false),
            directory,
            access,
            last: Mutex::new(None),
        }
    }

    pub(super) fn is_for(&self, target: &BackupTarget) -> bool {
        self.access.identity == target.access.identity
            && self.access.location == target.access.location
            && self.access.credentials == target.access.credentials
    }

    /// Whether [`Self::directory`] receives the target's new backups.
    pub(super) fn has_current_key(&self, state: &State) -> bool {
        state.sending_directory(&self.name) == self.directory
    }

    /// Reads the target from the current state.
    pub(super) fn record(&self) -> Result<BackupTarget> {
        let target = self.backups.state().backups.targets.get(&self.name).cloned();
        target
            .filter(|target| self.is_for(target))
            .with_context(|| message::unknown_target(&self.name).english())
    }

    pub(super) async fn report(&self, report: TargetReport) -> Result<()> {
        let node = self.backups.proposer.me();
        let identity = self.access.identity.clone();
        let command = Command::ReportTarget(Box::new(ReportTarget {
            node,
            target: self.name.clone(),
            identity,
            report,
        }));
        Ok(self.backups.proposer.command(Actor::Node(node), command).boxed().await?.result?)
    }

    pub(super) async fn monitor(self: Arc<Self>) {
        loop {
            if let Err(error) = self.probe(INTERVAL).await {
                tracing::debug!(name = %self.name, %error, "the probe of a backup target was not reported");
                sleep(RETRY_BACKOFF.first).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the target's fault, if any, from a probe younger than `age_max`. Also records that result in
    /// the state.
    pub(super) async fn probe(&self, age_max: Duration) -> Result<Option<TargetFault>> {
        let mut last = self.last.lock().await;
        let target = self.record()?;
        let me = self.backups.proposer.me();
        let cached = last.clone().filter(|last| {
            last.trigger == trigger(&target) && last.at.elapsed() < last.valid_for.min(age_max)
        });
        let is_new = cached.is_none();

        let probed = match cached {
            Some(probed) => probed,
            None => {
                let pause = last.as_ref().filter(|last| last.fault.is_some()).map(|last| last.valid_for);
                self.measure(&target, pause).boxed().await
            }
        };

        *last = Some(probed.clone());
        let target = self.record()?;
        let stored = target.reach.get(&me).map(|reach| reach.fault.as_ref());

        // Report the fault if its kind has changed. Compare its text only for a new probe result: the state
        // truncates long texts, so they would differ, and be reported, at every call.
        let stored_kind = stored.map(|fault| fault.map(|fault| fault.kind));
        let is_same_kind = stored_kind == Some(probed.fault.as_ref().map(|fault| fault.kind));
        if !is_same_kind || (is_new && stored != Some(probed.fault.as_ref())) {
            self.report(TargetReport::Reach(probed.fault.clone())).await?;
        }

        // Only one node reports how well the target protects backups against loss, because nodes could
        // disagree: a folder can be a local disk on one server and a network mount on another.
        let city = RepositoryKey { target: self.name.clone(), project: None };
        if let Some(protection) = probed.protection
            && is_new
            && protection != target.access.protection
            && probed.trigger == trigger(&target)
            && self.backups.state().backup_worker(&city, self.backups.now()) == Some(me)
        {
            self.report(TargetReport::Protection(protection)).await?;
        }

        Ok(probed.fault)
    }

    /// Probes the target. `pause` is the delay after the previous probe, if that one failed.
    async fn measure(&self, target: &BackupTarget, pause: Option<Duration>) -> Probed {
        let mut started = Instant::now();
        let mut recorded = Codes::default();
        let mut found = recorded.record_future(Box::pin(self.attempt(&target.settings))).await;
        // Confirm a first failure with another attempt, because a fault raises a warning and cancels this
        // node's jobs.
        if found.is_err() && pause.is_none() && target.is_reached_by(self.backups.proposer.me()) {
            sleep(RETRY_BACKOFF.first).await;
            started = Instant::now();
            found = recorded.record_future(Box::pin(self.attempt(&target.settings))).await;
        }

        let (fault, valid_for) = match &found {
            Ok(_) => (None, INTERVAL),
            Err(error) => {
                let last_pause = if pause.is_some() && self.is_awaited() { None } else { pause };
                let pause = RETRY_BACKOFF.after(last_pause);
                let level = self.backups.state().level;
                let (kind, valid_for) = classify(error, started.elapsed(), pause, level);
                let why = explained_with(error, recorded);
                let keeps_codes = level >= Level::FIFTH;
                let codes = if keeps_codes { why.codes().within(CODES_BYTES_MAX) } else { Codes::default() };
                (Some(TargetFault { kind, why: why.into(), codes }), valid_for)
            }
        };

        Probed {
            trigger: trigger(target),
            at: Instant::now(),
            valid_for,
            fault,
            protection: found.ok().flatten(),
        }
    }

    /// Whether a rebuilt city still has to recover its data from this target.
    fn is_awaited(&self) -> bool {
        self.backups.state().backups.lineage.recovery.as_ref() == Some(&self.name)
    }

    /// Makes one probe attempt, and returns how well the target protects backups against loss. That is `None`
    /// for a target that is paused, left to the original city or needed by a pending recovery, because such a target is only read.
    async fn attempt(&self, settings: &TargetSettings) -> Result<Option<TargetProtection>> {
        let is_borrowed = self.backups.state().awaits_takeover(&self.name);
        let (connection, target) = self.backups.connect(&self.name).await?;
        revive_identity(&self.backups, &self.name, &connection).boxed().await?;
        if settings.is_paused || is_borrowed || self.is_awaited() {
            let found = connection.run(Target::discover(connection.access.clone())).await?;
            ensure!(found.id() == target.id(), Error::Replaced);
            return Ok(None);
        }

        let lock_s = self.backups.lock_s(&self.record()?.access.location, settings.retention);
        let write = async {
            if let Remote::Partner(storage) = &connection.remote {
                storage.set_lock_period(lock_s).await.map_err(Error::from)?;
            }
            target.probe().await
        };

        let probe = match connection.try_write(&target, write.boxed()).await {
            Err(Error::Missing) if matches!(connection.remote, Remote::Partner(_)) => bail!(
                "the backups were deleted at the partner. Recover them within the lock period: scpctl backup target run {} --undelete",
                self.name
            ),
            probe => probe?,
        };
        Ok(Some(protection(&connection.remote, probe.folder, lock_s)))
    }
}

/// The kind of a fault, and the pause before the next probe.
fn classify(
    error: &anyhow::Error,
    duration: Duration,
    pause: Duration,
    level: Level,
) -> (TargetFaultKind, Duration) {
    if error.downcast_ref::<Unreadable>() == Some(&Unreadable::Locked) {
        return (TargetFaultKind::NodeLocked, RETRY_BACKOFF.first);
    }

    match error.downcast_ref::<Error>() {
        Some(Error::Full(_)) => (TargetFaultKind::Full, pause),
        Some(Error::ReadOnly(_)) if level >= Level::FIFTH => (TargetFaultKind::ReadOnly, pause),
        Some(Error::Unreachable(_)) if duration >= HUNG_AFTER => (TargetFaultKind::Hung, pause),
        // Do not retry a refused login early, because a NAS may lock the account after a few failures.
        Some(Error::LoginRefused(_)) => (TargetFaultKind::Unreachable, INTERVAL),
        _ => (TargetFaultKind::Unreachable, pause),
    }
}
