//! Keystone, and what all of OpenStack's services share: discovery, errors, microversions and pages.

use axum::http::Method;
use futures::future::join_all;
use scp_backend::Consensus;
use scp_model::{
    Command, SessionId, UserId,
    command::{EndSession, SetTotp},
    tenancy::{CityRole, ProjectRole, TotpSecret},
};
use scp_state::limits::ENDED_SESSIONS_MAX;
use serde_json::{Value, json};
use totp_lite::{Sha1, totp_custom};

use crate::{
    ask::Reply,
    city::{DEFAULT, FakeCity, OTHER, PASSWORD},
    openstack::{Client, TOKENS, hex, password},
};

const MEMBER: UserId = UserId::from_u128(5);

fn project(name: &str) -> Value {
    json!({ "project": { "name": name, "domain": { "id": "default" } } })
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().expect("a list").iter().map(|item| item["name"].as_str().expect("a name")).collect()
}

fn with_token(client: &Client<'_>) -> Value {
    json!({ "methods": ["token"], "token": { "id": client.token } })
}

async fn about(client: &Client<'_>, method: Method, subject: &Client<'_>) -> Reply {
    client.ask(method, TOKENS).header("x-subject-token", &subject.token).send().await
}

async fn role_id(client: &Client<'_>, name: &str) -> String {
    let roles = client.get(&format!("/identity/v3/roles?name={name}")).await.expect(200);
    roles["roles"][0]["id"].as_str().expect("an id").to_owned()
}

#[tokio::test]
async fn every_service_of_the_catalog_has_its_versions_and_its_own_error_body() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let catalog = os.get("/identity/v3/auth/catalog").await.expect(200);
    assert_eq!(catalog["catalog"][1]["endpoints"][0]["url"], "https://cloud.test:8443/compute/v2.1");

    for (root, key) in [
        ("/identity", "error"),
        ("/compute", "itemNotFound"),
        ("/image", "message"),
        ("/networking", "NeutronError"),
        ("/volume", "itemNotFound"),
        ("/database", "itemNotFound"),
        ("/load-balancer", "faultstring"),
    ] {
        let versions = city.ask(Method::GET, root).send().await.json()["versions"].clone();
        for version in versions.get("values").unwrap_or(&versions).as_array().expect("a list") {
            city.ask(Method::GET, version["links"][0]["href"].as_str().expect("a link"))
                .send()
                .await
                .expect(200);
        }

        let unknown = os.get(&format!("{root}/v9/nothing")).await;
        assert_eq!(unknown.headers["content-type"], "application/json");
        assert!(unknown.headers["x-openstack-request-id"].as_bytes().starts_with(b"req-"));
        assert!(unknown.expect(404).get(key).is_some(), "{root}");
        city.ask(Method::GET, root).local().send().await.problem("route_unknown");
    }
}

#[tokio::test]
async fn only_the_base_microversions_are_served() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    for (target, version, status) in [
        ("/compute/v2.1/flavors", "compute 2.1", 200),
        ("/compute/v2.1/flavors", "volume 3.50, compute latest", 200),
        ("/compute/v2.1/flavors", "compute 2.2", 406),
        ("/compute/v2.1/flavors", "compute two", 400),
        ("/volume/v3/volumes", "volume 3.1", 406),
    ] {
        let reply = os.ask(Method::GET, target).header("openstack-api-version", version).send().await;
        assert!(reply.headers.contains_key("openstack-api-version"));
        reply.expect(status);
    }

    os.get(&format!("/volume/v3/{}/volumes", hex(DEFAULT))).await.expect(200);
    os.get(&format!("/volume/v3/{}/volumes", hex(OTHER))).await.expect(400);
}

