//! The service that runs on [one node](scp_state::State::vault_runner) for all vaults. It adds each vault's backup target, and restores and
//! expires the backups of release 0.3.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use futures::FutureExt;
use scp_backend::vault::{Listing, VaultReply, VaultRequest};
use scp_backup::vault::session::{Partner, Session, unexpected};
use scp_model::{
    Actor, Command, Name, Rejection, ResourceKey, Subject, Timestamp,
    backup::vault::{FAILURES_MAX, ReportVault, VaultFailure, VaultReport, VaultRun},
    compliance::outside::CopyPlace,
    encryption::keys::KeyName,
    resource::Resource,
};
use scp_state::State;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::{VaultError, Vaults, failed};
use crate::{backups::Backups, consensus::proposer::Proposer, startup::services::Service};

pub(super) const INTERVAL: Duration = Duration::from_millis(500);
/// Pause after a run whose result was not recorded, and between two queries about expired backups.
const PAUSE: Duration = Duration::from_secs(10);

/// The service of this city's vaults. Each partner has at most one run and one query for its expired
/// backups at a time.
pub struct VaultService {
    backups: Backups,
    runs: BTreeMap<Name, AbortOnDropHandle<()>>,
    checks: BTreeMap<Name, AbortOnDropHandle<()>>,
}

impl VaultService {
    pub fn new(backups: Backups) -> Self {
        Self { backups, runs: BTreeMap::new(), checks: BTreeMap::new() }
    }
}

/// Whether a vault needs its target. A rebuilt city adds none until its data is recovered.
fn lacks_target(state: &State, partner: &Name) -> bool {
    state.backups.lineage.recovery.is_none() && state.target_in(partner).is_none()
}

impl Service for VaultService {
    const NAME: &str = "partner-backups";

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        self.runs.retain(|_, task| !task.is_finished());
        self.checks.retain(|_, task| !task.is_finished());

        let proposer = &self.backups.proposer;
        let state = proposer.published.state();
        let now = proposer.clock.now();
        let is_unused =
            state.residency.vaults.is_empty() && state.resources_of(scp_model::Kind::Treaty).next().is_none();
        if is_unused || state.backups.lineage.is_rehearsal || state.vault_runner(now) != Some(proposer.me()) {
            return Ok(());
        }

        for (partner, vault) in &state.residency.vaults {
            if self.runs.contains_key(partner) {
                continue;
            }
            let needs_target = lacks_target(&state, partner) && vault.may_add_target(now);
            if needs_target || vault.restore_request.is_some() {
                let task = tokio::spawn(Run::new(&self.backups, partner).execute());
                self.runs.insert(partner.clone(), AbortOnDropHandle::new(task));
            }
        }

        let expired = state.outside_copies().filter_map(|(_, copy)| match &copy.place {
            CopyPlace::Vault { name, until } if *until <= now => Some(name),
            _ => None,
        });

        for partner in expired.collect::<BTreeSet<_>>() {
            let check =
                || AbortOnDropHandle::new(tokio::spawn(Run::new(&self.backups, partner).confirm_removal()));
            self.checks.entry(partner.clone()).or_insert_with(check);
        }

        Ok(())
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }
}

/// A read-only connection to a vault, for one run.
#[derive(Clone)]
pub(super) struct Link {
    vaults: Arc<Vaults>,
    pub(super) partner: Name,
    /// Number of bytes downloaded from the vault.
    bytes: Arc<AtomicU64>,
}

impl Link {
    pub(super) async fn list(&self, to: Option<Timestamp>) -> Result<Listing, VaultError> {
        match self.vaults.ask(&self.partner, &VaultRequest::List { to }).await? {
            VaultReply::Listing(listing) => Ok(listing),
            VaultReply::Has(_) | VaultReply::Stored | VaultReply::Piece(_) | VaultReply::Repository(_) => {
                Err(unexpected())
            }
        }
    }
}

#[async_trait]
impl Partner for Link {
    async fn ask(&self, request: VaultRequest, _: &[Subject]) -> Result<VaultReply, VaultError> {
        let reply = self.vaults.ask(&self.partner, &request).await?;
        if let VaultReply::Piece(piece) = &reply {
            self.bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        }
        Ok(reply)
    }
}

/// One restore, or one attempt to add the target.
pub(super) struct Run {
    pub(super) backups: Backups,
    pub(super) link: Link,
    pub(super) result: VaultRun,
}

impl Run {
    pub(super) fn new(backups: &Backups, partner: &Name) -> Self {
        Self {
            link: Link { vaults: backups.vaults.clone(), partner: partner.clone(), bytes: Arc::default() },
            backups: backups.clone(),
            result: VaultRun::default(),
        }
    }

    /// Commits a command, and waits until this node has applied it.
    pub(super) async fn commit(&self, actor: Actor, command: Command) -> Result<(), VaultError> {
        self.proposer().command(actor, command).boxed().await.map_err(failed)?.result.map_err(failed)?;
        self.proposer().raft.linearizable().await.map(drop).map_err(failed)
    }

