//! Tests of the relay, the client and the store together.

use std::{
    fs,
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use scp_model::{
    Digest, Name, Subject, Timestamp,
    backup::vault::protocol::{VaultReply, VaultRequest},
};
use sha2::{Digest as _, Sha256};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};

use super::{
    PartnerStorage,
    export::{EXPORT_HEADER, unpack},
    retention::remove_expired,
    store::PAGE_FILES,
};
use crate::{
    rest::{
        FileEntry, FileKind, Relay, RepositoryFile,
        RepositoryName::{City, Recovery},
        Result, Storage, View,
        testing::{Restic, random_bytes},
    },
    vault::{
        failed,
        session::Partner,
        store::{Limits, Store, size_of_tree},
    },
};

const HISTORY: View = View::History { to: None };

struct Host {
    store: Store,
    city: Name,
    limits: Mutex<Limits>,
    _dir: tempfile::TempDir,
}

#[async_trait]
impl Partner for Host {
    async fn ask(&self, request: VaultRequest, _: &[Subject]) -> Result<VaultReply> {
        let limits = *self.limits.lock().unwrap();
        self.store.execute(&self.city, limits, &request).map_err(failed)
    }
}

impl Host {
    /// Starts a hosting city that retains deleted files for 100 s, and returns it with a client.
    async fn start() -> (Arc<Self>, PartnerStorage) {
        let dir = tempfile::tempdir().unwrap();
        let mut store = Store::new(dir.path().join("vaults"));
        store.free_bytes_min = 0;

        let limits = Mutex::new(Limits { quota_bytes: 64 << 20, keep_s_max: 1000, now: Timestamp(0) });
        let host = Arc::new(Self { store, city: Name::new("agueda").unwrap(), limits, _dir: dir });
        let storage = PartnerStorage::new(host.clone(), View::Current);
        storage.set_lock_period(100).await.unwrap();
        (host, storage)
    }

    /// Advances the clock, removes expired files, and checks that the usage counted for the quota matches the disk.
    fn advance_to(&self, seconds: u64) {
        let now = Timestamp(seconds * 1000);
        self.limits.lock().unwrap().now = now;
        remove_expired(&self.store, now, |_| None).unwrap();
        let counted = self.store.change(&self.city, |used| Ok(*used)).unwrap();
        assert_eq!(counted, size_of_tree(&self.store.root.join("agueda")).unwrap());
    }

    fn path(&self, file: RepositoryFile) -> std::path::PathBuf {
        self.store.root.join(format!("agueda/target/{file}"))
    }
}

fn pack(contents: &str) -> RepositoryFile {
    City.file(FileKind::Pack, Digest(Sha256::digest(contents).into()))
}

async fn put(storage: &PartnerStorage, file: RepositoryFile, contents: &'static str) -> Result<()> {
    storage.write(file, &mut stream::iter([Ok(Bytes::from(contents))]).boxed()).await
}

async fn packs(storage: &PartnerStorage) -> Vec<FileEntry> {
    storage.list(City, FileKind::Pack).try_collect().await.unwrap()
}

#[tokio::test]
async fn a_pruned_backup_is_recovered_and_restores_from_a_full_vault() {
    let (host, storage) = Host::start().await;
    let relay = Relay::start(Arc::new(storage.clone())).await.unwrap();
    let (restic, data) = (Restic::through(&relay), random_bytes(4 << 20));
    restic.run("init").await;
    // Create and delete two backups 60 s apart, so that only the first has expired at the time of the recovery.
    for seconds in [0, 60] {
        host.advance_to(seconds);
        restic.back_up(&data).await;
        restic.run("forget --prune latest").await;
    }
    host.advance_to(159);
    assert!(packs(&storage).await.is_empty());
    let history = Relay::start(Arc::new(PartnerStorage::new(host.clone(), HISTORY))).await.unwrap();
    assert!(Restic::through(&history).restores(&data).await);

    storage.revive(City).await.unwrap();
    host.advance_to(500);
    restic.back_up(&data).await;
    host.limits.lock().unwrap().quota_bytes = 0;
    restic.run("check --read-data").await;
    assert!(restic.restores(&data).await);
    let refused = relay.supervise(restic.output("backup --stdin", b"more")).await;
    assert!(!refused.is_ok_and(|output| output.status.success()));
    assert!(relay.last_error().unwrap().to_string().contains("quota"));
    restic.run("unlock --remove-all").await;
    let snapshots: Vec<_> = storage.list(City, FileKind::Snapshot).try_collect().await.unwrap();
    for snapshot in &snapshots[1..] {
        restic.run(&format!("forget {}", snapshot.name)).await;
    }
    restic.run("prune --max-repack-size=0").await;
    restic.run("forget latest").await;
    restic.run("prune --max-unused=0").await;
    assert!(packs(&storage).await.is_empty());

    let mut anonymous = TcpStream::connect(relay.url().split_once('@').unwrap().1).await.unwrap();
    anonymous.write_all(b"GET /city/config HTTP/1.1\r\nHost: relay\r\n\r\n").await.unwrap();
    let mut status = [0u8; 12];
    anonymous.read_exact(&mut status).await.unwrap();
    assert_eq!(&status, b"HTTP/1.1 401");
}

