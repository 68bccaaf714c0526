//! Puts the fetched files of a database's backup into this node's backup store.
//!
//! Fetched files are stored under another id, so they do not mix with the backups that the restored database makes.

use std::{fs, io, net::Ipv4Addr};

use scp_host::keys::Keyring;
use scp_model::{
    Digest, ResourceId, Timestamp,
    database::{Database, Encryption, endpoint::NodeAddress, fetched::FetchedFiles},
    encryption::keys::{KeyName, WrappedSecret},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt},
    task::spawn_blocking,
};

use super::{BackupFolders, BackupStores, ChainFile, backup_store, remote::union};
use crate::secrets::{BackupKeys, Secrets};

/// Whether a server that is up has a full backup of the database.
pub(crate) async fn has_backup(backup_stores: BackupStores, id: ResourceId, spec: &Database) -> bool {
    union(&backup_stores.found(id).await).within(spec.period()).plan_from_full(None).is_ok()
}

/// Backup files that were fetched to this node, from which a database is to be restored.
pub struct FetchedBackup {
    backup_stores: BackupStores,
    files: ResourceId,
    keys: BackupKeys,
    /// The secret from which a restore gets both the encryption key of these files and the platform's
    /// password in the backed-up database.
    pub secret: WrappedSecret,
}

impl FetchedBackup {
    /// Opens the fetched backup, keeping files that are already stored. Their key is the same on every node
    /// and in every attempt.
    pub(crate) fn open(
        backup_stores: BackupStores,
        keyring: &Keyring,
        name: KeyName,
        password: Digest,
    ) -> io::Result<Self> {
        let wrapped = keyring.wrap(name, &password.0).map_err(io::Error::other)?;
        let secret = WrappedSecret::new(&wrapped).expect("a password has 32 bytes");
        let secrets = Secrets::derive(keyring, name, Encryption::Wrapped(secret), Digest::default());
        Ok(Self {
            backup_stores,
            files: name.resource,
            keys: secrets.map_err(io::Error::other)?.backups,
            secret,
        })
    }

    /// Describes these files as the source of a restore to the time `to`, or to their end.
    pub fn files(&self, to: Option<Timestamp>) -> FetchedFiles {
        FetchedFiles { id: self.files, secret: self.secret, to }
    }

    fn folders(&self) -> BackupFolders {
        BackupFolders::new(&self.backup_stores.local_dir, self.files)
    }

    /// Returns this node with a dummy address. The address is never used, and in a city without databases the
    /// driver does not know the real one.
    fn here(&self) -> NodeAddress {
        NodeAddress { node: self.backup_stores.way.me, address: Ipv4Addr::LOCALHOST.into() }
    }

    /// Returns those of the files that are not stored yet. Fails with `StorageFull` if no disk has the space for them.
    /// Removes interrupted uploads, so none may be in progress.
    pub async fn prepare(&self, files: Vec<ChainFile>) -> io::Result<Vec<ChainFile>> {
        let folders = self.folders();
        spawn_blocking(move || prepare_folders(&folders, files)).await?
    }

    /// Encrypts and stores a file. It is stored only if `from` ends without an error.
    pub async fn store(&self, file: &str, mut from: impl AsyncRead + Unpin) -> io::Result<()> {
        self.backup_stores.put(self.here(), self.files, self.keys, file, &mut from, async { Ok(()) }).await
    }

    /// Like `store`, for a file of a chain. The size must also match.
    pub async fn store_exact(&self, file: &ChainFile, from: impl AsyncRead + Unpin) -> io::Result<()> {
        // Allow one byte more, which is read only if the file is too long.
        let mut from = from.take(file.bytes + 1);
        self.store(&file.name, &mut from).await?;
        if from.limit() == 1 {
            return Ok(());
        }

        self.backup_stores.remove(self.here(), self.files, &file.name).await?;
        Err(io::Error::other(format!(
            "the backup file {} does not have the expected {} bytes",
            file.name, file.bytes
        )))
    }

