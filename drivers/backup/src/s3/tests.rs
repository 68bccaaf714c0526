//! Object lock with MinIO and restic: `cargo xtask test object-lock`.

use std::{net::TcpListener, path::Path, time::Duration};

use futures::TryStreamExt;
use rusty_s3::Method;
use scp_model::backup::target::{TargetCredentials, TargetLocation};
use tokio::process::{Child, Command};

use super::{
    Bucket, DAY_S, Protection,
    client::Request,
    listing::{Object, Scope},
};
use crate::rest::{
    FileKind, Relay,
    RepositoryName::City,
    testing::{ACCESS_KEY, Restic, SECRET_KEY, random_bytes},
};

const KEEP_S: u64 = 30 * DAY_S;

fn connect(endpoint: &str, bucket: &str, secret_key: &str) -> Bucket {
    let location = TargetLocation::S3 {
        endpoint: endpoint.into(),
        region: "us-east-1".into(),
        bucket: bucket.into(),
        prefix: "town".into(),
        authority: None,
    };

    let credentials = TargetCredentials::S3 { access_key: ACCESS_KEY.into(), secret_key: secret_key.into() };
    Bucket::new(&location, &credentials).unwrap()
}

async fn start_minio(dir: &Path) -> (Child, String) {
    let address = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
    let mut minio = Command::new(std::env::var_os("SCP_MINIO").expect("SCP_MINIO is the path of minio"));
    minio.args(["server", "--quiet", "--address", &address]).arg(dir.join("data"));
    minio.env_clear().env("HOME", dir).env("MINIO_BROWSER", "off").env("MINIO_UPDATE", "off");
    minio.env("MINIO_ROOT_USER", ACCESS_KEY).env("MINIO_ROOT_PASSWORD", SECRET_KEY);

    let (minio, endpoint) = (minio.kill_on_drop(true).spawn().unwrap(), format!("http://{address}"));
    let bucket = connect(&endpoint, "backups", SECRET_KEY);
    let started = async { while bucket.inspect().await.is_err() {} };
    tokio::time::timeout(Duration::from_secs(60), started).await.expect("MinIO starts");
    (minio, endpoint)
}

async fn objects(bucket: &Bucket, path: &str) -> Vec<Object> {
    bucket.objects(path, Scope::AllVersions).try_collect().await.unwrap()
}

/// Destroys every unlocked version, but leaves stale indexes. Overwrites the config and the packs, and deletes everything.
async fn vandalise(bucket: &Bucket) {
    for Object { file, versions, .. } in objects(bucket, "").await {
        let mut is_locked = false;
        for version in versions.iter().filter(|_| file.kind != FileKind::Index) {
            is_locked |= bucket.delete_version(file, version).await.is_err();
        }

        if is_locked && matches!(file.kind, FileKind::Config | FileKind::Pack) {
            bucket
                .send(Request::new(Method::Put, "PutObject").object(file, "").body("junk".into()))
                .await
                .unwrap();
        }

        bucket.send(Request::new(Method::Delete, "DeleteObject").object(file, "")).await.unwrap();
    }
}

/// Runs only in the nightly step `object-lock`, which installs MinIO.
#[tokio::test]
async fn locked_backups_survive_an_administrator_who_deletes_everything() {
    if std::env::var_os("SCP_MINIO").is_none() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (_minio, endpoint) = start_minio(dir.path()).await;
    let refused = connect(&endpoint, "backups", "wrong-secret").prepare().await.unwrap_err();
    assert!(refused.to_string().contains("secret key"), "{refused}");
    let plain = connect(&endpoint, "plain", SECRET_KEY);
    plain.send(Request::new(Method::Put, "CreateBucket")).await.unwrap();
    assert!(plain.prepare().await.unwrap().require_lock().is_err());

    let bucket = connect(&endpoint, "backups", SECRET_KEY);
    bucket.prepare().await.unwrap();
    let (restic, data) = (Restic(format!("s3:{endpoint}/backups/town")), random_bytes(3 << 20));
    restic.run("init").await;
    let first = bucket.protect(KEEP_S, Protection::default()).await.unwrap();
    restic.back_up(&data).await;
    let second = bucket.protect(KEEP_S, first).await.unwrap();
    assert_eq!(second.until, first.until);
    let saved_at = objects(&bucket, "city/snapshots").await[0].versions[0].last_modified;

    bucket.protect(1, second).await.unwrap();
    restic.run("forget --prune latest").await;
    // Back up the same data again without an object lock. `vandalise` then destroys the new packs, and leaves
    // an index that still refers to them.
    restic.back_up(&data).await;
    vandalise(&bucket).await;
    assert!(bucket.needs_revival(City).await.unwrap());
    let relay = Relay::start(bucket.history(Some(saved_at))).await.unwrap();
    assert!(Restic::through(&relay).restores(&data).await);

    bucket.revive(City).await.unwrap();
    assert!(!bucket.needs_revival(City).await.unwrap());
    restic.run("rebuild-index --read-all-packs").await;
    assert!(restic.restores(&data).await);
    let now = bucket.protect(KEEP_S, Protection::default()).await.unwrap().listed_at;
    restic.back_up(b"new").await;
    restic.run("check --read-data").await;

    // Forget both snapshots. Their files must stay during the retention period; with a retention of zero,
    // only the one with an object lock stays.
    for _ in 0..2 {
        restic.run("forget latest").await;
    }
    bucket.remove_expired(City, KEEP_S).await.unwrap();
    assert!(objects(&bucket, "city/locks").await.is_empty());
    assert_eq!(objects(&bucket, "city/snapshots").await.iter().filter_map(Object::original).count(), 2);
    assert_eq!(bucket.remove_deleted(City, FileKind::Snapshot, now, 0).await.unwrap(), 1);
    assert_eq!(objects(&bucket, "city/snapshots").await.len(), 1);
}
