//! The hardship demo: WordPress, PostgreSQL and a VM on servers that are slow, busy, disconnected, full, and without power.
//!
//! ```text
//!   each scene:  the fault, and proof that it took effect ─▶ the city recovers ─▶ all acknowledged writes are read back
//!   throughout:  four clients write from outside the city, and `scpctl status` is polled each second
//! ```
//! A scene that misses a goal prints a diagnosis and saves the servers' logs; the next scene still runs.
//!
//! `SCP_HARDSHIP` shortens a run, and the output repeats it. It is a list of scenes and sizes, for example
//! `busy,power,busy_s=20,snapshot_mib=64`.

mod busy;
mod history;
mod monitor;
pub(super) mod scenes;
mod services;

use std::{
    collections::BTreeSet,
    fs,
    path::PathBuf,
    process::Stdio,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use scp_servers::{City, now};
use serde_json::{Value, json};

use self::{
    history::{Sample, Verdict},
    monitor::Monitor,
    services::{APP, Client, DATABASE, Services, VM},
};
use super::{
    SERVERS,
    common::items,
    figures::Figures,
    timeline::{Timeline, seconds},
};
use crate::{
    args,
    packages::{self, Step},
    progress,
};

type Scene = (&'static str, fn(&mut Hardship) -> Result<()>);

const SCENES: [Scene; 5] = [
    ("slow", scenes::slow_disks),
    ("busy", busy::run),
    ("switch", scenes::switch_restart),
    ("full", scenes::full_disks),
    ("power", scenes::power_cut),
];
/// Timeout for a recovery: three times the goal for full disks, so that a slow recovery is still measured.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const LOGS: &str = "/var/tmp/scp-hardship";

struct Selection {
    scenes: Vec<Scene>,
    busy: Duration,
    snapshot_mib: u64,
}

impl Selection {
    fn parse(list: &str) -> Result<Self> {
        let mut selection = Self { scenes: Vec::new(), busy: Duration::from_secs(300), snapshot_mib: 2048 };
        for item in list.split_terminator(',') {
            let size = item.split_once('=').and_then(|(name, size)| Some((name, size.parse().ok()?)));
            match (size, SCENES.iter().find(|scene| scene.0 == item)) {
                (Some(("busy_s", size)), _) => selection.busy = Duration::from_secs(size),
                (Some(("snapshot_mib", size)), _) => selection.snapshot_mib = size,
                (_, Some(scene)) => selection.scenes.push(*scene),
                _ => bail!(
                    "SCP_HARDSHIP has {item:?}; use slow, busy, switch, full, power, busy_s=N or snapshot_mib=N"
                ),
            }
        }

        if selection.scenes.is_empty() {
            selection.scenes = SCENES.to_vec();
        }
        Ok(selection)
    }
}

struct Hardship<'a> {
    city: &'a mut City,
    monitor: &'a Monitor,
    selection: &'a Selection,
    figures: Figures,
    /// Missed goals, and scenes that could not finish.
    failures: Vec<String>,
    lost: BTreeSet<(Client, u64)>,
}

pub fn play(city: &mut City, options: args::Demo) -> Result<()> {
    let list = std::env::var("SCP_HARDSHIP").ok();
    let selection = Selection::parse(list.as_deref().unwrap_or_default())?;
    packages::install(&[Step::Runtimes])?;
    city.add_own_disks()?;

    let services = super::found_quietly(city)
        .and_then(|()| super::supply(city, &mut Timeline::begin()))
        .and_then(|()| Services::create(city))
        .inspect_err(|_| diagnose(city, "setup", 0))?;
    let monitor = Monitor::new(city.reopen()?, services);

    let (figures, failures, lost) = (Figures::new(&[]), Vec::new(), BTreeSet::new());
    let mut demo = Hardship { city, monitor: &monitor, selection: &selection, figures, failures, lost };
    std::thread::scope(|scope| {
        let _running = monitor.start(scope);
        demo.run()
    })?;
    demo.figures.set("shortened_by", list);
    demo.figures.report_failures(&demo.failures, options)
}

impl Hardship<'_> {
    fn run(&mut self) -> Result<()> {
        self.settle().inspect_err(|_| diagnose(self.city, "setup", 0))?;
        let started = now();

        for scene in &self.selection.scenes {
            self.run_scene(*scene);
        }

        let history = self.monitor.history();
        for client in Client::ALL {
            self.figures.values["acknowledged_writes"][client.name()] =
                json!(history.writes.acknowledged(client).count());
        }

        self.figures.set("status_polls", history.samples.len());
        self.figures.set("status_early", history.count(Verdict::Early, started));
        self.goal("status_lies", history.count(Verdict::Lie, started), 0);
        Ok(())
    }

    fn run_scene(&mut self, scene: Scene) {
        let (name, run) = scene;
        progress!("=== scene {name}");

        let (started, failures) = (now(), self.failures.len());
        let first_event = last_event(self.city).unwrap_or_default();
        let steps = [run(self), self.settle().context("the city has not recovered"), self.audit()];
        self.failures
            .extend(steps.into_iter().filter_map(Result::err).map(|error| format!("{name}: {error:#}")));

        let history = self.monitor.history();
        for client in Client::ALL {
            self.figures.values["longest_outage_s"][name][client.name()] =
                json!(seconds(history.writes.longest_gap(client, started, now())));
        }

        let (lies, description) = (history.count(Verdict::Lie, started), history.describe(started));
        drop(history);
        description.lines().filter(|line| line.contains("Early for ")).for_each(|line| progress!("{line}"));
        progress!("longest outages in seconds: {}", self.figures.values["longest_outage_s"][name]);

        if lies > 0 || self.failures.len() > failures {
            progress!("scene {name} FAILED, with {lies} lies: {}", self.failures[failures..].join("; "));
            eprintln!("--- first lines and clients, from the start of the scene\n{description}");
            diagnose(self.city, name, first_event);
        }
    }

    /// Records a figure that has an upper limit.
    fn goal<T: PartialOrd + Into<Value> + std::fmt::Display>(&mut self, name: &str, value: T, most: T) {
        progress!("{name}: {value} (at most {most})");
        if value > most {
            self.failures.push(format!("{name} is {value}, above {most}"));
        }
        self.figures.values[name] = value.into();
    }

    /// Commits a change to the city's state.
    fn write_to_api(&self, server: &str) -> Result<()> {
        let label = format!("written={:.0}", progress::seconds() * 1000.0);
        self.city.scpctl(server, &["vm", "label", VM, &label, "--timeout", "20"]).map(drop)
    }

    /// Waits, without intervening, until every client has completed a write and `scpctl status` reports all services as working.
    fn wait_for_services(&self, since: Instant) -> Result<()> {
        retry(RECOVERY_TIMEOUT, || self.check_services(since))
    }

    fn check_services(&self, since: Instant) -> Result<()> {
        let history = self.monitor.history();
        for client in Client::ALL {
            let error = history.writes.last_error(client);
            ensure!(history.writes.has_written(client, since), "{} are not written: {error}", client.name());
        }

        let sample = history.samples.last().filter(|sample| sample.at > since);
        let Sample { claimed, sentence, .. } = sample.context("status does not answer")?;
        ensure!(*claimed == Client::ALL, "status reports: {sentence}");

        Ok(())
    }

    /// Waits until the services work and have their redundancy.
    fn settle(&self) -> Result<()> {
        let since = now();
        retry(RECOVERY_TIMEOUT, || {
            self.check_services(since)?;
            check_redundancy(self.city, &[APP, DATABASE])
        })
    }

    /// Reads back all writes that were acknowledged so far. `lost_writes` is null if a service cannot be read.
    fn audit(&mut self) -> Result<()> {
        self.figures.values["lost_writes"] = Value::Null;
        for client in Client::ALL {
            let written: BTreeSet<u64> =
                self.monitor.history().writes.acknowledged(client).map(|write| write.number).collect();
            let last = written.last().copied().unwrap_or_default();
            let stored = retry(Duration::from_secs(20), || self.monitor.services.read(client, last));
            let stored = stored.with_context(|| format!("{} cannot be read back", client.name()))?;
            self.lost.extend(written.difference(&stored).map(|number| (client, *number)));
        }

        self.figures.set("lost_writes", self.lost.len());
        ensure!(self.lost.is_empty(), "acknowledged writes are lost: {:?}", self.lost);

        Ok(())
    }
}