    pub(super) fn proposer(&self) -> &Proposer {
        &self.link.vaults.proposer
    }

    pub(super) fn state(&self) -> Arc<State> {
        self.proposer().published.state()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.proposer().clock.now()
    }

    async fn execute(mut self) {
        if let Err(error) = self.execute_and_report().await {
            tracing::warn!(%error, partner = %self.link.partner, "a backup or restore has no recorded result");
            sleep(PAUSE).await;
        }
    }

    async fn execute_and_report(&mut self) -> Result<(), VaultError> {
        // Catch up first, because a node that has just started may still be replaying the log.
        self.proposer().raft.linearizable().await.map_err(failed)?;

        let Some(vault) = self.state().residency.vaults.get(&self.link.partner).cloned() else {
            return Ok(());
        };

        self.result.started_at = self.now();
        let ended = match vault.restore_request {
            Some(request) => self.restore(request.to).boxed().await,
            None if lacks_target(&self.state(), &self.link.partner) => self.add_target(&vault).boxed().await,
            None => Ok(()),
        };

        // A target has its own status. Only the failure to add it is recorded.
        if vault.restore_request.is_none() && ended.is_ok() {
            return Ok(());
        }

        if let Err(error) = ended {
            self.result.failed += 1;
            self.result.failures.insert(0, VaultFailure { subject: None, why: error.to_string() });
        }

        let bytes = self.result.bytes + self.link.bytes.load(Ordering::Relaxed);
        let run = VaultRun { ended_at: self.now(), bytes, ..self.result.clone() };
        let report = match vault.restore_request {
            Some(request) => VaultReport::Restored { request: request.index, run },
            None => VaultReport::BackedUp { request: vault.backup_request, run },
        };
        self.report(report).await
    }

    /// Removes from `scpctl where` the backups that the partner no longer has.
    async fn confirm_removal(self) {
        if let Ok(listing) = self.link.list(Some(Timestamp(0))).await {
            let before = listing.removed_before.min(self.now());
            let ends_one = self.state().outside_copies().any(|(_, copy)| {
                matches!(&copy.place, CopyPlace::Vault { name, until } if *name == self.link.partner && *until < before)
            });
            if ends_one && let Err(error) = self.report(VaultReport::Removed { before }).await {
                tracing::debug!(%error, "the removal of expired backups is not recorded yet");
            }
        }
        sleep(PAUSE).await;
    }

    /// Proposes a report. If the outer result is an error, the command may or may not have been applied.
    pub(super) async fn propose(&self, report: VaultReport) -> Result<Result<(), Rejection>, VaultError> {
        let node = self.proposer().me();
        let partner = self.link.partner.clone();
        let command = Command::ReportVault(Box::new(ReportVault { node, partner, report }));
        let answer = self.proposer().command(Actor::Node(node), command).await;
        answer.map(|answer| answer.result).map_err(|error| VaultError::Unreachable(error.to_string()))
    }

    pub(super) async fn report(&self, report: VaultReport) -> Result<(), VaultError> {
        self.propose(report).await?.map_err(failed)
    }

    /// Records the outcome for one object. Fails only if the whole run has to end.
    pub(super) fn count(
        &mut self,
        subject: Subject,
        outcome: Result<(), VaultError>,
    ) -> Result<(), VaultError> {
        match outcome {
            Ok(()) => self.result.objects += 1,
            Err(VaultError::Failed(why)) => {
                tracing::warn!(%subject, why, partner = %self.link.partner, "a restore has failed");
                self.result.failed += 1;
                if self.result.failures.len() < FAILURES_MAX {
                    self.result.failures.push(VaultFailure { subject: Some(subject), why });
                }
            }
            Err(unreachable @ VaultError::Unreachable(_)) => return Err(unreachable),
        }
        Ok(())
    }

    /// Opens a vault session with the encryption key of a volume or database. Fails if the residency rules
    /// forbid its data to pass through this node.
    pub(super) async fn session(&self, key: ResourceKey, until: Timestamp) -> Result<Session, VaultError> {
        let state = self.state();
        let subject = Subject::Resource(key);
        let here = state.nodes.get(&self.proposer().me());
        if let Some(forbidden) = here.and_then(|node| state.forbids_transit(subject, node, self.now())) {
            return Err(failed(format!(
                "it may not pass through the server that runs the backups: {forbidden}"
            )));
        }

        let name = key_name(state.resources.get(&key).ok_or_else(|| failed("it is deleted"))?);
        // This call waits until the project's key is available.
        self.backups.await_key(Some(name.project)).await.map_err(failed)?;
        let secret = self.backups.keyring().vault_key(name).map_err(failed)?;
        Ok(Session { partner: Arc::new(self.link.clone()), object: key.id, until, key: secret })
    }
}

pub(super) fn key_name(resource: &Resource) -> KeyName {
    KeyName { project: resource.project.unwrap_or_default(), resource: resource.id }
}
