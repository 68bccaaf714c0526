//! The database demo: a client writes numbered rows, one per transaction, while the primary's server dies.
//!
//! ```text
//!   db create ─▶ three members ─▶ a guest reaches it by name ─▶ rows ─▶ kill -9 for the primary's server ─▶ rows, elsewhere
//! ```
//! The client runs behind a guest's router, and connects the way guests do. It keeps its own list of acknowledged rows, which
//! is compared with the table at the end.

use std::{
    collections::BTreeMap,
    fs,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Child, Stdio},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use scp_servers::{City, SOON, Signal, now, output_of, pause, wait_for, wait_until};
use serde_json::Value;

use super::{
    SERVERS,
    common::{create_guest, create_public_network, items, server_of, ssh, string},
    node_of,
    timeline::{Timeline, seconds},
};

const WRITER: &str = include_str!("writer.sh");
/// Number of rows written before the server dies, and again after.
pub const ROWS: usize = 600;
const WRITTEN_WITHIN: Duration = Duration::from_secs(90);

pub fn play(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    play_engine(city, timeline, "postgres")?;
    play_engine(city, timeline, "mysql")
}

/// A database as a client sees it.
#[derive(Clone)]
pub struct Shop {
    pub name: String,
    /// Name of the logical database that the client uses.
    pub inner: String,
    engine: &'static str,
    pub address: String,
    pub port: String,
    pub password: String,
    pub primary: &'static str,
}

impl Shop {
    pub fn create(city: &City, engine: &'static str) -> Result<Self> {
        let name = format!("shop-{engine}");
        let sizes = ["--members", "3", "--memory", "256MiB", "--storage", "1GiB", "--wait"];
        let made = city.ask("n1", &[&["db", "create", &name, "--engine", engine][..], &sizes].concat())?;
        Self::known(city, engine, &name, &made)
    }

    /// Builds the client's view of a created or restored database from `made`, the output of `scpctl`.
    fn known(city: &City, engine: &'static str, inner: &str, made: &Value) -> Result<Self> {
        let name = made["name"].as_str().context("a database has no name")?.to_owned();
        let primary = server_of(&made["primary"])?;
        let (address, password) = (string(&made["addresses"][0])?.into(), string(&made["password"])?.into());
        let (port, inner) = (made["port"].to_string(), inner.to_owned());
        let shop = Self { name, inner, engine, address, port, password, primary };
        let authority = city.scpctl("n1", &["db", "ca", &shop.name])?;
        city.write(&shop.authority(), authority)?;
        Ok(shop)
    }

    fn authority(&self) -> String {
        format!("{}.pem", self.name)
    }

    /// Builds a command that runs in the namespace of the guests' router on `server`.
    pub fn client(&self, city: &City, server: &str, words: &[&str]) -> Result<std::process::Command> {
        let list =
            city.command(server, &["ip", "netns", "list"])?.output().context("ip cannot be started")?;
        let list = String::from_utf8_lossy(&list.stdout).into_owned();

        // The server has one router for each network, so find this database's.
        let is_ours = |router: &&str| {
            let asked = city.command(server, &["ip", "netns", "exec", router, "ip", "-oneline", "address"]);
            asked
                .and_then(|mut it| scp_servers::output(&mut it))
                .is_ok_and(|it| it.contains(&format!(" {}/", self.address)))
        };
        let routers = list.lines().filter_map(|line| line.split(' ').next());
        let find = || routers.clone().filter(|it| it.starts_with("scp-router")).find(is_ours);
        let router =
            wait_until(SOON, find).with_context(|| format!("{} is not on {server}", self.address))?;

        // Bring loopback up, because the database's address is local to the router.
        let up = ["sh", "-c", "ip link set lo up; exec \"$@\"", "sh"];
        let mut command =
            city.command(server, &[&["ip", "netns", "exec", router][..], &up, words].concat())?;
        command.env("PGPASSWORD", &self.password).stdin(Stdio::null());
        // Require the server to prove its identity with the database's certificate.
        command.env("PGSSLMODE", "verify-full").env("PGSSLROOTCERT", self.authority());
        Ok(command)
    }