#[tokio::test]
async fn a_scoped_token_is_limited_to_its_project_and_ends_with_the_role() {
    let city = FakeCity::new().await;
    let vm = format!("/compute/v2.1/servers/{}", city.vm("web").await);
    city.put("admin", "/v1/users/member/grants/other", json!({ "role": "member" })).await.ok();
    let (here, there) =
        (city.openstack("member").await, city.keystone(password("member"), project("other")).await);
    assert_eq!(names(&there.json()["token"]["roles"]), ["reader", "member"]);
    let there = city.client(there);
    here.get(&vm).await.expect(200);
    there.get(&vm).await.expect(404);
    city.keystone(with_token(&there), project("default")).await.expect(403);
    let bearer = format!("Bearer {}", there.token);
    city.ask(Method::GET, "/v1/vms").header("authorization", &bearer).send().await.problem("token_refused");

    // The signature covers the scope, so a token with another token's scope is refused.
    let (token, scope) = (there.token.rsplit_once('.').unwrap().0, here.token.rsplit_once('.').unwrap().1);
    Client { city: &city, token: format!("{token}.{scope}") }.get(&vm).await.expect(401);

    let unscoped = city.client(city.keystone(password("member"), Value::Null).await);
    unscoped.get(&vm).await.expect(403);
    assert_eq!(
        names(&unscoped.get("/identity/v3/auth/projects").await.expect(200)["projects"]),
        ["default", "other"]
    );
    city.client(city.keystone(with_token(&unscoped), project("default")).await).get(&vm).await.expect(200);

    city.delete("admin", "/v1/users/member/grants/default").await.ok();
    here.get(&vm).await.expect(401);
    for scope in [project("default"), project("missing"), json!({ "system": { "all": true } })] {
        city.keystone(password("member"), scope).await.expect(401);
    }
    city.keystone(password("operator"), project("default")).await.expect(401);
}

#[tokio::test]
async fn a_revoked_token_ends_with_those_made_from_it_and_no_other() {
    let city = FakeCity::new().await;
    let (first, second) = (city.openstack("member").await, city.openstack("member").await);
    let derived = city.client(city.keystone(with_token(&first), Value::Null).await);
    assert_eq!(about(&second, Method::GET, &first).await.expect(200)["token"]["user"]["name"], "member");

    about(&city.openstack("manager").await, Method::DELETE, &first).await.expect(403);
    about(&second, Method::DELETE, &first).await.expect(204);
    about(&second, Method::GET, &first).await.expect(404);
    derived.get("/identity/v3/auth/catalog").await.expect(401);
    city.cluster.advance_ms(3_600_000);
    second.get("/identity/v3/auth/catalog").await.expect(401);
}

#[tokio::test]
async fn a_login_has_the_throttle_and_the_second_factor_of_v1() {
    let city = FakeCity::new().await;
    let secret = vec![7; 20];
    city.cluster.must(Command::SetTotp(SetTotp::plain(MEMBER, Some(TotpSecret(secret.clone())))));
    let refused = city.keystone(password("member"), Value::Null).await.expect(401);
    assert!(refused["error"]["message"].as_str().unwrap().contains("application credential"), "{refused}");
    let mut both = password("member");
    let code = totp_custom::<Sha1>(30, 6, &secret, city.cluster.now().0 / 1000);
    both["methods"] = json!(["password", "totp"]);
    both["totp"] = json!({ "user": { "id": MEMBER.to_string(), "passcode": code } });
    assert_eq!(
        city.keystone(both, Value::Null).await.expect(201)["token"]["methods"],
        json!(["password", "totp"])
    );

    let mut attempts = 0;
    while city.login("reader", "wrong").await.status == 401 {
        attempts += 1;
        assert!(attempts < 100, "the throttle never engaged");
    }
    let by_id = json!({ "id": UserId::from_u128(6).to_string(), "password": PASSWORD });
    city.keystone(json!({ "methods": ["password"], "password": { "user": by_id } }), Value::Null)
        .await
        .expect(429);
}

