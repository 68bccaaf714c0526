//! The keys and passwords derived from a database's `secret` and its project's key.

use scp_host::keys::{DatabaseSecret, Keyring, Locked, VolumeKey};
use scp_model::{
    Digest,
    database::{Encryption, Restore},
    encryption::keys::KeyName,
    op::EnsureMember,
};

/// The keys of a database's backups.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct BackupKeys {
    /// The key that seals new files.
    pub(crate) current: Digest,
    /// A second key, for backups that were made before or after the conversion to encryption.
    pub(crate) other: Option<Digest>,
}

#[derive(Clone, Default)]
pub(crate) struct Secrets {
    /// Secret from which the platform's own password is derived.
    pub(crate) password: Digest,
    pub(crate) backups: BackupKeys,
    /// `None` if the database is not encrypted.
    pub(crate) disk: Option<VolumeKey>,
}

impl Secrets {
    pub(crate) fn of(keys: &Keyring, order: &EnsureMember) -> Result<Self, Locked> {
        let name = KeyName { project: order.project, resource: order.database };
        Self::derive(keys, name, order.encryption, order.secret)
    }

    /// The secrets of the database that this one is restored from, which is in the same project.
    pub(crate) fn of_source(keys: &Keyring, order: &EnsureMember, from: &Restore) -> Result<Self, Locked> {
        Self::derive(
            keys,
            KeyName { project: order.project, resource: from.of },
            from.encryption,
            from.secret,
        )
    }

    pub(crate) fn derive(
        keys: &Keyring,
        name: KeyName,
        encryption: Encryption,
        secret: Digest,
    ) -> Result<Self, Locked> {
        let secret = match encryption {
            Encryption::Wrapped(wrapped) => {
                let opened = keys.open(name, &wrapped.wrapped())?;
                Digest(opened.and_then(|secret| secret.try_into().ok()).ok_or(Locked)?)
            }
            Encryption::Off | Encryption::FromCreation | Encryption::Converted => secret,
        };

        let derived = |which| keys.database_secret(name, which, secret);
        let (password, current, other) = match encryption {
            // Also accept the derived key, because another member may already have converted the database to
            // encryption.
            Encryption::Off => (secret, secret, derived(DatabaseSecret::Backups).ok()),
            Encryption::FromCreation => {
                (derived(DatabaseSecret::Password)?, derived(DatabaseSecret::Backups)?, None)
            }
            Encryption::Converted | Encryption::Wrapped(_) => {
                (secret, derived(DatabaseSecret::Backups)?, Some(secret))
            }
        };

        let disk = if encryption.is_on() { Some(keys.database_key(name)?) } else { None };
        Ok(Self { password, backups: BackupKeys { current, other }, disk })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sealed;

    const SECRET: Digest = Digest([1; 32]);

    fn secrets(keys: &Keyring, encryption: Encryption) -> Result<Secrets, Locked> {
        Secrets::derive(
            keys,
            KeyName { project: Default::default(), resource: Default::default() },
            encryption,
            SECRET,
        )
    }

    async fn can_read(reader: &Secrets, writer: &Secrets) -> bool {
        // The text is longer than one encrypted piece.
        let (text, mut file, mut read) = (vec![7; 300 << 10], Vec::new(), Vec::new());
        sealed::seal(&writer.backups.current, "log", &mut &*text, &mut file, async { Ok(()) }).await.unwrap();
        let keys: Vec<Digest> = [reader.backups.current].into_iter().chain(reader.backups.other).collect();
        sealed::open_with_any(&keys, "log", &mut &*file, &mut read).await.is_ok() && read == text
    }

    #[tokio::test]
    async fn the_state_alone_opens_no_new_backup_and_a_conversion_loses_no_old_one() {
        let [off, new, converted] = [Encryption::Off, Encryption::FromCreation, Encryption::Converted]
            .map(|encryption| secrets(&Keyring::for_tests(), encryption).unwrap());
        let without_key = secrets(&Keyring::default(), Encryption::Off).unwrap();
        assert!(can_read(&converted, &off).await && can_read(&off, &converted).await);
        assert!(can_read(&without_key, &off).await);
        assert!(!can_read(&without_key, &converted).await && !can_read(&without_key, &new).await);
        assert!(converted.password == off.password && new.password != SECRET);
        assert!(secrets(&Keyring::default(), Encryption::Converted).is_err());
    }
}
