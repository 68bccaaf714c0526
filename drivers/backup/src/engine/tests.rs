//! Tests with the real restic on a folder. They need root.

use std::{fs, io, path::PathBuf, sync::Arc};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, future, stream};
use scp_model::{
    Digest, ProjectId, ResourceId, Timestamp,
    backup::target::{TargetCredentials, TargetLocation},
};
use serde_json::json;
use tempfile::TempDir;

use super::{repository::Effort, *};

const VOLUME: ResourceId = ResourceId::from_u128(5);
const PROJECT: ProjectId = ProjectId::from_u128(9);
/// Index of the test volume's last segment, which starts at 2 TiB and is shorter than the others.
const LAST: u64 = 1 << 19;
const SIZE: u64 = LAST * SEGMENT_BYTES + 512;
const TIME: Timestamp = Timestamp(1_800_000_000_123);

/// A fake volume in which each segment is filled with its digest from the map.
struct Disk(VolumeMap);

#[async_trait::async_trait]
impl VolumeSource for Disk {
    async fn read(&self, offset: u64, length: u64) -> io::Result<Bytes> {
        Ok(filled(self.0.segment(offset / SEGMENT_BYTES).expect("holes are not read").digest as u8, length))
    }
}

fn filled(byte: u8, length: u64) -> Bytes {
    vec![byte; length as usize].into()
}

/// Builds a sample tree. Trees with different `version`s differ in one volume segment, and in one file's
/// contents but not its size.
fn sample(version: u8) -> Tree {
    let segments =
        [(0, 7), (300, u64::from(version)), (LAST, 9)].map(|(index, digest)| Part { index, digest });
    let map = VolumeMap {
        size_bytes: SIZE,
        segments: segments.into(),
        regions: vec![Part { index: 0, digest: u64::MAX }],
    };

    let mut tree = Tree::new(json!({ "name": "web" }));
    tree.add_volume(VOLUME, map.clone(), Arc::new(Disk(map))).unwrap();
    tree.add_bytes("firmware/vars", vec![version]).unwrap();
    add_pieces(&mut tree, "logs/1", 4, &["ab", "", "cd"]);
    tree
}

/// Adds a file that is streamed in these pieces. The piece `!` produces a read error.
fn add_pieces(tree: &mut Tree, path: &str, size: u64, pieces: &'static [&'static str]) {
    let open = move || {
        let pieces = pieces
            .iter()
            .map(|&it| if it == "!" { Err(io::Error::other("wrong tag")) } else { Ok(Bytes::from(it)) });
        future::ready(io::Result::Ok(stream::iter(pieces.collect::<Vec<_>>()).boxed()))
    };
    tree.add_stream(path, size, open).unwrap();
}

fn after(parent: Option<Digest>) -> SaveOptions {
    SaveOptions { tags: vec!["item:web".into()], time: TIME, parent, ..SaveOptions::default() }
}

fn folder_access() -> (TempDir, Access) {
    let dir = tempfile::tempdir().unwrap();
    fs::create_dir(dir.path().join("nas")).unwrap();
    let workspace = Workspace::open(&dir.path().join("cache"), dir.path()).unwrap();
    let location = TargetLocation::Folder { path: dir.path().join("nas").display().to_string() };
    (dir, Access::new(&location, &TargetCredentials::None, &workspace).unwrap())
}

/// Creates only the `city` repository instead of a whole target, because each `restic init` takes seconds.
async fn lone_repository() -> (TempDir, Repository) {
    let (dir, access) = folder_access();
    let city = Target::new(access, Digest::default()).city("secret");
    city.create_if_missing().await.unwrap();
    (dir, city)
}

async fn extents(backup: &Backup, cursor: u64) -> Result<Vec<(u64, Bytes)>> {
    backup.volume(VOLUME, cursor)?.try_collect().await
}

fn packs(dir: &TempDir, name: &str) -> Vec<PathBuf> {
    let entries = |dir: PathBuf| fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    entries(dir.path().join("nas").join(name).join("data")).flat_map(entries).collect()
}

