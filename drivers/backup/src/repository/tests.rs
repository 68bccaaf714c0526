//! Tests of backups with the real restic.

use bytes::Bytes;
use futures::stream;
use rustix::thread::{UnshareFlags, unshare_unsafe};
use scp_model::ProjectId;

use super::*;

const SCHEDULE: ResourceId = ResourceId::from_u128(1);
const KEY: &str = "the city's key";
const PIECE: usize = 1 << 20;

fn volume(id: u128, size_bytes: u64) -> SavedVolume {
    SavedVolume {
        set: None,
        id: Digest([0; 32]),
        volume: ResourceId::from_u128(id),
        project: ProjectId::from_u128(9),
        name: Name::new("web").expect("a name"),
        at: Timestamp(0),
        size_bytes,
        boots: true,
    }
}

/// So many pieces, of which `seed` makes one different.
fn contents(pieces: u8, seed: u8) -> ByteStream {
    let piece = move |at: u8| Ok(Bytes::from(vec![if at == 1 { seed } else { at }; PIECE]));
    Box::pin(stream::iter((0..pieces).map(piece)))
}

async fn opened() -> (tempfile::TempDir, Repository) {
    let dir = tempfile::tempdir().expect("a directory");
    let folder = dir.path().to_str().expect("a path in UTF-8").to_owned();
    assert_eq!(identity(&folder), None);
    let known = open(&folder, "a passphrase", KEY).await.expect("a new folder is opened");
    assert_eq!(identity(&folder), Some(known));
    (dir, Repository::new(&folder, KEY).await)
}

#[tokio::test]
async fn what_is_saved_comes_back_and_what_broke_off_is_no_backup() {
    let (dir, repository) = opened().await;
    let whole = volume(5, 4 << 20);
    let about = About { schedule: SCHEDULE, volume: &whole };
    let first = repository.save(&about, contents(4, 7)).await.expect("saves");
    let second = repository.save(&about, contents(4, 8)).await.expect("saves again");
    assert!(second.added_bytes < first.added_bytes, "only what is new takes room");

    let short = repository.save(&about, contents(3, 9)).await.expect_err("a piece is missing");
    assert!(short.to_string().contains("broke off after 3145728 of 4194304 bytes"), "{short}");

    let saved = repository.list().await.expect("lists");
    assert_eq!(saved.len(), 2);
    assert!(saved.iter().all(|it| it.volume == whole.volume && it.boots && it.size_bytes == 4 << 20));
    let newest = repository.newest(whole.volume).await.expect("there are some");
    assert_eq!(repository.digest(&newest).await.expect("reads"), second.contents);

    let folder = dir.path().to_str().expect("a path in UTF-8");
    let wrong = open(folder, "another passphrase", KEY).await.expect_err("is refused");
    assert!(wrong.to_string().contains("does not open them"), "{wrong}");
    open(folder, "a passphrase", "the key of a city that restarted").await.expect("the passphrase opens it");
}

#[tokio::test]
async fn a_sender_that_is_killed_leaves_no_backup_behind_that_counts() {
    let (_dir, repository) = opened().await;
    let whole = volume(5, 4 << 20);
    // What restic sees when scpd is killed: the end of its input.
    let mut save = repository.command(
        Priority::Normal,
        &[
            "backup",
            "--quiet",
            "--stdin",
            "--stdin-filename",
            "web.img",
            "--tag",
            &format!(
                "schedule:{SCHEDULE},volume:{},project:{},bytes:4194304,{UNFINISHED}",
                whole.volume, whole.project
            ),
        ],
    );
    let mut child = save.stdin(Stdio::piped()).spawn().expect("restic runs");
    let mut input = child.stdin.take().expect("its input is a pipe");
    input.write_all(&[7; PIECE]).await.expect("it reads");
    drop(input);
    said(child.wait_with_output().await.expect("it ends")).expect("it takes the end for the end of the disk");
    assert_eq!(repository.snapshots(None).await.expect("lists").len(), 1);
    assert_eq!(repository.list().await.expect("lists"), []);
    let left = repository.forget(SCHEDULE, whole.volume, Every::Day, 7, None).await.expect("tidies up");
    assert_eq!(left, 0);
}

