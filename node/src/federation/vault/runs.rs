//! Starts the backups and restores that are due, on the [node that runs them](scp_state::State::vault_runner).

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use async_trait::async_trait;
use scp_backup::vault::session::{Partner, Session, unexpected};
use scp_cluster::{
    Cluster,
    vault::{Listing, VaultReply, VaultRequest},
};
use scp_database::Databases;
use scp_keys::Custody;
use scp_model::{
    Actor, Command, Name, Rejection, ResourceKey, Subject, Timestamp,
    keys::KeyName,
    outside::CopyPlace,
    resource::Resource,
    vault::{FAILURES_MAX, ReportVault, VaultFailure, VaultReport, VaultRun},
};
use scp_state::State;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::{VaultError, Vaults, crypto, failed};
use crate::{encryption, proposer::Proposer, services::Service};

const INTERVAL: Duration = Duration::from_millis(500);
/// After a run whose result was not recorded, and between two questions about expired backups.
const PAUSE: Duration = Duration::from_secs(10);

/// What a node needs for runs.
#[derive(Clone)]
pub struct Runner {
    pub vaults: Arc<Vaults>,
    pub cluster: Arc<dyn Cluster>,
    pub custody: Arc<Custody>,
    pub databases: Option<Arc<Databases>>,
}

/// The service. A partner has one run at a time, and one question about its expired backups.
pub struct VaultRuns {
    runner: Runner,
    runs: BTreeMap<Name, AbortOnDropHandle<()>>,
    checks: BTreeMap<Name, AbortOnDropHandle<()>>,
}

impl Runner {
    pub fn into_service(self) -> VaultRuns {
        VaultRuns { runner: self, runs: BTreeMap::new(), checks: BTreeMap::new() }
    }

    fn run(&self, partner: &Name) -> Run {
        let started_at = self.vaults.proposer.clock.now();
        Run {
            link: Link { vaults: self.vaults.clone(), partner: partner.clone(), bytes: Arc::default() },
            runner: self.clone(),
            result: VaultRun { started_at, ..VaultRun::default() },
        }
    }
}

impl Service for VaultRuns {
    const NAME: &str = "partner-backups";

    async fn reconcile(&mut self) -> anyhow::Result<()> {
        self.runs.retain(|_, task| !task.is_finished());
        self.checks.retain(|_, task| !task.is_finished());
        let proposer = &self.runner.vaults.proposer;
        let (state, now) = (proposer.published.state(), proposer.clock.now());
        let is_unused =
            state.residency.vaults.is_empty() && state.resources_of(scp_model::Kind::Treaty).next().is_none();
        if is_unused || state.backups.lineage.is_rehearsal || state.vault_runner(now) != Some(proposer.me()) {
            return Ok(());
        }
        for (partner, vault) in &state.residency.vaults {
            if !self.runs.contains_key(partner)
                && (vault.restore_request.is_some() || vault.is_backup_due(now))
            {
                let task = tokio::spawn(self.runner.run(partner).execute());
                self.runs.insert(partner.clone(), AbortOnDropHandle::new(task));
            }
        }
        let expired = state.outside_copies().filter_map(|(_, copy)| match &copy.place {
            CopyPlace::Vault { name, until } if *until <= now => Some(name),
            _ => None,
        });
        for partner in expired.collect::<BTreeSet<_>>() {
            let check = || AbortOnDropHandle::new(tokio::spawn(self.runner.run(partner).confirm_removal()));
            self.checks.entry(partner.clone()).or_insert_with(check);
        }
        Ok(())
    }

    async fn wait(&mut self) {
        sleep(INTERVAL).await;
    }
}

/// One run's connection to a vault.
#[derive(Clone)]
pub(super) struct Link {
    vaults: Arc<Vaults>,
    pub(super) partner: Name,
    /// Bytes of the pieces that were sent or fetched.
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
    async fn ask(&self, request: VaultRequest, disclosed: &[Subject]) -> Result<VaultReply, VaultError> {
        let (state, now) = (self.vaults.proposer.published.state(), self.vaults.proposer.clock.now());
        if let Some(why) = disclosed.iter().find_map(|it| state.bars_from_vault(&self.partner, *it, now)) {
            return Err(failed(why));
        }
        let reply = self.vaults.ask(&self.partner, &request).await?;
        if let (VaultRequest::Put(_, piece), VaultReply::Stored)
        | (VaultRequest::Get(_), VaultReply::Piece(piece)) = (&request, &reply)
        {
            self.bytes.fetch_add(piece.len() as u64, Ordering::Relaxed);
        }
        Ok(reply)
    }
}