/// Fails unless the city survives the loss of a server, and each of these databases has two replicas.
pub(super) fn check_redundancy(city: &City, databases: &[&str]) -> Result<()> {
    let status = status(city, "n1")?;
    ensure!(status["nodes_up"] == 3 && status["survives"] == 1, "status reports: {}", status["sentence"]);

    for name in databases {
        let members = city.ask("n1", &["db", "show", name])?["members"].take();
        let replicas = items(&members).filter(|member| member["confirmed"] == true).count();
        ensure!(replicas == 2, "database {name} lacks a replica: {members}");
    }

    Ok(())
}

/// Retries for at most `limit`. Returns the first success, or the last error.
pub(super) fn retry<T>(limit: Duration, attempt: impl FnMut() -> Result<T>) -> Result<T> {
    scp_servers::retry(limit, RETRY_INTERVAL, attempt)
}

/// The output of `scpctl status`, whatever its exit status.
pub(super) fn status(city: &City, server: &str) -> Result<Value> {
    let mut command = city.command(server, &["timeout", "15", "scpctl", "status", "--output", "json"])?;
    let output = command.stdin(Stdio::null()).output()?;
    let status = serde_json::from_slice::<Value>(&output.stdout).ok().filter(|it| it["sentence"].is_string());
    status.with_context(|| format!("{server} has no status: {}", String::from_utf8_lossy(&output.stderr)))
}

pub(super) fn last_event(city: &City) -> Result<u64> {
    city.ask("n1", &["events", "--last", "1", "--timeout", "20"])?["sequence"]
        .as_u64()
        .context("there is no event")
}

/// Prints the status and the scene's events, and saves every log of the servers.
pub(super) fn diagnose(city: &City, scene: &str, first_event: u64) {
    const SAVE_LOGS: &str =
        "find /run/scp /var/lib/scp -xdev -name '*.log' -type f -exec cp --parents -t \"$0\" {} +";

    let run = |server: &str, script: &[&str]| -> Result<()> {
        let mut command =
            city.command(server, &[&["timeout", "-s", "KILL", "30", "sh", "-c"], script].concat())?;
        Ok(command.stdin(Stdio::null()).stdout(std::io::stderr()).status().map(drop)?)
    };

    let logs = PathBuf::from(LOGS).join(&city.servers.run.id).join(scene);
    let shown = run("n1", &[&format!("scpctl status; scpctl events --since {first_event} | tail -n 100")]);

    let saved = SERVERS.map(|server| {
        let to = logs.join(server);
        fs::create_dir_all(&to)?;
        fs::copy(city.servers.run.dir.join(server).join("scpd.log"), to.join("scpd.log"))?;
        run(server, &[SAVE_LOGS, &to.to_string_lossy()])
    });
    for error in saved.into_iter().chain([shown]).filter_map(Result::err) {
        progress!("the diagnosis is incomplete: {error:#}");
    }
    progress!("the servers' logs are in {}", logs.display());
}
