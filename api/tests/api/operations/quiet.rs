//! A restored copy is quiet until somebody activates it.

use scp_model::{Kind, ServiceActivity, Subject};
use serde_json::json;

use super::{
    backups::back_up,
    restores::{restore, with_shop},
};
use crate::city::{DEFAULT, FakeCity};

async fn is_quiet(city: &FakeCity, path: &str) -> bool {
    city.get("member", &format!("/v1/{path}")).await.ok()["quiet"] == true
}

#[tokio::test(start_paused = true)]
async fn a_copy_and_its_database_are_quiet_until_the_application_is_activated() {
    let city = with_shop().await;
    back_up(&city.cluster);

    let done = restore(&city, "member", json!({ "kind": "app", "name": "shop", "as": "old" })).await;
    assert!(done.to_string().contains("scpctl activate app old"), "{done}");
    assert!(is_quiet(&city, "apps/old").await && is_quiet(&city, "databases/old-ledger").await);
    assert!(!is_quiet(&city, "apps/shop").await && !is_quiet(&city, "databases/ledger").await);

    let status = city.get("member", "/v1/status").await.ok();
    assert!(status["notes"].to_string().contains("scpctl activate app old"), "{status}");

    let activation = json!({ "method": "POST", "path": "/v1/apps/old/activate" });
    let tried =
        city.post("member", "/v1/dry-run", json!({ "requests": [activation] })).await.ok().to_string();
    assert!(tried.contains("can send mail") && tried.contains("The job cleanup of"), "{tried}");
    assert!(is_quiet(&city, "apps/old").await);

    city.post("member", "/v1/apps/old/activate", json!({})).await.ok();
    assert!(!is_quiet(&city, "apps/old").await && !is_quiet(&city, "databases/old-ledger").await);
}

#[tokio::test(start_paused = true)]
async fn a_copied_project_is_quiet_as_a_whole_and_one_request_activates_it() {
    let city = with_shop().await;
    back_up(&city.cluster);
    restore(&city, "admin", json!({ "kind": "project", "name": "default", "as": "twin" })).await;

    let activities = || {
        let state = city.cluster.snapshot();
        let services = state.resources_of(Kind::App).chain(state.resources_of(Kind::Database));
        let copies = services.filter(|service| service.project != Some(DEFAULT));
        copies.map(|copy| state.activity(Subject::Resource(copy.key()))).collect::<Vec<_>>()
    };
    assert_eq!(activities(), [ServiceActivity::QuietWithProject; 2]);

    city.post("admin", "/v1/projects/twin/activate", json!({})).await.ok();
    assert_eq!(activities(), [ServiceActivity::Normal; 2]);
}

#[tokio::test]
async fn a_quiet_vm_opens_no_connection_and_the_trace_names_its_activation() {
    let city = FakeCity::new().await;
    city.image("debian").await;
    for (name, query) in [("web", ""), ("old", "?quiet=true")] {
        let vm = json!({ "name": name, "flavor": "small", "image": "debian" });
        city.post("member", &format!("/v1/vms{query}"), vm).await.ok();
    }

    for to in ["web", "198.51.100.7"] {
        let trace =
            city.get("member", &format!("/v1/network-trace?from=old&to={to}&packet=tcp:25")).await.ok();
        assert_eq!(trace["is_allowed"], false, "{trace}");
        assert!(trace["why"].to_string().contains("scpctl activate vm old"), "{trace}");
    }

    city.post("member", "/v1/vms/old/activate", json!({})).await.ok();
    let trace = city.get("member", "/v1/network-trace?from=old&to=198.51.100.7&packet=tcp:25").await.ok();
    assert_eq!(trace["is_allowed"], true, "{trace}");
}
