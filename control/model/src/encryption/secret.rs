//! Tenants' secrets in the state. In a city with encryption they are *sealed*: encrypted before they enter the log, and decrypted
//! in memory by the node that uses them.
//!
//! ```text
//! sealed value = "scp-sealed-1:" base64url(nonce 12 | ciphertext | tag 16)
//! ```
//! A sealed value takes the place of the plain one, so no stored type changes. It opens only for its owner: a project, a user, or
//! the city.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::{
    ProjectId, ResourceId, ResourceKey, UserId, VmId,
    app::{Template, status::AppStatus},
    encryption::keys::KeyName,
    resource::{Resource, Spec},
    tenancy::{TotpSecret, directory::Entry},
    vm::VmSpec,
};

pub const PREFIX: &str = "scp-sealed-1:";
/// Size of the nonce and the tag.
const OVERHEAD_BYTES: usize = 12 + 16;
/// The placeholder project id under which the city's own key is stored among the [project
/// keys](crate::encryption::keys::CityKeys). No real project has this id.
pub const CITY_KEY: ProjectId = ProjectId::from_u128(0x5ec2_e750_f7e0_c17a_9b3d_41d6_8f02_77c1);
/// A placeholder resource id for the key that seals a project's secrets, so that it differs from the keys of
/// the project's resources.
const OF_PROJECT: ResourceId = ResourceId::from_u128(CITY_KEY.0.as_u128());

pub fn is_sealed(value: &[u8]) -> bool {
    value.starts_with(PREFIX.as_bytes())
}

/// Whether a value is a secret that is not sealed yet.
pub fn is_clear(value: &[u8]) -> bool {
    !value.is_empty() && !is_sealed(value)
}

/// The length of a value before it was sealed. Limits apply to this length.
pub fn plain_len(value: &[u8]) -> usize {
    match value.strip_prefix(PREFIX.as_bytes()) {
        Some(encoded) => (encoded.len() * 3 / 4).saturating_sub(OVERHEAD_BYTES),
        None => value.len(),
    }
}

/// The length of a value for checking size limits: its length before encryption. Below format level 4 nothing
/// is sealed (encrypted), so a value that only looks sealed counts in full.
pub fn counted_len(level: crate::Level, value: &[u8]) -> usize {
    if level >= crate::Level::FOURTH { plain_len(value) } else { value.len() }
}

/// Names the key that encrypts a project's secrets, or the city's secrets if `project` is `None`.
pub fn key_of(project: Option<ProjectId>) -> KeyName {
    KeyName { project: project.unwrap_or(CITY_KEY), resource: OF_PROJECT }
}

pub fn key_of_user(user: UserId) -> KeyName {
    KeyName { project: CITY_KEY, resource: ResourceId(user.0) }
}

/// A record of the state that has secrets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SecretHolder {
    /// A resource. Its secrets include those in an application's releases, and those of a deleted VM whose
    /// root volume is in the trash.
    Resource(ResourceKey),
    Vm(VmId),
    User(UserId),
    /// A credential in the directory of Keystone objects, by its id.
    Credential(String),
    Provider(crate::Name),
}

/// Returns the replacement of a secret, or `None` to leave it unchanged.
pub type Replace<'a> = dyn FnMut(&[u8]) -> Option<Vec<u8>> + 'a;

