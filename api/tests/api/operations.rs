//! Takes every kind of operation through every fault at every step.

use std::time::Duration;

use axum::http::{Method, StatusCode};
use scp_api::{
    cluster::{BackupSet, ClusterError, SavedVolume},
    server::{Api, Options},
};
use scp_model::{
    Command, Digest, Level, OperationId, Rejection, ResourceId, Timestamp,
    operation::{OperationChange, OperationPhase},
    vm_snapshot::SnapshotConsistency,
};
use serde_json::{Value, json};
use tokio::{
    sync::mpsc,
    time::{sleep, timeout},
};
use uuid::Uuid;

use crate::{
    ask::Ask,
    cities::partners,
    city::{City, DEFAULT, Fault, name},
    cluster::Intercepted,
};

const ID: Uuid = Uuid::from_u128(0x66);
const BACKUP: Digest = Digest([1; 32]);
/// Each kind, and the number of images that it creates.
const KINDS: [(&str, usize); 5] =
    [("volume_snapshot", 1), ("volume_restore", 1), ("image_pull", 1), ("vm_snapshot", 2), ("vm_restore", 2)];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Trouble {
    /// The step is applied, and its answer is lost.
    Repeat,
    Fail,
    Cancel,
    /// The runner dies before the step is applied, or after it.
    KillBefore,
    KillAfter,
    /// The runner hangs, and its step arrives after its successor's claim.
    Wake,
}

/// A city with a partner, a VM with two disks, and backups of them.
async fn city() -> City {
    let (city, _) = partners().await;
    let vm = city.vm("web").await.parse().expect("an id");
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 10, "vm": "web" })).await.ok();
    city.post("member", "/v1/volumes", json!({ "name": "endless", "size_mib": 10 })).await.ok();
    let schedule = json!({ "name": "nightly", "project": "default", "folder": "/mnt/backup" });
    city.post("admin", "/v1/backup-schedules", schedule).await.ok();
    let saved = |id: u8, volume| SavedVolume {
        set: Some(BackupSet { vm, consistency: SnapshotConsistency::Crash, disks: 2 }),
        id: Digest([id; 32]),
        volume: ResourceId::from_u128(id.into()),
        project: DEFAULT,
        name: name(volume),
        at: Timestamp(1),
        size_bytes: 4,
        boots: id == 1,
    };
    *city.cluster.backups.lock().expect("no panic") = vec![saved(1, "web"), saved(2, "data")];
    city
}

fn request<'a>(city: &'a City, kind: &str) -> Ask<'a> {
    let backup = format!("nightly:{BACKUP}");
    let image =
        |source: &str| city.by("member", Method::PUT, &format!("/v1/images/{ID}?name=result&{source}"));
    let vm = |body| city.by("member", Method::POST, "/v1/vms/web/snapshots").json(body);
    let request = match kind {
        "volume_snapshot" => image("volume=data"),
        "endless" => image("volume=endless"),
        "volume_restore" => image(&format!("backup={backup}")),
        "image_pull" => image("from=braga:atlas"),
        "vm_snapshot" => vm(json!({ "name": "result" })),
        _ => vm(json!({ "name": "result", "backup": backup })),
    };
    request.header("idempotency-key", &ID.to_string())
}

async fn start(city: &City, kind: &str) -> Value {
    let accepted = request(city, kind).header("prefer", "respond-async").send().await;
    assert_eq!(accepted.status, StatusCode::ACCEPTED, "{:?}", accepted.bytes);
    accepted.json()
}

/// How many images of the result exist, and whether they are recorded as a snapshot where they should be.
fn result(city: &City, kind: &str) -> (usize, bool) {
    let state = city.cluster.snapshot();
    let images = || state.compute.images.values().filter(|it| it.name.as_str().starts_with("result"));
    let is_recorded = images().all(|it| {
        it.snapshot.is_some() == kind.starts_with("vm") && it.source.is_some() == (kind == "volume_snapshot")
    });
    (images().count(), is_recorded)
}

fn successor(city: &City) -> tokio::task::JoinHandle<()> {
    tokio::spawn(Api::new(city.cluster.clone(), Options::default()).run_operations(Default::default()))
}

/// Applies the next proposals, and returns the one after them; none: the runner has fallen silent.
async fn pass(city: &City, proposals: &mut mpsc::Receiver<Intercepted>, count: usize) -> Option<Intercepted> {
    for _ in 0..count {
        let (proposal, reply) = timeout(Duration::from_secs(5), proposals.recv()).await.ok()??;
        let _ = reply.send(Ok(city.cluster.apply(proposal)));
    }
    timeout(Duration::from_secs(5), proposals.recv()).await.ok()?
}

