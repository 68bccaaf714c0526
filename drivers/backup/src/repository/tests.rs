//! Tests of backups with the real restic.

use std::{process::Stdio, sync::Arc, time::Duration};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use tokio::io::AsyncWriteExt;

use super::*;
use crate::{
    engine::{ByteStream, Part, SEGMENT_BYTES, Tree, VolumeMap, VolumeSource},
    restic::Priority,
};

const SCHEDULE: ResourceId = ResourceId::from_u128(1);
const KEY: &str = "the city's key";
const HOUR_MS: u64 = 3_600_000;

/// A fake volume that has data only in its second segment.
struct Disk(Bytes);

#[async_trait::async_trait]
impl VolumeSource for Disk {
    async fn read(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        assert_eq!((offset, length), (SEGMENT_BYTES, SEGMENT_BYTES));
        Ok(self.0.clone())
    }
}

fn noise(length: u64) -> Bytes {
    let mut bytes = vec![0_u8; length as usize];
    rand::fill(&mut bytes[..]);
    bytes.into()
}

async fn save(
    repository: &Repository,
    schedule: ResourceId,
    volume: &SavedVolume,
    data: &Bytes,
) -> Result<u64> {
    let segments = vec![Part { index: 1, digest: 1 }];
    let map = VolumeMap { size_bytes: volume.size_bytes, segments, regions: Vec::new() };
    let mut tree = Tree::new(serde_json::Value::Null);
    tree.add_volume(volume.volume, map, Arc::new(Disk(data.clone())))?;
    repository.save(schedule, volume, tree, repository.parent(volume).await?).await
}

/// Saves a backup as release 0.3 does.
async fn save_image(repository: &Repository, volume: u128, state: &str, data: &[u8]) {
    let (volume, project) = (ResourceId::from_u128(volume), ProjectId::from_u128(9));
    let tags = format!("schedule:{SCHEDULE},volume:{volume},project:{project},bytes:{},{state}", data.len());
    let arguments = ["backup", "--quiet", "--stdin", "--stdin-filename", "web.img", "--tag", &tags];
    let mut command = repository.uncached().command(Priority::Normal, &[], &arguments);
    let mut child = command.stdin(Stdio::piped()).spawn().expect("restic runs");
    child.stdin.take().expect("its input is a pipe").write_all(data).await.expect("it reads");
    assert!(child.wait_with_output().await.expect("ends").status.success());
}

async fn collect(contents: ByteStream) -> io::Result<Vec<u8>> {
    Ok(contents.try_collect::<Vec<Bytes>>().await?.concat())
}

fn workspace(dir: &Path) -> Workspace {
    Workspace::open(&dir.join("cache"), dir).expect("a workspace")
}

fn packs(repository: &Repository) -> Vec<PathBuf> {
    let entries = |dir: PathBuf| fs::read_dir(dir).expect("lists").flatten().map(|entry| entry.path());
    entries(repository.place.join("data")).flat_map(entries).collect()
}

async fn opened() -> (tempfile::TempDir, Repository) {
    let dir = tempfile::tempdir().expect("a directory");
    let folder = dir.path().to_str().expect("a path in UTF-8").to_owned();
    assert_eq!(identity(&folder), None);
    let workspace = workspace(dir.path());
    let known = open(&folder, "a passphrase", KEY, &workspace).await.expect("a new folder is opened");
    assert_eq!(identity(&folder), Some(known));
    (dir, Repository::new(&folder, KEY, &workspace).await.expect("opens"))
}

#[tokio::test]
async fn a_folder_of_release_0_3_is_read_takes_new_backups_and_expires_both_kinds() {
    let (dir, root) =
        (tempfile::tempdir().expect("a directory"), concat!(env!("CARGO_MANIFEST_DIR"), "/../.."));
    let archive =
        fs::File::open(format!("{root}/cli/tests/inputs/files/backups-0.3.tar.zst")).expect("is there");
    tar::Archive::new(zstd::Decoder::new(archive).expect("is compressed"))
        .unpack(dir.path())
        .expect("unpacks");
    let passphrase = fs::read_to_string(dir.path().join("passphrase")).expect("is there");
    let folder = format!("{}/folder", dir.path().display());
    let repository =
        Repository::new(&folder, passphrase.trim(), &workspace(dir.path())).await.expect("opens");
    let snapshot = repository.snapshots().await.expect("lists").remove(0);
    let schedule: ResourceId =
        snapshot.tags.iter().find_map(|it| it.strip_prefix("schedule:")?.parse().ok()).expect("is tagged");
    let old = saved(&snapshot).expect("is complete");
    let read = collect(repository.read(&old)).await.expect("reads");
    assert!(read == fs::read(dir.path().join("deeds.raw")).expect("is there"));

    let next =
        SavedVolume { at: old.at.plus_ms(2 * HOUR_MS), size_bytes: 2 * SEGMENT_BYTES + 512, ..old.clone() };
    let data = noise(SEGMENT_BYTES);
    save(&repository, schedule, &next, &data).await.expect("saves");
    let id = repository.parent(&next).await.expect("lists").expect("the next backup has a parent");
    let new = SavedVolume { id, ..next };
    let read = collect(repository.read(&new)).await.expect("reads");
    assert!(read == [vec![0; data.len()], data.to_vec(), vec![0; 512]].concat());

    // Damage a pack file. A new backup that reuses its data must not count as successful.
    let pack = packs(&repository).into_iter().max_by_key(|it| fs::metadata(it).expect("is a file").len());
    let pack = pack.expect("there is a pack");
    let mut damaged = fs::read(&pack).expect("reads");
    damaged[100_000] ^= 1;
    fs::write(&pack, damaged).expect("writes");
    let error = save(&repository, schedule, &new, &data).await.expect_err("it reuses the pack");
    assert!(error.to_string().contains("cannot be read back"), "{error}");

    let living = Expiry { every: Every::Hour, keep: 2, now: new.at.plus_ms(HOUR_MS), is_by_age: false };
    assert_eq!(repository.forget(schedule, old.volume, living).await.expect("forgets"), 2);
    let gone = Expiry { keep: 1, is_by_age: true, ..living };
    assert_eq!(repository.forget(schedule, old.volume, gone).await.expect("forgets"), 1);
    assert_eq!(repository.list().await.expect("lists"), [new]);
}

