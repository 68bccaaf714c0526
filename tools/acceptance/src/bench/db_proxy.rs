//! Measures the database proxy's overhead: pgbench on PostgreSQL, sysbench on MariaDB, and the time to connect to each.
//!
//! ```text
//!   direct    the client is in the network of the primary's sandbox
//!   proxy     the client is behind a router on another server: proxy ─TLS─▶ gateway ─▶ primary
//! ```
//! The routes alternate, and medians are compared. Commits wait for a replica in both. Clients use no TLS, as the engines have none.

use std::{fs, process::Command};

use anyhow::{Context, Result, ensure};
use scp_servers::City;
use serde_json::{Value, json};

use super::db::median;
use crate::{
    demo::database::{Shop, guest_beside},
    progress,
};

const TURNS: usize = 3;
const RATE_GOAL: f64 = 0.85;
const CONNECTION_GOAL: f64 = 1.5;
/// A workload of sysbench in which each event is a login.
const CONNECT: &str = "
    function thread_init() driver = sysbench.sql.driver() end
    function event() driver:connect():disconnect() end";

/// How an engine is measured.
struct Load {
    engine: &'static str,
    process: &'static str,
    /// Name of the load generator, used in the names of the measurements.
    tool: &'static str,
    prepare: String,
    run: String,
    connect: String,
}

fn loads() -> [Load; 2] {
    let sysbench = |driver: &str, rest: &str| {
        let login = ["host=$HOST", "port=$PORT", "user=$NAME", "db=$NAME", "password=$PGPASSWORD"];
        format!(
            "sysbench --db-driver={driver} {} {rest}",
            login.map(|it| format!("--{driver}-{it}")).join(" ")
        )
    };

    let pgbench = |rest: &str| format!("pgbench -h $HOST -p $PORT -U $NAME {rest} $NAME");
    let connect = "--time=2 ./connect.lua run";
    [
        Load {
            engine: "postgres",
            process: "postgres",
            tool: "pgbench",
            prepare: pgbench("--initialize --scale=4"),
            run: pgbench("--no-vacuum --client=4 --time=5"),
            connect: sysbench("pgsql", connect),
        },
        Load {
            engine: "mysql",
            process: "mariadbd",
            tool: "sysbench",
            prepare: sysbench("mysql", "oltp_read_write prepare"),
            run: sysbench("mysql", "--threads=4 --time=5 oltp_read_write run"),
            connect: sysbench("mysql", connect),
        },
    ]
}

pub(super) fn measure(city: &City) -> Result<Vec<Value>> {
    city.write("connect.lua", CONNECT)?;
    let mut measures = Vec::new();
    for load in loads() {
        let mut shop = Shop::create(city, load.engine)?;
        let (_, witness) = guest_beside(city, shop.primary)?;
        shop.wait_whole(city, witness)?;

        let engine =
            process_on(city, shop.primary, load.process).context("the primary's engine is not seen")?;
        let ways = Ways { city, shop: &shop, witness, engine: engine.to_string() };
        output(&mut ways.direct(&load.prepare)?)?;

        let (rates, logins) = (ways.rates(&load.run)?, ways.rates(&load.connect)?);
        let (rate, time) = (rates.proxy / rates.direct, logins.direct / logins.proxy);
        progress!("{}: {rate:.2} of the direct rate, {time:.2} times the time to connect", load.engine);

        let (tool, connect) = (load.tool, format!("connect_{}", load.engine));
        let measure = |name: String, value: f64, unit| json!({ "bench": "db", "name": name, "value": value, "unit": unit });
        measures.extend([
            measure(format!("{tool}_tps"), rates.proxy, "1/s"),
            measure(format!("{tool}_tps_direct"), rates.direct, "1/s"),
            json!({ "bench": "db", "name": tool, "value": rate, "unit": "times direct", "goal": RATE_GOAL, "met": rate >= RATE_GOAL }),
            measure(format!("{connect}_ms"), 1000.0 / logins.proxy, "ms"),
            measure(format!("{connect}_ms_direct"), 1000.0 / logins.direct, "ms"),
            json!({ "bench": "db", "name": connect, "value": time, "unit": "times direct", "goal": CONNECTION_GOAL, "met": time <= CONNECTION_GOAL }),
        ]);
        city.scpctl(witness, &["db", "delete", &shop.name, "--yes"])?;
    }

    Ok(measures)
}

/// The two routes to a primary: direct, and through the proxy.
struct Ways<'a> {
    city: &'a City,
    shop: &'a Shop,
    witness: &'a str,
    /// The pid of one of the primary's processes.
    engine: String,
}

/// Measured rates, in events per second.
struct Rates {
    proxy: f64,
    direct: f64,
}

impl Ways<'_> {
    fn with_login(&self, mut command: Command, address: &str) -> Command {
        let Shop { name, port, password, .. } = self.shop;
        command.env("HOST", address).env("PORT", port).env("NAME", name).env("PGPASSWORD", password);
        command.env("PGSSLMODE", "disable");
        command
    }

    fn proxy(&self, line: &str) -> Result<Command> {
        Ok(self
            .with_login(self.shop.client(self.city, self.witness, &["sh", "-c", line])?, &self.shop.address))
    }

    fn direct(&self, line: &str) -> Result<Command> {
        let words = ["nsenter", "--net", "--target", &self.engine, "sh", "-c", line];
        Ok(self.with_login(self.city.command(self.shop.primary, &words)?, "127.0.0.1"))
    }

    fn rates(&self, line: &str) -> Result<Rates> {
        let (mut proxy, mut direct) = (Vec::new(), Vec::new());
        for _ in 0..TURNS {
            proxy.push(rate(&output(&mut self.proxy(line)?)?)?);
            direct.push(rate(&output(&mut self.direct(line)?)?)?);
        }
        Ok(Rates { proxy: median(proxy), direct: median(direct) })
    }
}

/// The oldest process of that name on a server.
fn process_on(city: &City, server: &str, name: &str) -> Option<u32> {
    let server = city.server(server).ok()?;
    let has_name =
        |pid: &u32| fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|it| it.trim() == name);
    server.pids().ok()?.into_iter().filter(has_name).min()
}

fn output(command: &mut Command) -> Result<String> {
    let done = command.output().context("the client cannot be started")?;
    let (out, err) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    ensure!(done.status.success(), "the client failed: {out}{err}");
    Ok(out.into_owned())
}

/// Parses the rate from the report of pgbench or sysbench.
fn rate(report: &str) -> Result<f64> {
    let number = |label: &str| -> Option<f64> {
        report.split_once(label)?.1.split_whitespace().next()?.trim_end_matches('s').parse().ok()
    };
    let of_sysbench = || Some(number("total number of events:")? / number("total time:")?);
    number("tps =").or_else(of_sysbench).with_context(|| format!("the client reported no rate: {report}"))
}
