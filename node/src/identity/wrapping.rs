//! On the leader, completes what encryption has left unprotected: it wraps the secrets that the state has in the clear, and
//! releases the images of flattened volumes.
//!
//! A secret in the clear is the key of a backup schedule from before encryption was enabled, or the secret of a converted
//! database, which the databases that were restored from it have too.

use std::time::Duration;

use anyhow::{Result, bail};
use scp_host::keys::Keyring;
use scp_model::{
    Actor, Command, Digest, Kind, Rejection,
    backup::BackupSchedule,
    command::ChangeResource,
    database::{Database, Encryption},
    keys::{KeyName, WrappedSecret},
    resource::{Resource, Spec},
    volume::{Flattening, Volume},
};
use scp_state::State;

use crate::{proposer::Proposer, services::Service};

const INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct Wrapping {
    pub(super) proposer: Proposer,
    pub(super) keys: Keyring,
}

impl Service for Wrapping {
    const NAME: &str = "key-wrapper";

    async fn reconcile(&mut self) -> Result<()> {
        let (me, state) = (self.proposer.me(), self.proposer.published.state());
        if !state.keys.is_enabled() || self.proposer.raft.status().borrow().leader != Some(me) {
            return Ok(());
        }
        let kinds = [Kind::BackupSchedule, Kind::Database, Kind::Volume];
        let resources = kinds.into_iter().flat_map(|kind| state.resources_of(kind));
        let changes: Vec<ChangeResource> =
            resources.filter_map(|it| change(&state, &self.keys, it)).collect();
        let mut refused = None;
        for change in changes {
            let answer =
                self.proposer.command(Actor::Leader(me), Command::ChangeResource(Box::new(change))).await?;
            match answer.result {
                Ok(()) | Err(Rejection::StalePlan { .. } | Rejection::NotFound { .. }) => {}
                Err(rejection) => refused = Some(rejection),
            }
        }
        let Some(rejection) = refused else { return Ok(()) };
        bail!("a secret is not wrapped yet, or an image is not released: {rejection}")
    }

    async fn wait(&mut self) {
        tokio::time::sleep(INTERVAL).await;
    }
}

/// None: nothing is to be done, or the project's key is not here yet.
fn change(state: &State, keys: &Keyring, resource: &Resource) -> Option<ChangeResource> {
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

/// Wraps its own secret, or else that of the database that it was restored from.
fn with_wrapped_secret(
    state: &State,
    keys: &Keyring,
    name: KeyName,
    database: &Database,
) -> Option<Database> {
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