    pub fn discard(&self) -> io::Result<()> {
        self.folders().remove()
    }
}

/// The blocking part of [`FetchedBackup::prepare`].
fn prepare_folders(folders: &BackupFolders, mut files: Vec<ChainFile>) -> io::Result<Vec<ChainFile>> {
    let stored = backup_store::sizes(folders);
    let interrupted = stored.keys().filter(|name| name.ends_with(backup_store::HALF));
    for path in interrupted.flat_map(|name| folders.find(name)) {
        fs::remove_file(path)?;
    }
    files.retain(|file| stored.get(&file.name) != Some(&file.bytes));

    // The encryption adds less than a thousandth, and each file takes whole blocks.
    let needed: u64 = files.iter().map(|file| file.bytes + file.bytes / 1000 + 4096).sum();
    let dir = folders.choose(needed)?.unwrap_or_else(|| folders.on_system());
    let spare = folders.room(&dir)?.spare_bytes();
    if spare < needed {
        let why = format!(
            "its backup needs {} MiB on one disk of this server, which can spare {} MiB. Free space or add a disk: \
             scpctl storage list",
            needed.div_ceil(1 << 20),
            spare >> 20
        );
        return Err(io::Error::new(io::ErrorKind::StorageFull, why));
    }

    Ok(files)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use futures::TryStreamExt;
    use scp_model::NodeId;
    use tokio::sync::watch;

    use super::*;
    use crate::{
        backup::{ArchiveListing, BackupNodes},
        reach::Way,
    };

    #[tokio::test]
    async fn a_fetch_resumes_and_its_files_are_read_intact_or_not_at_all() {
        let (dir, keyring, me) = (tempfile::tempdir().unwrap(), Keyring::for_tests(), NodeId(1));
        let up = vec![NodeAddress { node: me, address: Ipv4Addr::LOCALHOST.into() }];
        let backup_stores = BackupStores {
            way: Way { run: dir.path().into(), identity: dir.path().into(), me, gate_port: 0 },
            local_dir: dir.path().join("backups"),
            nodes: watch::channel(Arc::new(BackupNodes { up, ..BackupNodes::default() })).1,
            test_restores: Arc::default(),
            is_paced: false,
        };
        let name = KeyName { project: Default::default(), resource: ResourceId::from_u128(1) };
        let attempt = || FetchedBackup::open(backup_stores.clone(), &keyring, name, Digest([1; 32])).unwrap();
        let text: Vec<u8> = (0..600_000_u32).map(|at| (at % 251) as u8).collect();
        let [full, log] = ["full-1", "log-2"].map(|name| ChainFile { name: name.into(), bytes: 600_000 });
        attempt().store_exact(&full, &text[..]).await.unwrap();
        assert!(attempt().store_exact(&log, &text[1..]).await.is_err());
        assert_eq!(attempt().prepare(vec![full, log.clone()]).await.unwrap(), [log]);
        let huge = vec![ChainFile { name: "log-3".into(), bytes: 1 << 60 }];
        assert_eq!(attempt().prepare(huge).await.unwrap_err().kind(), io::ErrorKind::StorageFull);

        let source = attempt().files(None).source();
        let secrets = Secrets::derive(&keyring, name, source.encryption, source.secret).unwrap();
        let listing = ArchiveListing::new(backup_stores.clone(), name.resource, secrets).await;
        let read = |offset| listing.read("full-1", offset).map_ok(|chunk| chunk.to_vec()).try_concat();
        assert!(read(300_000).await.unwrap() == text[300_000..]);
        let path = attempt().folders().find("full-1").remove(0);
        let mut damaged = fs::read(&path).unwrap();
        damaged[500_000] ^= 1;
        fs::write(path, damaged).unwrap();
        assert!(read(0).await.is_err());
    }
}
