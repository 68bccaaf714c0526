//! The kinds of operations: the city that they need, and the request that starts each.

use std::{sync::Arc, time::Duration};

use axum::http::Method;
use scp_backend::{BackupSet, SavedVolume, Storage};
use scp_model::{
    Actor, Command, Digest, Epoch, NodeId, Report, ResourceId, Timestamp,
    app::{Runtime, settings::AppSupport, status::ReleasePhase},
    command::AssignMember,
    database::{Engine, MemberPhase, upgrade::UpgradePhase},
    operation::OperationKind,
    unit::sandbox::Placement,
    vm::snapshot::SnapshotConsistency,
    volume::{Contents, Replica, ReplicaFormat, ReplicaStorage, snapshot::SnapshotOwner},
};
use scp_state::State;
use serde_json::{Value, json};
use tokio::time::timeout;
use uuid::Uuid;

use super::jobs::{FakeJobs, ROW};
use crate::{
    apps::{package, report},
    ask::Ask,
    cities::partners,
    city::{DEFAULT, FakeCity, name},
    packages::with_ready_databases,
    redundancy::create,
};

pub const ID: Uuid = Uuid::from_u128(0x66);
pub const DATABASE_PASSWORD: &str = "the password of the ledger";
pub const DOWNLOADS: &str = "/v1/projects/default/export/downloads";
const BACKUP: Digest = Digest([1; 32]);

/// An operation kind, the prefix of the lines that a successful run adds to the footprint (the list of the
/// city's objects), and the number of those lines.
pub type Kind = (&'static str, &'static str, i32);

pub const COPIES: [Kind; 5] = [
    ("volume_snapshot", "volume snapshot result", 1),
    ("volume_restore", "image result", 1),
    ("image_pull", "image result", 1),
    ("vm_snapshot", "VM snapshot result", 2),
    ("vm_restore", "VM snapshot result", 2),
];
pub const IN_REPLICAS: [Kind; 3] = [
    ("encrypted volume_restore", "volume snapshot result with UEFI", 1),
    ("instant volume_snapshot", "volume snapshot result", 1),
    ("instant vm_snapshot", "VM snapshot result", 2),
];

/// A rehearsed push to a live application. The case of that kind is a first push, which has no copy.
pub const WITH_COPY: Kind = ("copying rehearsed_push", "release", 1);

/// The case that takes a kind of workflow through the faults.
pub fn case_of(kind: OperationKind) -> Kind {
    match kind {
        OperationKind::Push => ("push", "release", 1),
        OperationKind::RehearsedPush => ("rehearsed_push", "release", 1),
        OperationKind::Checkout => ("checkout", "archive", 1),
        OperationKind::AppRollback => ("app_rollback", "release 2", 1),
        OperationKind::BackupRestore => ("backup_restore", "VM result", 1),
        OperationKind::BackupProof => ("backup_proof", "volume", 0),
        OperationKind::CityRecovery => ("city_recovery", "filled volume", 1),
        OperationKind::CityUpgrade => ("city_upgrade", "new packages", 1),
        OperationKind::NodeRestart => ("node_restart", "reboot", 1),
        OperationKind::DatabaseRestore => ("db_restore", "user result of result", 1),
        OperationKind::DatabaseUpgrade => ("db_upgrade", "upgrade to 11.8", 1),
        OperationKind::DumpImport => ("dump_import", "data in ledger", 1),
        OperationKind::DumpExport => ("dump_export", "archive", 1),
        OperationKind::ProjectImport => ("project_import", "data in result", 2),
        OperationKind::ProjectExport => ("project_export", "archive", 1),
        OperationKind::ExportDownload => ("instant export_download", "export snapshot", 0),
        OperationKind::VmImport => ("vm_import", "VM result", 1),
        OperationKind::VolumeRestore => ("direct volume_restore", "filled volume", 1),
        OperationKind::VaultRestore => ("vault_restore", "filled volume", 1),
        OperationKind::OpenStackServers => ("openstack_servers", "VM result", 2),
        OperationKind::OpenStackCopy => ("openstack_copy", "volume snapshot result", 1),
    }
}

/// A city with a partner, a VM with two disks, and backups of them.
pub async fn city() -> FakeCity {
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
        last_app: None,
    };

    *city.cluster.backups.lock().expect("no panic") = vec![saved(1, "web"), saved(2, "data")];
    city
}