#[tokio::test]
async fn an_interrupted_init_is_repeated_and_a_used_key_stays() {
    let (dir, city) = lone_repository().await;
    let files = dir.path().join("nas/city");
    fs::remove_file(files.join("config")).unwrap();
    city.create_if_missing().await.unwrap();
    city.save(sample(1), &after(None)).await.unwrap();
    fs::remove_file(files.join("config")).unwrap();
    city.remove_unused_keys().await.unwrap();
    assert_eq!(fs::read_dir(files.join("keys")).unwrap().count(), 1);
}

#[tokio::test]
async fn a_backup_reads_only_changes_and_is_restored_from_any_cursor() {
    let (_dir, city) = lone_repository().await;
    let first = city.save(sample(1), &after(Some(Digest([1; 32])))).await.expect("a lost parent is ignored");
    let (copy, options) = (city.clone(), after(Some(first.snapshot)));
    let same = tokio::spawn(async move { copy.save(sample(1), &options).await }).await.unwrap().unwrap();
    assert_eq!(same.read_bytes, 0);
    let changed = city.save(sample(2), &after(Some(same.snapshot))).await.unwrap();
    assert!((SEGMENT_BYTES..SEGMENT_BYTES + 512).contains(&changed.read_bytes), "{changed:?}");
    let listed = city.snapshots().await.unwrap().all().unwrap();
    assert!(listed.contains(&Snapshot {
        id: changed.snapshot,
        time: TIME,
        tags: after(None).tags,
        image_name: None
    }));

    let reader = city.reader().await.unwrap();
    assert_eq!(reader.is_complete(changed.snapshot).await, Ok(true));
    let backup = reader.open(changed.snapshot).await.unwrap();
    assert_eq!(backup.manifest(), sample(2).manifest());
    let cached = city.previous_map(VOLUME, Digest::default()).await;
    assert_eq!(cached.as_ref(), backup.manifest().volumes.get(&VOLUME));
    assert_eq!(backup.read_file("firmware/vars").await.unwrap(), filled(2, 1));
    let (name, log) = backup.directory("logs").remove(0);
    assert_eq!((name.as_str(), log.try_collect::<Vec<_>>().await.unwrap()), ("1", vec![Bytes::from("abcd")]));

    let (middle, tail) = (300 * SEGMENT_BYTES, (SIZE - 512, filled(9, 512)));
    let all = [(0, filled(7, SEGMENT_BYTES)), (middle, filled(2, SEGMENT_BYTES)), tail.clone()];
    assert!(extents(&backup, 0).await.unwrap() == all);
    let cursor = middle + SEGMENT_BYTES - 3;
    assert_eq!(extents(&backup, cursor).await.unwrap(), [(cursor, filled(2, 3)), tail]);
    assert!(extents(&backup, SIZE).await.unwrap().is_empty());
    assert_eq!(
        backup.read_volume_at(VOLUME, middle - 2, 4).await.unwrap(),
        Bytes::from_static(&[0, 0, 2, 2])
    );
    assert_eq!(backup.read_volume_at(VOLUME, SIZE - 1, 4).await.unwrap(), filled(9, 1));
}

#[tokio::test]
async fn a_failed_source_leaves_no_snapshot_and_a_missing_segment_is_never_zeros() {
    let (dir, city) = lone_repository().await;
    for pieces in [&["ab", "!"][..], &["a"], &["ab", "c"]] {
        let mut tree = Tree::new(json!(null));
        add_pieces(&mut tree, "log", 2, pieces);
        let result = city.save(tree, &after(None)).await;
        assert!(matches!(result, Err(Error::Source { .. })), "{pieces:?}: {result:?}");
    }
    assert_eq!(city.snapshots().await, Ok(Listing::default()));

    let path = dir.path().join("manifest.json");
    fs::write(&path, serde_json::to_vec(sample(1).manifest()).unwrap()).unwrap();
    city.run(Effort::Metadata, &["backup", "../../manifest.json"]).await.unwrap();
    let id = city.snapshots().await.unwrap().snapshots[0].id;
    let reader = city.reader().await.unwrap();
    assert_eq!(reader.is_complete(id).await, Ok(false));
    let result = extents(&reader.open(id).await.unwrap(), SIZE - 1).await;
    assert!(matches!(result, Err(Error::Unreadable { .. })), "{result:?}");
    city.forget(&[id, Digest([1; 32])]).await.expect("the locks of the killed runs are removed");
    assert!(city.reader().await.unwrap().is_complete(id).await.is_err());
}

