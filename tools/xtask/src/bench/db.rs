//! `cargo xtask bench db`: how long clients of a replicated PostgreSQL wait when its primary's server dies, beside Patroni with
//! etcd and HAProxy, each on three servers of this machine.
//!
//! ```text
//!   n1 n2 n3   scpd on each; the client asks the database's own address
//!   n4 n5 n6   etcd and Patroni on each; the client asks HAProxy, on a server that stays
//! ```
//! Both have Debian's packages and their default settings, but for Patroni's synchronous mode: without it acknowledged rows are
//! lost. In turns the server of each primary loses its power, while the same client writes numbered rows; what counts is the
//! time to the next row that is safe. And a transaction through our proxy is measured beside one without it.

use std::{process::Command, time::Duration};

use anyhow::{Context, Result, ensure};
use scp_servers::{Options, now, wait_until};
use serde_json::{Value, json};

use super::patroni::Patroni;
use crate::{
    cargo,
    demo::{
        City, begin_quietly,
        database::{ROWS, Shop, Writer, guest_beside},
    },
    guest,
    packages::{self, Step},
    progress,
};

const TURNS: usize = 5;
/// Ours is to take a quarter of the time.
const GOAL: f64 = 0.25;
/// Of the transactions that are timed, in seconds.
const TIMED_S: &str = "5";
const PGBENCH: &str = "/usr/lib/postgresql/15/bin/pgbench";
/// Patroni's own time limits add up to a minute.
const BACK_WITHIN: Duration = Duration::from_secs(180);

pub fn measure() -> Result<Vec<Value>> {
    packages::install(&[Step::Build, Step::Servers, Step::BesidePatroni])?;
    let binaries = cargo::build_binaries()?;
    let mut city = City::build(&binaries, &guest::image()?, &Options { count: 6, libvirt: true })?;
    let measured = turns(&mut city);
    city.servers.end()?;
    measured
}

fn turns(city: &mut City) -> Result<Vec<Value>> {
    begin_quietly(city)?;
    let mut ours = Shop::create(city, "postgres")?;
    let patroni = Patroni::start(city)?;
    progress!("both clusters are up");
    let (_, witness) = guest_beside(city, ours.primary)?;
    ours.query(city, witness, "CREATE TABLE numbers (n bigint); CREATE TABLE speed (n bigint)")?;
    let (through, direct) = latencies(city, &ours)?;
    let (mut of_ours, mut of_patroni) = (Vec::new(), Vec::new());
    for turn in 1..=TURNS {
        of_ours.push(lose_ours(city, &mut ours).context("our database")?);
        of_patroni.push(patroni.lose_primary(city).context("Patroni")?);
        progress!(
            "turn {turn} of {TURNS}: {:.1} s, and {:.1} s with Patroni",
            of_ours[turn - 1],
            of_patroni[turn - 1]
        );
    }
    let (ours, peer) = (median(of_ours), median(of_patroni));
    let ratio = ours / peer;
    Ok(vec![
        json!({ "bench": "db", "name": "failover_s", "value": ours, "unit": "s" }),
        json!({ "bench": "db", "name": "failover_s_patroni", "value": peer, "unit": "s" }),
        json!({ "bench": "db", "name": "failover", "value": ratio, "unit": "times patroni", "goal": GOAL, "met": ratio <= GOAL }),
        json!({ "bench": "db", "name": "transaction_ms", "value": through, "unit": "ms" }),
        json!({ "bench": "db", "name": "transaction_ms_direct", "value": direct, "unit": "ms" }),
        json!({ "bench": "db", "name": "transaction", "value": through / direct, "unit": "times direct" }),
    ])
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}

/// The time from the loss of the primary's server to the next row that is safe. The server is back, and its member has
/// everything, when this returns.
fn lose_ours(city: &mut City, shop: &mut Shop) -> Result<f64> {
    let (_, witness) = guest_beside(city, shop.primary)?;
    let writer = Writer::start(city, shop, witness)?;
    let took = time_to_next_row(&writer, || city.servers.get(shop.primary)?.kill_everything().map(drop))?;
    writer.end()?;
    city.start(shop.primary)?;
    shop.wait_whole(city, witness)?;
    Ok(took)
}

/// `kill` ends the server that the client's rows go to.
pub(super) fn time_to_next_row(writer: &Writer, kill: impl FnOnce() -> Result<()>) -> Result<f64> {
    writer.until(0, ROWS, BACK_WITHIN)?;
    let next_run = writer.next_run();
    let killed_at = now();
    kill()?;
    let back = writer.until(next_run, 1, BACK_WITHIN)?;
    Ok((back - killed_at).as_secs_f64())
}

/// Milliseconds of a transaction that writes a row: through the database's address, and in the primary's own network.
fn latencies(city: &City, shop: &Shop) -> Result<(f64, f64)> {
    std::fs::write(city.share().join("speed.sql"), "INSERT INTO speed VALUES (1);\n")
        .context("the transaction cannot be written")?;
    let words = |address: &str, port: &str| {
        let words =
            ["-n", "-c", "1", "-T", TIMED_S, "-f", "speed.sql", "-U", &shop.name, "-h", address, "-p", port];
        [&[PGBENCH][..], &words, &[&shop.inner]].concat().into_iter().map(str::to_owned).collect::<Vec<_>>()
    };
    let through = words(&shop.address, &shop.port);
    let (_, witness) = guest_beside(city, shop.primary)?;
    let through = latency(&mut shop.client(city, witness, &strs(&through))?)?;
    let engine = wait_until(Duration::from_secs(5), || postgres_on(city, shop.primary));
    let engine = engine.with_context(|| format!("no PostgreSQL is seen on {}", shop.primary))?.to_string();
    let inside =
        [vec!["nsenter".to_owned(), "--net".into(), "--target".into(), engine], words("127.0.0.1", "5432")];
    let mut direct = city.command(shop.primary, &strs(&inside.concat()))?;
    let direct = latency(direct.env("PGPASSWORD", &shop.password).env("PGSSLMODE", "disable"))?;
    Ok((through, direct))
}

fn strs(words: &[String]) -> Vec<&str> {
    words.iter().map(String::as_str).collect()
}

/// A process of the engine on a server.
fn postgres_on(city: &City, server: &str) -> Option<u32> {
    let server = city.servers.servers.iter().find(|it| it.name == server)?;
    let is_engine = |pid: &u32| {
        std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name.trim() == "postgres")
    };
    server.pids().ok()?.into_iter().find(is_engine)
}

fn latency(command: &mut Command) -> Result<f64> {
    let done = command.output().context("pgbench cannot be started")?;
    let said = String::from_utf8_lossy(&done.stdout);
    ensure!(done.status.success(), "pgbench failed: {}", String::from_utf8_lossy(&done.stderr).trim());
    let line = said.lines().find_map(|line| line.strip_prefix("latency average = ")?.strip_suffix(" ms"));
    line.and_then(|number| number.parse().ok()).with_context(|| format!("pgbench told no latency: {said}"))
}