    pub fn query(&self, city: &City, server: &str, statement: &str) -> Result<String> {
        let (address, port, name) = (self.address.as_str(), self.port.as_str(), self.name.as_str());
        let inner = self.inner.as_str();
        let password = format!("-p{}", self.password);
        let words = match self.engine {
            "mysql" => {
                vec![
                    "mariadb", "--batch", "-N", "-h", address, "-P", port, "-u", name, &password, inner,
                    "-e", statement,
                ]
            }
            _ => vec!["psql", "-qAt", "-h", address, "-p", port, "-U", name, inner, "-c", statement],
        };
        output_of(&format!("{statement:?}"), &mut self.client(city, server, &words)?)
    }

    /// Waits until both replicas are in sync, and records the current primary.
    pub fn wait_whole(&mut self, city: &City, witness: &str) -> Result<()> {
        let whole = wait_until(SOON, || {
            let shown = city.ask(witness, &["db", "show", &self.name]).ok()?;
            let confirmed = shown["members"].as_array()?.iter().filter(|it| it["confirmed"] == true).count();
            (confirmed == 2).then(|| server_of(&shown["primary"]).ok())?
        });
        self.primary = whole.with_context(|| format!("the member on {} does not come back", self.primary))?;
        Ok(())
    }
}

/// A client that writes rows until it is dropped.
pub struct Writer {
    child: Child,
    told: PathBuf,
    stop: PathBuf,
}

impl Writer {
    pub fn start(city: &City, shop: &Shop, server: &str) -> Result<Self> {
        let words = ["sh", "writer.sh", shop.engine, &shop.address, &shop.port, &shop.name];
        Self::run(city, shop.client(city, server, &words)?, &shop.name)
    }

    /// Starts `command` as the client of the database `name`.
    pub fn run(city: &City, mut command: std::process::Command, name: &str) -> Result<Self> {
        city.write("writer.sh", WRITER)?;
        let (told, stop) =
            (city.share().join(format!("rows-{name}")), city.share().join(format!("stop-{name}")));
        match fs::remove_file(&stop) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            Ok(()) | Err(_) => {}
        }

        let rows = fs::File::create(&told).context("the client's list cannot be made")?;
        let child = command.stdout(rows).stderr(Stdio::null()).process_group(0).spawn();
        let child = child.context("the client cannot be started")?;
        Ok(Self { child, told, stop })
    }

    /// Returns the row number at which the client's next connection starts.
    pub fn next_run(&self) -> u64 {
        (rows(&self.told).last().copied().unwrap_or_default() / 1_000_000 + 1) * 1_000_000
    }

    /// Waits until `count` rows with numbers above `from` are acknowledged, and returns that time.
    pub fn until(&self, from: u64, count: usize, limit: Duration) -> Result<Instant> {
        let reached = wait_until(limit, || {
            (rows(&self.told).iter().filter(|row| **row > from).count() >= count).then(now)
        });

        reached.with_context(|| {
            format!(
                "the client committed {} rows, and should have committed {count} more",
                rows(&self.told).len()
            )
        })
    }

    pub fn end(mut self) -> Result<Vec<u64>> {
        fs::write(&self.stop, "").context("the client cannot be stopped")?;
        // Do not wait for the row in flight, which may or may not be acknowledged.
        self.kill().context("the client cannot be ended")?;
        Ok(rows(&self.told))
    }

    /// Kills the shell and the client that it runs.
    fn kill(&mut self) -> Result<()> {
        if self.child.try_wait()?.is_none() {
            let group = format!("-{}", self.child.id());
            scp_servers::run(std::process::Command::new("kill").args(["-9", "--", &group]))?;
            self.child.wait()?;
        }
        Ok(())
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        // The client may have exited already.
        let _ = self.kill();
    }
}

fn rows(told: &Path) -> Vec<u64> {
    fs::read_to_string(told).unwrap_or_default().lines().filter_map(|line| line.parse().ok()).collect()
}

