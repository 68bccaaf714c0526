//! Tests of the consequences that a dry run reports for changed settings.

use std::sync::Arc;

use axum::http::Method;
use scp_model::{
    Report,
    app::{
        logins::{ClientLogin, LoginAttempt, UnknownAttempt},
        settings::AppSupport,
    },
    database::Engine,
};
use serde_json::{Value, json};

use crate::{
    apps::{go_live, push, report},
    city::FakeCity,
    consequences::{app_with_database, assert_has, dry_run, patch},
};

const EFFECTS: [&str; 6] = ["deletes", "replaces", "trashes", "interrupts", "leaves_open", "alters"];

/// Each case is a request, its body, and the start of a consequence. If that consequence needs no confirmation, no
/// other may. If it needs no typed name, no other may either.
pub async fn check<const N: usize>(city: &FakeCity, cases: [(&str, Value, &str); N]) {
    let has_effect = |line: &str, effects: &[&str]| effects.iter().any(|effect| line.starts_with(effect));
    for (request, body, expected) in cases {
        let lines = dry_run(city, "admin", request, body).await;
        assert_has(&lines, expected);

        for grave in [&EFFECTS[..2], &EFFECTS[..]] {
            let is_grave = lines.iter().any(|line| has_effect(line, grave));
            assert_eq!(is_grave, has_effect(expected, grave), "{request}: {lines:#?}");
        }
    }
}

#[tokio::test]
async fn an_image_names_its_new_readers() {
    let city = FakeCity::new().await;
    city.image("debian").await;
    city.post("admin", "/v1/projects", json!({ "name": "roads", "department": "default" })).await.ok();

    let change = "PATCH /v1/images/debian/settings";
    let cases = [
        (change, json!({ "visibility": "public" }), "leaves_open: Every project of the city can then read"),
        (change, json!({ "share_with": ["roads"] }), "leaves_open: Project roads can then read"),
        (change, json!({ "min_memory_mib": 64 }), "changes: Image debian is changed."),
    ];
    check(&city, cases).await;
}

#[tokio::test]
async fn a_vm_says_how_its_guest_ends_and_when_its_hardware_changes() {
    let city = FakeCity::new().await;
    let id = city.vm("web").await;
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 10, "vm": "web" })).await.ok();
    city.place(&id);

    let act = "POST /v1/vms/web/actions";
    let change = "PATCH /v1/vms/web";
    let cases = [
        (act, json!({ "action": "hard_reboot" }), "interrupts: VM web restarts as after a power cut"),
        (act, json!({ "action": "power_off" }), "interrupts: VM web stops as in a power cut"),
        (change, json!({ "hardware": { "clock": "local" } }), "changes: VM web gets its new hardware at"),
        (change, json!({ "hardware": { "cd_drive": true } }), "changes: VM web gets a CD drive at"),
        ("DELETE /v1/vms/web", Value::Null, "interrupts: VM web shuts down first"),
    ];
    check(&city, cases).await;

    city.by("member", Method::POST, "/v1/vms/web/stop").send().await.ok();
    check(&city, [(act, json!({ "action": "power_off" }), "interrupts: VM web stops as in a power cut")])
        .await;
}

#[tokio::test]
async fn a_vm_from_the_trash_names_the_disk_that_it_lacks() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 10, "vm": "web" })).await.ok();
    city.delete("member", "/v1/vms/web").await.ok();

    let restore = "POST /v1/trash/web/restore";
    check(&city, [(restore, json!({}), "creates: VM web returns from the trash.")]).await;
    city.delete("member", "/v1/volumes/data?purge=true").await.ok();
    check(&city, [(restore, json!({}), "interrupts: VM web returns without volume data.")]).await;
}

#[tokio::test]
async fn a_drain_names_the_vm_that_cannot_move() {
    let city = FakeCity::new().await;
    let id = city.vm("web").await;
    city.place(&id);

    let lines = dry_run(&city, "admin", "POST /v1/nodes/n1/drain", Value::Null).await;
    assert_has(&lines, "changes: Node n1 takes no new services, and no other server can take over");
    assert_has(&lines, "interrupts: VM web stops only once node n1 is off: ");
}