#[tokio::test]
async fn the_backup_after_a_repair_stores_damaged_data_again() {
    let (dir, city) = lone_repository().await;
    let noise: Bytes = (0..100_000).map(|_| rand::random::<u8>()).collect();
    let noisy = || {
        let mut tree = Tree::new(json!(null));
        tree.add_bytes("noise", noise.clone()).unwrap();
        tree
    };
    let first = city.save(noisy(), &after(None)).await.unwrap().snapshot;
    let pack = packs(&dir, "city").into_iter().max_by_key(|pack| pack.metadata().unwrap().len()).unwrap();
    let mut contents = fs::read(&pack).unwrap();
    contents[50_000] ^= 1;
    fs::write(&pack, contents).unwrap();
    assert!(city.open(first).await.unwrap().read_file("noise").await.is_err());

    // Check the data subset with the damaged pack. restic assigns packs to subsets by the first byte of their id.
    let id: Digest = pack.file_name().unwrap().to_str().unwrap().parse().unwrap();
    let damage = city.check(id.0[0].into(), 100).await.unwrap().expect("the pack is read");
    assert!(damage.corrupt_packs.contains(&id), "{damage:?}");
    city.repair(&damage, None).await.unwrap();
    let intact = city.save(Tree::new(json!(null)), &after(None)).await.unwrap().snapshot;
    assert_eq!(city.broken_snapshots(&[first, intact]).await, Ok(vec![first]));
    fs::write(dir.path().join(format!("nas/city/snapshots/{intact}")), [0; 100]).unwrap();
    city.repair(&city.check(0, 0).await.unwrap().expect("a snapshot is corrupt"), None).await.unwrap();
    city.save(noisy(), &after(Some(first))).await.unwrap();
    assert_eq!(city.snapshot_ids().await.unwrap().len(), 2);
    assert!(city.open(first).await.unwrap().read_file("noise").await.unwrap() == noise);
}

#[tokio::test]
async fn a_target_belongs_to_one_city_and_is_not_created_again_when_it_is_unmounted() {
    let (dir, access) = folder_access();
    let target = Target::prepare(access.clone(), "secret").await.unwrap();
    assert_eq!(Target::prepare(access.clone(), "secret").await.unwrap().id(), target.id());
    assert_eq!(Target::prepare(access.clone(), "other").await.err(), Some(Error::OtherCity));
    assert_eq!(Target::new(access, Digest::default()).probe().await, Err(Error::Replaced));
    assert_eq!(target.probe().await.unwrap().folder.unwrap().medium, Medium::OwnDisk);

    // An SFTP server reports most refusals without a cause.
    let refusal = Error::Failed("SSH_FX_FAILURE".into());
    assert_eq!(target.explain_refusal(refusal.clone()).await, Ok(Error::ReadOnly("SSH_FX_FAILURE".into())));
    let other = Target::new(target.access.clone(), Digest::default());
    assert_eq!(other.explain_refusal(refusal).await, Err(Error::Replaced));

    let directory = Some(scp_model::backup::target::KeyDirectory { since: TIME, rotation: 2 });
    let blob = SealedBlob {
        label: "code".into(),
        sealed: vec![0, 255],
        directory,
        time: Timestamp(1_800_000_000_000),
    };
    target.store_sealed(&blob).await.unwrap();
    assert_eq!(target.list_sealed().await, Ok(vec![blob]));
    target.remove_sealed("code").await.unwrap();
    assert_eq!(target.list_sealed().await, Ok(Vec::new()));

    let project =
        target.repository(crate::rest::RepositoryName::new(directory, Some(PROJECT)), "another secret");
    assert_eq!(project.exists().await, Ok(false));
    project.save(sample(1), &after(None)).await.unwrap();
    assert_eq!(project.exists().await, Ok(true));
    project.erase().await.unwrap();
    assert!(packs(&dir, &project.name.to_string()).is_empty());

    let nas = dir.path().join("nas");
    fs::remove_dir_all(&nas).unwrap();
    fs::create_dir(&nas).unwrap();
    assert_eq!(project.save(sample(1), &after(None)).await, Err(Error::Missing));
    assert_eq!(project.snapshots().await, Err(Error::Missing));
    assert_eq!(project.erase().await, Err(Error::Missing));
    assert_eq!(fs::read_dir(nas).unwrap().count(), 0);
}

