//! One backup of a vault: adds the target if it is missing, waits for the target's backup run, and records the result.

use std::time::Duration;

use scp_backend::backup_targets::{TargetTest, TargetTestStep};
use scp_model::{
    Actor, Command, Name, RequestId, Subject, Timestamp,
    backup::{
        target::{
            ChangeTarget, RepositoryKey, TargetAccess, TargetChange, TargetCredentials, TargetLocation,
            TargetSettings, TargetSetup, minute_of_week,
        },
        vault::Vault,
    },
    encryption::secret,
};
use scp_state::{State, backup_targets::ItemStanding};
use tokio::time::{Instant, sleep};

use super::{
    VaultError, failed,
    runs::{Run, has_new_turn},
};

/// Poll interval. Each poll scans all objects of the city.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Time within which the servers probe a target after a request.
const REACHED_WITHIN: Duration = Duration::from_secs(60);

impl Run {
    pub(super) async fn back_up(&mut self, vault: &Vault) -> Result<(), VaultError> {
        // List the vault first, to fail early if there is no treaty or vault, or the partner does not answer.
        self.link.list(Some(Timestamp(0))).await?;

        let before = self.state();
        let partner = self.link.partner.clone();
        match before.target_in(&partner) {
            None => self.add_target(vault).await?,
            Some((_, target))
                if vault.backup_request.is_none() && has_new_turn(&before, &partner, vault, self.now()) =>
            {
                self.result.started_at = target.turn(self.now());
            }
            Some((name, _)) => self.change_target(name.clone(), TargetChange::Run).await?,
        }

        let (name, items) = self.await_run().await?;
        for ItemStanding { item, status, .. } in items {
            match status.failure {
                Some(failure) => self.count(item, Err(failed(failure.why)))?,
                None if matches!(item, Subject::Project(_)) => {}
                None => self.count(item, Ok(()))?,
            }
        }

        let state = self.state();
        for lost in state.skipped_by_backups(&name, self.now()) {
            // Do not report lost images. Vault backups from release 0.3 contain no images, so a city restored
            // from one can never get them back.
            if !matches!(lost, Subject::Image(_)) {
                let why = format!(
                    "it is lost. Delete it, or restore it: scpctl backup vault restore {partner} --wait"
                );
                self.count(lost, Err(failed(why)))?;
            }
        }

        for key in state.repositories_of(&name) {
            self.result.bytes += added_bytes(&before, &state, &key);
            if state.has_new_damage(&key) {
                self.count(
                    key.owner(),
                    Err(failed(format!("its backups are damaged: scpctl backup target show {name}"))),
                )?;
            }
        }

        Ok(())
    }

    /// Changes the vault's backup target. No new approval is needed, because the target has the same partner,
    /// data classes and retention as the vault.
    async fn change_target(&self, target: Name, change: TargetChange) -> Result<(), VaultError> {
        let command = Command::ChangeTarget(Box::new(ChangeTarget { target, change }));
        self.commit(Actor::Leader(self.proposer().me()), command).await
    }

    async fn add_target(&self, vault: &Vault) -> Result<(), VaultError> {
        let partner = &self.link.partner;
        let json = serde_json::json!(TargetCredentials::None).to_string();
        let id = RequestId(uuid::Uuid::now_v7());
        let credentials =
            self.backups.cluster.seal_secret(secret::key_of(None), json).await.map_err(failed)?;
        let test = TargetTest {
            id,
            step: TargetTestStep::Prepare,
            location: TargetLocation::Partner { city: partner.clone() },
            credentials,
            retention: vault.settings.applied_to(&TargetSettings::default()).retention,
        };

        // This loop ends, because the test of the target's location has a time limit.
        let findings = loop {
            if let Some(outcome) = self.backups.test(&test).await {
                break outcome.map_err(failed)?;
            }
        };

        let state = self.state();
        let vault = state.residency.vaults.get(partner).ok_or_else(|| failed("the vault was removed"))?;
        let (_, treaty) = state.vault_treaty(partner, self.now()).map_err(failed)?;
        let base = TargetSettings {
            country: Some(treaty.country),
            at_minute: minute_of_week(vault.complete_at.unwrap_or(vault.added_at)),
            ..TargetSettings::default()
        };

        let access = TargetAccess {
            location: findings.location,
            credentials: test.credentials,
            identity: findings.identity.ok_or_else(|| failed("the partner has not stored the target"))?,
            protection: findings.protection,
            rotation: findings.rotation,
        };

        let name = if state.backups.targets.contains_key(partner) {
            Name::new(format!("vault-{partner}")).map_err(failed)?
        } else {
            partner.clone()
        };

        let settings = vault.settings.applied_to(&base);
        let tested_by = Some(self.proposer().me());
        self.change_target(name, TargetChange::Add(TargetSetup { access, settings, tested_by })).await
    }

    /// Waits until the current backup run has attempted every item. No timeout is needed, because an attempt
    /// without progress ends by itself.
    async fn await_run(&self) -> Result<(Name, Vec<ItemStanding>), VaultError> {
        let mut first_turn = None;
        let mut reached_at = Instant::now();
        loop {
            let state = self.state();
            let now = self.now();
            let (name, target) =
                state.target_in(&self.link.partner).ok_or_else(|| failed("its target was removed"))?;
            if let Some(hold) = state.run_hold(name, now) {
                return Err(failed(hold.english()));
            }

            let turn = *first_turn.get_or_insert(target.turn(now));
            let items = state.backup_standings(name, now);
            let open: Vec<&ItemStanding> =
                items.iter().filter(|standing| standing.is_pending && standing.status.turn < turn).collect();
            if open.is_empty() {
                return Ok((name.clone(), items));
            }

            if open.iter().any(|standing| standing.has_worker) {
                reached_at = Instant::now();
            } else if reached_at.elapsed() > REACHED_WITHIN {
                let fault = target.reach.values().find_map(|reach| reach.fault.as_ref());
                return Err(failed(
                    fault.map_or("no server that may see the data reaches the partner", |fault| {
                        fault.why.as_str()
                    }),
                ));
            }

            sleep(POLL_INTERVAL).await;
        }
    }
}

fn added_bytes(before: &State, after: &State, key: &RepositoryKey) -> u64 {
    let known = before.backups.repositories.get(key);
    let entries =
        after.backups.repositories.get(key).into_iter().flat_map(|repository| repository.catalog.values());
    entries
        .filter(|entry| !known.is_some_and(|repository| repository.knows(&entry.snapshot)))
        .map(|entry| entry.added_bytes)
        .sum()
}