/// Adds what workflows need: jobs, the share `files`, and the database `ledger` with a primary and a backup.
pub async fn add_services(city: FakeCity, jobs: &FakeJobs) -> FakeCity {
    let runtimes = [(Runtime::Static, "1".into())].into();
    report(&city, Report::AppSupport(AppSupport { runtimes, serves_shares: true, ..AppSupport::default() }));
    report(&city, Report::Engines([(Engine::Mysql, "10.11.6".into())].into()));
    create(&city, "/v1/volumes", json!({ "name": "files", "size_mib": 256, "share": true })).await;

    let ledger = json!({
        "name": "ledger", "engine": "mysql", "members": 1, "storage_mib": 512, "password": DATABASE_PASSWORD,
    });
    let (database, node) = (create(&city, "/v1/databases", ledger).await, city.cluster.node);
    let basis = city.cluster.snapshot().storage.databases[&database].revision;
    let assign = Command::AssignMember(AssignMember { database, node, wanted: true, basis });
    city.cluster.apply_as(Actor::Leader(node), assign).result.expect("the node has the capacity");

    let mut state = city.cluster.snapshot();
    let status = state.storage.databases.get_mut(&database).expect("it was created");
    status.members.get_mut(&node).expect("it was assigned").phase = MemberPhase::Serving;
    status.backup.full_at = Timestamp(1);
    city.cluster.reset(state);
    city.with_api(jobs.api(&city.cluster))
}

/// Adds the stopped, persistent application `shop`, with a snapshot of its live release.
pub async fn add_revertible_app(city: &FakeCity) {
    city.cluster.allow_snapshots();
    let settings = json!({ "running": false, "persistent_share": "files" });
    crate::apps::push(city, "member", "shop", settings).await.ok();
    make_newest_release_live(city);

    let state = city.cluster.snapshot();
    let app = *state.apps.statuses.keys().next().expect("the shop");
    let share = state.app(app).and_then(|it| it.spec.template.shares().next()).expect("its share");
    let owner = SnapshotOwner::Release { app, live: 1, next: 1 };
    city.cluster.take_snapshot(None, &[share], owner).await.expect("the share has a replica");
}

pub fn make_newest_release_live(city: &FakeCity) {
    let mut state = city.cluster.snapshot();
    let app = *state.apps.statuses.keys().next().expect("the shop");
    let status = Arc::make_mut(state.apps.statuses.get_mut(&app).expect("the shop"));
    status.releases.values_mut().for_each(|release| release.phase = ReleasePhase::Retired);
    status.live = status.next.take();
    let live = status.live.and_then(|live| status.releases.get_mut(&live));
    live.expect("a rollout").phase = ReleasePhase::Live;
    city.cluster.reset(state);
}

/// Stands in for the scheduler and the node: databases are ready and upgraded, and shares are served.
pub fn with_working_services(state: &mut State, node: NodeId) {
    with_ready_databases(state, node);
    for (id, mut status) in state.storage.databases.clone() {
        let Some(upgrade) = status.upgrade.as_mut().filter(|it| it.phase.can_fail()) else { continue };
        upgrade.phase = UpgradePhase::Done;
        state.storage.databases.insert(id, status);
    }

    for (id, mut status) in state.storage.volumes.clone() {
        if state.is_share_in_use(id) {
            let (epoch, since) = (Epoch(1), state.time);
            let storage = ReplicaStorage { format: Some(ReplicaFormat::Plain), ..ReplicaStorage::default() };
            let replica =
                Replica { epoch, since, storage, is_in_sync: true, disk: None, defect: None, accepted: None };
            status.replicas.insert(node, replica);
            status.head = Some(Placement { node, epoch, since });
            state.storage.volumes.insert(id, status);
        }
    }
}

/// Uploads a file as the member, and returns its id.
pub async fn upload(city: &FakeCity, text: &str) -> String {
    let id = Uuid::new_v4().to_string();
    let put = city.by("member", Method::PUT, &format!("/v1/files/{id}"));
    let put = put.header("content-length", &text.len().to_string());
    put.body("application/octet-stream", text.to_owned()).send().await.ok();
    id
}

pub fn login() -> Value {
    json!({ "name": "ledger", "password": DATABASE_PASSWORD })
}

pub fn database_restore() -> Value {
    json!({
        "name": "result", "engine": "mysql", "members": 1, "from": "ledger", "password": DATABASE_PASSWORD,
        "labels": { "purpose": "audit" },
    })
}

/// A push with a new database, its dump and a new share.
async fn push(city: &FakeCity) -> Value {
    let (package, dump) = (package(city, "member").await, upload(city, ROW).await);
    let mount = json!({ "path": "uploads", "share": "result-files" });
    json!({
        "name": "result",
        "databases": [{ "name": "result", "engine": "mysql", "dump": { "file": dump } }],
        "shares": ["result-files"],
        "change": { "package": package, "program": { "runtime": "static" }, "mounts": [mount] },
    })
}

