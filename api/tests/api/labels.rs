//! Tests of labels and conditional requests, which all kinds support.

use axum::http::Method;
use serde_json::{Value, json};

use crate::{ask::Reply, city::FakeCity};

const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIOMqqnkVzrm0SdG6UOoqKLsabgH5C9okWi0dh2l9GKJl ana@city";

/// A city with one object each of eight kinds, and the objects' paths.
async fn with_things() -> (FakeCity, [&'static str; 8]) {
    let city = FakeCity::new().await;
    city.vm("web").await;
    city.post("member", "/v1/keypairs", json!({ "name": "ana", "public_key": KEY })).await.ok();
    city.post("member", "/v1/networks", json!({ "name": "lan" })).await.ok();
    city.post("member", "/v1/volumes", json!({ "name": "archive", "size_mib": 5 })).await.ok();

    let external = json!({ "name": "public", "range": "192.0.2.0/29" });
    city.post("admin", "/v1/external-networks", external).await.ok();

    let things = ["vms/web", "images/debian", "keypairs/ana", "networks/lan", "volumes/archive"];
    let [vm, image, keypair, network, volume] = things;
    let of_city = ["external-networks/public", "projects/default", "nodes/n1"];
    let [external, project, node] = of_city;
    (city, [vm, image, keypair, network, volume, external, project, node])
}

async fn change(city: &FakeCity, thing: &str, tag: Option<&str>, body: Value) -> Reply {
    let ask = city.by("admin", Method::PATCH, &format!("/v1/{thing}")).json(body);
    if let Some(tag) = tag { ask.header("if-match", tag).send().await } else { ask.send().await }
}

#[tokio::test]
async fn whatever_has_a_name_can_be_labelled_and_found_by_it() {
    let (city, things) = with_things().await;
    for thing in things.into_iter().chain(["users/member", "flavors/small", "departments/default"]) {
        let labels = json!({ "labels": { "team": "water", "env": " Old Town " } });
        let labelled = change(&city, thing, None, labels).await.ok();
        assert_eq!(labelled["labels"], json!({ "team": "water", "env": "Old Town" }), "{thing}");
        let changed = change(&city, thing, None, json!({ "labels": { "env": null, "x": "" } })).await.ok();
        assert_eq!(changed["labels"], json!({ "team": "water" }), "{thing}");

        let (kind, name) = thing.split_once('/').expect("kind and name");
        for (selector, is_there) in
            [("team%3Dwater,env!%3Dtest", true), ("team", true), ("team%3Droads", false), ("!team", false)]
        {
            let list = city.get("admin", &format!("/v1/{kind}?name={name}&label={selector}")).await.ok();
            let found = list["items"].as_array().expect("a list").len();
            assert_eq!(found, usize::from(is_there), "{thing} {selector}");
        }
        let wrong = change(&city, thing, None, json!({ "labels": { "a b": "x", "c": "1,2" } })).await;
        assert_eq!(wrong.invalid(), ["labels.a b", "labels.c"], "{thing}");
    }
    city.get("admin", "/v1/vms?label=%3D").await.problem("invalid");
}

#[tokio::test]
async fn things_are_made_with_labels_and_labelled_by_those_who_may_change_them() {
    let (city, _) = with_things().await;
    let labels = json!({ "team": "water" });
    let vm = json!({ "name": "db", "flavor": "small", "image": "debian", "labels": labels });
    assert_eq!(city.post("member", "/v1/vms", vm).await.ok()["labels"], labels);
    let network = json!({ "name": "dmz", "labels": labels });
    assert_eq!(city.post("member", "/v1/networks", network).await.ok()["labels"], labels);
    for thing in ["vms/db", "networks/dmz", "images/debian", "keypairs/ana"] {
        let ask = city.by("reader", Method::PATCH, &format!("/v1/{thing}"));
        ask.json(json!({ "labels": labels })).send().await.problem("forbidden");
    }
    for thing in ["nodes/n1", "users/member", "flavors/small", "departments/default"] {
        let ask = city.by("member", Method::PATCH, &format!("/v1/{thing}")).json(json!({ "labels": labels }));
        assert_eq!(ask.send().await.status, 403, "{thing}");
    }

    // Changing only its labels leaves a floating IP associated with its VM.
    city.post("member", "/v1/floating-ips", json!({ "name": "front", "vm": "db" })).await.ok();
    let labelled = change(&city, "floating-ips/front", None, json!({ "labels": labels })).await.ok();
    assert_eq!((&labelled["labels"], &labelled["vm"]["name"]), (&labels, &json!("db")));
}

#[tokio::test]
async fn a_change_of_something_else_than_was_read_is_refused() {
    let (city, things) = with_things().await;
    let tag = |reply: &Reply| reply.headers["etag"].to_str().expect("it is text").to_owned();
    for thing in things {
        let path = format!("/v1/{thing}");
        let read = tag(&city.get("admin", &path).await);
        assert_eq!(read, tag(&city.get("admin", &path).await), "{thing} is as it was");
        let first = change(&city, thing, Some(&read), json!({ "labels": { "a": "1" } })).await;
        let now = tag(&first);
        first.ok();
        assert_ne!(now, read, "{thing}");
        assert_eq!(now, tag(&city.get("admin", &path).await), "{thing}");

        let late = change(&city, thing, Some(&read), json!({ "labels": { "a": "2" } })).await;
        assert_eq!(late.status, 412, "{thing}");
        late.problem("changed");
        let ask = city.by("admin", Method::DELETE, &path).header("if-match", &read).send().await;
        ask.problem("changed");
        assert_eq!(city.get("admin", &path).await.ok()["labels"]["a"], "1", "{thing}");
        change(&city, thing, Some("*"), json!({ "labels": { "a": "3" } })).await.ok();
        let odd = change(&city, thing, Some("W/\"5\""), json!({ "labels": { "a": "4" } })).await;
        assert_eq!(odd.invalid(), ["If-Match"], "{thing}");
    }

    // `If-Match` also applies to changes of users and quotas.
    let user = tag(&city.get("admin", "/v1/users/member").await);
    let disable = |tag: &str| {
        let ask = city.by("admin", Method::PATCH, "/v1/users/member").json(json!({ "enabled": false }));
        ask.header("if-match", tag).send()
    };
    disable(&user).await.ok();
    disable(&user).await.problem("changed");

    let create = city.by("admin", Method::POST, "/v1/users").header("if-match", &user);
    let body = json!({ "name": "new", "password": "correct horse battery staple" });
    assert_eq!(create.json(body).send().await.invalid(), ["If-Match"]);
}