#[tokio::test]
async fn an_application_credential_is_an_api_token_with_its_limits() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let target = format!("/identity/v3/users/{MEMBER}/application_credentials");
    let body = |role| json!({ "application_credential": { "name": "my ci", "roles": [{ "name": role }] } });
    os.post(&target, body("manager")).await.expect(400);
    let made = os.post(&target, body("reader")).await.expect(201)["application_credential"].clone();
    os.post(&target, body("reader")).await.expect(409);
    assert_eq!(city.get("member", "/v1/api-tokens/my-ci").await.ok()["role"], "reader");

    let login = |id: &Value| {
        let credential = json!({ "id": id, "secret": made["secret"] });
        city.keystone(
            json!({ "methods": ["application_credential"], "application_credential": credential }),
            Value::Null,
        )
    };
    login(&json!(hex(OTHER))).await.expect(401);
    let program = city.client(login(&made["id"]).await);
    program.get("/networking/v2.0/networks").await.expect(200);
    program.post("/networking/v2.0/networks", json!({ "network": {} })).await.expect(403);
    program.post(&target, json!({ "application_credential": { "name": "more" } })).await.expect(403);
    os.delete(&format!("{target}/{}", made["id"].as_str().unwrap())).await.expect(204);
    program.get("/networking/v2.0/networks").await.expect(401);
}

#[tokio::test]
async fn an_administrator_manages_projects_users_and_roles_with_any_names() {
    let city = FakeCity::new().await;
    let admin = city.openstack("admin").await;
    let name = format!("Ágora {}", "x".repeat(70));
    let new_project = json!({ "project": { "name": name, "description": "d", "domain_id": "default" } });
    let made = admin.post("/identity/v3/projects", new_project.clone()).await.expect(201)["project"].clone();
    admin.post("/identity/v3/projects", new_project).await.expect(409);
    let user = json!({ "user": { "name": name, "password": PASSWORD, "default_project_id": made["id"] } });
    let user = admin.post("/identity/v3/users", user).await.expect(201)["user"]["id"].clone();
    let (project, user) = (made["id"].as_str().unwrap(), user.as_str().unwrap());
    let shown = city.get("admin", &format!("/v1/projects/{project}")).await.ok();
    assert_eq!(
        (&shown["annotations"]["display_name"], &shown["annotations"]["creator"]["name"]),
        (&json!(name), &json!("admin"))
    );

    let assignment = async |role| {
        format!("/identity/v3/projects/{project}/users/{user}/roles/{}", role_id(&admin, role).await)
    };
    let (member, reader, admin_role) =
        (assignment("member").await, assignment("reader").await, assignment("admin").await);
    for reply in join_all([&member, &reader].map(|target| admin.ask(Method::PUT, target).send())).await {
        reply.expect(204);
    }
    let stored = || city.cluster.snapshot().find_user(user).expect("the user").clone();
    assert_eq!(stored().grants.into_values().collect::<Vec<_>>(), [ProjectRole::Member]);
    assert_eq!(
        city.keystone(password(&name), Value::Null).await.expect(201)["token"]["project"]["name"],
        name
    );
    let listed =
        admin.get(&format!("/identity/v3/role_assignments?scope.project.id={project}")).await.expect(200);
    assert_eq!(listed["role_assignments"].as_array().unwrap().len(), 1, "{listed}");
    admin.delete(&reader).await.expect(404);
    admin.ask(Method::PUT, &admin_role).send().await.expect(204);
    assert!(stored().city_roles.contains(&CityRole::Admin));
    admin.delete(&admin_role).await.expect(204);
    assert!(stored().city_roles.is_empty() && stored().grants.is_empty());

    admin.delete(&format!("/identity/v3/users/{user}")).await.expect(204);
    admin.delete(&format!("/identity/v3/projects/{project}")).await.expect(204);
    assert!(city.cluster.snapshot().tenancy.annotations.is_empty());
}

