//! Keystone's directory: registered services, custom roles, groups, domains and blobs.

use axum::http::Method;
use scp_model::{ProjectId, UserId};
use serde_json::{Value, json};

use crate::{
    ask::Reply,
    city::{DEFAULT, FakeCity, OTHER, PASSWORD},
    openstack::{Client, hex, password},
};

const MEMBER: UserId = UserId::from_u128(5);

/// Creates a directory object, and returns its id.
async fn register(admin: &Client<'_>, plural: &str, body: Value) -> String {
    let made = admin.post(&format!("/identity/v3/{plural}"), body).await.expect(201);
    made.as_object().expect("the answer has this shape").values().next().expect("the answer has this shape")["id"].as_str().expect("the answer has this shape").to_owned()
}

async fn send(client: &Client<'_>, method: Method, path: &str) -> Reply {
    client.ask(method, &format!("/identity/v3/{path}")).send().await
}

async fn login(city: &FakeCity, identity: Value, project: ProjectId) -> Reply {
    city.keystone(identity, json!({ "project": { "id": hex(project) } })).await
}

fn column(list: &Value, key: &str) -> Vec<String> {
    list.as_array()
        .expect("the answer has this shape")
        .iter()
        .map(|item| item[key].as_str().expect("the answer has this shape").to_owned())
        .collect()
}

async fn kinds(city: &FakeCity) -> Vec<String> {
    column(&city.get("auditor", "/v1/directory").await.ok()["entries"], "kind")
}

#[tokio::test]
async fn a_registered_service_is_in_the_catalog_and_the_platforms_own_are_immutable() {
    let city = FakeCity::new().await;
    let (admin, member) = (city.openstack("admin").await, city.openstack("member").await);
    let swift = register(&admin, "services", json!({ "service": { "type": "object-store" } })).await;
    let endpoint = |service: &str, url: &str| json!({ "endpoint": { "service_id": service, "interface": "public", "url": url, "region": "north" } });
    admin.post("/identity/v3/endpoints", endpoint(&swift, "https://a.example/%(colour)s")).await.expect(400);
    let id = register(&admin, "endpoints", endpoint(&swift, "https://a.example/AUTH_$(tenant_id)s")).await;
    let last = async || {
        let catalog = send(&member, Method::GET, "auth/catalog").await.expect(200);
        catalog["catalog"].as_array().unwrap().last().unwrap().clone()
    };
    assert_eq!(last().await["endpoints"][0]["url"], format!("https://a.example/AUTH_{}", hex(DEFAULT)));
    send(&admin, Method::DELETE, "regions/north").await.expect(403);
    let disabled = json!({ "endpoint": { "enabled": false } });
    admin.patch(&format!("/identity/v3/endpoints/{id}"), disabled).await.expect(200);
    assert_eq!(last().await["endpoints"], json!([]));
    send(&admin, Method::DELETE, &format!("services/{swift}")).await.expect(204);
    assert_eq!(kinds(&city).await, ["region"]);

    let own = last().await["id"].as_str().unwrap().to_owned();
    send(&admin, Method::DELETE, &format!("services/{own}")).await.expect(403);
    send(&admin, Method::DELETE, "regions/RegionOne").await.expect(403);
    admin.post("/identity/v3/endpoints", endpoint(&own, "https://a.example")).await.expect(403);
    admin.post("/identity/v3/services", json!({ "service": { "type": "compute" } })).await.expect(409);
    admin.put("/identity/v3/regions/RegionOne", json!({ "region": {} })).await.expect(409);
}

#[tokio::test]
async fn a_further_role_is_in_tokens_and_grants_nothing_here() {
    let city = FakeCity::new().await;
    let admin = city.openstack("admin").await;
    admin.post("/identity/v3/roles", json!({ "role": { "name": "Admin" } })).await.expect(409);
    let role = register(&admin, "roles", json!({ "role": { "name": "archivist" } })).await;
    let group = register(&admin, "groups", json!({ "group": { "name": "clerks" } })).await;
    let of_group = format!("projects/{OTHER}/groups/{group}/roles");
    send(&admin, Method::PUT, &format!("{of_group}/{:032x}", 2)).await.expect(403);
    send(&admin, Method::PUT, &format!("{of_group}/{role}")).await.expect(204);
    login(&city, password("member"), OTHER).await.expect(401);
    send(&admin, Method::PUT, &format!("groups/{group}/users/{MEMBER}")).await.expect(204);
    let guest = login(&city, password("member"), OTHER).await;
    assert_eq!(column(&guest.json()["token"]["roles"], "name"), ["archivist"]);
    city.client(guest).get("/compute/v2.1/limits").await.expect(403);
    let effective = format!("role_assignments?effective&user.id={MEMBER}&role.id={role}");
    let listed = send(&admin, Method::GET, &effective).await.expect(200);
    assert_eq!(listed["role_assignments"][0]["scope"]["project"]["name"], "other");

    let of_user = format!("projects/{DEFAULT}/users/{MEMBER}/roles/{role}");
    send(&city.openstack("manager").await, Method::PUT, &of_user).await.expect(403);
    send(&admin, Method::PUT, &of_user).await.expect(204);
    for (request, roles) in [
        (json!({ "name": "whole" }), &["reader", "member", "archivist"][..]),
        (json!({ "name": "by-role", "role": "member" }), &["reader", "member"]),
        (json!({ "name": "reading", "read_only": true }), &["reader"]),
    ] {
        let secret = json!({ "secret": city.post("member", "/v1/api-tokens", request).await.ok()["token"] });
        let identity = json!({ "methods": ["application_credential"], "application_credential": secret });
        assert_eq!(
            column(&login(&city, identity, DEFAULT).await.expect(201)["token"]["roles"], "name"),
            roles
        );
    }
    send(&admin, Method::DELETE, &format!("users/{MEMBER}")).await.expect(204);
    assert_eq!(kinds(&city).await, ["role", "group", "assignment"]);
    send(&admin, Method::DELETE, &format!("projects/{OTHER}")).await.expect(204);
    assert_eq!(kinds(&city).await, ["role", "group"]);
}

