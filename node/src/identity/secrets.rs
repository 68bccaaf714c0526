//! Seals [tenants' secrets](scp_model::encryption::secret) on their way into the log, and opens them for the drivers.
//!
//! # Guarantees
//! - In a city with encryption, no command is proposed with a new clear secret: a server without the key refuses it.
//! - A secret that a record has already keeps its stored form, so setting it again changes nothing.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use async_trait::async_trait;
use data_encoding::BASE64URL_NOPAD;
use scp_backend::ClusterError;
use scp_host::keys::{Keyring, Locked};
use scp_model::{
    Command, Fact, Kind, Op, ResourceKey,
    app::order::EnsureInstance,
    command::SealSecrets,
    encryption::{
        keys::{KeyName, Wrapped},
        secret::{self, HasSecrets, PREFIX, SecretHolder},
    },
    op::EnsureVm,
    tenancy::directory::Entry,
    vm::migration::MigrationOp,
};
use scp_state::State;
use scp_vm::{Driver, DriverError};
use tokio::{sync::mpsc, time::timeout};

use crate::{
    consensus::{machine::Published, proposer::Proposer},
    identity::encryption::await_project_key,
};

/// How long to wait for a key. A restarted node has none until it has obtained the city's secret, which it
/// does while catching up.
const KEY_WITHIN: Duration = Duration::from_secs(5);
/// Total size of the secrets in one `SealSecrets` command.
const BATCH_BYTES: usize = 128 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    #[error(
        "this server cannot encrypt or decrypt secrets while it is locked. See why: scpctl encryption show"
    )]
    Locked,
    #[error("a secret was encrypted with a key that the city no longer has. Set it again")]
    Lost,
}

impl From<Locked> for Unreadable {
    fn from(_: Locked) -> Self {
        Self::Locked
    }
}

impl From<Unreadable> for ClusterError {
    fn from(error: Unreadable) -> Self {
        Self::refused(error.to_string())
    }
}

pub(crate) fn seal(keyring: &Keyring, key: KeyName, plain: &[u8]) -> Result<String, Locked> {
    Ok(format!("{PREFIX}{}", BASE64URL_NOPAD.encode(&keyring.wrap(key, plain)?.0)))
}

/// Decrypts a value. An unencrypted value is returned unchanged.
pub fn open(state: &State, keyring: &Keyring, key: KeyName, value: &[u8]) -> Result<Vec<u8>, Unreadable> {
    let Some(encoded) = value.strip_prefix(PREFIX.as_bytes()) else { return Ok(value.to_vec()) };
    if !state.keys.projects.contains_key(&key.project) {
        return Err(Unreadable::Lost);
    }

    let wrapped = BASE64URL_NOPAD.decode(encoded).map_err(|_| Unreadable::Lost)?;
    keyring.open(key, &Wrapped(wrapped))?.ok_or(Unreadable::Lost)
}

/// Returns a copy of a value with its secrets decrypted. Waits briefly for the key.
pub async fn opened<T: HasSecrets + Clone>(
    state: &State,
    keyring: &Keyring,
    key: KeyName,
    value: &T,
) -> Result<T, Unreadable> {
    let attempt = || secret::opened(value, |sealed| open(state, keyring, key, sealed));
    match attempt() {
        Err(Unreadable::Locked) => {}
        done => return done,
    }
    let _ = timeout(KEY_WITHIN, keyring.wait_for(key.project)).await;
    attempt()
}

