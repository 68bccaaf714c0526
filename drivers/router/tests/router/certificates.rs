//! Uploaded certificates as OpenSSL makes them, and ACME against pebble.

use std::{fs, path::Path, process::Stdio};

use scp_model::{
    app::settings::{DnsUpdates, MacKey},
    site::routing::{HostCertificate, Routing},
};
use scp_router::{
    acme::{Account, Directory},
    inspect,
};
use tokio::{
    net::TcpStream,
    process::{Child, Command},
};

use crate::{client::*, origin::*, rig::*};

/// Makes `ca.pem`, and with it `NAME.pem` and `NAME.key` for `ec` and `rsa`.
fn issue(dir: &Path, names: &str) -> impl Fn(&str) -> String + use<> {
    sh(&format!(
        "cd {}
        openssl req -x509 -newkey ed25519 -nodes -keyout ca.key -out ca.pem -subj /CN=Town
        openssl ecparam -name prime256v1 -genkey -out ec.key
        openssl genrsa -traditional -out rsa.key 2048
        for name in ec rsa; do
            openssl req -x509 -CA ca.pem -CAkey ca.key -key $name.key -out $name.pem -subj /CN=leaf -days 10 \\
                -addext subjectAltName={names} -addext basicConstraints=CA:FALSE
        done",
        dir.display()
    ));

    let dir = dir.to_owned();
    move |script| sh(&format!("cd {}; {script}", dir.display()))
}

#[test]
fn uploaded_certificates_are_read_in_their_usual_forms_and_mistakes_are_explained() {
    let dir = tempfile::tempdir().unwrap();
    let run = issue(dir.path(), "DNS:Shop.example.org,DNS:*.example.org,IP:10.0.0.1");
    let [ca, leaf, key] = ["cat ca.pem", "cat rsa.pem", "cat rsa.key"].map(&run);
    let info = inspect(&format!("{leaf}{ca}"), &key).unwrap();
    assert_eq!(info.hosts, [HOST, "*.example.org", "10.0.0.1"]);
    assert_eq!((info.issuer.as_str(), info.not_after.0 - info.not_before.0), ("CN=Town", 10 * 86_400_000));
    assert_eq!(info.chain, format!("{leaf}{ca}"));

    let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', " \r\n  "));
    let bundle = run("openssl pkcs12 -export -in rsa.pem -inkey rsa.key -certfile ca.pem -passout pass: | \
                      openssl pkcs12 -nodes -passin pass:");
    assert_eq!(inspect(&bundle, &bundle).unwrap(), info);
    assert_eq!(inspect(&format!("{}{leaf}{leaf}", ca.trim()), &key).unwrap(), info);
    assert_eq!(inspect(&windows(&info.chain), &windows(&key)).unwrap(), info);

    inspect(&run("cat ec.pem"), &run("cat ec.key")).unwrap();
    for (chain, key, reason) in [
        (&*leaf, run("cat ec.key"), "does not belong"),
        (&leaf, run("openssl pkey -in rsa.key -aes128 -passout pass:word"), "passphrase"),
        (&leaf, run("openssl rsa -in rsa.key -traditional -aes128 -passout pass:word"), "passphrase"),
        (&leaf, run("openssl genrsa 1024"), "unsupported"),
        (&leaf, leaf.clone(), "BEGIN PRIVATE KEY"),
        (&key, key.clone(), "BEGIN CERTIFICATE"),
        (&leaf[..300], key.clone(), "damaged"),
        (&ca, run("cat ca.key"), "names no host"),
    ] {
        let error = inspect(chain, &key).unwrap_err().to_string();
        assert!(error.contains(reason), "{reason}: {error}");
    }
}

/// Starts the ACME test server pebble, with a DNS server that resolves every name to 127.0.0.1. It rejects most nonces.
async fn start_pebble(dir: &Path) -> (Directory, [Child; 2]) {
    let run = issue(dir, "IP:127.0.0.1");
    let config = serde_json::json!({ "pebble": {
        "listenAddress": "127.0.0.1:14000", "managementListenAddress": "127.0.0.1:15000",
        "certificate": "ec.pem", "privateKey": "ec.key", "httpPort": 8080, "tlsPort": 8443,
    }});
    fs::write(dir.join("pebble.json"), config.to_string()).unwrap();

    let start = |line: &str| {
        let mut command = Command::new("env");
        command
            .args(line.split(' '))
            .current_dir(dir)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    };

    let children = [
        "pebble-challtestsrv -dns01=127.0.0.1:8053 -management=127.0.0.1:8055 -http01= -https01= -tlsalpn01= -defaultIPv6=",
        "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=60 PEBBLE_AUTHZREUSE=100 pebble -config pebble.json -dnsserver 127.0.0.1:8053",
    ]
    .map(start);

    for address in ["127.0.0.1:14000", "127.0.0.1:15000", "127.0.0.1:8053"] {
        until("pebble listens", async || TcpStream::connect(address).await.is_ok()).await;
    }

    let (url, contact) = ("https://127.0.0.1:14000/dir".into(), Some("it@example.org".into()));
    (Directory { url, contact, root: Some(run("cat rsa.pem ca.pem")), external_account: None }, children)
}

