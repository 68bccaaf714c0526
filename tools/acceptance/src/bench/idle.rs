//! `cargo xtask bench idle`: the processor time that ten idle shops, each with a database and a share, cost on three servers.
//!
//! The figures are percent of one core, as the mean of the servers. A process's time includes that of the children that it has
//! waited for. "With the engines" is every process of a server: also MariaDB, Apache, nfs-ganesha and libvirt. Kernel threads
//! are not counted.
//!
//! The binaries are those of `cargo xtask release`, or those in `SCP_BINARIES`.

use std::{collections::BTreeMap, fs, time::Duration};

use anyhow::{Result, ensure};
use scp_servers::{City, Options, Server, now, pause};
use serde_json::{Value, json};

use crate::{
    demo::{self, common::create_public_network},
    guest,
    packages::{self, Step},
    progress,
};

const SHOPS: usize = 10;
const SCPD_PERCENT_MAX: f64 = 5.0;
const TOTAL_PERCENT_MAX: f64 = 10.0;
/// Delay before measuring, in which the first backups finish.
const SETTLE: Duration = Duration::from_secs(60);
/// Duration of the measurement. It is long enough to include work that runs once a minute.
const WINDOW: Duration = Duration::from_secs(60);
/// `USER_HZ`, the unit of times in `/proc`.
const TICKS_PER_S: f64 = 100.0;

pub fn measure() -> Result<Vec<Value>> {
    packages::install(&[Step::Build, Step::Servers])?;
    let mut city = guest::city(&super::release_binaries()?, &Options::default())?;
    push_shops(&mut city)?;
    pause(SETTLE);
    progress!("measuring for {} s", WINDOW.as_secs());
    let sample = || city.servers.servers.iter().map(ticks_by_kind).collect::<Result<Vec<_>>>();
    let (started, before) = (now(), sample()?);
    pause(WINDOW);
    let (elapsed, after) = (started.elapsed(), sample()?);
    let status = city.ask("n1", &["status"])?;
    let working = &status["services"]["applications"]["working"];
    ensure!(
        status["survives"] == 1 && (working.is_null() || *working == SHOPS),
        "the shops do not all work: {}",
        status["sentence"]
    );
    city.servers.end()?;

    let measure = |name: &str, includes: &dyn Fn(&str) -> bool, goal: Option<f64>| {
        let sum = |ticks: &Ticks| ticks.iter().filter(|it| includes(it.0)).map(|it| it.1).sum::<f64>();
        let percent = |ticks: f64| (ticks / TICKS_PER_S / elapsed.as_secs_f64() * 1e4).round() / 100.0;
        let used: Vec<f64> =
            before.iter().zip(&after).map(|(before, after)| sum(after) - sum(before)).collect();
        let mean = percent(used.iter().sum::<f64>() / used.len() as f64);
        let servers: Vec<f64> = used.into_iter().map(percent).collect();
        let mut measure = json!({ "bench": "idle", "name": name, "value": mean, "unit": "% of a core", "servers": servers });
        if let Some(goal) = goal {
            (measure["goal"], measure["met"]) = (json!(goal), json!(mean <= goal));
        }

        measure
    };
    let kinds: Ticks = after.iter().flat_map(Clone::clone).collect();
    let parts = kinds.keys().map(|kind| measure(&format!("idle_cpu: {kind}"), &|it| it == kind, None));
    let totals = [
        measure("idle_cpu_scpd", &|kind| kind.starts_with("scpd"), Some(SCPD_PERCENT_MAX)),
        measure("idle_cpu_with_engines", &|_| true, Some(TOTAL_PERCENT_MAX)),
    ];
    Ok(totals.into_iter().chain(parts.filter(|part| part["value"] != 0.0)).collect())
}

fn push_shops(city: &mut City) -> Result<()> {
    demo::found_quietly(city)?;
    create_public_network(city)?;
    demo::app::pack(city, "shop", |page| page)?;

    for number in 1..=SHOPS {
        let name = format!("shop-{number}");
        city.scpctl(
            "n1",
            &["app", "push", "shop.zip", "--name", &name, "--db", "mysql", "--import", "shop.sql", "--wait"],
        )?;
        progress!("{number} of {SHOPS} shops run");
    }

    Ok(())
}

/// Processor time by kind of process: the program's name, with the subcommand for `scpd`.
type Ticks = BTreeMap<String, f64>;

fn ticks_by_kind(server: &Server) -> Result<Ticks> {
    let mut ticks = Ticks::new();
    for (kind, own, children) in server.pids()?.into_iter().filter_map(times_of) {
        *ticks.entry(format!("{kind}, children")).or_default() += children;
        *ticks.entry(kind).or_default() += own;
    }
    Ok(ticks)
}

/// Returns a process's kind, its CPU time in clock ticks, and the CPU time of its exited children.
fn times_of(pid: u32) -> Option<(String, f64, f64)> {
    let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).ok();
    let (stat, arguments) = (read("stat")?, read("cmdline")?);
    let program = fs::read_link(format!("/proc/{pid}/exe")).ok()?;
    let kind = match (program.file_name()?.to_str()?, arguments.split('\0').nth(1)) {
        ("scpd", Some(subcommand)) if !subcommand.starts_with('-') => format!("scpd {subcommand}"),
        (program, _) => program.to_owned(),
    };

    // utime, stime, cutime and cstime are fields 14 to 17. The second field, in parentheses, may contain spaces.
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(11);
    let mut next = || fields.next()?.parse::<f64>().ok();
    Some((kind, next()? + next()?, next()? + next()?))
}