#[tokio::test]
async fn ports_and_networks_name_the_traffic_that_changes() {
    let city = FakeCity::new().await;
    city.vm("web").await;
    city.post("member", "/v1/security-groups", json!({ "name": "mail" })).await.ok();
    let rule = json!({ "add": [{ "allow": "tcp:25", "from": "198.51.100.0/24" }] });
    patch(&city, "member", "/v1/security-groups/mail", rule).await;

    let ports = city.get("member", "/v1/ports").await.ok();
    let name = ports["items"][0]["name"].as_str().expect("the VM has a port");
    let change = format!("PATCH /v1/ports/{name}");
    let cut_off = format!("interrupts: Port {name} passes no");
    let open = format!("leaves_open: Port {name} loses its firewall");

    let disable = json!({ "settings": { "enabled": false } });
    let groups = json!({ "security_groups": ["default", "mail"] });
    let no_firewall = json!({ "security_groups": [], "settings": { "port_security": false } });
    let cases = [
        ("PATCH /v1/networks/default", disable.clone(), "interrupts: Network default passes no"),
        (change.as_str(), disable, cut_off.as_str()),
        (change.as_str(), no_firewall, open.as_str()),
        (change.as_str(), groups, "leaves_open: VM web admits tcp:25 from 198.51.100.0/24."),
    ];
    check(&city, cases).await;
}

#[tokio::test]
async fn a_load_balancer_names_the_clients_that_it_gains_and_loses() {
    let city = FakeCity::new().await;
    let settings = json!({ "member_port": 25, "allow": ["198.51.100.0/24"] });
    let mail = json!({ "name": "mail", "protocol": "tcp", "port": 20025, "settings": settings });
    let settings = json!({ "add_routes": ["www.example.org"], "staff_only": { "networks": ["10.0.0.0/8"] } });
    let front = json!({ "name": "front", "protocol": "http", "settings": settings });
    for balancer in [mail, front] {
        city.post("member", "/v1/load-balancers", balancer).await.ok();
    }

    let tcp = "PATCH /v1/load-balancers/mail";
    let http = "PATCH /v1/load-balancers/front";
    let staff = |networks: Value| json!({ "staff_only": { "networks": networks } });
    let cases = [
        (tcp, json!({ "port": 20026 }), "interrupts: Load balancer mail no longer listens at port 20025."),
        (
            tcp,
            json!({ "allow": ["0.0.0.0/0"] }),
            "leaves_open: Load balancer mail admits clients from 0.0.0.0/0.",
        ),
        (
            tcp,
            json!({ "allow": ["198.51.100.0/25"] }),
            "interrupts: Load balancer mail no longer admits every",
        ),
        (
            http,
            json!({ "remove_routes": ["www.example.org"] }),
            "interrupts: Load balancer front is no longer",
        ),
        (http, staff(json!([])), "leaves_open: Load balancer front becomes open to every visitor."),
        (http, staff(json!(["10.1.0.0/16"])), "interrupts: Load balancer front no longer admits every"),
        (http, json!({ "sticky": true }), "changes: Load balancer front is changed."),
    ];
    check(&city, cases).await;
}

#[tokio::test]
async fn a_disposable_application_restarts_without_an_interruption() {
    let city = FakeCity::new().await;
    push(&city, "member", "shop", json!({})).await.ok();
    go_live(&city);
    city.post("member", "/v1/apps/shop/tasks", json!({ "command": "true" })).await.ok();

    let change = "PATCH /v1/apps/shop";
    let release = "changes: Application shop gets a new release.";
    let cases = [
        (change, json!({ "restart": true }), release),
        (change, json!({ "env": { "A": "1" } }), release),
        ("DELETE /v1/apps/shop/tasks/1", Value::Null, "interrupts: Task 1 of application shop ends"),
    ];
    check(&city, cases).await;
}

#[tokio::test]
async fn an_accepted_login_reaches_the_data_until_it_is_forgotten() {
    let city = FakeCity::new().await;
    app_with_database(&city).await;

    let mut state = city.cluster.snapshot();
    let attempt = LoginAttempt { login: Some(ClientLogin::new("legacy", b"secret")), name: None };
    let unknown = UnknownAttempt { attempt, at: state.time };
    let id = *state.apps.statuses.keys().next().expect("the shop");
    let status = Arc::make_mut(state.apps.statuses.get_mut(&id).expect("the shop"));
    status.logins.unknown.insert(1, unknown);
    status.logins.last_number = 1;
    city.cluster.reset(state);

    let change = "PATCH /v1/apps/shop";
    let accept = json!({ "accept_logins": [1] });
    check(&city, [(change, accept.clone(), "leaves_open: The login with legacy then reaches")]).await;
    patch(&city, "member", "/v1/apps/shop", accept).await;
    let forget = json!({ "forget_logins": ["legacy"] });
    check(&city, [(change, forget, "interrupts: Application shop can no longer log in")]).await;
}

