//! On every route of OpenStack's API, a reader changes nothing, and a manager of another project changes and sees nothing.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::Method;
use scp_model::{FlavorId, Report, Timestamp, UserId, database::Engine};
use serde_json::json;

use crate::{
    apps::report,
    ask::Reply,
    city::{DEFAULT, FakeCity, OTHER},
    openstack::{Client, hex},
};

/// One URL prefix for each service. A service's other prefixes lead to the same handlers.
const MOUNTS: [&str; 7] = [
    "/identity/v3/",
    "/compute/v2.1/",
    "/image/v2/",
    "/networking/v2.0/",
    "/volume/v3/",
    "/database/v1.0/OWN/",
    "/load-balancer/v2/",
];
/// Routes that the table omits: login and logout, which every user may call, and one that refuses everyone.
const EXEMPT: [&str; 3] = [
    "POST /identity/v3/auth/tokens",
    "DELETE /identity/v3/auth/tokens",
    "PUT /networking/v2.0/security-group-rules/{id}",
];

/// Lists all routes by parsing the router's debug output, since axum exposes them nowhere else.
fn routes(city: &FakeCity) -> BTreeSet<String> {
    let text = format!("{:?}", city.router).replace("{token_project}", "OWN");
    let is_served = |path: &&str| MOUNTS.iter().any(|mount| path.starts_with(mount));
    text.split('"')
        .filter(is_served)
        .filter(|path| !path.starts_with("/volume/v3/OWN"))
        .map(str::to_owned)
        .collect()
}

/// Returns the rows of the permission table, plus generated rows for tags and metadata, which are the same
/// for several collections.
fn rows() -> Vec<String> {
    let table = include_str!("openstack_permissions.txt").lines();
    let mut rows: Vec<_> =
        table.filter(|row| !row.is_empty() && !row.starts_with('#')).map(str::to_owned).collect();
    let tagged = "networks/$NETWORK subnets/$SUBNET routers/$ROUTER ports/$PORT floatingips/$FLOATING security-groups/$GROUP";
    for object in tagged.split(' ') {
        let requests =
            ["$_= PUT @/k", "DELETE @/k", r#"PUT @ {"tags":[]}"#, r#"POST @ {"tags":[]}"#, "DELETE @"];
        rows.extend(requests.map(|row| row.replace('@', &format!("/networking/v2.0/{object}/tags"))));
    }

    for object in "compute/v2.1/servers/$SERVER compute/v2.1/images/$IMAGE volume/v3/volumes/$VOLUME volume/v3/snapshots/$SNAPSHOT".split(' ') {
        let requests =
            [r#"PUT @ {"metadata":{}}"#, r#"POST @ {"metadata":{}}"#, r#"PUT @/k {"meta":{"k":"v"}}"#, "DELETE @/k"];
        rows.extend(requests.map(|row| row.replace('@', &format!("/{object}/metadata"))));
    }

    rows
}

struct Caller<'a> {
    client: Client<'a>,
    project: String,
}

impl Caller<'_> {
    /// Sends `request`, which consists of a method, a path and an optional body.
    async fn send(&self, request: &str) -> Reply {
        let request = request.replace("OWN", &self.project);
        let mut words = request.splitn(3, ' ');
        let (method, target) = (
            words
                .next()
                .expect("a row has a method and a path")
                .parse()
                .expect("a row has a method and a path"),
            words.next().expect("a row has a method and a path"),
        );

        let media = match &method {
            _ if target.ends_with("/file") => "application/octet-stream",
            &Method::PATCH if target.starts_with("/image") => "application/openstack-images-v2.1-json-patch",
            _ => "application/json",
        };
        self.client.ask(method, target).body(media, words.next().unwrap_or_default().to_owned()).send().await
    }
}

async fn caller<'a>(city: &'a FakeCity, user: &str) -> Caller<'a> {
    Caller {
        client: city.openstack(user).await,
        project: hex(if user == "stranger" { OTHER } else { DEFAULT }),
    }
}

/// Returns the ids of the fixture objects that exist before the permission table's requests are sent.
async fn given(city: &FakeCity) -> BTreeMap<String, String> {
    report(city, Report::Engines([(Engine::Postgres, "15.8".into())].into()));
    let outside = json!({ "name": "outside", "range": "192.0.2.8/29" });
    let outside = city.post("admin", "/v1/external-networks", outside).await.ok();
    let given = [
        ("$PROJECT", hex(DEFAULT)),
        ("$USER", UserId::from_u128(5).to_string()),
        ("$ROLE", format!("{:032x}", 2)),
        ("$FLAVOR", FlavorId::from_u128(1).to_string()),
        ("$OUTSIDE", outside["id"].as_str().expect("the answer has this shape").to_owned()),
    ];
    given.into_iter().map(|(name, id)| (name.to_owned(), id)).collect()
}

/// Completes the first automatic backups, before which Trove refuses a manual one.
fn complete_backups(city: &FakeCity) {
    let mut state = city.cluster.state.lock().expect("no test panics with the lock");
    for id in state.storage.databases.keys().copied().collect::<Vec<_>>() {
        state.storage.databases.get_mut(&id).expect("the answer has this shape").backup.full_at =
            Timestamp(1);
    }
}

