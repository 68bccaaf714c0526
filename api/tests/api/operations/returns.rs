//! The return of a failed update. This city has no nodes, so each test ends the share's reverts itself.

use std::{sync::Arc, time::Duration};

use scp_backend::Storage;
use scp_model::{
    Actor, Command, ImageId, Kind, NodeId, Report, ResourceId, ResourceKey, Timestamp,
    app::update::{AppUpdate, AppUpdatePhase},
    command::{AssignMember, MarkNodeDown},
    database::{BACKUP_FAULT, Engine, MemberHealth},
    fact::{MemberFact, MemberRun, ReportBatch},
    node::Evidence,
    volume::snapshot::SnapshotOwner,
};
use serde_json::json;
use tokio::time::sleep;

use super::{
    in_place::take_first_backups,
    jobs::FakeJobs,
    kinds::{DATABASE_PASSWORD, add_services, make_newest_release_live},
};
use crate::{
    apps::{push, report},
    city::{DEFAULT, FakeCity},
    packages::with_ready_databases,
};

/// Longer than any step of a return takes in this city.
const STEP: Duration = Duration::from_secs(20);
/// Shorter than a return waits for a server to take its stand-in.
const BEFORE_PLACEMENT: Duration = Duration::from_secs(10);

/// The persistent application `shop`, whose release 2 has failed on the share `files` and the database `ledger`.
struct FailedUpdate {
    city: FakeCity,
    app: ResourceId,
    share: ResourceId,
    database: ResourceId,
    /// The snapshot of the restore point.
    point: ImageId,
}

fn find(city: &FakeCity, kind: Kind, name: &str) -> Option<ResourceId> {
    city.cluster.snapshot().find_resource(kind, Some(DEFAULT), name).map(|resource| resource.id)
}

impl FailedUpdate {
    async fn new() -> Self {
        let city = add_services(FakeCity::new().await, &FakeJobs::new(1)).await;
        city.cluster.allow_snapshots();
        let bind = json!({ "database": "ledger", "user": "ledger", "schema": "ledger", "password": DATABASE_PASSWORD });
        let settings = json!({ "persistent_share": "files", "bind": [bind] });
        push(&city, "member", "shop", settings).await.ok();
        make_newest_release_live(&city);

        let app = find(&city, Kind::App, "shop").expect("it was pushed");
        let share = find(&city, Kind::Volume, "files").expect("it was created");
        let database = find(&city, Kind::Database, "ledger").expect("it was created");
        let owner = SnapshotOwner::Release { app, live: 1, next: 2 };
        let taken = city.cluster.take_snapshot(None, &[share], owner).await.expect("the node answers");
        let point = taken.expect("the share has a replica");
        city.cluster.advance_ms(60_000);

        let mut state = city.cluster.snapshot();
        let status = Arc::make_mut(state.apps.statuses.get_mut(&app).expect("it has a status"));
        status.update = Some(AppUpdate {
            release: 2,
            share: Some(share),
            snapshot: point.id,
            at: point.at,
            has_backups: true,
            may_return: true,
            may_return_files: true,
            phase: AppUpdatePhase::Returning,
            ended_at: Timestamp(point.at.0 + 1000),
            is_admitted: true,
        });
        city.cluster.reset(state);

        Self { city, app, share, database, point: point.id }
    }

    /// Lets the return run until it waits for the revert to the restore point.
    async fn begin_return(&self) {
        self.city.cluster.seen_as.get_or_init(|| with_ready_databases);
        tokio::spawn(take_first_backups(self.city.cluster.clone()));
        tokio::spawn(self.city.api.run_operations(Default::default()));
        sleep(STEP).await;
    }

    /// Ends the share's revert, and lets the return go on. Returns the snapshot that the share was reverted to.
    async fn end_revert(&self) -> Option<ImageId> {
        let mut state = self.city.cluster.snapshot();
        let revert = state.storage.volumes.get_mut(&self.share).expect("it exists").reverting.take();
        self.city.cluster.reset(state);

        sleep(STEP).await;
        revert.map(|revert| revert.id)
    }

    fn phase(&self) -> AppUpdatePhase {
        self.city.cluster.snapshot().apps.statuses[&self.app].update.expect("it is recorded").phase
    }

    /// Runs the return on the real state, in which the test acts as the scheduler and the members.
    fn run_return(&self) {
        tokio::spawn(self.city.api.run_operations(Default::default()));
    }

    /// Waits for the database's stand-in, and puts its only member on a node.
    async fn place_stand_in(&self, node: NodeId) -> ResourceId {
        sleep(BEFORE_PLACEMENT).await;
        let cluster = &self.city.cluster;
        let database = find(&self.city, Kind::Database, "ledger-r2").expect("the return has created it");

        let basis = cluster.snapshot().storage.databases[&database].revision;
        let assign = Command::AssignMember(AssignMember { database, node, wanted: true, basis });
        cluster.apply_as(Actor::Leader(cluster.node), assign).result.expect("the node has the capacity");
        database
    }