/// One backup or restore.
pub(super) struct Run {
    pub(super) runner: Runner,
    pub(super) link: Link,
    pub(super) result: VaultRun,
}

impl Run {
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
        // A node that has just started may still replay the log.
        self.proposer().raft.linearizable().await.map_err(failed)?;
        let Some(vault) = self.state().residency.vaults.get(&self.link.partner).cloned() else {
            return Ok(());
        };
        self.result.started_at = self.now();
        let ended = match vault.restore_request {
            Some(request) => self.restore(request.to).await,
            None if vault.is_backup_due(self.now()) => self.back_up(vault.settings.until(self.now())).await,
            None => return Ok(()),
        };
        if let Err(error) = ended {
            self.result.failed += 1;
            self.result.failures.insert(0, VaultFailure { subject: None, why: error.to_string() });
        }
        let bytes = self.link.bytes.load(Ordering::Relaxed);
        let run = VaultRun { ended_at: self.now(), bytes, ..self.result.clone() };
        self.report(match vault.restore_request {
            Some(request) => VaultReport::Restored { request: request.index, run },
            None => VaultReport::BackedUp { request: vault.backup_request, run },
        })
        .await
    }

    /// Ends the entries of `scpctl where` whose backups the partner no longer has.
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

    /// The outer error: the command may or may not have been applied.
    pub(super) async fn propose(&self, report: VaultReport) -> Result<Result<(), Rejection>, VaultError> {
        let (node, partner) = (self.proposer().me(), self.link.partner.clone());
        let command = Command::ReportVault(Box::new(ReportVault { node, partner, report }));
        let answer = self.proposer().command(Actor::Node(node), command).await;
        answer.map(|it| it.result).map_err(|error| VaultError::Unreachable(error.to_string()))
    }

    pub(super) async fn report(&self, report: VaultReport) -> Result<(), VaultError> {
        self.propose(report).await?.map_err(failed)
    }

    /// Counts one object. Fails only if the whole run has to end.
    pub(super) fn count(
        &mut self,
        subject: Subject,
        outcome: Result<(), VaultError>,
    ) -> Result<(), VaultError> {
        match outcome {
            Ok(()) => self.result.objects += 1,
            Err(VaultError::Failed(why)) => {
                tracing::warn!(%subject, why, partner = %self.link.partner, "a backup or restore has failed");
                self.result.failed += 1;
                if self.result.failures.len() < FAILURES_MAX {
                    self.result.failures.push(VaultFailure { subject: Some(subject), why });
                }
            }
            Err(unreachable @ VaultError::Unreachable(_)) => return Err(unreachable),
        }
        Ok(())
    }

    /// A session with the key of a volume or database, if its data may pass through this node.
    pub(super) async fn session(&self, key: ResourceKey, until: Timestamp) -> Result<Session, VaultError> {
        let (state, subject) = (self.state(), Subject::Resource(key));
        let here = state.nodes.get(&self.proposer().me());
        if let Some(forbidden) = here.and_then(|node| state.forbids_transit(subject, node, self.now())) {
            return Err(failed(format!(
                "it may not pass through the server that runs the backups: {forbidden}"
            )));
        }
        let name = key_name(state.resources.get(&key).ok_or_else(|| failed("it is deleted"))?);
        encryption::await_project_key(self.proposer(), &self.runner.custody, name.project).await;
        let secret = self.runner.custody.keyring().vault_key(name).map_err(failed)?;
        Ok(Session {
            partner: Arc::new(self.link.clone()),
            object: key.id,
            until,
            key: secret,
            salt: crypto::salt(&state),
            subjects: [subject].into(),
        })
    }

    pub(super) fn databases(&self) -> Result<&Databases, VaultError> {
        let missing = || failed("the server that runs the backups has no support for databases");
        self.runner.databases.as_deref().ok_or_else(missing)
    }
}

pub(super) fn key_name(resource: &Resource) -> KeyName {
    KeyName { project: resource.project.unwrap_or_default(), resource: resource.id }
}
