//! Every operation on a volume survives kill -9 of any process that takes part, at any step, and nobody has to fix anything.
//!
//! A *step* is the beginning or the end of an op on some server, as its `scpd` logs it. A *round* takes a volume through all
//! operations, and in each of them kills one kind of process at the same step. Afterwards the operation has to complete, with
//! the right bytes in every copy. Meanwhile the guest writes records to its root disk, whose processes are killed too.

use std::{
    fs,
    io::{Read, Seek, SeekFrom},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use scp_servers::{
    City, Options, Part, SOON, Signal, now, pause,
    records::{AREA, Damage, RECORDER, read_copy},
    run,
};
use serde_json::Value;

use super::{SERVERS, common::is_current, timeline::Timeline, volume::Ledger};
use crate::{cargo, guest, progress};

const PARTS: [Part; 4] = [Part::Scpd, Part::Head, Part::Copy, Part::Gate];
/// The arguments of `scpctl volume` for each operation, in order. `N` is the number of the round.
const OPERATIONS: [&str; 9] = [
    "create dataN --size 8MiB --vm ledger",
    "resize dataN 16MiB",
    "replicas dataN 3",
    "snapshot dataN snapshotN",
    "replicas dataN 2",
    "detach dataN",
    "revert dataN snapshotN --purge",
    "attach dataN ledger",
    "delete otherN --purge",
];
/// Number of bytes at the start of the volume that are written and compared.
const PATTERN_BYTES: u64 = 1 << 20;
/// An operation counts as finished once its command has returned and no step was logged for this long.
const QUIET: Duration = Duration::from_millis(500);

/// Which combinations of operation, process and step are tested.
#[derive(Debug, Clone, Copy)]
pub enum Extent {
    /// Tests each operation once, and rotates through the processes to kill and the steps at which to kill them.
    Sample,
    All,
}

pub fn check(extent: Extent) -> Result<()> {
    guest::city(&cargo::build_binaries()?, &Options::default())?.run(|city| play(city, extent))
}

fn play(city: &mut City, extent: Extent) -> Result<()> {
    let timeline = &mut Timeline::begin();
    super::found(city, timeline)?;
    super::supply(city, timeline)?;

    // Slow the writer down: at full speed it would occupy a processor, and run out of space.
    let ledger = Ledger::create(city, &RECORDER.replace("at=$((at + 1))", "sleep 0.1; at=$((at + 1))"))?;
    ledger.records.wait_for(1)?;

    let mut test = Test { city, ledger, round: 0, kills: 0, pattern: 0, in_snapshot: 0 };
    match extent {
        Extent::Sample => test.play_round(|operation| (PARTS[operation % PARTS.len()], operation % 3))?,
        Extent::All => {
            for part in PARTS {
                test.play_all_steps(part)?;
            }
        }
    }

    let acknowledged = test.ledger.records.acknowledged();
    for copy in retry(|| test.read_copies("ledger", AREA))? {
        let damage = acknowledged.compare(&copy);
        ensure!(damage == Damage::default(), "the guest's root disk: {damage:?}");
    }
    ensure!(acknowledged.runs.len() == 1, "the guest was restarted");
    ensure!(test.kills > 0, "no step was seen in the logs");

    progress!(
        "{} kills in {} rounds; none of {} records is lost",
        test.kills,
        test.round,
        acknowledged.records.len()
    );
    Ok(())
}

/// Retries until an attempt succeeds or the time limit passes.
fn retry<T>(attempt: impl FnMut() -> Result<T>) -> Result<T> {
    scp_servers::retry(SOON, Duration::from_millis(200), attempt)
}

struct Test<'a> {
    city: &'a mut City,
    ledger: Ledger,
    round: usize,
    kills: usize,
    /// The byte that fills the volume. The next field is the same for its snapshot.
    pattern: u8,
    in_snapshot: u8,
}