/// Sends each request in the permission table. Returns the ids of the project's objects, and the rows that failed.
async fn play(city: &FakeCity) -> (Vec<String>, Vec<String>) {
    let (member, reader, stranger) =
        (caller(city, "member").await, caller(city, "reader").await, caller(city, "stranger").await);
    let (mut ids, mut own, mut failures) = (given(city).await, Vec::new(), Vec::new());
    for row in rows() {
        let (name, template) = row.split_once("= ").map_or((None, &*row), |(name, rest)| (Some(name), rest));
        // In reverse order, so that $SERVER_GROUP is replaced before $SERVER.
        let request = ids.iter().rev().fold(template.to_owned(), |text, (name, id)| text.replace(name, id));
        let refused = reader.send(&request).await;
        if refused.status != 403 {
            failures.push(format!("reader: {template}: {} {:?}", refused.status, refused.bytes));
        }

        if template.contains('$') || template.ends_with("/secret") {
            let refused = stranger.send(&request).await;
            let text = String::from_utf8_lossy(&refused.bytes);
            if ![400, 403, 404].contains(&refused.status.as_u16())
                || text.contains("secret") && !request.contains("secret")
            {
                failures.push(format!("stranger: {template}: {} {text}", refused.status));
            }
        }

        let Some(name) = name else { continue };
        let made = member.send(&request).await;
        assert!(made.status.is_success(), "{template}: {} {:?}", made.status, made.bytes);

        complete_backups(city);
        if name != "$_" {
            let made = made.json();
            let id = made
                .get("id")
                .or_else(|| made.as_object()?.values().next()?.get("id"))
                .expect("the answer has this shape");
            own.push(id.as_str().expect("the answer has this shape").to_owned());
            ids.insert(name.to_owned(), id.as_str().expect("the answer has this shape").to_owned());
        }
    }
    (own, failures)
}

/// Expands a route's parameters with `values`. The first parameter must name an object that the owner can find.
async fn targets(owner: &Caller<'_>, route: &str, values: &[String]) -> Vec<String> {
    let fill = |route: &str, value: &str| {
        let (before, rest) = route.split_once('{')?;
        Some((format!("{before}{value}"), rest.split_once('}')?.1.to_owned()))
    };

    let mut targets = BTreeSet::new();
    for value in values {
        let Some((object, rest)) = fill(route, value) else { return vec![route.to_owned()] };
        if owner.send(&format!("GET {object}")).await.status.is_success() {
            let second =
                |value: &String| fill(&rest, value).map_or(rest.clone(), |(start, end)| start + &end);
            targets.extend(values.iter().map(|value| format!("{object}{}", second(value))));
        }
    }

    targets.into_iter().filter(|target| !target.contains('{')).collect()
}

#[tokio::test]
async fn a_reader_changes_nothing_and_another_project_changes_and_sees_nothing() {
    let city = FakeCity::new().await;
    let (own, mut failures) = play(&city).await;
    let (member, stranger) = (caller(&city, "member").await, caller(&city, "stranger").await);
    let names = ["secret".to_owned(), "k".to_owned(), hex(DEFAULT), UserId::from_u128(5).to_string()];
    let (values, mut shown) = ([&own[..], &names].concat(), 0);
    let filters = [
        "all_tenants=1",
        "all_projects=1",
        "member_status=all",
        "project_id=0000000000000000000000000000000d",
    ];

    for route in routes(&city) {
        for target in targets(&member, &route, &values).await {
            let seen = member.send(&format!("GET {target}")).await;
            shown +=
                usize::from(seen.status == 200 && String::from_utf8_lossy(&seen.bytes).contains("secret"));

            let is_list = !route.contains('{');
            for filter in [""].iter().chain(filters.iter().filter(|_| is_list)) {
                let reply = stranger.send(&format!("GET {target}?{filter}")).await;
                let text = String::from_utf8_lossy(&reply.bytes);
                let leaks = own.iter().chain(&names[..1]).any(|it| text.contains(it) && !target.contains(it));
                if leaks || reply.status.is_success() && !is_list {
                    failures.push(format!("stranger: GET {target}?{filter}: {} {text}", reply.status));
                }
            }
        }
    }

    assert!(failures.is_empty(), "{}", failures.join("\n"));
    assert!(shown > 40, "the member saw the project's objects in only {shown} responses");
}

#[tokio::test]
async fn every_route_needs_a_token_and_each_that_changes_something_has_a_row() {
    let city = FakeCity::new().await;
    let (rows, routes, mut missing) = (rows(), routes(&city), Vec::new());
    assert!(routes.len() > 100, "{routes:?}");
    for route in routes.iter().filter(|route| !route.ends_with('/')) {
        for method in [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
            let request = format!("{method} {route}");
            let status = city.ask(method.clone(), &route.replace(['{', '}'], "")).send().await.status;
            if status == 405 || EXEMPT.contains(&&*request) {
                continue;
            }

            assert_eq!(status, 401, "{request}");
            let is_for_it = |row: &String| {
                let mut words = row.split([' ', '?']).skip_while(|word| word.ends_with('='));
                let (verb, path) = (words.next().unwrap(), words.next().unwrap());
                verb == method
                    && path.split('/').count() == route.split('/').count()
                    && path
                        .split('/')
                        .zip(route.split('/'))
                        .all(|(ours, its)| ours == its || its.starts_with('{'))
            };

            if method != Method::GET && !rows.iter().any(is_for_it) {
                missing.push(request);
            }
        }
    }
    assert!(missing.is_empty(), "openstack_permissions.txt needs rows for:\n{}", missing.join("\n"));
}
