//! Background watchers that monitor the machine and the city's events during the demo.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{BufRead, BufReader},
    process::{Command, Stdio},
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

use anyhow::{Context, Result};
use scp_servers::{VmProcess, now, pause, vm_processes};
use serde_json::Value;

use crate::background::{KillOnDrop, Loops, lock};

/// Interval between scans of the process table. It is a tenth of a VM's start time, so no double run can hide
/// between two scans.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// The observations of one VM's processes.
#[derive(Debug, Clone, Default)]
pub struct Sightings {
    /// When each process was first seen: by pid, with the server's name.
    pub first: BTreeMap<u32, (Instant, String)>,
    /// How many times the VM began to run twice: scans that found several processes when the previous scan had found at most one.
    pub double_runs: u64,
    /// Number of scans.
    pub looks: u64,
}

impl Sightings {
    /// Counts the processes started after `moment`, which is the number of the VM's restarts on any server.
    pub fn begun_after(&self, moment: Instant) -> u64 {
        self.first.values().filter(|(at, _)| *at > moment).count() as u64
    }

    /// The first process seen after `moment` on a server other than `server`.
    pub fn elsewhere(&self, moment: Instant, server: &str) -> Option<(Instant, String)> {
        let others = self.first.values().filter(|(at, on)| *at > moment && on != server);
        others.min_by_key(|(at, _)| *at).cloned()
    }

    /// Whether the newest process is on that server.
    pub fn last_on(&self, server: &str) -> bool {
        self.first.values().max_by_key(|(at, _)| *at).is_some_and(|(_, on)| on == server)
    }

    /// Records the result of one scan.
    fn add(&mut self, at: Instant, alive: &BTreeMap<u32, String>, were_double: &mut bool) {
        self.looks += 1;
        for (pid, server) in alive {
            self.first.entry(*pid).or_insert_with(|| (at, server.clone()));
        }
        let are_double = alive.len() > 1;
        self.double_runs += u64::from(are_double && !*were_double);
        *were_double = are_double;
    }
}

/// Watches for QEMU processes with one UUID, in all namespaces, until it is stopped.
#[derive(Debug)]
pub struct ProcessWatch(Loops<Mutex<Sightings>>);

impl ProcessWatch {
    /// Starts watching. `names` maps namespaces to server names.
    pub fn start(uuid: &str, names: BTreeMap<u64, String>) -> Self {
        let (uuid, mut were_double) = (uuid.to_string(), false);
        Self(Loops::default().repeat(move |sightings: &Mutex<Sightings>| {
            // Skip a failed scan; the next one follows shortly.
            let Ok(processes) = vm_processes() else { return };
            let mut ours: Vec<_> = processes.into_iter().filter(|process| process.uuid == uuid).collect();
            // During a live migration there are two QEMU processes, so count only those that run the guest.
            // Filter twice, because a handover between the two checks of one pass makes both appear to run.
            if ours.len() > 1 && ours.iter().any(VmProcess::is_incoming) {
                ours.retain(VmProcess::runs_guest);
                ours.retain(VmProcess::runs_guest);
            }

            let alive = ours
                .iter()
                .map(|it| (it.pid, names.get(&it.namespace).cloned().unwrap_or_default()))
                .collect();
            lock(sightings).add(now(), &alive, &mut were_double);
            pause(LOOK_EVERY);
        }))
    }

    /// Returns the observations so far.
    pub fn seen(&self) -> Sightings {
        lock(&self.0.shared).clone()
    }

    /// Stops watching, and returns the observations.
    pub fn end(self) -> Sightings {
        lock(&self.0.end()).clone()
    }
}

/// Follows the city's events through one node; each gets the time at which it arrived here.
#[derive(Debug)]
pub struct EventWatch {
    _child: KillOnDrop,
    seen: Arc<Mutex<Vec<(Instant, Value)>>>,
}