#[tokio::test]
async fn updates_of_projects_and_users_take_effect_at_the_next_login() {
    let city = FakeCity::new().await;
    let admin = city.openstack("admin").await;
    let (own, user) = (format!("/identity/v3/projects/{DEFAULT}"), format!("/identity/v3/users/{MEMBER}"));
    admin.patch(&own, json!({ "project": { "name": "OTHER" } })).await.expect(409);
    admin.patch(&own, json!({ "project": { "name": "Town hall", "tags": ["a"] } })).await.expect(200);
    assert_eq!(
        names(&admin.get("/identity/v3/projects?tags=a").await.expect(200)["projects"]),
        ["Town hall"]
    );
    city.keystone(password("member"), project("Town hall")).await.expect(201);

    admin.patch(&user, json!({ "user": { "name": "clerk" } })).await.expect(400);
    for (enabled, status) in [(false, 401), (true, 201)] {
        admin.patch(&user, json!({ "user": { "enabled": enabled } })).await.expect(200);
        city.keystone(password("member"), Value::Null).await.expect(status);
    }
    city.cluster.advance_ms(10);
    let member = city.openstack("member").await;
    for (original, status) in [("wrong", 401), (PASSWORD, 204)] {
        let change =
            json!({ "user": { "password": "a new and long password", "original_password": original } });
        member.post(&format!("{user}/password"), change).await.expect(status);
    }
    city.keystone(password("member"), Value::Null).await.expect(401);
    city.login("member", "a new and long password").await.ok();
}

#[tokio::test]
async fn a_manager_assigns_roles_in_the_project_but_never_admin() {
    let city = FakeCity::new().await;
    let manager = city.openstack("manager").await;
    for (project, role, status) in
        [(DEFAULT, "manager", 204), (DEFAULT, "admin", 403), (OTHER, "reader", 403)]
    {
        let role = role_id(&manager, role).await;
        let target = format!("/identity/v3/projects/{project}/users/{MEMBER}/roles/{role}");
        manager.ask(Method::PUT, &target).send().await.expect(status);
    }

    assert!(city.cluster.snapshot().tenancy.users[&MEMBER].city_roles.is_empty());
    manager.get("/identity/v3/users").await.expect(403);
}

#[tokio::test]
async fn what_is_not_implemented_is_refused() {
    let city = FakeCity::new().await;
    let admin = city.openstack("admin").await;
    for body in [json!({ "name": "a", "colour": "red" }), json!({ "name": "a", "enabled": false }), json!({})]
    {
        admin.post("/identity/v3/projects", json!({ "project": body })).await.expect(400);
    }

    for query in ["colour=red", "limit=-1", "marker=missing", "sort_key=colour", "sort_dir=up"] {
        admin.get(&format!("/identity/v3/projects?{query}")).await.expect(400);
    }
    admin.post("/identity/v3/domains", json!({ "domain": { "name": "a", "tags": ["b"] } })).await.expect(400);

    let mut both = password("member");
    both["methods"] = json!(["password", "totp"]);
    both["totp"] = json!({ "user": { "name": "member", "passcode": "123456" } });
    city.keystone(both, Value::Null).await.expect(401);
}

/// The clock is paused, so the throttle's delays never expire.
#[tokio::test(start_paused = true)]
async fn concurrent_logins_wait_for_their_turn_and_concurrent_guesses_are_throttled() {
    let city = FakeCity::new().await;
    for reply in join_all((0..30).map(|_| city.keystone(password("member"), Value::Null))).await {
        reply.expect(201);
    }
    let guesses = join_all((0..30).map(|_| city.login("member", "wrong"))).await;
    let count = |status: u16| guesses.iter().filter(|reply| reply.status == status).count();
    assert_eq!([count(401), count(429)], [6, 24]);
}

/// Creates an API token for `member`, and returns a Keystone identity that uses it.
async fn credential(city: &FakeCity, request: Value) -> Value {
    let secret = json!({ "secret": city.post("member", "/v1/api-tokens", request).await.ok()["token"] });
    json!({ "methods": ["application_credential"], "application_credential": secret })
}

#[tokio::test]
async fn a_limited_api_token_gets_no_wider_or_longer_token() {
    let city = FakeCity::new().await;
    city.put("admin", "/v1/users/member/grants/other", json!({ "role": "member" })).await.ok();

    let request = json!({ "name": "ci", "project": "default", "role": "reader", "lifetime_s": 60 });
    let limited = credential(&city, request).await;
    let unscoped = city.client(city.keystone(limited.clone(), json!("unscoped")).await);
    for identity in [limited, with_token(&unscoped)] {
        city.keystone(identity, project("other")).await.expect(401);
    }

    let scoped = city.keystone(with_token(&unscoped), project("default")).await;
    assert_eq!(names(&scoped.json()["token"]["roles"]), ["reader"]);

    let scoped = city.client(scoped);
    city.cluster.advance_ms(61_000);
    scoped.get("/identity/v3/auth/catalog").await.expect(401);
}