/// Returns the operation's last phase; none: it has fewer steps.
async fn disturb(city: &City, kind: &str, step: usize, trouble: Trouble) -> Option<OperationPhase> {
    let (cluster, (sender, mut proposals)) = (&city.cluster, mpsc::channel(8));
    cluster.interceptor.set(sender).expect("the city is new");
    let runner = tokio::spawn(city.api.run_operations(Default::default()));
    let (started, held) = tokio::join!(start(city, kind), pass(city, &mut proposals, 1 + step));
    assert_eq!(started["kind"], kind);
    let id: OperationId = started["id"].as_str()?.parse().expect("an id");
    let (proposal, reply) = held?;
    match trouble {
        Trouble::Repeat => {
            cluster.apply(proposal);
            let _ = reply.send(Err(ClusterError::NoQuorum { why: "an election".into() }));
        }
        Trouble::Fail => drop(reply.send(Err(ClusterError::refused("the step fails".into())))),
        Trouble::Cancel => {
            cluster.must(cluster.snapshot().operations.running[&id].command(OperationChange::Cancel));
            let _ = reply.send(Ok(cluster.apply(proposal)));
        }
        Trouble::KillBefore | Trouble::KillAfter => {
            runner.abort();
            sleep(Duration::from_secs(1)).await;
            assert!(reply.is_closed(), "the runner outlives its node");
            if trouble == Trouble::KillAfter {
                cluster.apply(proposal);
            }
            successor(city);
        }
        Trouble::Wake => {
            successor(city);
            let (next, next_reply) = pass(city, &mut proposals, 1).await.expect("the successor continues");
            let is_read = matches!(proposal.command, Command::RecordAccess(_));
            let late = cluster.apply(proposal);
            assert!(is_read || matches!(late.result, Err(Rejection::StaleEpoch { .. })), "{late:?}");
            let _ = (reply.send(Ok(late)), next_reply.send(Ok(cluster.apply(next))));
        }
    }
    assert!(pass(city, &mut proposals, 50).await.is_none(), "the runners do not end");
    Some(cluster.snapshot().operations.get(id).expect("its record stays").phase.clone())
}

#[tokio::test(start_paused = true)]
async fn every_operation_is_complete_or_leaves_nothing_whatever_happens_at_any_step() {
    use Trouble::*;
    let furnished = city().await;
    for (kind, images) in KINDS {
        for trouble in [Repeat, Fail, Cancel, KillBefore, KillAfter, Wake] {
            for step in 0.. {
                let city = furnished.fork();
                let Some(phase) = disturb(&city, kind, step, trouble).await else {
                    assert!(step >= 3, "{kind} has only {step} steps");
                    break;
                };
                // A claim is repeated after any error. A question to another city is not asked without its audit entry.
                let fails = trouble == Fail && step > 0 || (kind, trouble, step) == ("image_pull", Repeat, 1);
                let case = format!("{kind}, {trouble:?} at step {step}: {phase:?}");
                assert_eq!(matches!(phase, OperationPhase::Failed(_)), fails, "{case}");
                assert_eq!(phase == OperationPhase::Cancelled, trouble == Cancel, "{case}");
                assert_eq!(
                    result(&city, kind),
                    (if fails || trouble == Cancel { 0 } else { images }, true),
                    "{case}"
                );
                if phase == OperationPhase::Succeeded {
                    assert_eq!(request(&city, kind).send().await.ok()["name"], "result", "{case}");
                    assert_eq!(result(&city, kind), (images, true), "{case}");
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_city_in_the_middle_of_an_upgrade_does_the_same_work_in_the_request() {
    let furnished = city().await;
    for (kind, images) in KINDS {
        let city = furnished.fork();
        city.cluster.state.lock().expect("no panic").level = Level::THIRD;
        let reply = request(&city, kind).header("prefer", "respond-async").send().await;
        assert_eq!((reply.status, result(&city, kind)), (StatusCode::CREATED, (images, true)), "{kind}");
        request(&city, kind).send().await.ok();
        let audit = city.cluster.audit.lock().expect("no panic");
        assert!(audit.iter().all(|it| it.proposal.command.level() <= Level::THIRD));
    }
}

#[tokio::test(start_paused = true)]
async fn an_operation_shows_its_progress_holds_its_name_and_ends_with_its_actors_role() {
    let (city, path) = (city().await, format!("/v1/operations/{ID}"));
    start(&city, "endless").await;
    sleep(Duration::from_secs(5)).await;
    city.cluster.fail_next(Fault::NoQuorum);
    sleep(Duration::from_secs(10)).await;
    let other_node = city.with_api(Api::new(city.cluster.clone(), Options::default()));
    assert!(other_node.get("reader", &path).await.ok()["progress"]["done_bytes"].as_u64() > Some(0));
    let rival = format!("/v1/images/{}?name=result&volume=data", Uuid::now_v7());
    let refused = city.by("member", Method::PUT, &rival).send().await.problem("name_taken");
    assert!(refused["remedy"].to_string().contains(&ID.to_string()), "{refused}");

    city.put("admin", "/v1/users/member/grants/default", json!({ "role": "reader" })).await.ok();
    sleep(Duration::from_secs(3)).await;
    assert_eq!(city.get("member", &path).await.ok()["error"]["code"], "forbidden");
    assert_eq!(city.get("reader", &path).await.ok()["error"]["remedy"], Value::Null);
}