#[tokio::test]
async fn a_login_names_the_users_domain_which_cannot_be_disabled_while_it_has_users() {
    let city = FakeCity::new().await;
    let admin = city.openstack("admin").await;
    let id = register(&admin, "domains", json!({ "domain": { "name": "schools" } })).await;
    let user = json!({ "user": { "name": "ana", "password": PASSWORD, "domain_id": id } });
    let ana = register(&admin, "users", user.clone()).await;
    register(&admin, "groups", json!({ "group": { "name": "teachers", "domain_id": id } })).await;
    let mut identity = password("ana");
    city.keystone(identity.clone(), Value::Null).await.expect(401);
    identity["password"]["user"]["domain"]["name"] = "schools".into();
    assert_eq!(city.keystone(identity, Value::Null).await.expect(201)["token"]["user"]["domain"]["id"], id);

    let (domain, disabled) =
        (format!("/identity/v3/domains/{id}"), json!({ "domain": { "enabled": false } }));
    send(&admin, Method::PUT, &format!("domains/{id}/users/{ana}/roles/{:032x}", 4)).await.expect(403);
    admin.delete(&domain).await.expect(403);
    admin.patch(&domain, disabled.clone()).await.expect(403);
    send(&admin, Method::DELETE, &format!("users/{ana}")).await.expect(204);
    admin.patch(&domain, disabled).await.expect(200);
    admin.post("/identity/v3/users", user).await.expect(403);
    admin.delete(&domain).await.expect(204);
    assert_eq!(kinds(&city).await, [""; 0]);
}

#[tokio::test]
async fn only_administrators_read_a_blob_and_an_ec2_credential_verifies_signatures() {
    let city = FakeCity::new().await;
    let admin = city.openstack("admin").await;
    let blob = r#"{"access":"key","secret":"very secret"}"#;
    let body = |kind| json!({ "credential": { "type": kind, "user_id": MEMBER, "project_id": hex(DEFAULT), "blob": blob } });
    admin.post("/identity/v3/credentials", body("totp")).await.expect(400);
    let id = register(&admin, "credentials", body("ec2")).await;
    let path = format!("credentials/{id}");
    assert_eq!(send(&admin, Method::GET, &path).await.expect(200)["credential"]["blob"], blob);
    let auditor = city.client(city.keystone(password("auditor"), json!({ "system": { "all": true } })).await);
    for other in [&auditor, &city.openstack("member").await] {
        send(other, Method::GET, &path).await.expect(403);
        send(other, Method::GET, "policies").await.expect(403);
    }
    for target in ["/v1/directory", "/v1/audit?limit=1000"] {
        let text = city.get("admin", target).await.ok().to_string();
        assert!(text.contains(&id) && !text.contains("very secret"), "{text}");
    }

    // The expected signatures were computed with Python's hmac.
    let version_2 = (
        "R0VUCgoKVHVlLCAyNyBNYXIgMjAwNyAxOTozNjo0MiArMDAwMAovbWludXRlcy8xLnBkZg==",
        "wpkJGMa10umOnmgNMLtNJDeSjvg=",
    );
    let version_4 = (
        "QVdTNC1ITUFDLVNIQTI1NgoyMDI2MDEwMVQwMDAwMDBaCjIwMjYwMTAxL1JlZ2lvbk9uZS9zMy9hd3M0X3JlcXVlc3QKYWJj",
        "027b7c98efb8a6067c4ce75d9bf00a169a826b754be3f81a3b1e23a3eef348fc",
    );
    let verify = async |token: &str, signature: &str| {
        let signed = json!({ "credentials": { "access": "key", "token": token, "signature": signature } });
        auditor.post("/identity/v3/s3tokens", signed).await
    };
    for (token, signature) in [version_2, version_4] {
        assert_eq!(verify(token, signature).await.expect(200)["token"]["user"]["name"], "member");
        verify(token, &format!("0000{}", &signature[4..])).await.expect(401);
    }

    // A reset of the user's password suspends the key, as does disabling the user, until an administrator stores it again.
    let user = format!("/identity/v3/users/{MEMBER}");
    let reset = vec![json!({ "password": "a reset of a stolen password" })];
    for changes in [reset, vec![json!({ "enabled": false }), json!({ "enabled": true })]] {
        for change in changes {
            admin.patch(&user, json!({ "user": change })).await.expect(200);
        }
        verify(version_2.0, version_2.1).await.expect(401);
        assert_eq!(send(&admin, Method::GET, &path).await.expect(200)["credential"]["suspended"], true);

        admin
            .patch(&format!("/identity/v3/{path}"), json!({ "credential": { "type": "ec2" } }))
            .await
            .expect(200);
        verify(version_2.0, version_2.1).await.expect(200);
    }

    admin
        .patch(&format!("/identity/v3/users/{MEMBER}"), json!({ "user": { "enabled": false } }))
        .await
        .expect(200);
    verify(version_2.0, version_2.1).await.expect(401);
}