/// Kills a new database's primary under load. Returns the database, the client's server, and the acknowledged rows.
pub(super) fn lose_primary(
    city: &mut City,
    timeline: &mut Timeline,
    engine: &'static str,
) -> Result<(Shop, &'static str, Vec<u64>)> {
    let begun = now();
    let shop = Shop::create(city, engine)?;
    let at =
        timeline.reached(format!("{engine}: a database with three members, its primary on {}", shop.primary));
    timeline.measure(&figure(engine, "create_s"), seconds(at - begun));

    let (guest, witness) = guest_beside(city, shop.primary)?;
    greet(city, &shop, &guest)?;
    timeline.reached(format!("{engine}: VM {guest} reaches it by its name"));
    shop.query(city, witness, "CREATE TABLE numbers (n bigint)")?;

    let writer = Writer::start(city, &shop, witness)?;
    writer.until(0, ROWS, WRITTEN_WITHIN)?;

    let next_run = writer.next_run();
    let killed_at =
        timeline.reached(format!("{engine}: {ROWS} rows; kill -9 for everything on {}", shop.primary));
    city.power_off(shop.primary)?;

    let back = writer.until(next_run, 1, WRITTEN_WITHIN);
    timeline.measure(&figure(engine, "acked_rows"), rows(&writer.told).len() as u64);

    let back = back?;
    timeline.measure(&figure(engine, "failover_s"), seconds(back - killed_at));
    timeline.reached_at(back, format!("{engine}: the first row after that is committed"));
    writer.until(next_run, ROWS, WRITTEN_WITHIN)?;

    let told = writer.end()?;
    audit(city, &shop, witness, &told)?.record(timeline, engine);
    timeline.reached(format!("{engine}: {} rows were committed", told.len()));
    Ok((shop, witness, told))
}

fn play_engine(city: &mut City, timeline: &mut Timeline, engine: &'static str) -> Result<()> {
    let (shop, witness, told) = lose_primary(city, timeline, engine)?;
    city.start(shop.primary)?;
    shop.clone().wait_whole(city, witness)?;
    timeline.reached(format!("{engine}: {} is back, and follows the new primary", shop.primary));
    city.scpctl(witness, &["db", "restart", &shop.name, "--wait"])?;
    audit(city, &shop, witness, &told)?.record(timeline, engine);
    timeline.reached(format!("{engine}: its engines were restarted, and it has the same rows"));

    if engine == "postgres" {
        greet_from_outside(city, &shop, witness)?;
        timeline.reached(format!("{engine}: it is reached from outside, until it is private again"));
        serve_without_scpd(city, &shop, witness)?;
        timeline.reached(format!("{engine}: it takes writes while scpd runs on no server"));
    }

    timeline.measure(&figure(engine, "unrestored_rows"), undo_mistake(city, &shop, witness, told)?);
    timeline.reached(format!("{engine}: a dropped table is back after point-in-time recovery"));
    city.scpctl(witness, &["db", "delete", &shop.name, "--yes", "--purge"])?;
    Ok(())
}

/// Checks that the primary accepts writes while every `scpd` is down: without a quorum, no primary is demoted.
fn serve_without_scpd(city: &mut City, shop: &Shop, witness: &str) -> Result<()> {
    SERVERS.into_iter().try_for_each(|server| city.end_scpd(server, Signal::KILL))?;
    // Wait until the primary's last lease from the city has expired.
    pause(Duration::from_secs(3));
    shop.query(city, witness, "CREATE TABLE meanwhile (n bigint)")?;
    SERVERS.into_iter().try_for_each(|server| city.start_scpd(server))?;
    shop.clone().wait_whole(city, witness)
}

/// Checks that a client outside the project's networks reaches the database once it is public.
fn greet_from_outside(city: &City, shop: &Shop, server: &str) -> Result<()> {
    let shown = city.ask(server, &["db", "public", &shop.name, "--allow", "0.0.0.0/0"])?;
    let address = shown["public"]["address"].as_str().context("it got no address outside")?.to_owned();
    let words = ["psql", "-qAt", "-h", &address, "-U", &shop.name, &shop.inner, "-c", "SELECT 1"];
    let is_reached = || -> Result<bool> {
        let mut client = city.command(server, &words)?;
        client.env("PGPASSWORD", &shop.password).env("PGCONNECT_TIMEOUT", "2");
        pause(Duration::from_millis(200));
        Ok(client.output().context("psql cannot be started")?.status.success())
    };

    let becomes = |wanted: bool| wait_for(SOON, || is_reached().is_ok_and(|it| it == wanted));
    becomes(true).with_context(|| format!("{address} does not lead to {}", shop.name))?;
    city.scpctl(server, &["db", "private", &shop.name])?;
    becomes(false).with_context(|| format!("{} is private, and reached from outside", shop.name))
}