/// Returns the object in which a command stores secrets, the name of the key that encrypts them, and the secrets themselves.
fn destination(state: &State, command: &Command) -> Option<(SecretHolder, KeyName, Vec<Vec<u8>>)> {
    let resource = |id, spec: &scp_model::resource::Spec| ResourceKey { kind: spec.kind(), id };
    let (holder, key, secrets) = match command {
        Command::Amend(amend) => return destination(state, amend.command.as_ref()?),
        Command::CreateVm(create) => {
            (SecretHolder::Vm(create.id), secret::key_of(Some(create.spec.project)), create.spec.secrets())
        }
        Command::CreateResource(create) => {
            let key = resource(create.id, &create.spec);
            (SecretHolder::Resource(key), secret::key_of(create.project), create.spec.secrets())
        }
        Command::ChangeResource(change) => {
            let key = resource(change.id, &change.spec);
            let project = state.resources.get(&key)?.project;
            (SecretHolder::Resource(key), secret::key_of(project), change.spec.secrets())
        }
        Command::NoteLogins(note) => {
            let key = ResourceKey { kind: Kind::App, id: note.app };
            (SecretHolder::Resource(key), secret::key_of(state.resources.get(&key)?.project), note.secrets())
        }
        Command::SetTotp(totp) => {
            (SecretHolder::User(totp.user), secret::key_of_user(totp.user), totp.secret.secrets())
        }
        Command::ChangeDirectory(change) => {
            let entry @ Entry::Credential(credential) = change.entry.as_ref()? else { return None };
            (
                SecretHolder::Credential(change.key.id.clone()),
                secret::key_of_user(credential.user_id),
                entry.secrets(),
            )
        }
        _ => return None,
    };

    Some((holder, key, secrets.into_iter().filter(|secret| !secret.is_empty()).map(<[u8]>::to_vec).collect()))
}

fn replace_in(command: &mut Command, replace: &mut secret::Replace<'_>) {
    match command {
        Command::Amend(amend) => amend.command.iter_mut().for_each(|command| replace_in(command, replace)),
        Command::CreateVm(create) => create.spec.replace_secrets(replace),
        Command::CreateResource(create) => create.spec.replace_secrets(replace),
        Command::ChangeResource(change) => change.spec.replace_secrets(replace),
        Command::NoteLogins(note) => note.replace_secrets(replace),
        Command::SetTotp(totp) => totp.secret.replace_secrets(replace),
        Command::ChangeDirectory(change) => change.entry.replace_secrets(replace),
        _ => {}
    }
}

/// Returns the command with its new secrets sealed, or `None` if it needs no change.
pub(crate) async fn sealed(proposer: &Proposer, command: &Command) -> Result<Option<Command>, ClusterError> {
    let state = proposer.published.state();
    let Some(custody) = &proposer.custody else { return Ok(None) };
    let Some((holder, key, mut new)) = destination(&state, command) else { return Ok(None) };
    let stored = state
        .secrets_of(&holder)
        .filter(|(known, _)| *known == key)
        .map(|(_, secrets)| secrets)
        .unwrap_or_default();
    new.retain(|value| !stored.contains(&&value[..]));

    if new.is_empty() {
        return Ok(None);
    }

    let keyring = custody.keyring();
    if new.iter().any(|value| secret::is_sealed(value) && open(&state, &keyring, key, value).is_err()) {
        return Err(ClusterError::refused(format!(
            "a value cannot begin with {PREFIX}, which marks encrypted ones"
        )));
    }

    if !state.seals_secrets() {
        return Ok(None);
    }

    // Validate here, because the state machine sees only ciphertext.
    let is_text = !matches!(holder, SecretHolder::Vm(_) | SecretHolder::User(_));
    if is_text && new.iter().any(|value| value.contains(&0)) {
        return Err(ClusterError::refused("a variable or password cannot contain a NUL character"));
    }

    Box::pin(await_project_key(proposer, custody, key.project)).await;
    let plain =
        stored.iter().filter_map(|value| Some((open(&state, &keyring, key, value).ok()?, value.to_vec())));

    // Map each plaintext to its existing ciphertext. Insert in reverse, so that the record's current
    // ciphertexts, which come first in `stored`, take precedence.
    let mut ciphertexts: BTreeMap<Vec<u8>, Vec<u8>> = plain.rev().collect();
    for value in new.into_iter().filter(|value| secret::is_clear(value)) {
        if let std::collections::btree_map::Entry::Vacant(place) = ciphertexts.entry(value) {
            let sealed = seal(&keyring, key, place.key()).map_err(Unreadable::from)?;
            place.insert(sealed.into_bytes());
        }
    }

    let mut command = command.clone();
    replace_in(&mut command, &mut |value| ciphertexts.get(value).cloned());
    Ok(Some(command))
}