#[tokio::test]
async fn acme_issues_a_certificate_for_a_challenge_that_the_router_serves() {
    let rig = Rig::new();
    let _origin = Origin::start("a");
    let (directory, _pebble) = start_pebble(rig.dir.path()).await;
    let untrusted = Directory { root: Some(certificate("other").chain), ..directory.clone() };
    let error = Account::create(&untrusted).await.err().unwrap().to_string();
    assert!(error.contains("set the root certificate"), "{error}");
    let created = Account::create(&directory).await.unwrap();
    let account = Account::restore(&directory, created.credentials()).await.unwrap();
    let error = account.order("closed.example.org").await.unwrap().finish().await.err().unwrap().to_string();
    assert!(error.contains("closed.example.org") && error.contains("must reach port 80"), "{error}");

    let mut routing = Routing { certificates: Vec::new(), ..routing([rig.near.backend("a")]) };
    routing.routes[0].allows_http = false;
    let order = account.order(HOST).await.unwrap();
    let challenge = order.challenge().unwrap().clone();
    routing.challenges.insert(challenge.token, challenge.key_authorization);
    rig.apply(&routing).await;
    let issued = order.finish().await.unwrap();
    let hosts = inspect(&issued.chain, &issued.key).unwrap().hosts;
    routing.certificates.push(HostCertificate { hosts, chain: issued.chain, key: issued.key });
    routing.challenges.clear();
    rig.apply(&routing).await;
    let root = sh("curl -sk --noproxy '*' https://127.0.0.1:15000/roots/0");
    assert_eq!(Client::https(&root).await.get("/").await.backend(), "a");

    let renewal = account.order(HOST).await.unwrap();
    assert!(renewal.challenge().is_none() && !renewal.is_preauthorized());
    assert_ne!(renewal.finish().await.unwrap().key, routing.certificates[0].key);
}

#[tokio::test]
async fn acme_issues_a_wildcard_to_an_external_account_by_dns_and_removes_the_record() {
    const LAB: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../cli/tests/inputs/files/acme-lab.sh");
    let rig = Rig::new();
    let dir = rig.dir.path().join("lab");
    let mut lab = Command::new(LAB);
    lab.arg(&dir).args(["127.0.0.1", "town.example"]).env("PEBBLE_AUTHZREUSE", "100");
    let _lab = lab.kill_on_drop(true).spawn().unwrap();
    until("BIND and Pebble answer", async || dir.join("root.pem").exists()).await;
    let read = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
    let (url, root) = ("https://127.0.0.1:14000/dir".into(), Some(read("server-ca.pem")));
    let mut directory = Directory { url, contact: None, root, external_account: None };
    let error = Account::create(&directory).await.err().unwrap().to_string();
    assert!(error.contains("--acme-eab-id"), "{error}");
    let secret = read("eab.key").trim().replace('-', "+").replace('_', "/");
    directory.external_account = Some(MacKey { id: "town".into(), secret });
    let account = Account::create(&directory).await.unwrap();

    let server = |secret: &str| {
        let key = MacKey { id: "hmac-sha256:acme".into(), secret: secret.into() };
        DnsUpdates { host: "127.0.0.1".into(), port: 5354, key }
    };
    for (host, cause) in [("a.town.example", "check --acme-dns-key"), ("a.other.example", "has no zone")] {
        let error = account.obtain_by_dns(host, &server("AAAA")).await.err().unwrap().to_string();
        assert!(error.contains(cause), "{error}");
    }
    let server = server(read("tsig.key").split('"').nth(3).unwrap());
    for host in ["*.apps.town.example", "staff.town.example"] {
        let issued = account.obtain_by_dns(host, &server).await.unwrap();
        assert_eq!(inspect(&issued.chain, &issued.key).unwrap().hosts, [host]);
    }
    assert_eq!(sh("dig +short -p 5354 @127.0.0.1 _acme-challenge.apps.town.example TXT"), "");
    assert!(account.order("staff.town.example").await.unwrap().is_preauthorized());
}