#[tokio::test]
async fn an_api_token_cannot_end_its_owners_logins_by_revoking_its_own_tokens() {
    let city = FakeCity::new().await;
    let owner = city.openstack("member").await;
    let reading = credential(&city, json!({ "name": "monitor", "read_only": true })).await;
    let expires_at = city.cluster.now().plus_ms(3_600_000);
    for session in (1..ENDED_SESSIONS_MAX as u128 / 2).map(SessionId::from_u128) {
        city.cluster.must(Command::EndSession(EndSession { user: MEMBER, session, expires_at }));
    }

    let logins = join_all((0..3).map(|_| city.keystone(reading.clone(), Value::Null))).await;
    let programs: Vec<_> = logins.into_iter().map(|login| city.client(login)).collect();
    let replies = join_all(programs.iter().map(|it| about(it, Method::DELETE, it))).await;
    let mut statuses: Vec<_> = replies.iter().map(|reply| reply.status.as_u16()).collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [204, 403, 403]);
    about(&owner, Method::DELETE, &owner).await.expect(204);
}

#[tokio::test]
async fn tokens_end_with_the_password_and_do_not_return_after_the_user_was_disabled() {
    let city = FakeCity::new().await;
    let (admin, target) = (city.openstack("admin").await, format!("/identity/v3/users/{MEMBER}"));
    let program = credential(&city, json!({ "name": "ci" })).await;
    for changes in
        [vec![json!({ "password": PASSWORD })], [false, true].map(|it| json!({ "enabled": it })).into()]
    {
        city.cluster.advance_ms(10);
        let member = city.openstack("member").await;
        city.cluster.advance_ms(10);
        for change in changes {
            admin.patch(&target, json!({ "user": change })).await.expect(200);
        }
        member.get(&target).await.expect(401);
    }
    city.keystone(program, Value::Null).await.expect(401);
}

#[tokio::test]
async fn a_reader_of_the_system_is_an_auditor() {
    let city = FakeCity::new().await;
    let admin = city.openstack("admin").await;
    let target =
        async |role| format!("/identity/v3/system/users/{MEMBER}/roles/{}", role_id(&admin, role).await);
    let (reader, administrator) = (target("reader").await, target("admin").await);
    admin.ask(Method::PUT, &target("member").await).send().await.expect(400);

    for reply in join_all([&reader, &administrator].map(|it| admin.ask(Method::PUT, it).send())).await {
        reply.expect(204);
    }
    admin.delete(&administrator).await.expect(204);
    assert_eq!(city.cluster.snapshot().tenancy.users[&MEMBER].city_roles, [CityRole::Auditor].into());
}

#[tokio::test]
async fn next_links_lead_through_a_sorted_list_once() {
    let city = FakeCity::new().await;
    let admin = city.openstack("admin").await;
    let (mut seen, mut next) = (Vec::new(), json!("/identity/v3/users?limit=4&sort_key=name&sort_dir=desc"));
    while let Some(target) = next.as_str() {
        let page = admin.get(target).await.expect(200);
        seen.extend(names(&page["users"]).into_iter().map(str::to_owned));
        next = page["links"]["next"].clone();
    }

    assert_eq!(
        seen,
        ["stranger", "reader", "operator", "nobody", "member", "manager", "ghost", "auditor", "admin"]
    );
}

#[tokio::test]
async fn concurrent_creations_with_one_name_all_succeed() {
    let city = FakeCity::new().await;
    let os = city.openstack("member").await;
    let create = || os.post("/networking/v2.0/networks", json!({ "network": { "name": "lan" } }));
    for reply in join_all([create(), create(), create()]).await {
        assert_eq!(reply.expect(201)["network"]["name"], "lan");
    }
    assert_eq!(names(&os.get("/networking/v2.0/networks?name=lan").await.expect(200)["networks"]).len(), 3);
}
