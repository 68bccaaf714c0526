//! Tests restoring a city from a backup after all its servers are lost, with real processes.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use scp_client::{
    client::{Client, ClientError, Upload},
    local::{LocalBackup, LocalBeginAgain, LocalBegunAgain, LocalJoin},
    v1,
};
use scp_model::{ImageId, Level, Timestamp};
use scp_node::{
    consensus::backup::{self, BadBackup},
    startup::server::SOFTWARE,
};
use scp_state::State;
use uuid::Uuid;

use crate::site::{PASSWORD, eventually, process::Scpd};

const DAY_MS: u64 = 24 * 3600 * 1000;
const PASSPHRASE: &str = "what stands on the envelope";

/// Creates a user, a network, and a VM with an image and a volume.
async fn fill(client: &Client, dir: &Path) {
    let user = v1::UserCreate {
        full_name: String::new(),
        email: String::new(),
        id: None,
        name: "maria".into(),
        password: PASSWORD.into(),
        city_roles: vec![v1::CityRole::Operator],
        grants: Vec::new(),
    };

    client.create_user(&user).await.expect("a user");
    let file = dir.join("disk.raw");
    fs::write(&file, vec![7; 1 << 20]).expect("writable");

    let about = v1::ImageUpload { name: "debian".into(), ..v1::ImageUpload::default() };
    let upload = Upload { id: ImageId(Uuid::new_v4()), about, file };
    client.upload_image(&upload, |_, _| {}).await.expect("an image");

    let vm: v1::VmCreate = serde_json::from_value(serde_json::json!({ "name": "shop", "image": "debian" }))
        .expect("the least that is asked for");
    client.create_vm(&vm).await.expect("a VM, which waits for a server that runs some");
}

async fn city_of_three(dirs: &[tempfile::TempDir]) -> Vec<Scpd> {
    let first = Scpd::start(dirs[0].path(), 1).await;
    let mut join_at = first.init().await;
    let mut servers = vec![first];
    for number in 2..=3 {
        let server = Scpd::start(dirs[number - 1].path(), number as u8).await;
        join(&server, &join_at.join_address, &join_at.join_token).await;
        let token = servers[0].client().create_join_token(&v1::JoinTokenCreate::default()).await;
        join_at.join_token = token.expect("a token").token;
        servers.push(server);
    }

    servers
}

async fn join(server: &Scpd, address: &str, token: &str) {
    let order = LocalJoin { address: address.into(), token: token.into(), node_name: None, zone: None };
    server.client().local_join(&order).await.expect("the server joins");
}

async fn begin_again(
    server: &Scpd,
    passphrase: Option<&str>,
    backup: &[u8],
) -> Result<LocalBegunAgain, String> {
    let order = LocalBeginAgain { passphrase: passphrase.map(str::to_owned), ..Default::default() };
    match server.client().local_begin_again(&order, backup).await {
        Ok(begun) => Ok(begun),
        Err(ClientError::Problem(problem)) => Err(problem.detail.into()),
        Err(other) => panic!("{other}"),
    }
}

#[tokio::test]
async fn a_city_whose_servers_are_all_lost_begins_again_from_a_backup() {
    let dirs: Vec<_> = (0..5).map(|_| tempfile::tempdir().expect("a temporary directory")).collect();
    let servers = city_of_three(&dirs).await;
    fill(&servers[0].client(), dirs[0].path()).await;
    let order = LocalBackup { passphrase: PASSPHRASE.into(), stale: false };
    let backup = servers[1].client().local_backup(&order).await.expect("any server writes one");
    assert!(!backup.windows(5).any(|part| part == b"maria"), "nobody else can read it");
    drop(servers);

    let new = Scpd::start(dirs[3].path(), 4).await;
    let told =
        async |passphrase, bytes: &[u8]| begin_again(&new, passphrase, bytes).await.expect_err("refused");
    assert!(told(Some("another one"), &backup).await.contains("the passphrase is wrong"));
    assert!(told(Some(PASSPHRASE), &backup[..backup.len() - 1]).await.contains("cut short or damaged"));
    assert!(told(None, b"a letter to the mayor").await.contains("no backup of a city"));
    assert_eq!(new.client().local_status().await.expect("it answers").city, None, "nothing was begun");

    let begun = begin_again(&new, Some(PASSPHRASE), &backup).await.expect("the city begins again");
    let lost: Vec<_> = begun.lost.iter().map(|lost| (&*lost.kind, &*lost.name)).collect();
    assert_eq!(lost, [("vm", "shop"), ("image", "debian")]);
    let client =
        Client::https([begun.city.api_address.clone()], &begun.city.ca_certificate).expect("a client");
    for user in ["admin", "maria"] {
        let login = v1::TokenRequest { user: user.into(), password: PASSWORD.into(), lifetime_s: None };
        eventually("users log in with their old passwords", async || client.login(&login).await.is_ok())
            .await;
    }
    let root = new.client();
    let vm = root.get_vm("shop", None).await.expect("it is known");
    assert!(vm.message.is_some_and(|why| why.contains("lost")) && vm.node.is_none());
    let why = root.explain_vm("shop", None).await.expect("it is explained").summary;
    assert!(why.contains("was lost with the servers that had it"), "{why}");
    let status = root.status().await.expect("it answers");
    assert!(status.warnings.iter().any(|warning| warning.code == "volume_lost"), "{:?}", status.warnings);

    let further = Scpd::start(dirs[4].path(), 5).await;
    join(&further, &begun.city.join_address, &begun.city.join_token).await;
    // An old server comes back. It is not a member, and cannot change anything alone.
    let old = Scpd::start(dirs[1].path(), 2).await;
    let known = old.client().with_consistency(v1::Consistency::Stale);
    eventually("it knows its old city", async || known.list_nodes(v1::ListQuery::default()).await.is_ok())
        .await;
    let names = root.list_nodes(v1::ListQuery::default()).await.expect("it answers").items;
    let names: BTreeSet<_> = names.into_iter().map(|node| node.name).collect();
    assert_eq!(names, ["n4", "n5"].map(String::from).into());
    let change = old.client().with_deadline(std::time::Duration::from_secs(2));
    assert!(change.create_join_token(&v1::JoinTokenCreate::default()).await.is_err(), "it cannot agree");
    assert_eq!(kept_in(&dirs[0].path().join("data/backups")).len(), 1, "each server keeps some by itself");
}