impl Test<'_> {
    /// Kills `part` at step 0, 1, 2 and so on, until no operation reaches that step.
    fn play_all_steps(&mut self, part: Part) -> Result<()> {
        for step in 0.. {
            let before = self.kills;
            self.play_round(|_| (part, step))?;
            if self.kills == before {
                break;
            }
        }
        Ok(())
    }

    /// Takes a volume through all operations once. For each operation, `victim` returns which process to kill, and at which step.
    fn play_round(&mut self, victim: impl Fn(usize) -> (Part, usize)) -> Result<()> {
        (self.round, self.pattern) = (self.round + 1, 0);
        self.volume("create otherN --size 8MiB")?;
        pause(QUIET * 2);

        for (index, operation) in OPERATIONS.into_iter().enumerate() {
            let (part, step) = victim(index);
            let played = self.interrupt(operation, part, step).and_then(|()| self.verify(operation));
            played.with_context(|| format!("volume {operation}, with {part:?} killed at step {step}"))?;
        }

        self.volume("detach dataN")?;
        self.volume("delete dataN --purge")?;
        self.city.scpctl("n1", &["image", "delete", &format!("snapshot{}", self.round)])?;

        retry(|| {
            let servers = self.city.servers.servers.iter();
            let copies =
                servers.map(|server| Ok(server.pids_of(Part::Copy)?.len())).sum::<Result<usize>>()?;
            ensure!(copies == 2, "{copies} copies are left, and the root disk has two");
            Ok(())
        })
    }

    fn command(&self, operation: &str) -> Result<std::process::Command> {
        let line = format!("volume {operation} --wait --timeout 90 --output json")
            .replace('N', &self.round.to_string());
        self.city.command("n1", &["scpctl"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
    }

    fn volume(&self, operation: &str) -> Result<String> {
        scp_servers::output(&mut self.command(operation)?)
    }

    fn interrupt(&mut self, operation: &str, part: Part, step: usize) -> Result<()> {
        let mut steps = Steps::follow(self.city)?;
        let mut typed = self.command(operation)?.stdin(Stdio::null()).stdout(Stdio::null()).spawn()?;
        let mut active_at = now();
        while steps.on.len() <= step && active_at.elapsed() < QUIET {
            if steps.read()? || typed.try_wait()?.is_none() {
                active_at = now();
            }
            pause(Duration::from_millis(1));
        }

        if let Some(server) = steps.on.get(step) {
            let server = if part == Part::Head { self.ledger.home } else { server };
            self.kill(server, part)?;
            progress!("volume {operation}: {part:?} on {server} killed at step {step}");
        }

        // A snapshot reads through the killed processes, so it may fail with an error. In that case, repeat the command.
        if !typed.wait()?.success() {
            ensure!(operation.starts_with("snapshot"), "the command failed");
            let name = format!("snapshot{}", self.round);
            retry(|| self.city.scpctl("n1", &["image", "show", &name]).or_else(|_| self.volume(operation)))?;
        }

        Ok(())
    }

    fn kill(&mut self, server: &str, part: Part) -> Result<()> {
        self.kills += 1;
        if part != Part::Scpd {
            return self.city.servers.get(server)?.kill(part).map(drop);
        }
        self.city.end_scpd(server, Signal::KILL)?;
        self.city.start_scpd(server)
    }

    /// Checks that the guest keeps writing, every replica has the expected data, and the volume accepts a write.
    fn verify(&mut self, operation: &str) -> Result<()> {
        self.ledger.records.wait_for(2)?;
        retry(|| self.whole("ledger"))?;

        match operation.split(' ').next() {
            Some("snapshot") => self.in_snapshot = self.pattern,
            Some("revert") => self.pattern = self.in_snapshot,
            _ => {}
        }

        let (id, volume) = retry(|| self.whole("dataN"))?;
        if volume["vm"].is_null() {
            return Ok(());
        }

        for copy in retry(|| self.read_copies("dataN", (0, PATTERN_BYTES)))? {
            ensure!(copy == vec![self.pattern; PATTERN_BYTES as usize], "a copy lacks what was written");
        }
        self.pattern += 1;

        let head = format!("nbd+unix:///disk?socket=/run/scp/volumes/{id}/guest.sock");
        let write = format!("write -P {} 0 {PATTERN_BYTES}", self.pattern);
        let words = ["timeout", "30", "qemu-io", "-f", "raw", "-c", &write, &head];
        retry(|| run(&mut self.city.command(self.ledger.home, &words)?))
    }

    /// Returns the volume with its id, if it has exactly the expected replicas and all are in sync.
    fn whole(&self, name: &str) -> Result<(String, Value)> {
        let volume: Value = serde_json::from_str(&self.volume(&format!("show {name}"))?)?;
        let copies = volume["replicas"].as_array().context("a volume has copies")?;
        let are_current = copies.iter().all(is_current);
        ensure!(are_current && volume["wanted_replicas"] == copies.len(), "it is not whole: {volume}");
        Ok((volume["id"].as_str().context("a volume has an id")?.to_owned(), volume))
    }

    fn read_copies(&self, name: &str, area: (u64, u64)) -> Result<Vec<Vec<u8>>> {
        let (id, volume) = self.whole(name)?;
        let copies = volume["replicas"].as_array().context("a volume has copies")?;
        let servers = self.city.servers.servers.iter();
        let holders = servers.filter(|server| copies.iter().any(|copy| copy["node"]["name"] == server.name));
        holders.map(|server| read_copy(server, &id, area)).collect()
    }
}

/// The steps (starts and ends of ops) found in the servers' logs.
struct Steps {
    logs: Vec<(&'static str, fs::File)>,
    /// The server of each step.
    on: Vec<&'static str>,
}

impl Steps {
    fn follow(city: &City) -> Result<Self> {
        let mut logs = Vec::new();
        for server in SERVERS {
            let mut log = fs::File::open(city.servers.run.dir.join(server).join("scpd.log"))?;
            log.seek(SeekFrom::End(0))?;
            logs.push((server, log));
        }
        Ok(Self { logs, on: Vec::new() })
    }

    /// Reads the logs, and returns whether they have new steps.
    fn read(&mut self) -> Result<bool> {
        let before = self.on.len();
        for (server, log) in &mut self.logs {
            let mut text = String::new();
            log.read_to_string(&mut text)?;
            let steps =
                text.lines().filter(|line| line.contains("carrying out") || line.contains("carried out"));
            self.on.extend(steps.map(|_| *server));
        }

        Ok(self.on.len() > before)
    }
}