/// The import of an export with a protected share and a database.
pub async fn project_import(city: &FakeCity) -> Value {
    let project = city.get("member", "/v1/projects/default").await.ok();
    let mut share = city.get("member", "/v1/volumes/files").await.ok();
    let mut database = city.get("member", "/v1/databases/ledger").await.ok();
    (share["name"], database["name"]) = (json!("result-files"), json!("result"));
    share["protected"] = json!(true);
    (database["users"], database["databases"]) = (json!(["result"]), json!(["result"]));

    let description = json!({
        "format": 1, "project": project, "shares": [share], "databases": [database],
        "data_rules": { "classes": [], "policy": [] }, "data_classes": {}, "roles": {}, "taken_at": {},
        "keypairs": [], "networks": [], "subnets": [], "routers": [], "security_groups": [], "ports": [],
        "floating_ips": [], "server_groups": [], "images": [], "volumes": [], "vms": [], "apps": [],
        "load_balancers": [], "not_exported": [],
    });

    let (tar, dump) = (upload(city, ROW).await, upload(city, ROW).await);
    json!({
        "project": "default", "description": description, "mark": "mark",
        "files": { "shares/result-files.tar": tar, "databases/result/result.sql": dump },
        "disks": {}, "app_variables": {}, "share_sizes_mib": {},
        "keep_ids": false, "grant_roles": false, "stopped": false,
    })
}

/// Builds the request to download two volumes. They count as written to, so the download takes snapshots of them.
fn download(city: &FakeCity) -> Value {
    let mut state = city.cluster.snapshot();
    for (id, mut status) in state.storage.volumes.clone() {
        status.contents = Contents::Equal;
        state.storage.volumes.insert(id, status);
    }
    city.cluster.reset(state);
    json!({ "volumes": ["data", "endless"] })
}

/// Builds a Nova request that creates two servers, each with a new volume.
async fn servers(city: &FakeCity) -> Value {
    let image = city.get("member", "/v1/images/debian").await.ok();
    let blank = json!({ "source_type": "blank", "destination_type": "volume", "volume_size": 1 });
    json!({ "server": {
        "name": "result", "flavorRef": Uuid::from_u128(1), "imageRef": image["id"], "min_count": 2,
        "block_device_mapping_v2": [blank],
    } })
}

/// The request that starts an operation.
pub struct Request {
    pub kind: &'static str,
    target: String,
    /// The JSON body; null for a PUT without a body.
    body: Value,
}