#[tokio::test]
async fn a_database_names_the_sessions_and_guarantees_that_end() {
    let city = FakeCity::new().await;
    city.add_node("second");
    report(&city, Report::Engines([(Engine::Postgres, "15.8".into())].into()));
    city.post("admin", "/v1/external-networks", json!({ "name": "public", "range": "192.0.2.8/30" }))
        .await
        .ok();

    let user = |password: &str| json!({ "name": "reports", "password": password });
    let database = json!({ "name": "ledger", "engine": "postgres", "members": 2, "durability": "replicated", "password": "a long s3cret of the database" });
    city.post("member", "/v1/databases", database).await.ok();
    let setup =
        json!({ "user": user("the first long password"), "public": { "allow": ["198.51.100.0/24"] } });
    patch(&city, "member", "/v1/databases/ledger", setup).await;

    let change = "PATCH /v1/databases/ledger";
    let rotate = json!({ "rotate": user("the second long password") });
    let plain = json!({ "public": { "allow": ["198.51.100.0/24"], "requires_tls": false } });
    let cases = [
        (change, json!({ "read_only": { "reports": true } }), "interrupts: The sessions of reports in"),
        (change, json!({ "durability": "local" }), "leaves_open: Database ledger can then lose"),
        (
            change,
            json!({ "public": { "allow": ["0.0.0.0/0"] } }),
            "leaves_open: Database ledger admits clients",
        ),
        (change, plain, "leaves_open: Database ledger admits outside clients without TLS"),
        (
            change,
            json!({ "settings": { "max_connections": "40" } }),
            "interrupts: The members of database ledger restart",
        ),
        (change, json!({ "settings": { "work_mem": "4MB" } }), "changes: Database ledger is changed."),
        (change, rotate.clone(), "changes: Database ledger is changed."),
    ];
    check(&city, cases).await;

    patch(&city, "member", "/v1/databases/ledger", rotate).await;
    let cancelled = "interrupts: Programs that log in to database ledger with the new password of reports";
    let finished = "interrupts: Programs that log in to database ledger with the former password of reports";
    let cases = [
        (change, json!({ "cancel_rotation": "reports" }), cancelled),
        (change, json!({ "finish_rotation": "reports" }), finished),
    ];
    check(&city, cases).await;
}

#[tokio::test]
async fn a_volume_names_what_cannot_be_undone() {
    let city = FakeCity::new().await;
    report(&city, Report::AppSupport(AppSupport { serves_shares: true, ..AppSupport::default() }));
    crate::disks::deal_secret(&city);
    city.post("member", "/v1/volumes", json!({ "name": "data", "size_mib": 256, "encrypted": false }))
        .await
        .ok();
    let share = json!({ "name": "files", "size_mib": 256, "share": true, "private": false });
    city.post("member", "/v1/volumes", share).await.ok();

    let cases = [
        ("PATCH /v1/volumes/data", json!({ "encrypt": true }), "replaces: Volume data is encrypted, which"),
        ("PATCH /v1/volumes/data", json!({ "share": true }), "replaces: Volume data becomes a share, which"),
        ("PATCH /v1/volumes/files", json!({ "private": true }), "interrupts: Only the applications that use"),
    ];
    check(&city, cases).await;
}

#[tokio::test]
async fn a_dry_run_confirms_no_guess_at_a_secret_of_the_city() {
    let changes = |secret: &str| {
        let oauth = json!({ "token_url": "https://login.example/token", "client_id": "town", "client_secret": secret });
        let acme = "https://ca.example/directory";
        [
            json!({ "mail_relay": format!("smtps://town:{secret}@mail.example"), "mail_sender": "it@town.example" }),
            json!({ "mail_relay": "smtps://town@mail.example", "mail_oauth": oauth }),
            json!({ "registries": { "npm": format!("https://{secret}@npm.example/") } }),
            json!({ "outbound_proxy": { "url": "http://proxy.example:3128", "login": format!("town:{secret}") } }),
            json!({ "acme_directory": acme, "acme_eab_id": "town", "acme_eab_key": secret }),
            json!({ "acme_dns_server": "ns.example", "acme_dns_key": format!("hmac-sha256:town:{secret}") }),
        ]
    };

    let city = FakeCity::new().await;
    let guess = async |user: &str, body: &Value| {
        let requests = json!([{ "method": "PATCH", "path": "/v1/app-settings", "body": body }]);
        let result = city.post(user, "/v1/dry-run", json!({ "requests": requests })).await.ok();
        (result["consequences"].clone(), result["refusal"]["code"].clone())
    };
    for (right, wrong) in changes("cmlnaHQx").into_iter().zip(changes("d3Jvbmcx")) {
        patch(&city, "admin", "/v1/app-settings", right.clone()).await;
        assert_eq!(guess("admin", &right).await.1, Value::Null, "{right}");
        for user in ["admin", "operator"] {
            assert_eq!(guess(user, &right).await, guess(user, &wrong).await, "{user}: {right}");
        }
    }
}