#[tokio::test]
async fn old_backups_go_and_those_of_a_deleted_volume_stay_for_as_long() {
    let (_dir, repository) = opened().await;
    let (kept, other) = (volume(5, 2 << 20), volume(6, 2 << 20));
    for it in [&kept, &other] {
        let about = About { schedule: SCHEDULE, volume: it };
        repository.save(&about, contents(2, 1)).await.expect("saves");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let left = async |volume: &SavedVolume, gone| {
        repository.forget(SCHEDULE, volume.volume, Every::Hour, 1, gone).await.expect("forgets")
    };
    let saved_at = repository.newest(other.volume).await.expect("is there").at;
    assert_eq!(left(&kept, None).await, 1);
    assert_eq!(left(&other, Some(saved_at.plus_ms(3_600_000))).await, 1);
    assert_eq!(left(&other, Some(saved_at.plus_ms(3_600_001))).await, 0);
    repository.prune().await.expect("prunes");
    assert_eq!(repository.list().await.expect("lists").len(), 1);
}

#[tokio::test]
async fn a_backup_that_ends_while_another_one_runs_waits_and_counts() {
    let (dir, repository) = opened().await;
    let (quick, slow) =
        (volume(5, 2 << 20), SavedVolume { name: Name::new("db").expect("a name"), ..volume(6, 2 << 20) });
    let appears = async |folder: &str, count: usize| {
        while fs::read_dir(repository.place.join(folder)).expect("lists").count() < count {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let (release, released) = oneshot::channel();
    let held = stream::once(released).flat_map(|_| contents(2, 2));
    let about = [&quick, &slow].map(|volume| About { schedule: SCHEDULE, volume });
    let (first, second, ()) = tokio::join!(
        async {
            appears("locks", 1).await;
            repository.save(&about[0], contents(2, 1)).await
        },
        repository.save(&about[1], Box::pin(held)),
        async {
            appears("snapshots", 1).await;
            // Long enough for the first attempt to tag, which the slow backup's lock refuses.
            tokio::time::sleep(Duration::from_secs(2)).await;
            release.send(()).expect("the slow backup waits");
        }
    );
    let first = first.expect("the quick backup counts");
    second.expect("so does the slow one");

    // The manual's command, although another volume was saved last.
    let manual = include_str!("../../../../docs/operating/volumes.md");
    let line =
        manual.lines().find(|line| line.starts_with("restic ") && line.contains(" dump ")).expect("is there");
    let line = line.replace("/mnt/backup", dir.path().to_str().expect("a path in UTF-8"));
    let mut shell = Command::new("sh");
    shell
        .args(["-c", &line])
        .current_dir(&dir)
        .env("RESTIC_PASSWORD", "a passphrase")
        .env("RESTIC_CACHE_DIR", dir.path());
    assert!(shell.status().await.expect("runs").success());
    let dumped = fs::read(dir.path().join("web.img")).expect("was written");
    assert_eq!(Digest(Sha256::digest(dumped).into()), first.contents);
}

#[tokio::test]
async fn a_folder_collects_no_keys_and_opens_with_more_than_twenty() {
    let (dir, _) = opened().await;
    let (folder, keys) = (dir.path().to_str().expect("a path in UTF-8"), dir.path().join(NAME).join("keys"));
    open(folder, "a passphrase", KEY).await.expect("opens again");
    assert_eq!(fs::read_dir(&keys).expect("lists").count(), 2);
    let city = scp_model::CityId::from_u128(1);
    assert_eq!(keys::derive(city, "a passphrase"), keys::derive(city, "a passphrase"));
    assert_ne!(keys::derive(city, "a passphrase"), keys::derive(city, "another one"));

    // Keys of other passwords, cheap to try. With so many, restic's first twenty are unlikely to include ours.
    let sample = fs::read_dir(&keys).expect("lists").flatten().next().expect("has keys").path();
    let mut other: serde_json::Value =
        serde_json::from_slice(&fs::read(sample).expect("reads")).expect("is JSON");
    other["N"] = 2.into();
    for number in 0..400 {
        other["username"] = format!("user {number}").into();
        let text = other.to_string();
        fs::write(keys.join(format!("{:x}", Sha256::digest(&text))), text).expect("writes");
    }
    let ours = fs::read_dir(&keys).expect("lists").flatten().map(|entry| entry.path());
    let mut ours: Vec<_> =
        ours.filter(|key| !fs::read_to_string(key).expect("reads").contains("user ")).collect();
    ours.sort_by_key(|key| fs::metadata(key).and_then(|it| it.modified()).expect("has a time"));
    let later = std::time::SystemTime::now() + Duration::from_secs(1);
    fs::File::open(&ours[1]).and_then(|newest| newest.set_modified(later)).expect("sets the time");
    for password in ["a passphrase", KEY] {
        assert_eq!(Repository::new(folder, password).await.list().await.expect(password), []);
    }
}

/// Random for restic, which compresses.
fn incompressible(pieces: u64, seed: u64) -> ByteStream {
    let piece = move |at: u64| {
        let words = (0..PIECE as u64 / 32).map(move |word| {
            let hash: [u8; 32] = Sha256::digest([seed, at, word].map(u64::to_le_bytes).concat()).into();
            hash
        });
        Ok(Bytes::from(words.collect::<Vec<_>>().concat()))
    };
    Box::pin(stream::iter((0..pieces).map(piece)))
}

#[tokio::test]
async fn a_folder_that_fills_up_keeps_what_it_has_and_goes_on_when_there_is_room() {
    let dir = tempfile::tempdir().expect("a directory");
    let folder = dir.path().to_str().expect("a path in UTF-8").to_owned();
    // SAFETY: only this thread's view of mounts becomes its own; its file descriptors stay as they are.
    #[allow(unsafe_code, reason = "no safe call gives a thread mounts of its own")]
    unsafe {
        unshare_unsafe(UnshareFlags::NEWNS).expect("tests run as root");
    }
    for words in [&["--make-rprivate", "/"][..], &["-t", "tmpfs", "-o", "size=24m", "small", &folder]] {
        let mounted = std::process::Command::new("mount").args(words).status().expect("mount is there");
        assert!(mounted.success(), "{words:?}");
    }
    open(&folder, "a passphrase", KEY).await.expect("a new folder is opened");
    let repository = Repository::new(&folder, KEY).await;
    let (small, large) = (volume(5, 4 << 20), volume(6, 32 << 20));
    let first = repository.save(&About { schedule: SCHEDULE, volume: &small }, incompressible(4, 1)).await;
    let first = first.expect("there is room");
    let full = repository.save(&About { schedule: SCHEDULE, volume: &large }, incompressible(32, 2)).await;
    let full = full.expect_err("there is no room").to_string();
    assert_eq!(full, "the disk of the folder is full");

    let newest = repository.newest(small.volume).await.expect("it is still there");
    assert_eq!(repository.digest(&newest).await.expect("reads"), first.contents);
    assert_eq!(repository.list().await.expect("lists").len(), 1);
    repository.unlock().await.expect("nothing is in the way");
    repository.prune().await.expect("what is of no use goes");
    let next = repository.save(&About { schedule: SCHEDULE, volume: &small }, incompressible(4, 3)).await;
    next.expect("there is room again");
}

fn largest_pack(repository: &Repository) -> PathBuf {
    let entries = |dir: PathBuf| fs::read_dir(dir).expect("lists").flatten().map(|entry| entry.path());
    let packs = entries(repository.place.join("data")).flat_map(entries);
    packs.max_by_key(|pack| fs::metadata(pack).expect("is a file").len()).expect("there is a pack")
}

#[tokio::test]
async fn a_damaged_pack_fails_the_restore_and_no_new_backup_that_uses_it_counts() {
    let (_dir, repository) = opened().await;
    let whole = volume(5, 2 << 20);
    let about = About { schedule: SCHEDULE, volume: &whole };
    let written = repository.save(&about, incompressible(2, 1)).await.expect("saves");
    let saved = repository.newest(whole.volume).await.expect("there are some");
    let pack = largest_pack(&repository);
    let intact = fs::read(&pack).expect("reads");
    let mut damaged = intact.clone();
    damaged[intact.len() / 2] ^= 1;
    fs::write(&pack, damaged).expect("writes");

    let error = repository.digest(&saved).await.expect_err("the restore fails").to_string();
    assert!(
        error.contains("backup of web cannot be read") && error.contains("verification failed"),
        "{error}"
    );
    let error = repository.save(&about, incompressible(2, 1)).await.expect_err("it reuses the pack");
    assert!(error.to_string().contains("cannot be read back"), "{error}");
    assert_eq!(repository.snapshots(Some(COMPLETE)).await.expect("lists").len(), 1);
    assert_eq!(repository.forget(SCHEDULE, whole.volume, Every::Day, 1, None).await.expect("forgets"), 1);

    fs::write(&pack, intact).expect("writes");
    assert_eq!(repository.digest(&saved).await.expect("it has not expired"), written.contents);
}

#[tokio::test]
async fn a_restore_continues_when_a_prune_moves_its_data() {
    let (_dir, repository) = opened().await;
    // restic's chunks have at most 8 MiB, so the reader has not loaded the last one when it delivers the first piece.
    let (kept, old) = (volume(5, 10 << 20), volume(6, 11 << 20));
    let saved_old = repository.save(&About { schedule: SCHEDULE, volume: &old }, incompressible(11, 1)).await;
    saved_old.expect("saves");
    let written = repository.save(&About { schedule: SCHEDULE, volume: &kept }, incompressible(10, 1)).await;
    let packs = fs::read_dir(repository.place.join("data")).expect("lists").flatten();
    let packs: Vec<_> = packs.flat_map(|dir| fs::read_dir(dir.path()).expect("lists").flatten()).collect();

    let saved = repository.newest(kept.volume).await.expect("is there");
    let mut contents = Box::pin(repository.read(&saved).expect("starts"));
    let first = contents.next().await.expect("a first piece");
    let expired = repository.newest(old.volume).await.expect("is there");
    repository.run(&["forget", &expired.id.to_string()]).await.expect("forgets");
    repository.run(&["prune", "--max-unused", "0"]).await.expect("prunes");
    // restic retries a missing file for most of a minute, but rejects a wrong one immediately.
    for pack in packs.iter().map(fs::DirEntry::path).filter(|pack| !pack.exists()) {
        fs::File::create(pack).and_then(|file| file.set_len(16 << 20)).expect("writes");
    }
    let read = digest(stream::iter([first]).chain(contents)).await.expect("reads");
    assert_eq!(read, written.expect("saves").contents);
}

#[tokio::test(start_paused = true)]
async fn a_backup_to_a_folder_that_hangs_ends() {
    let dir = tempfile::tempdir().expect("a directory");
    let keys = dir.path().join(NAME).join("keys");
    fs::create_dir_all(&keys).expect("a directory");
    fs::write(keys.with_file_name("config"), "x").expect("a file");
    // Opening a FIFO blocks, as on a hung NAS.
    let fifo = std::process::Command::new("mkfifo").arg(keys.join("0".repeat(64))).status();
    assert!(fifo.expect("mkfifo runs").success());
    let repository = Repository::new(dir.path().to_str().expect("a path in UTF-8"), KEY).await;
    let about = About { schedule: SCHEDULE, volume: &volume(5, 4 << 20) };
    let error = repository.save(&about, contents(4, 7)).await.expect_err("the folder hangs");
    assert!(error.to_string().contains("no progress for 5 minutes"), "{error}");
}
