//! Takes the files of a database's newest backup out of the vaults, and puts such files into this node's.
//!
//! Fetched files are stored under another id, so they do not mix with the backups that the restored database makes.

use std::{fs, io};

use scp_host::{file::ignore_missing, keys::Keyring};
use scp_model::{
    Digest, ResourceId, Timestamp,
    database::{Database, Encryption},
    keys::{KeyName, WrappedSecret},
};
use tokio::io::{AsyncRead, AsyncWrite};

use super::{
    Vaults, catalog,
    remote::{Kept, union},
};
use crate::secrets::{BackupKeys, Secrets};

/// The newest full backup of a database, and its log since.
pub struct NewestBackup {
    vaults: Vaults,
    database: ResourceId,
    keys: BackupKeys,
    servers: Vec<Kept>,
    /// All that a restore needs.
    pub files: Vec<String>,
    /// They have everything that was committed before this.
    pub until: Timestamp,
}

impl NewestBackup {
    /// None: no server that is up has a full backup.
    pub(crate) async fn find(
        vaults: Vaults,
        keyring: &Keyring,
        name: KeyName,
        spec: &Database,
    ) -> io::Result<Option<Self>> {
        let keys =
            Secrets::derive(keyring, name, spec.encryption, spec.secret).map_err(io::Error::other)?.backups;
        let servers = vaults.found(name.resource).await;
        let newest = union(&servers).within(spec.period()).newest_files();
        Ok(newest.map(|(files, until)| Self { vaults, database: name.resource, keys, servers, files, until }))
    }

    /// How many servers have a file.
    pub fn copies(&self, file: &str) -> usize {
        self.servers.iter().filter(|server| server.names.contains(file)).count()
    }

    /// Writes the plain text of one copy of a file. What was written counts only if this succeeds.
    pub async fn read(&self, file: &str, copy: usize, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
        // A checkpoint is removed a minute later, often before the files in front of it are sent.
        if catalog::is_empty(file) {
            return Ok(());
        }
        let server = self.servers.iter().filter(|server| server.names.contains(file)).nth(copy);
        let place = server.ok_or_else(|| io::Error::other(format!("no server has {file}")))?.place;
        self.vaults.get(place, self.database, self.keys, file, &mut to).await
    }
}

/// Files from which a lost database is to start again.
pub struct FetchedBackup {
    vaults: Vaults,
    files: ResourceId,
    keys: BackupKeys,
    /// For the restore: it gives the key of these files, and the password of the engine in them.
    pub secret: WrappedSecret,
}

impl FetchedBackup {
    /// Starts without any file under the id `files`.
    pub(crate) fn start(
        vaults: Vaults,
        keyring: &Keyring,
        name: KeyName,
        spec: &Database,
        files: ResourceId,
    ) -> io::Result<Self> {
        let derive = |name, encryption, secret| Secrets::derive(keyring, name, encryption, secret);
        let password = derive(name, spec.encryption, spec.secret).map_err(io::Error::other)?.password;
        let name = KeyName { resource: files, ..name };
        let wrapped = keyring.wrap(name, &password.0).map_err(io::Error::other)?;
        let secret = WrappedSecret::new(&wrapped).expect("a password has 32 bytes");
        let keys =
            derive(name, Encryption::Wrapped(secret), Digest::default()).map_err(io::Error::other)?.backups;
        let fetched = Self { vaults, files, keys, secret };
        fetched.discard()?;
        Ok(fetched)
    }

    /// Encrypts and stores a file. It is stored only if `from` ends without an error.
    pub async fn store(&self, file: &str, mut from: impl AsyncRead + Unpin) -> io::Result<()> {
        let here = self.vaults.nodes.borrow().up.iter().find(|it| it.node == self.vaults.way.me).copied();
        let here = here.ok_or_else(|| io::Error::other("this server takes no backups of databases yet"))?;
        self.vaults.put(here, self.files, self.keys, file, &mut from, async { Ok(()) }).await
    }

    pub fn discard(&self) -> io::Result<()> {
        ignore_missing(fs::remove_dir_all(self.vaults.vault.join(self.files.to_string())))
    }
}
