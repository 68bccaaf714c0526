//! Tests that the current binary reads all data of earlier releases. `stored/` has a data directory of each supported release,
//! and that release's own output for it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::Arc,
};

use axum::{body::Body, http::Request};
use scp_backend::Consistency;
use scp_client::v1::Time;
use scp_mesh::{Clock, IdentityDirectory};
use scp_model::{Level, RequestId, Timestamp};
use scp_node::{listeners::local, startup::daemon::Daemon};
use serde_json::Value;
use tower::ServiceExt;
use uuid::Uuid;

use crate::site::{
    Server, Shifted, Site, cluster, department, eventually, propose, start_again_by,
    tls::{self, Program},
};

/// The fixture of one release.
struct Stored {
    dir: PathBuf,
    /// The responses that the old release gave, keyed by the name of the API list.
    lists: Vec<(String, Value)>,
}

impl Stored {
    fn all() -> Vec<Self> {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stored");
        let entries =
            fs::read_dir(&dir).expect("it is in the repository").flatten().map(|entry| entry.path());
        let all: Vec<_> = entries.filter(|path| path.is_dir()).map(Self::read).collect();
        assert!(!all.is_empty(), "no release is kept in {}", dir.display());
        all
    }

    fn read(dir: PathBuf) -> Self {
        let files = fs::read_dir(&dir).expect("it was listed").flatten().map(|entry| entry.path());
        let lists = files.filter(|path| path.extension().is_some_and(|ending| ending == "json"));
        let lists = lists.map(|path| {
            let text = fs::read_to_string(&path).expect("it was listed");
            let name = path.file_stem().expect("it has an ending").to_string_lossy().into_owned();
            (name, serde_json::from_str(&text).expect("JSON"))
        });
        Self { lists: lists.collect(), dir }
    }

    /// Returns the time of the fixture's last event.
    fn last_event(&self) -> Timestamp {
        let (_, events) = self.lists.iter().find(|(name, _)| name == "events").expect("events are kept");
        let times = events.as_array().expect("a list").iter().map(|event| {
            event["time"].as_str().expect("an event has a time").parse::<Time>().expect("RFC 3339").0
        });
        times.max().expect("things have happened")
    }

    fn unpack(&self) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let data = dir.path().join("data");
        fs::create_dir(&data).expect("writable");

        let archive = fs::File::open(self.dir.join("data.tar.zst")).expect("it is kept");
        let mut tar = Command::new("tar");
        let tar = tar.args(["--extract", "--directory"]).arg(&data).stdin(Stdio::piped());
        let mut tar = tar.spawn().expect("tar is there");
        let unpacked = zstd::stream::copy_decode(archive, tar.stdin.take().expect("it was asked for"));
        unpacked.expect("the archive is whole");
        assert!(tar.wait().expect("it ends").success(), "{} is no archive", self.dir.display());

        dir
    }

    /// Lists the differences between the current output and the fixture's, except for the lists in `but`.
    async fn differences(&self, daemon: &Arc<Daemon>, but: &[&str]) -> Vec<String> {
        let mut found = Vec::new();
        for (name, then) in self.lists.iter().filter(|(name, _)| !but.contains(&name.as_str())) {
            match told(daemon, name, then.is_array()).await {
                Ok(now) => differ(name, then, &now, &mut found),
                Err(answer) => found.push(format!("{name}: {answer}")),
            }
        }
        found
    }
}

/// Fetches a complete API list as the server's root user.
async fn told(daemon: &Arc<Daemon>, name: &str, is_list: bool) -> Result<Value, String> {
    let (mut items, mut more) = (Vec::new(), String::new());
    loop {
        let query = if is_list { format!("?limit=1000{more}") } else { String::new() };
        let request = Request::get(format!("/v1/{name}{query}")).body(Body::empty()).expect("a request");
        let response = local::router(daemon.clone()).oneshot(request).await.expect("it answers");
        let is_good = response.status().is_success();
        let bytes = axum::body::to_bytes(response.into_body(), usize::MAX).await.expect("a body");
        if !is_good {
            return Err(String::from_utf8_lossy(&bytes).into_owned());
        }

        let mut page: Value = serde_json::from_slice(&bytes).expect("JSON");
        let Some(Value::Array(found)) = page.get_mut("items").map(Value::take) else { return Ok(page) };
        items.extend(found);
        more = match (&page["next_page_token"], &page["more"]) {
            (Value::String(token), _) => format!("&page_token={token}"),
            (_, Value::Bool(true)) => format!("&after={}", page["after"]),
            _ => return Ok(items.into()),
        };
    }
}

