//! On the leader, completes what encryption has left unprotected: it wraps the secrets that the state has in the clear, and
//! releases the images of flattened volumes.
//!
//! A secret in the clear is a tenant's, or the key of a backup schedule, from before encryption was enabled; or the secret of a converted
//! database, which the databases that were restored from it have too.

use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use scp_host::keys::Keyring;
use scp_model::{
    Actor, Command, Digest, Kind, Rejection,
    backup::schedule::BackupSchedule,
    command::ChangeResource,
    database::{Database, Encryption},
    encryption::{
        keys::{KeyName, WrappedSecret},
        secret::SecretHolder,
    },
    rejection::RejectionKind,
    resource::{Resource, Spec},
    volume::{Flattening, Volume},
};
use scp_state::{State, audit::subject_of};
use tokio::time::Instant;

use crate::{
    consensus::proposer::Proposer,
    identity::{encryption::await_project_key, secrets},
    startup::services::Service,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// Interval between searches for unencrypted secrets. Once all are encrypted, a new one can only come from a
/// server that does not yet know that encryption is on.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);
const SEALED_A_ROUND_MAX: usize = 100;

pub(super) struct Wrapping {
    pub(super) proposer: Proposer,
    pub(super) keys: Keyring,
    /// The index of the last state found to have no unencrypted secrets, and when it was searched.
    pub(super) searched: Option<(u64, Instant)>,
}

impl Wrapping {
    async fn seal_secrets(&mut self, state: &State) -> Result<()> {
        let Some(custody) = self.proposer.custody.as_ref() else { return Ok(()) };
        if !state.seals_secrets() {
            return Ok(());
        }
        if let Some((index, searched_at)) = self.searched
            && (index == state.index || searched_at.elapsed() < SEARCH_INTERVAL)
        {
            return Ok(());
        }

        let holders: Vec<SecretHolder> = state.holders_of_clear_secrets().collect();
        self.searched = if holders.is_empty() { Some((state.index, Instant::now())) } else { None };

        let mut outcome = Ok(());
        for holder in holders.into_iter().take(SEALED_A_ROUND_MAX) {
            let Some((key, _)) = state.secrets_of(&holder) else { continue };
            await_project_key(&self.proposer, custody, key.project).await;

            let command = Command::SealSecrets(Box::new(secrets::sealing(state, &self.keys, holder)?));
            let title = state.title(subject_of(&command));
            match self.proposer.command(Actor::Leader(self.proposer.me()), command).await?.result {
                Ok(()) | Err(Rejection::Coded { kind: RejectionKind::StalePlan, .. }) => {}
                Err(rejection) => {
                    outcome = Err(anyhow!("the secrets of {title} are not encrypted: {rejection}"))
                }
            }
        }
        outcome
    }
}

impl Service for Wrapping {
    const NAME: &str = "key-wrapper";

    async fn reconcile(&mut self) -> Result<()> {
        let me = self.proposer.me();
        let state = self.proposer.published.state();
        if !state.keys.is_enabled() || self.proposer.raft.status().borrow().leader != Some(me) {
            return Ok(());
        }

        let sealed = self.seal_secrets(&state).await;
        let kinds = [Kind::BackupSchedule, Kind::Database, Kind::Volume];
        let resources = kinds.into_iter().flat_map(|kind| state.resources_of(kind));
        let changes: Vec<ChangeResource> =
            resources.filter_map(|resource| plan_change(&state, &self.keys, resource)).collect();

        let mut refused = None;
        for change in changes {
            let command = Command::ChangeResource(Box::new(change));
            let answer = self.proposer.command(Actor::Leader(me), command).await?;
            match answer.result {
                Ok(()) | Err(Rejection::StalePlan { .. } | Rejection::NotFound { .. }) => {}
                Err(rejection) => refused = Some(rejection),
            }
        }

        let Some(rejection) = refused else { return sealed };
        bail!("a secret is not wrapped yet, or an image is not released: {rejection}")
    }

    async fn wait(&mut self) {
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Builds the change that encrypts a resource's plain-text secret, or releases a flattened volume's image.
/// Returns `None` if nothing needs to change, or this node lacks the project's key.
fn plan_change(state: &State, keys: &Keyring, resource: &Resource) -> Option<ChangeResource> {
    let name = KeyName { project: resource.project?, resource: resource.id };
    let spec = match &resource.spec {
        Spec::BackupSchedule(schedule) if schedule.wrapped_key.is_none() => {
            let wrapped_key = Some(keys.wrap(name, schedule.key.as_bytes()).ok()?);
            Spec::BackupSchedule(BackupSchedule { key: String::new(), wrapped_key, ..schedule.clone() })
        }
        Spec::Database(database) => Spec::Database(with_wrapped_secret(state, keys, name, database)?),
        Spec::Volume(volume)
            if volume.flattening == Flattening::InProgress && state.may_release_image(resource.id) =>
        {
            Spec::Volume(Volume { flattening: Flattening::Done, ..*volume })
        }
        _ => return None,
    };

    Some(ChangeResource { id: resource.id, basis: resource.generation, spec })
}

/// Returns the database with one more secret wrapped by the project's key: its own secret, or else that of
/// the database it was restored from.
fn with_wrapped_secret(
    state: &State,
    keys: &Keyring,
    name: KeyName,
    database: &Database,
) -> Option<Database> {
    // The plain secret is replaced with zeros.
    let wrap = |name: KeyName, secret: Digest| {
        let wrapped = WrappedSecret::new(&keys.wrap(name, &secret.0).ok()?)?;
        Some((Encryption::Wrapped(wrapped), Digest([0; 32])))
    };

    if database.encryption == Encryption::Converted {
        let (encryption, secret) = wrap(name, database.secret)?;
        return Some(Database { encryption, secret, ..database.clone() });
    }

    let mut from = database.from.clone()?;
    let is_converted = match from.encryption {
        Encryption::Off => state.spec_of::<Database>(from.of).is_some_and(|source| source.encryption.is_on()),
        Encryption::Converted => true,
        Encryption::FromCreation | Encryption::Wrapped(_) => false,
    };

    if !is_converted {
        return None;
    }

    (from.encryption, from.secret) = wrap(KeyName { resource: from.of, ..name }, from.secret)?;
    Some(Database { from: Some(from), ..database.clone() })
}