impl EventWatch {
    /// Starts `command`, which must be `scpctl events --follow --output json`.
    pub fn start(command: &mut Command) -> Result<Self> {
        let command = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().context("scpctl cannot be started")?;
        let seen = Arc::new(Mutex::new(Vec::new()));
        let (stdout, events) =
            (child.stdout.take().expect("stdout was asked to be a pipe"), Arc::clone(&seen));
        std::thread::spawn(move || {
            for line in BufReader::new(stdout).lines().map_while(Result::ok) {
                if let Ok(event) = serde_json::from_str(&line) {
                    lock(&events).push((now(), event));
                }
            }
        });

        Ok(Self { _child: KillOnDrop(child), seen })
    }

    /// Number of events received so far.
    pub fn count(&self) -> usize {
        lock(&self.seen).len()
    }

    /// When the first event of that kind about that subject arrived, among those after `since`.
    pub fn arrival(&self, since: Instant, kind: &str, subject: &str) -> Option<Instant> {
        let events = lock(&self.seen);
        let found = events.iter().find(|(at, event)| {
            *at >= since && event["kind"] == kind && (event["subject"]["id"] == subject || subject.is_empty())
        });
        found.map(|(at, _)| *at)
    }

    /// The kinds of the received events, for the error message about a missing one.
    pub fn kinds(&self, since: Instant) -> BTreeSet<String> {
        let events = lock(&self.seen);
        let later = events.iter().filter(|(at, _)| *at >= since);
        later.filter_map(|(_, event)| event["kind"].as_str().map(String::from)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn alive(pids: &[u32]) -> BTreeMap<u32, String> {
        pids.iter().map(|pid| (*pid, format!("n{pid}"))).collect()
    }

    #[test]
    fn two_at_once_is_one_double_run_however_often_it_is_seen() {
        let (mut seen, mut were_double) = (Sightings::default(), false);
        for pids in [&[1][..], &[], &[2], &[1, 2], &[1, 2], &[2], &[2, 3]] {
            seen.add(now(), &alive(pids), &mut were_double);
        }
        assert_eq!(seen.double_runs, 2);
        assert_eq!(seen.looks, 7);
        assert_eq!(seen.first.keys().copied().collect::<Vec<_>>(), [1, 2, 3]);
    }

    #[test]
    fn a_vm_that_is_started_anew_or_elsewhere_is_counted_and_one_that_stays_is_not() {
        let (mut seen, mut were_double) = (Sightings::default(), false);
        let at = |seconds| now() + Duration::from_secs(seconds);
        let looks = [(1, &[1][..]), (2, &[1]), (3, &[]), (4, &[1])];
        looks.iter().for_each(|(second, pids)| seen.add(at(*second), &alive(pids), &mut were_double));

        let (restart, lost) = (now() + Duration::from_millis(1500), now() + Duration::from_millis(5500));
        assert_eq!((seen.begun_after(restart), seen.elsewhere(restart, "n1")), (0, None));
        assert!(seen.last_on("n1"));

        // The VM restarts on the same server, and then on another.
        seen.add(at(5), &BTreeMap::from([(8, "n1".to_owned())]), &mut were_double);
        assert_eq!((seen.begun_after(restart), seen.elsewhere(restart, "n1")), (1, None));

        seen.add(at(9), &alive(&[2]), &mut were_double);
        assert_eq!(seen.begun_after(restart), 2);

        let (found, server) = seen.elsewhere(lost, "n1").expect("it is on n2");
        assert!((3.0..4.0).contains(&(found - lost).as_secs_f64()) && server == "n2" && !seen.last_on("n1"));
    }

    #[test]
    fn one_after_the_other_is_no_double_run() {
        let (mut seen, mut were_double) = (Sightings::default(), false);
        for pids in [&[1][..], &[], &[2], &[]] {
            seen.add(now(), &alive(pids), &mut were_double);
        }
        assert_eq!(seen.double_runs, 0);
    }
}