/// Node fields that describe the running binary and machine rather than stored data.
const OF_THE_SERVER: [&str; 10] = [
    "mesh_address",
    "api_address",
    "software",
    "protocol",
    "compute",
    "compute_reason",
    "capacity",
    "reserved",
    "offered",
    "free",
];

/// Checks that `now` contains everything in `then`; new fields are allowed. List items are matched by id.
fn differ(place: &str, then: &Value, now: &Value, found: &mut Vec<String>) {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            let is_up = place.starts_with("nodes ") && then.get("down") == Some(&Value::Null);
            // `live` comes from gossip. `given` is a count of the floating IPs, which are compared themselves, and
            // release 0.4 counted other objects too.
            let is_stored = |field: &str| {
                !matches!(field, "live" | "given") && !(is_up && OF_THE_SERVER.contains(&field))
            };
            for (field, value) in then.iter().filter(|(field, _)| is_stored(field)) {
                let now = now.get(field).unwrap_or(&Value::Null);
                differ(&format!("{place} {field}"), value, now, found);
            }
        }
        // A project's quotas may list resource kinds that the old release did not have. Ignore those while they are unused.
        (Value::Array(then), Value::Array(now))
            if place.ends_with(" resources") && now.len() > then.len() =>
        {
            let is_known = |it: &&Value| it["used"] != 0 || then.iter().any(|old| old["kind"] == it["kind"]);
            let now: Vec<&Value> = now.iter().filter(is_known).collect();
            found.extend(
                (!then.iter().eq(now.iter().copied())).then(|| format!("{place}: {now:?}, and was {then:?}")),
            );
        }
        (Value::Array(then), Value::Array(now)) if then.iter().chain(now).all(|it| key(it).is_some()) => {
            for it in then {
                let name = key(it).expect("all have one");
                match now.iter().find(|other| key(other) == Some(name)) {
                    Some(other) => differ(&format!("{place} {name}"), it, other, found),
                    None => found.push(format!("{place}: {it} is gone")),
                }
            }

            let is_new = |it: &&Value| !then.iter().any(|other| key(other) == key(it));
            // New events are expected, so they are not differences.
            let new = now.iter().filter(is_new).filter(|_| place != "events");
            found.extend(new.map(|it| format!("{place}: {it} is new")));
        }
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => {
            then.iter().zip(now).for_each(|(then, now)| differ(place, then, now, found));
        }
        (then, now) if then == now => {}
        (Value::String(then), Value::String(now))
            if place.ends_with(" message") && reworded(then) == *now => {}
        (then, now) => found.push(format!("{place}: {now}, and was {then}")),
    }
}

/// Converts an old release's event message to the current wording. The wording can differ because messages
/// are rendered from the event, and are not stored.
fn reworded(message: &str) -> String {
    message.replace("is to be copied to", "is being copied to").replace("is whole on", "was replicated to")
}

/// Returns the value that identifies an item within its list.
fn key(thing: &Value) -> Option<&Value> {
    thing.get("id").or_else(|| thing.get("sequence"))
}

/// Starts the current daemon on the fixture's data, with the given clock.
async fn start(site: &Site, stored: &Stored, clock: Shifted) -> Server {
    let server = site.server_in(stored.unpack(), 1, Arc::new(clock)).await;
    leads(&server.daemon).await;
    server
}

async fn leads(daemon: &Arc<Daemon>) {
    let cluster = daemon.member().expect("it was a member").cluster.clone();
    eventually("it leads", async || cluster.read(Consistency::Linearizable).await.is_ok()).await;
}

