//! Tests that errors, notes and warnings reveal no names from projects that the caller does not belong to.

use axum::http::Method;
use serde_json::json;
use uuid::Uuid;

use crate::{apps::package, city::FakeCity};

#[tokio::test]
async fn a_taken_id_does_not_reveal_its_name_to_another_project() {
    let city = FakeCity::new().await;
    let volume = city.post("member", "/v1/volumes", json!({ "name": "secret", "size_mib": 1 })).await.ok();
    let again = json!({ "id": volume["id"], "name": "mine", "size_mib": 1 });
    let problem = city.post("stranger", "/v1/volumes", again.clone()).await.problem("id_taken").to_string();
    assert!(!problem.contains("secret"), "{problem}");
    let problem = city.post("member", "/v1/volumes", again).await.problem("id_taken").to_string();
    assert!(problem.contains("volume secret"), "{problem}");

    let schedule = |project| json!({ "id": Uuid::from_u128(7), "name": project, "project": project, "folder": "/mnt/backup" });
    city.post("admin", "/v1/backup-schedules", schedule("default")).await.ok();
    city.put("admin", "/v1/users/operator/grants/other", json!({ "role": "member" })).await.ok();
    city.post("operator", "/v1/backup-schedules", schedule("other")).await.problem("id_taken");
}

#[tokio::test]
async fn what_uses_a_shared_resource_is_named_only_to_those_who_may_see_it() {
    let city = FakeCity::new().await;
    let upload = format!("/v1/images/{}?name=debian&project=default&visibility=public", Uuid::new_v4());
    let upload = city.by("admin", Method::PUT, &upload).header("content-length", "4");
    upload.body("application/octet-stream", "disk").send().await.ok();
    city.post("admin", "/v1/external-networks", json!({ "name": "public", "range": "192.0.2.8/29" }))
        .await
        .ok();
    city.post("stranger", "/v1/volumes", json!({ "name": "secret", "image": "debian" })).await.ok();
    city.post("stranger", "/v1/floating-ips", json!({ "name": "secret" })).await.ok();

    for (target, kind) in [("/v1/images/debian", "volume"), ("/v1/external-networks/public", "floating ip")] {
        let key = Uuid::new_v4().to_string();
        // The second request is a retry, which gets the stored response.
        for _ in 0..2 {
            let request = city.by("operator", Method::DELETE, target).header("idempotency-key", &key);
            let problem = request.send().await.problem("in_use").to_string();
            assert!(problem.contains(&format!("a {kind} of another project")), "{problem}");
            assert!(!problem.contains("secret"), "{problem}");
        }

        let problem = city.delete("admin", target).await.problem("in_use").to_string();
        assert!(problem.contains(&format!("{kind} secret")), "{problem}");
    }
    let audit = city.get("reader", "/v1/audit").await.ok().to_string();
    assert!(audit.contains("a volume of another project") && !audit.contains("secret"), "{audit}");
}

#[tokio::test]
async fn the_status_names_an_object_only_to_those_who_may_see_it() {
    let city = FakeCity::new().await;
    let program = json!({ "runtime": "node", "root": "node18", "command": "node app.js" });
    let settings = json!({ "package": package(&city, "member").await, "program": program });
    city.post("member", "/v1/apps", json!({ "name": "secret-app", "settings": settings })).await.ok();
    let upload = format!("/v1/images/{}?name=secret-image", Uuid::new_v4());
    let upload = city.by("member", Method::PUT, &upload).header("content-length", "4");
    upload.body("application/octet-stream", "disk").send().await.ok();
    city.post("member", "/v1/volumes", json!({ "name": "secret-volume", "size_mib": 1 })).await.ok();
    // With a second server, the image is on too few of them.
    city.add_node("second");

    let status = async |user: &str| city.get(user, "/v1/status").await.ok().to_string();
    assert!(status("admin").await.contains("secret-image"));
    assert!(status("member").await.contains("secret-app"));
    for user in ["stranger", "operator", "auditor"] {
        let status = status(user).await;
        assert!(!status.contains("secret-"), "{user}: {status}");
    }
}