    /// Reports that a stand-in on this node is restored, and lets the return run until it waits for the share's revert.
    async fn serve(&self, database: ResourceId) {
        let state = self.city.cluster.snapshot();
        let status = &state.storage.databases[&database];
        let generation = state.resources[&ResourceKey { kind: Kind::Database, id: database }].generation;

        let (level, lost, backup) = Default::default();
        let run = MemberRun::Serving { settled: generation, warning: None, level, lost, backup };
        let health = MemberHealth { configured: generation, ..MemberHealth::default() };
        let epoch = status.term;
        let revision = status.revision;
        let fact = MemberFact { database, epoch, generation, revision, run, sequence: 0, health };
        report(&self.city, Report::Member(fact));
        sleep(STEP).await;
    }

    /// The snapshot with the files that the failed release has left.
    fn abandoned_files(&self) -> ImageId {
        let owner = SnapshotOwner::Release { app: self.app, live: 2, next: 2 };
        let state = self.city.cluster.snapshot();
        let mut snapshots = state.storage.volumes[&self.share].snapshots.iter();
        snapshots.find(|snapshot| snapshot.owner == owner && snapshot.is_taken).expect("they are saved").id
    }
}

#[tokio::test(start_paused = true)]
async fn a_share_gets_the_failed_releases_files_back_if_the_switch_is_refused() {
    let update = FailedUpdate::new().await;
    let city = &update.city;
    update.run_return();
    let stand_in = update.place_stand_in(city.cluster.node).await;
    update.serve(stand_in).await;

    // The files are returning already when the switch becomes impossible.
    city.put("member", "/v1/databases/ledger/protection", json!({ "protected": true })).await.ok();
    assert_eq!(update.end_revert().await, Some(update.point));
    assert_eq!(update.phase(), AppUpdatePhase::Returning, "nothing may start on the mixed data");

    assert_eq!(update.end_revert().await, Some(update.abandoned_files()));
    assert_eq!(update.phase(), AppUpdatePhase::Kept);
    assert_eq!(find(city, Kind::Database, "ledger"), Some(update.database));
    assert_eq!(find(city, Kind::Database, "ledger-r2"), None);

    let shop = city.get("member", "/v1/apps/shop").await.ok();
    assert!(shop["failed_update"]["restore_point"].is_string(), "a person can still go back: {shop}");
}

#[tokio::test(start_paused = true)]
async fn a_return_restores_again_if_its_stand_in_loses_its_server() {
    let update = FailedUpdate::new().await;
    let city = &update.city;
    let node = city.add_node("second");
    let reports = vec![Report::Engines([(Engine::Mysql, "10.11.6".into())].into())];
    let engines = Command::Report(ReportBatch { node, reports });
    city.cluster.apply_as(Actor::Node(node), engines).result.expect("a node reports on itself");

    update.run_return();
    let stranded = update.place_stand_in(node).await;
    let evidence = Evidence { leader_silence_ms: 2500, observers: vec![(city.cluster.node, Some(2500))] };
    city.cluster.must(Command::MarkNodeDown(MarkNodeDown { node, evidence }));

    let stand_in = update.place_stand_in(city.cluster.node).await;
    assert_ne!(stand_in, stranded);
    update.serve(stand_in).await;

    assert_eq!(update.end_revert().await, Some(update.point));
    assert_eq!(update.phase(), AppUpdatePhase::Returned);
    assert_eq!(find(city, Kind::Database, "ledger"), Some(stand_in));
}

#[tokio::test(start_paused = true)]
async fn a_restore_point_is_refused_once_its_database_is_purged_from_the_trash() {
    let update = FailedUpdate::new().await;
    let city = &update.city;
    update.begin_return().await;

    assert_eq!(update.end_revert().await, Some(update.point));
    assert_eq!(update.phase(), AppUpdatePhase::Returned);
    assert_eq!(update.end_revert().await, None, "the share keeps the returned files");
    assert_ne!(find(city, Kind::Database, "ledger"), Some(update.database));

    city.delete("member", &format!("/v1/trash/{}", update.database)).await.ok();
    let refused =
        city.post("member", "/v1/apps/shop/revert", json!({ "release": 1 })).await.problem("wrong_state");
    assert!(refused.to_string().contains("was purged from the trash"), "{refused}");
}

#[tokio::test(start_paused = true)]
async fn a_return_names_the_fault_of_a_backup_that_it_needs() {
    let update = FailedUpdate::new().await;
    let city = &update.city;

    let mut state = city.cluster.snapshot();
    let status = state.storage.databases.get_mut(&update.database).expect("it exists");
    status.primary = Some(city.cluster.node);
    let primary = status.members.get_mut(&city.cluster.node).expect("it was assigned");
    primary.message = Some(format!("{BACKUP_FAULT}: the disk is full"));
    city.cluster.reset(state);

    let message = city.get("member", "/v1/apps/shop").await.ok()["message"].to_string();
    assert!(message.contains("the data returns to its restore point; database ledger"), "{message}");
    assert!(message.contains("the disk is full"), "{message}");
}