/// Returns a state that has an object of each kind.
fn stored_city() -> State {
    let bytes = include_bytes!("../../../control/state/tests/formats/snapshot-v2.bin");
    State::from_bytes(bytes).expect("it is read")
}

fn kept_in(dir: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(dir).expect("it can be listed");
    let mut files: Vec<_> = files.map(|file| file.expect("it can be listed").path()).collect();
    files.sort_unstable();
    files
}

#[tokio::test]
async fn one_backup_a_day_is_kept_for_a_week_and_only_if_something_changed() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut state = stored_city();
    for day in 0..9 {
        state.index += 1;
        // Only the first call writes a backup: the second is on the same day, and the third finds no change.
        for time in [day * 2, day * 2, day * 2 + 1] {
            state.time = Timestamp(time * DAY_MS);
            backup::keep_todays(dir.path(), &state, u64::MAX).expect("it is written");
        }
    }

    let names = kept_in(dir.path());
    assert_eq!(names.len(), backup::KEPT, "{names:?}");
    assert!(names[0].ends_with("1970-01-05.backup"), "the oldest go: {names:?}");

    let mode = fs::metadata(&names[0]).expect("it is there").permissions().mode();
    assert_eq!(mode & 0o777, 0o600, "root alone reads it");

    let bytes = fs::read(&names[6]).expect("readable");
    let (about, read) = backup::read(bytes.into(), None).await.expect("it is whole");
    assert_eq!((about.index, &read), (state.index, &State { time: Timestamp(16 * DAY_MS), ..state }));
}

#[test]
fn backups_that_a_wrong_clock_dated_ahead_are_the_first_to_go() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut state = stored_city();
    for day in (400..407).chain(0..7) {
        (state.index, state.time) = (state.index + 1, Timestamp(day * DAY_MS));
        backup::keep_todays(dir.path(), &state, u64::MAX).expect("it is written");
    }

    let names = kept_in(dir.path());
    assert!(names[0].ends_with("1970-01-01.backup") && names[6].ends_with("1970-01-07.backup"), "{names:?}");
}

#[test]
fn a_full_disk_costs_no_backup_that_is_there() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut state = stored_city();
    backup::keep_todays(dir.path(), &state, u64::MAX).expect("it is written");
    (state.time, state.index) = (state.time.plus_ms(DAY_MS), state.index + 1);
    let full = backup::keep_todays(dir.path(), &state, backup::FREE_BYTES_MIN).expect_err("there is no room");
    assert!(full.to_string().contains("the disk is full"), "{full}");
    assert_eq!(kept_in(dir.path()).len(), 1);
}

#[tokio::test]
async fn a_backup_of_a_later_release_names_it() {
    let state = State { level: Level(Level::KNOWN.0 + 1), ..stored_city() };
    let mut bytes = Vec::new();
    backup::write(&state, &mut bytes).expect("it is written");
    let refused = backup::read(bytes.into(), None).await.expect_err("it is not known here");
    assert_eq!(refused, BadBackup::TooNew(SOFTWARE.into()));
}
