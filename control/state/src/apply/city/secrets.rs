//! Seals the secrets that were stored before the city encrypted them. No generation changes, so nothing restarts.

use std::{collections::BTreeMap, sync::Arc};

use scp_model::{
    Kind,
    command::SealSecrets,
    encryption::secret::{self, HasSecrets, Replace, SecretHolder},
    message,
    tenancy::directory::EntryKind,
};

use crate::{
    State,
    apply::{Change, Effect, Verdict},
    resources::template_fits,
};

impl Effect for SealSecrets {
    fn apply(&self, change: &mut Change<'_>) -> Verdict {
        let clear = change.state.clear_secrets_of(&self.holder);
        let fits = |(plain, sealed): (&&[u8], &String)| {
            secret::is_sealed(sealed.as_bytes()) && secret::plain_len(sealed.as_bytes()) == plain.len()
        };
        if self.basis != change.state.secrets_basis(&self.holder)
            || self.count != clear.len() as u64
            || !(1..=clear.len()).contains(&self.sealed.len())
            || !clear.iter().zip(&self.sealed).all(fits)
        {
            return Err(message::secrets_changed().stale());
        }

        let sealed: BTreeMap<Vec<u8>, &String> =
            clear.iter().map(|secret| secret.to_vec()).zip(&self.sealed).collect();
        change.whole(|change| {
            let replace = &mut |value: &[u8]| Some(sealed.get(value)?.as_bytes().to_vec());
            replace_in(change.state, &self.holder, replace)?;
            let now = change.now();
            change.state.city.iter_mut().for_each(|city| city.had_clear_secrets_until = Some(now));
            Ok(())
        })
    }
}

fn replace_in(state: &mut State, holder: &SecretHolder, replace: &mut Replace<'_>) -> Verdict {
    let level = state.level;
    match holder {
        SecretHolder::Resource(key) => {
            if let Some(resource) = state.resources.get_mut(key) {
                Arc::make_mut(resource).replace_secrets(replace);
            }
            if key.kind == Kind::App
                && let Some(status) = state.apps.statuses.get_mut(&key.id)
            {
                Arc::make_mut(status).replace_secrets(replace);
                status.releases.values().try_for_each(|release| template_fits(level, &release.template))?;
            }
        }
        SecretHolder::Vm(id) => {
            if let Some(vm) = state.compute.vms.get_mut(id) {
                Arc::make_mut(&mut vm.spec).replace_secrets(replace);
            }
        }
        SecretHolder::Provider(name) => {
            if let Some(provider) = state.city.as_mut().and_then(|city| city.providers.get_mut(name)) {
                Arc::make_mut(provider).secret.0.replace_secrets(replace);
            }
        }
        SecretHolder::User(id) => {
            if let Some(user) = state.tenancy.users.get_mut(id) {
                user.totp.replace_secrets(replace);
            }
        }
        SecretHolder::Credential(id) => {
            if let Some(registered) = state.tenancy.directory.get_mut(&EntryKind::Credential.key(id)) {
                Arc::make_mut(registered).entry.replace_secrets(replace);
            }
        }
    }

    Ok(())
}