/// Encrypts one secret, for API handlers that encrypt values before building their command. Returns it
/// unchanged if the city does not encrypt secrets.
pub(crate) async fn sealed_value(
    proposer: &Proposer,
    key: KeyName,
    value: String,
) -> Result<String, Unreadable> {
    let Some(custody) = &proposer.custody else { return Ok(value) };
    if !proposer.published.state().seals_secrets() {
        return Ok(value);
    }

    Box::pin(await_project_key(proposer, custody, key.project)).await;
    Ok(seal(&custody.keyring(), key, value.as_bytes())?)
}

/// Builds the command that encrypts the secrets which a record still holds in plain text.
pub(super) fn sealing(
    state: &State,
    keyring: &Keyring,
    holder: SecretHolder,
) -> Result<SealSecrets, Unreadable> {
    let (key, _) = state.secrets_of(&holder).ok_or(Unreadable::Lost)?;
    let clear = state.clear_secrets_of(&holder);
    let mut sealed = Vec::new();
    let mut bytes = 0;
    for value in &clear {
        if bytes >= BATCH_BYTES {
            break;
        }
        let value = seal(keyring, key, value)?;
        bytes += value.len();
        sealed.push(value);
    }

    Ok(SealSecrets { basis: state.secrets_basis(&holder), count: clear.len() as u64, sealed, holder })
}

/// Decrypts the secrets in requests before passing them to a driver.
pub struct OpensSecrets {
    pub driver: Arc<dyn Driver>,
    pub keyring: Keyring,
    pub published: Published,
}

impl OpensSecrets {
    async fn open_vm(&self, order: &mut EnsureVm) -> Result<(), DriverError> {
        let state = self.published.state();
        let doing = "decrypting the user data";
        let vm = state
            .compute
            .vms
            .get(&order.vm)
            .ok_or_else(|| DriverError::retryable(doing, "the VM is gone"))?;
        let plain =
            opened(&state, &self.keyring, secret::key_of(Some(vm.spec.project)), &order.seed.user_data).await;
        order.seed.user_data = match plain {
            // Start the VM without its lost user data, which cannot be set again, and is needed only at the
            // first boot.
            Err(Unreadable::Lost) => Vec::new(),
            other => other.map_err(|error| DriverError::retryable(doing, error))?,
        };

        Ok(())
    }

    async fn open_instance(&self, order: &mut EnsureInstance) -> Result<(), DriverError> {
        let state = self.published.state();
        let doing = "decrypting the application's variables";
        let gone = || DriverError::retryable(doing, "the instance is gone");
        let app = state.app(order.key.app).ok_or_else(gone)?;
        let template = &app.status.releases.get(&order.release).ok_or_else(gone)?.template;
        let template = opened(&state, &self.keyring, secret::key_of(app.resource.project), template).await;
        let template = template.map_err(|error| DriverError::retryable(doing, error))?;
        order.env = scp_agent::environment_of(&state, order.key, &template).ok_or_else(gone)?;
        order.databases =
            template.databases.into_iter().filter(|(name, _)| order.databases.contains_key(name)).collect();
        Ok(())
    }
}

fn has_sealed(op: &Op) -> bool {
    match op {
        Op::EnsureVm(order) => secret::is_sealed(&order.seed.user_data),
        Op::Migrate(op) => {
            matches!(&**op, MigrationOp::Receive { order, .. } if secret::is_sealed(&order.seed.user_data))
        }
        Op::EnsureInstance(order) => {
            let passwords = order.databases.values().map(|binding| &binding.password);
            order.env.values().chain(passwords).any(|value| value.contains(PREFIX))
        }
        _ => false,
    }
}

#[async_trait]
impl Driver for OpensSecrets {
    async fn carry_out(&self, op: &Op) -> Result<Vec<Fact>, DriverError> {
        if !has_sealed(op) {
            return self.driver.carry_out(op).await;
        }

        let mut op = op.clone();
        match &mut op {
            Op::EnsureVm(order) => self.open_vm(order).await?,
            Op::EnsureInstance(order) => self.open_instance(order).await?,
            Op::Migrate(op) => {
                if let MigrationOp::Receive { order, .. } = &mut **op {
                    self.open_vm(order).await?;
                }
            }
            _ => {}
        }

        self.driver.carry_out(&op).await
    }

    async fn observe(&self) -> Result<Vec<Fact>, DriverError> {
        self.driver.observe().await
    }

    fn events(&self) -> Option<mpsc::Receiver<Fact>> {
        self.driver.events()
    }
}