/// A value that may contain secrets.
pub trait HasSecrets {
    fn secrets(&self) -> Vec<&[u8]>;
    fn replace_secrets(&mut self, replace: &mut Replace<'_>);
}

/// A copy of a value in which `open` has replaced each sealed secret.
pub fn opened<T: HasSecrets + Clone, E>(
    value: &T,
    open: impl Fn(&[u8]) -> Result<Vec<u8>, E>,
) -> Result<T, E> {
    let mut value = value.clone();
    let mut failure = None;
    value.replace_secrets(&mut |secret| {
        if !is_sealed(secret) {
            return None;
        }
        match open(secret) {
            Ok(plain) => Some(plain),
            Err(error) => {
                failure = Some(error);
                None
            }
        }
    });
    failure.map_or(Ok(value), Err)
}

impl HasSecrets for Vec<u8> {
    fn secrets(&self) -> Vec<&[u8]> {
        vec![self]
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        if let Some(new) = replace(self) {
            *self = new;
        }
    }
}

impl HasSecrets for String {
    fn secrets(&self) -> Vec<&[u8]> {
        vec![self.as_bytes()]
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        if let Some(new) = replace(self.as_bytes()) {
            *self = String::from_utf8_lossy(&new).into_owned();
        }
    }
}

impl<T: HasSecrets> HasSecrets for Option<T> {
    fn secrets(&self) -> Vec<&[u8]> {
        self.iter().flat_map(T::secrets).collect()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        self.iter_mut().for_each(|item| item.replace_secrets(replace));
    }
}

impl<T: HasSecrets + Ord> HasSecrets for BTreeSet<T> {
    fn secrets(&self) -> Vec<&[u8]> {
        self.iter().flat_map(T::secrets).collect()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        for mut member in std::mem::take(self) {
            member.replace_secrets(replace);
            self.insert(member);
        }
    }
}

impl HasSecrets for TotpSecret {
    fn secrets(&self) -> Vec<&[u8]> {
        self.0.secrets()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        self.0.replace_secrets(replace);
    }
}

impl HasSecrets for VmSpec {
    fn secrets(&self) -> Vec<&[u8]> {
        self.user_data.secrets()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        self.user_data.replace_secrets(replace);
    }
}

impl HasSecrets for Template {
    fn secrets(&self) -> Vec<&[u8]> {
        let passwords = self.databases.values().map(|binding| &binding.password);
        let logins = self.databases.values().flat_map(|binding| binding.logins.secrets());
        self.env.values().chain(passwords).map(String::as_bytes).chain(logins).collect()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        let passwords = self.databases.values_mut().map(|binding| &mut binding.password);
        self.env.values_mut().chain(passwords).for_each(|secret| secret.replace_secrets(replace));
        self.databases.values_mut().for_each(|binding| binding.logins.replace_secrets(replace));
    }
}

impl HasSecrets for AppStatus {
    fn secrets(&self) -> Vec<&[u8]> {
        let of_releases = self.releases.values().flat_map(|release| release.template.secrets());
        of_releases.chain(self.logins.secrets()).collect()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        self.releases.values_mut().for_each(|release| release.template.replace_secrets(replace));
        self.logins.replace_secrets(replace);
    }
}

impl HasSecrets for Spec {
    fn secrets(&self) -> Vec<&[u8]> {
        match self {
            Self::App(app) => {
                [app.template.secrets(), app.logins.secrets(), app.source.git.secrets()].concat()
            }
            Self::Certificate(certificate) => {
                certificate.issued.iter().map(|issued| issued.key.as_bytes()).collect()
            }
            Self::AppSettings(settings) => {
                let account = settings.acme.iter().flat_map(|acme| acme.keys());
                let wildcard = settings.wildcards().map(|issued| &issued.key);
                wildcard.chain(account).chain(settings.outbound_secrets()).map(String::as_bytes).collect()
            }
            Self::ExternalNetwork(_)
            | Self::Network(_)
            | Self::Subnet(_)
            | Self::Router(_)
            | Self::SecurityGroup(_)
            | Self::Port(_)
            | Self::FloatingIp(_)
            | Self::Volume(_)
            | Self::Database(_)
            | Self::Treaty(_)
            | Self::Alert(_)
            | Self::BackupSchedule(_)
            | Self::LoadBalancer(_)
            | Self::ServerGroup(_)
            | Self::IscsiExport(_) => Vec::new(),
        }
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        match self {
            Self::App(app) => {
                app.template.replace_secrets(replace);
                app.logins.replace_secrets(replace);
                app.source.git.replace_secrets(replace);
            }
            Self::Certificate(certificate) => {
                certificate.issued.iter_mut().for_each(|issued| issued.key.replace_secrets(replace))
            }
            Self::AppSettings(settings) => {
                settings.wildcards_mut().for_each(|issued| issued.key.replace_secrets(replace));
                settings.outbound_secrets_mut().for_each(|secret| secret.replace_secrets(replace));
                let account = settings.acme.iter_mut().flat_map(|acme| acme.keys_mut());
                account.for_each(|key| key.replace_secrets(replace));
            }
            Self::ExternalNetwork(_)
            | Self::Network(_)
            | Self::Subnet(_)
            | Self::Router(_)
            | Self::SecurityGroup(_)
            | Self::Port(_)
            | Self::FloatingIp(_)
            | Self::Volume(_)
            | Self::Database(_)
            | Self::Treaty(_)
            | Self::Alert(_)
            | Self::BackupSchedule(_)
            | Self::LoadBalancer(_)
            | Self::ServerGroup(_)
            | Self::IscsiExport(_) => {}
        }
    }
}

impl HasSecrets for Resource {
    fn secrets(&self) -> Vec<&[u8]> {
        let vm = self.trashed.iter().flat_map(|trashed| &trashed.vm);
        self.spec.secrets().into_iter().chain(vm.flat_map(|vm| vm.spec.secrets())).collect()
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        self.spec.replace_secrets(replace);
        let vm = self.trashed.iter_mut().flat_map(|trashed| &mut trashed.vm);
        vm.for_each(|vm| vm.spec.replace_secrets(replace));
    }
}

impl HasSecrets for Entry {
    fn secrets(&self) -> Vec<&[u8]> {
        if let Self::Credential(credential) = self { credential.blob.0.secrets() } else { Vec::new() }
    }

    fn replace_secrets(&mut self, replace: &mut Replace<'_>) {
        if let Self::Credential(credential) = self {
            credential.blob.0.replace_secrets(replace);
        }
    }
}