#[track_caller]
fn assert_none(stored: &Stored, differences: &[String]) {
    assert!(differences.is_empty(), "{}:\n{}", stored.dir.display(), differences.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_release_stored_is_told_by_todays_program_and_stays() {
    for stored in Stored::all() {
        let (site, clock) = (Site::new(), Shifted::to(stored.last_event()));
        let server = start(&site, &stored, clock).await;
        assert_none(&stored, &stored.differences(&server.daemon, &[]).await);

        // Check data that no list shows: the pending removal of a VM that was deleted while its node was down.
        let state = cluster(&server).read(Consistency::Linearizable).await.expect("it leads").state;
        let down = state.nodes.values().find(|node| !node.is_up()).expect("one of them is");
        let vms = state.evictions_on(down.id).filter_map(|eviction| eviction.vm());
        assert_eq!(vms.count(), 1, "{}", stored.dir.display());

        let made = propose(&*cluster(&server), RequestId(Uuid::new_v4()), department(7)).await;
        made.result.expect("it takes changes");
        let audit = told(&server.daemon, "audit/check", false).await.expect("the audit log is checked");
        assert_eq!(audit[0]["is_unchanged"], true, "{audit:#}");
        server.daemon.shutdown().await;
        let daemon = Arc::new(start_again_by(&server, Arc::new(clock)).await);
        leads(&daemon).await;
        let differences = stored.differences(&daemon, &[]).await;
        let [new] = &differences[..] else { panic!("{}:\n{}", stored.dir.display(), differences.join("\n")) };
        assert!(new.starts_with("departments: ") && new.contains("\"department-7\""), "{new}");
        daemon.shutdown().await;
    }
}

/// Whether a difference says only that a runtime has reached its end of life.
fn is_expiry_of_runtime(difference: &str) -> bool {
    let is_warning = difference.starts_with("apps ")
        && difference.ends_with(r#" warnings: ["php8.2 gets no security updates any more"], and was []"#);
    is_warning || difference == "app-settings runtimes end_of_life: true, and was false"
}

/// After ten years, the node's certificate has expired, and so have join tokens and stored answers.
#[tokio::test(flavor = "multi_thread")]
async fn a_city_that_was_off_for_ten_years_goes_on() {
    for stored in Stored::all() {
        let site = Site::new();
        let clock = Shifted::to(stored.last_event().plus_ms(10 * 365 * 24 * 3600 * 1000));
        let server = start(&site, &stored, clock).await;

        // Skip the lists that are expected to change. The city raises its format level, which increases what databases reserve on
        // nodes and in quotas. After ten years, backups are overdue, and an encrypted volume in the trash expires.
        let changing = ["join-tokens", "nodes", "projects", "backup-schedules", "trash", "encryption"];
        let mut differences = stored.differences(&server.daemon, &changing).await;
        differences.retain(|difference| !is_expiry_of_runtime(difference));
        assert_none(&stored, &differences);

        let made = propose(&*cluster(&server), RequestId(Uuid::new_v4()), department(7)).await;
        made.result.expect("it takes changes");

        // The fixture's second server has been down for so long that it does not keep the city from raising
        // its format level. A city of release 0.1 passes through every level.
        eventually("the city is at the newest level", async || {
            cluster(&server)
                .read(Consistency::Linearizable)
                .await
                .is_ok_and(|read| read.state.level == Level::KNOWN)
        })
        .await;

        let directory = IdentityDirectory::open(server.config.data_dir.join("identity")).expect("it opens");
        eventually("its certificate is good again", async || {
            let identity = directory.load().expect("it is whole").expect("it is a member");
            identity.certificate().is_valid_at(clock.now())
        })
        .await;
        server.daemon.shutdown().await;
    }
}

/// An old city's CA signs with ed25519. Clients that trust it keep working, and browsers get another CA.
#[tokio::test(flavor = "multi_thread")]
async fn browsers_accept_a_city_of_an_earlier_release_and_programs_keep_the_authority_they_have() {
    for stored in Stored::all() {
        let (site, clock) = (Site::new(), Shifted::to(stored.last_event()));
        let server = start(&site, &stored, clock).await;
        let (address, identity) = (server.config.api_address, server.config.data_dir.join("identity"));
        let trusts = async |program, file: &str| {
            let authority = fs::read_to_string(identity.join(file)).map_err(|error| error.to_string())?;
            tls::trusts(program, address, &authority, Arc::new(clock)).await
        };

        eventually("a browser accepts it", async || trusts(Program::Browser, "browsers.pem").await.is_ok())
            .await;
        // The server's address has changed, so wait for its node certificate, which is renewed after the one for browsers.
        eventually("programs accept it", async || trusts(Program::Any, "authority.pem").await.is_ok()).await;
        server.daemon.shutdown().await;
    }
}