#[tokio::test]
async fn the_key_of_an_interrupted_init_leaves_the_history() {
    let (host, storage) = Host::start().await;
    let relay = Relay::start(Arc::new(storage)).await.unwrap();
    Restic::through(&relay).run("init").await;
    fs::remove_file(host.path(City.config())).unwrap();
    Restic::through(&relay).run("init").await;
    let keys = PartnerStorage::new(host.clone(), HISTORY).list(City, FileKind::Key);
    assert_eq!(keys.try_collect::<Vec<_>>().await.unwrap().len(), 1);
}

#[tokio::test]
async fn only_a_damaged_file_is_replaced() {
    let (host, storage) = Host::start().await;
    assert!(put(&storage, pack("a"), "b").await.is_err());

    put(&storage, pack("a"), "a").await.unwrap();
    fs::write(host.path(pack("a")), "damaged").unwrap();

    for contents in ["a", "b"] {
        put(&storage, pack("a"), contents).await.unwrap();
        assert_eq!(fs::read(host.path(pack("a"))).unwrap(), b"a");
    }

    put(&storage, City.config(), "first").await.unwrap();
    storage.delete(City.config()).await.unwrap();
    assert!(put(&storage, City.config(), "second").await.is_err());
    assert!(put(&storage, pack("b"), "b").await.is_err());
    host.advance_to(1);
}

#[tokio::test]
async fn the_lock_period_of_a_stored_file_only_grows() {
    let (host, storage) = Host::start().await;
    put(&storage, Recovery.config(), "config").await.unwrap();
    put(&storage, pack("old"), "old").await.unwrap();
    assert!(storage.set_lock_period(1001).await.is_err());

    for seconds in [200, 10] {
        storage.set_lock_period(seconds).await.unwrap();
    }
    host.advance_to(50);

    for contents in ["old", "new"] {
        put(&storage, pack(contents), contents).await.unwrap();
        storage.delete(pack(contents)).await.unwrap();
    }

    let earlier = PartnerStorage::new(host.clone(), View::History { to: Some(Timestamp(49_000)) });
    assert_eq!(packs(&earlier).await.len(), 1);

    let files = [pack("new"), pack("old"), Recovery.config()];
    for (seconds, removed) in [(59, 0), (60, 1), (249, 1), (250, 2), (1049, 2), (1050, 3)] {
        host.advance_to(seconds);
        assert_eq!(
            files.map(|file| host.path(file).exists()),
            [0, 1, 2].map(|it| it >= removed),
            "{seconds}"
        );
    }
}

#[tokio::test]
async fn a_listing_continues_over_pages() {
    let (host, storage) = Host::start().await;
    for number in 0..=PAGE_FILES {
        let path = host.path(pack(&number.to_string()));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, "").unwrap();
    }
    assert_eq!(packs(&storage).await.len(), PAGE_FILES + 1);
}

#[test]
fn only_a_complete_export_with_regular_files_is_unpacked() {
    let unpacks = |name: &str, kind: tar::EntryType, length: usize| {
        let mut export = tar::Builder::new(EXPORT_HEADER.as_bytes().to_vec());
        for name in ["recovery/config", name, "city/config"] {
            let mut header = tar::Header::new_ustar();
            header.as_old_mut().name[..name.len()].copy_from_slice(name.as_bytes());
            header.set_entry_type(kind);
            header.set_size(1);
            header.set_cksum();
            export.append(&header, &b"a"[..]).unwrap();
        }

        let (export, folder) = (export.into_inner().unwrap(), tempfile::tempdir().unwrap());
        unpack(&export[..EXPORT_HEADER.len() + length], folder.path(), None).is_ok()
    };

    let (name, regular) = (pack("a").to_string(), tar::EntryType::Regular);
    assert_eq!([4096, 2560, 2048].map(|length| unpacks(&name, regular, length)), [true, false, false]);
    assert!(!unpacks(&name, tar::EntryType::Symlink, 4096));
    assert!(!unpacks("city/../config", regular, 4096));
}

#[test]
fn an_export_is_unpacked_without_the_files_that_arrived_after_a_time() {
    let files = [(Recovery.config(), 1), (pack("true"), 50), (pack("forged"), 51), (City.config(), 1)];
    let mut export = tar::Builder::new(EXPORT_HEADER.as_bytes().to_vec());
    let mut limit = tar::Header::new_ustar();
    limit.set_size(0);
    export.append_data(&mut limit, "as-of-60001", std::io::empty()).unwrap();

    for (file, arrival_s) in files {
        let mut header = tar::Header::new_ustar();
        header.set_size(1);
        header.set_mtime(arrival_s);
        export.append_data(&mut header, file.to_string(), &b"a"[..]).unwrap();
    }

    let (export, folder) = (export.into_inner().unwrap(), tempfile::tempdir().unwrap());
    let (as_of, whole) = (Some(Timestamp(50_000)), tempfile::tempdir().unwrap());
    assert_eq!(unpack(&export[..], whole.path(), None).unwrap(), Some(Timestamp(60_001)));
    assert_eq!(unpack(&export[..], folder.path(), as_of).unwrap(), as_of);
    assert_eq!(files.map(|it| folder.path().join(it.0.to_string()).exists()), [true, true, false, true]);
}