impl Request {
    /// Builds the request for a kind of operation, and uploads its files.
    pub async fn prepare(city: &FakeCity, kind: &'static str) -> Self {
        let kind = kind.strip_prefix("instant ").inspect(|_| city.cluster.allow_snapshots()).unwrap_or(kind);
        let backup = format!("nightly:{BACKUP}");

        let to = |target: &str, body: Value| Self { kind, target: target.into(), body };
        let image = |source: &str| to(&format!("/v1/images/{ID}?name=result&{source}"), Value::Null);
        let workflow = |parameters: Value| to("/v1/operations", json!({ kind: parameters }));
        match kind {
            "volume_snapshot" => image("volume=data"),
            "endless" => image("volume=endless"),
            "volume_restore" => image(&format!("backup={backup}&standalone=true")),
            "encrypted volume_restore" => {
                Self { kind: "volume_restore", ..image(&format!("backup={backup}")) }
            }
            "image_pull" => image("from=braga:atlas"),
            "vm_snapshot" => to("/v1/vms/web/snapshots", json!({ "name": "result" })),
            "vm_restore" => to("/v1/vms/web/snapshots", json!({ "name": "result", "backup": backup })),
            "push" => workflow(push(city).await),
            "rehearsed_push" => {
                let mut push = push(city).await;
                push["rehearse"] = json!(true);
                to("/v1/operations", json!({ "push": push }))
            }
            "copying rehearsed_push" => {
                let change = json!({ "package": package(city, "member").await });
                let push = json!({ "name": "shop", "rehearse": true, "change": change });
                Self { kind: "rehearsed_push", ..to("/v1/operations", json!({ "push": push })) }
            }
            "checkout" => to("/v1/checkouts", json!({ "git": { "url": "https://git.example/result.git" } })),
            "app_rollback" => to("/v1/apps/shop/revert", json!({})),
            "dump_import" => {
                workflow(json!({ "into": login(), "dump": { "file": upload(city, ROW).await } }))
            }
            "dump_export" => workflow(json!({ "from": login() })),
            "vm_import" => {
                let vm = json!({ "name": "result", "flavor": "small", "image": "" });
                to("/v1/vm-imports", json!({ "vm": vm, "disks": [{ "size_mib": 1 }, { "size_mib": 1 }] }))
            }
            "node_restart" => workflow(json!({ "node": city.add_node("second").to_string() })),
            "city_upgrade" => {
                city.add_node("second");
                to("/v1/upgrade", json!({}))
            }
            "db_restore" => to("/v1/databases", database_restore()),
            "db_upgrade" => to("/v1/databases/ledger/upgrade", json!({ "to": "11.8" })),
            "project_import" => workflow(project_import(city).await),
            "project_export" => workflow(json!({ "name": "ledger", "database": "ledger", "user": "export" })),
            "export_download" => to(DOWNLOADS, download(city)),
            "backup_restore" => {
                super::backups::back_up(&city.cluster);
                to("/v1/backups/restore", json!({ "kind": "vm", "name": "web", "as": "result" }))
            }
            "backup_proof" => {
                super::backups::back_up(&city.cluster);
                to("/v1/backups/prove", json!({ "kind": "volume", "name": "endless" }))
            }
            "direct volume_restore" => {
                let body = json!({ "backup": BACKUP.to_string(), "name": "result" });
                Self { kind: "volume_restore", ..to("/v1/backup-schedules/nightly/restore", body) }
            }
            "city_recovery" => {
                super::backups::back_up_and_lose(&city.cluster, "endless");
                to("/v1/recovery", json!({}))
            }
            "vault_restore" => {
                super::backups::back_up_and_lose(&city.cluster, "endless");
                to("", Value::Null)
            }
            "openstack_servers" => to("/compute/v2.1/servers", servers(city).await),
            "openstack_copy" => {
                let volume = city.get("member", "/v1/volumes/data").await.ok();
                let snapshot = json!({ "name": "result", "volume_id": volume["id"], "force": true });
                to("/volume/v3/snapshots", json!({ "snapshot": snapshot }))
            }
            other => panic!("no request starts {other}"),
        }
    }

    pub fn is_copy(&self) -> bool {
        COPIES.iter().any(|it| it.0 == self.kind) && !self.target.ends_with("/restore")
    }

    /// Whether the request goes to OpenStack's API, which supports neither the `Prefer` header nor idempotency keys.
    fn is_openstack(&self) -> bool {
        self.kind.starts_with("openstack")
    }

    pub fn ask<'a>(&self, city: &'a FakeCity) -> Ask<'a> {
        let user = if matches!(self.kind, "node_restart" | "city_upgrade" | "city_recovery") {
            "admin"
        } else if self.target == DOWNLOADS {
            "manager"
        } else {
            "member"
        };

        let ask = match &self.body {
            Value::Null => city.by(user, Method::PUT, &self.target),
            body => city.by(user, Method::POST, &self.target).json(body.clone()),
        };
        ask.header("idempotency-key", &ID.to_string())
    }

    /// Starts the operation, and does not wait for it.
    pub async fn start(&self, city: &FakeCity) {
        if self.kind == "vault_restore" {
            super::backups::start_vault_restore(&city.cluster, "endless");
        } else if self.kind == "db_restore" {
            let reply = timeout(Duration::from_secs(1), self.ask(city).send()).await;
            assert_eq!(reply.ok().map(|it| it.bytes), None, "the response precedes the database");
        } else if self.target == DOWNLOADS {
            // Start the download and immediately mark it as finished, so that the runner does not wait for a
            // client to fetch the files.
            let started = self.ask(city).send().await.expect(202);
            city.delete("manager", &format!("{DOWNLOADS}/{}", started["id"].as_str().expect("an id")))
                .await
                .ok();
        } else if self.is_openstack() {
            let client = city.openstack("member").await;
            let reply = timeout(Duration::from_secs(1), client.post(&self.target, self.body.clone())).await;
            assert_eq!(reply.ok().map(|it| it.bytes), None, "the response precedes the first step");
        } else {
            self.ask(city).header("prefer", "respond-async").send().await.expect(202);
        }
    }

    /// Sends the request again after its operation has succeeded.
    pub async fn repeat(&self, city: &FakeCity) {
        if !self.is_openstack() && self.kind != "vault_restore" {
            let reply = timeout(Duration::from_secs(10), self.ask(city).send()).await;
            let result = reply.expect("the work is not done again").ok();
            assert!(!self.is_copy() || result["name"] == "result", "{result}");
        }
    }
}