/// Deletes all rows, and restores the database to the moment before. Returns the number of rows that the
/// restore lacks.
fn undo_mistake(city: &City, shop: &Shop, witness: &'static str, told: Vec<u64>) -> Result<u64> {
    // Wait, because a restore's resolution is one second.
    pause(Duration::from_secs(1));

    let before = std::process::Command::new("date").args(["--utc", "+%Y-%m-%dT%H:%M:%SZ"]).output();
    let before = String::from_utf8_lossy(&before.context("date cannot be started")?.stdout).trim().to_owned();
    pause(Duration::from_secs(1));
    shop.query(city, witness, "DROP TABLE numbers")?;
    city.scpctl(witness, &["db", "backup", &shop.name, "--wait"])?;

    let new = format!("{}-before", shop.name);
    let restore = ["db", "restore", &shop.name, "--to", &before, "--as", &new, "--wait"];
    let restored = Shop::known(city, shop.engine, &shop.inner, &city.ask(witness, &restore)?)?;
    let lost = audit(city, &restored, witness, &told)?.lost;
    city.scpctl(witness, &["db", "delete", &new, "--yes", "--purge"])?;
    Ok(lost as u64)
}

/// Finds a running VM on a server other than `other`. Returns its name and its server.
pub fn guest_beside(city: &City, other: &str) -> Result<(String, &'static str)> {
    let vms = city.ask("n1", &["vm", "list"])?;
    let found = items(&vms).find_map(|vm| {
        let node = SERVERS.into_iter().find(|server| *server == node_of(vm))?;
        (vm["phase"] == "running" && node != other).then(|| Some((vm["name"].as_str()?.to_owned(), node)))?
    });
    found.with_context(|| format!("no VM runs beside {other}"))
}

/// Checks that a guest reaches the database by name. PostgreSQL answers a TLS request with `S`; MySQL sends its version.
fn greet(city: &City, shop: &Shop, guest: &str) -> Result<()> {
    let (ask, answer) = match shop.engine {
        "mysql" => (format!("nc {}.db {} </dev/null | head -c 12 | tail -c 7", shop.name, shop.port), "."),
        _ => {
            let encrypt = r"printf '\000\000\000\010\004\322\026\057'";
            (format!("{encrypt} | nc {}.db {} | head -c 1", shop.name, shop.port), "S")
        }
    };

    let said = wait_until(SOON, || ssh(city, guest, &ask).ok().filter(|said| said.contains(answer)));
    said.map(drop).with_context(|| format!("VM {guest} does not reach {}.db", shop.name))
}

/// Compares the acknowledged rows with the table.
fn audit(city: &City, shop: &Shop, witness: &str, told: &[u64]) -> Result<Rows> {
    let mut there: BTreeMap<u64, u64> = BTreeMap::new();
    for row in shop.query(city, witness, "SELECT n FROM numbers")?.lines() {
        *there.entry(row.parse().context("a row is no number")?).or_default() += 1;
    }
    let lost = told.iter().filter(|row| !there.contains_key(row)).count();
    Ok(Rows { acked: told.len(), lost, doubled: there.values().filter(|count| **count > 1).count() })
}

struct Rows {
    acked: usize,
    lost: usize,
    doubled: usize,
}

impl Rows {
    fn record(&self, timeline: &mut Timeline, engine: &str) {
        timeline.measure(&figure(engine, "acked_rows"), self.acked);
        timeline.measure(&figure(engine, "lost_rows"), self.lost);
        timeline.measure(&figure(engine, "doubled_rows"), self.doubled);
    }
}

fn figure(engine: &str, name: &str) -> String {
    format!("{}_{name}", if engine == "postgres" { "pg" } else { engine })
}

/// Creates a city, and runs only this part of the demo.
pub fn alone(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    super::found(city, timeline)?;
    super::supply(city, timeline)?;
    create_public_network(city)?;
    create_guests(city)?;
    play(city, timeline)
}

/// Creates the guests, through whose routers the clients connect.
pub fn create_guests(city: &City) -> Result<()> {
    for name in ["front", "back"] {
        // Anti-affinity ensures that one guest is on another server than the primary.
        create_guest(city, name, &["--anti-affinity", "demo"])?;
    }
    Ok(())
}