#[tokio::test]
async fn an_unfinished_backup_of_release_0_3_does_not_count() {
    let (dir, repository) = opened().await;
    save_image(&repository, 5, UNFINISHED, b"a part").await;
    assert_eq!(repository.list().await.expect("lists"), []);

    let expiry = Expiry { every: Every::Day, keep: 7, now: Timestamp(0), is_by_age: false };
    let left = repository.forget(SCHEDULE, ResourceId::from_u128(5), expiry).await;
    assert_eq!(left.expect("forgets"), 0);
    assert_eq!(repository.snapshots().await.expect("lists"), []);

    let folder = dir.path().to_str().expect("a path in UTF-8");
    let wrong =
        open(folder, "another passphrase", KEY, &workspace(dir.path())).await.expect_err("is refused");
    assert!(wrong.to_string().contains("does not open them"), "{wrong}");
}

#[tokio::test]
async fn a_folder_collects_no_keys_and_opens_with_more_than_twenty() {
    let (dir, _) = opened().await;
    let (folder, keys) = (dir.path().to_str().expect("a path in UTF-8"), dir.path().join(NAME).join("keys"));
    let workspace = workspace(dir.path());
    open(folder, "a passphrase", KEY, &workspace).await.expect("opens again");
    assert_eq!(fs::read_dir(&keys).expect("lists").count(), 2);
    let city = scp_model::CityId::from_u128(1);
    assert_eq!(keys::derive(city, "a passphrase"), keys::derive(city, "a passphrase"));
    assert_ne!(keys::derive(city, "a passphrase"), keys::derive(city, "another one"));

    // Add many keys for other passwords, with a low scrypt cost. restic tries only twenty keys, so it is
    // unlikely to find the right one without a hint.
    let sample = fs::read_dir(&keys).expect("lists").flatten().next().expect("has keys").path();
    let mut other: serde_json::Value =
        serde_json::from_slice(&fs::read(sample).expect("reads")).expect("is JSON");
    other["N"] = 2.into();
    for number in 0..400 {
        other["username"] = format!("user {number}").into();
        let text = other.to_string();
        fs::write(keys.join(data_encoding::HEXLOWER.encode(&Sha256::digest(&text))), text).expect("writes");
    }
    let ours = fs::read_dir(&keys).expect("lists").flatten().map(|entry| entry.path());
    let mut ours: Vec<_> =
        ours.filter(|key| !fs::read_to_string(key).expect("reads").contains("user ")).collect();
    ours.sort_by_key(|key| fs::metadata(key).and_then(|it| it.modified()).expect("has a time"));
    let later = std::time::SystemTime::now() + Duration::from_secs(1);
    fs::File::open(&ours[1]).and_then(|newest| newest.set_modified(later)).expect("sets the time");
    for password in ["a passphrase", KEY] {
        let repository = Repository::new(folder, password, &workspace).await.expect(password);
        assert_eq!(repository.list().await.expect(password), []);
    }
}

#[tokio::test]
async fn the_restore_of_an_image_continues_when_a_prune_moves_its_data() {
    let ((_dir, repository), data) = (opened().await, noise(11 << 20));
    // restic's chunks have at most 8 MiB, so the reader has not loaded the last one when it delivers the first piece.
    save_image(&repository, 6, "complete", &data).await;
    save_image(&repository, 5, "complete", &data[..10 << 20]).await;

    let (packs, mut all) = (packs(&repository), repository.list().await.expect("lists"));
    all.sort_by_key(|it| it.size_bytes);

    let mut contents = repository.read(&all[0]);
    let first = contents.next().await.expect("a first piece").expect("reads");
    repository.uncached().forget(&[all[1].id]).await.expect("forgets");
    repository.uncached().prune_completely().await.expect("prunes");

    // Replace the pruned packs with files of zeros to save time: restic retries a missing file for most of a
    // minute, but rejects a corrupt one immediately.
    for pack in packs.iter().filter(|pack| !pack.exists()) {
        fs::File::create(pack).and_then(|file| file.set_len(16 << 20)).expect("writes");
    }
    assert!([first.to_vec(), collect(contents).await.expect("reads")].concat() == data[..10 << 20]);
}

#[tokio::test(start_paused = true)]
async fn a_command_in_a_folder_that_hangs_ends() {
    let dir = tempfile::tempdir().expect("a directory");
    let keys = dir.path().join(NAME).join("keys");
    fs::create_dir_all(&keys).expect("a directory");
    fs::write(keys.with_file_name("config"), "x").expect("a file");

    // Opening a FIFO blocks, as on a hung NAS.
    let fifo = std::process::Command::new("mkfifo").arg(keys.join("0".repeat(64))).status();
    assert!(fifo.expect("mkfifo runs").success());

    let folder = dir.path().to_str().expect("a path in UTF-8");
    let repository = Repository::new(folder, KEY, &workspace(dir.path())).await.expect("needs no hint");
    let error = repository.list().await.expect_err("the folder hangs");
    assert!(matches!(error, FolderError::Hung(_)), "{error}");
}
