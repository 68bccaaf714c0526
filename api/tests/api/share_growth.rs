//! Shares that grow by themselves: how far, and what the status says when they cannot.

use axum::http::Method;
use scp_backend::probe::{Outcome, ShareUsage, Target};
use scp_model::{
    Actor, Command, Report, ResourceId,
    app::settings::AppSupport,
    command::{AssignReplica, GrowShare, ServeShare},
    volume::Volume,
};
use serde_json::json;

use crate::{
    apps::{go_live, push, report},
    city::FakeCity,
    redundancy::{create, warning},
    services::set_probes,
    status::three,
};

fn nearly_full(target: &Target) -> Option<Outcome> {
    let usage = ShareUsage {
        used_bytes: 90 << 20,
        total_bytes: 100 << 20,
        used_inodes: 1,
        total_inodes: 100,
        volume_bytes: 1 << 30,
    };
    Some(if matches!(target, Target::Share(_)) { Outcome::Share(usage) } else { Outcome::Passed })
}

/// A city whose first node stores and serves the growing share `files`. The node has 99 GiB for volumes.
async fn city_with_share(size_mib: u64) -> (FakeCity, ResourceId) {
    let (city, [node, ..]) = three().await;
    report(&city, Report::AppSupport(AppSupport { serves_shares: true, ..AppSupport::default() }));
    city.put("admin", "/v1/projects/default/quota", json!({ "disk_mib": 1 << 20 })).await.ok();
    set_probes(&city, nearly_full);

    let order = json!({ "name": "files", "size_mib": size_mib, "replicas": 1, "share": true, "grows": true });
    let volume = create(&city, "/v1/volumes", order).await;

    let revision = || city.cluster.snapshot().storage.volumes[&volume].revision;
    let plan = |command| city.cluster.apply_as(Actor::Leader(node), command).result.expect("the node fits");
    plan(Command::AssignReplica(AssignReplica { volume, node, wanted: true, basis: revision() }));
    plan(Command::ServeShare(ServeShare { volume, node, basis: revision() }));
    (city, volume)
}

/// Has the share's server request a growth. Returns the new size, unless that is refused.
fn grow(city: &FakeCity, volume: ResourceId) -> Option<u64> {
    let size_mib = || city.cluster.snapshot().spec_of::<Volume>(volume).expect("it exists").size_mib;
    let node = city.cluster.node;
    let command = Command::GrowShare(GrowShare { volume, node, from_mib: size_mib() });
    city.cluster.apply_as(Actor::Node(node), command).result.ok()?;
    Some(size_mib())
}

async fn remedy(city: &FakeCity, volume: ResourceId) -> String {
    warning(city, &format!("share_fills_up:{volume}")).await["remedy"].to_string()
}

#[tokio::test]
async fn a_share_grows_within_its_quota_and_leaves_room_for_a_package() {
    let (city, volume) = city_with_share(1024).await;
    city.put("admin", "/v1/projects/default/quota", json!({ "disk_mib": 4000 })).await.ok();
    assert_eq!([(); 3].map(|()| grow(&city, volume)), [Some(2048), Some(3600), None]);

    let remedy = remedy(&city, volume).await;
    assert!(remedy.contains("scpctl project quota") && remedy.contains("--disk 8224MiB"), "{remedy}");

    city.put("admin", "/v1/projects/default/quota", json!({ "disk_mib": 8224 })).await.ok();
    assert_eq!(grow(&city, volume), Some(7200));
}

#[tokio::test]
async fn a_share_does_not_grow_into_the_last_tenth_of_a_disk() {
    const DISK_MIB: u64 = 99 << 10;

    let (city, volume) = city_with_share(60 << 10).await;
    assert_eq!([(); 2].map(|()| grow(&city, volume)), [Some(DISK_MIB - DISK_MIB / 10), None]);
    assert!(remedy(&city, volume).await.contains("the last free space of n1"));
}

#[tokio::test]
async fn a_fixed_share_keeps_its_size_until_its_owner_lets_it_grow() {
    let (city, volume) = city_with_share(1024).await;
    let set =
        async |change| city.by("member", Method::PATCH, "/v1/volumes/files").json(change).send().await.ok();

    assert_eq!(set(json!({ "grows": false })).await["share"]["grows"], false);
    assert_eq!(grow(&city, volume), None);
    assert!(remedy(&city, volume).await.contains(&format!("scpctl share set {volume} --grow")));

    set(json!({ "grows": true })).await;
    set(json!({ "size_mib": 1500 })).await;
    assert_eq!(grow(&city, volume), Some(3000));
}

#[tokio::test]
async fn a_share_does_not_grow_during_a_rollout() {
    let (city, volume) = city_with_share(1024).await;
    let mounts = json!([{ "path": "uploads", "share": "files" }]);
    push(&city, "member", "shop", json!({ "mounts": mounts })).await.ok();
    assert_eq!(grow(&city, volume), None);

    go_live(&city);
    assert_eq!(grow(&city, volume), Some(2048));
}
