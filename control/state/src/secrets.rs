//! Finds the [secrets](scp_model::encryption::secret) in the state.

use std::collections::BTreeSet;

use scp_model::{
    Kind, Level,
    encryption::{
        keys::KeyName,
        secret::{self, HasSecrets, SecretHolder},
    },
    tenancy::directory::{Entry, EntryKind},
};

use crate::State;

impl State {
    /// Whether new secrets are sealed.
    pub fn seals_secrets(&self) -> bool {
        self.level >= Level::FOURTH && self.keys.is_enabled()
    }

    /// The key of a record's secrets, and those secrets; `None` if the record does not exist.
    pub fn secrets_of(&self, holder: &SecretHolder) -> Option<(KeyName, Vec<&[u8]>)> {
        Some(match holder {
            SecretHolder::Resource(key) => {
                let resource = self.resources.get(key)?;
                let status = if key.kind == Kind::App { self.apps.statuses.get(&key.id) } else { None };
                let mut secrets = resource.secrets();
                secrets.extend(status.into_iter().flat_map(|status| status.secrets()));
                (secret::key_of(resource.project), secrets)
            }
            SecretHolder::Vm(id) => {
                let spec = &self.compute.vms.get(id)?.spec;
                (secret::key_of(Some(spec.project)), spec.secrets())
            }
            SecretHolder::Provider(name) => (secret::key_of(None), self.provider(name)?.secret.0.secrets()),
            SecretHolder::User(id) => (secret::key_of_user(*id), self.tenancy.users.get(id)?.totp.secrets()),
            SecretHolder::Credential(id) => match self.entry(&EntryKind::Credential.key(id))? {
                entry @ Entry::Credential(credential) => {
                    (secret::key_of_user(credential.user_id), entry.secrets())
                }
                _ => return None,
            },
        })
    }

    /// The distinct secrets of a record that are not sealed, in the order of their first occurrence.
    pub fn clear_secrets_of(&self, holder: &SecretHolder) -> Vec<&[u8]> {
        let Some((_, all)) = self.secrets_of(holder) else { return Vec::new() };
        let mut seen = BTreeSet::new();
        all.into_iter().filter(|value| secret::is_clear(value) && seen.insert(*value)).collect()
    }

    /// The records with a secret that is not sealed.
    pub fn holders_of_clear_secrets(&self) -> impl Iterator<Item = SecretHolder> {
        let kinds = [Kind::App, Kind::Certificate, Kind::AppSettings, Kind::Volume].into_iter();
        let resources = kinds.flat_map(|kind| self.resources_and_trash_of(kind));
        let vms = self.compute.vms.values().filter(|vm| secret::is_clear(&vm.spec.user_data));
        let users = self.tenancy.users.values().filter(|user| user.totp.is_some());
        let credentials = self.entries(EntryKind::Credential);
        (resources.map(|resource| SecretHolder::Resource(resource.key())))
            .chain(vms.map(|vm| SecretHolder::Vm(vm.id)))
            .chain(self.providers().map(|(name, _)| SecretHolder::Provider(name.clone())))
            .chain(users.map(|user| SecretHolder::User(user.id)))
            .chain(credentials.map(|(id, _)| SecretHolder::Credential(id.to_owned())))
            .filter(|holder| !self.clear_secrets_of(holder).is_empty())
    }

    /// A version number that changes whenever a record may have received new cleartext secrets.
    pub fn secrets_basis(&self, holder: &SecretHolder) -> u64 {
        match holder {
            SecretHolder::Resource(key) => self.resources.get(key).map_or(0, |resource| resource.generation),
            SecretHolder::Vm(id) => self.compute.vms.get(id).map_or(0, |vm| vm.generation),
            SecretHolder::Provider(name) => self.provider(name).map_or(0, |provider| provider.version),
            SecretHolder::User(id) => {
                self.tenancy.users.get(id).map_or(0, |user| user.second_factor.enabled_at.0)
            }
            SecretHolder::Credential(id) => {
                self.tenancy.directory.get(&EntryKind::Credential.key(id)).map_or(0, |entry| entry.version)
            }
        }
    }
}