#[test]
fn text_that_ssh_would_interpret_is_refused() {
    let keys =
        ["ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIBeZQioCLeypj5Z6ETr1Or20e/r+FBIc+/qGMNuzsCkH".to_owned()];
    assert_eq!(fingerprint(&keys[0]).unwrap(), "SHA256:x6jH+urEKz8gTCNifFUidupP9LvonRymYHCegJ6Osx0");

    let password = TargetCredentials::Password("secret".into());
    let accepts =
        |user: &str, host: &str, path: &str| sftp::Sftp::new(user, host, 22, path, &keys, &password).is_ok();
    assert!(accepts("TOWN\\back up", "::1", "-a [b]*'$(x)"));
    assert!(
        !accepts("a\"\nPort 1", "nas", "") && !accepts("a", "-oPort", "") && !accepts("a", "nas", "x\nrm y")
    );
}

#[test]
fn an_unreachable_target_is_not_taken_for_an_empty_one() {
    for (messages, expected) in [
        ("Fatal: unable to open config file: Lstat: file does not exist", "Missing"),
        ("Fatal: unable to open config file: Stat: Access Denied.", "Denied"),
        ("Fatal: unable to open config file: dial tcp: lookup s3: no such host", "Unreachable"),
        ("a@nas: Permission denied (password).\nFatal: unable to start the sftp session", "LoginRefused"),
        ("Host key verification failed.\nFatal: unable to start the sftp session", "HostKeyChanged"),
        (r#"{"message_type":"exit_error","message":"Fatal: odd\nadvice"}"#, r#"Failed("odd")"#),
    ] {
        let error = format!("{:?}", Error::from_messages(messages));
        assert!(error.starts_with(expected), "{messages}: {error}");
    }
}

#[test]
fn damage_is_only_what_is_wrong_or_absent() {
    let capped = "Load(<data/ed08570de9>, 2000247, 0) failed: download cap exceeded";
    for (messages, is_damage) in [
        (capped, false),
        ("pack ed08 failed to download: Please reduce your request rate.", false),
        ("pack ed08 contains 1 errors: [partial download error: unexpected EOF]", false),
        ("Load(<index/ed08570de9>, 0, 0) returned error, retrying after 1s: InternalError", false),
        ("pack ed08: does not exist", true),
        ("Load(<data/ed08570de9>, 2000247, 0) failed: The specified key does not exist.", true),
        ("pack ed08: unexpected file size: got 1000, expected 2000247", true),
        (format!("{capped}\nPack ID does not match, want ed08, got dd11").as_str(), true),
    ] {
        let error = Error::from_messages(&format!("{messages}\nFatal: repository contains errors"));
        assert_eq!(error.damage().is_some(), is_damage, "{messages}: {error}");
    }
}

#[test]
fn the_checks_read_the_monthly_share_and_reach_every_part() {
    let parts = |days: u64, percent: u8| {
        let mut parts: Vec<u64> =
            (20_000..20_000 + days).filter_map(|day| maintain::part_to_read(day, percent)).collect();
        parts.sort_unstable();
        parts
    };

    let all = Vec::from_iter(1..=CHECK_PARTS);
    assert_eq!(parts(30, 100), all);
    assert_eq!(parts(30, 10).len(), 3);
    assert_eq!(parts(300, 10), all);
    assert!(parts(300, 0).is_empty());
}
