//! Real VMs in the city under test, observed through the process table.
//!
//! Two processes of one VM count as concurrent only while both can run: the process on a frozen server does nothing. When the
//! server thaws, its old process runs until the node has read the state and removed it. That time is measured as `ran_twice`,
//! and is a violation only if it does not end. Meanwhile fencing in the storage layer protects the data: see [`crate::volume`].
//!
//! Fencing distinguishes a VM's processes by epoch. Two processes with the same epoch on two servers are therefore always a
//! violation, as in `sim/`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{AtomicBool, Ordering},
    },
    thread::JoinHandle,
    time::Duration,
};

use anyhow::{Context, Result, bail};
use data_encoding::BASE64;
use scp_client::{
    client::{Client, Upload},
    v1::{ImageUpload, ListQuery, Visibility, VmCreate, VmPhase, Volume},
};
use scp_servers::{VmProcess, pause, records::RECORDER, vm_processes, wait_until};

use crate::{
    city::{SOON, Testbed},
    history::{Clock, Micros},
    scenario::{CityPlan, Step},
};

/// How often the process table is read: a tenth of what starting a VM takes.
const LOOK_EVERY: Duration = Duration::from_millis(50);

const IMAGE: &str = "guest";
const FLAVOR: &str = "tiny";

/// Uploads the guest image and creates the plan's VMs from it: v1, v2, …
pub fn supply(city: &Testbed, guest: &Path, plan: &CityPlan) -> Result<()> {
    let asked = city.members.keys().next().context("there is no city")?.clone();
    let about = ImageUpload { name: IMAGE.into(), visibility: Visibility::Public, ..ImageUpload::default() };
    let order = Upload { id: Client::new_image_id(), about, file: guest.to_owned() };
    city.ask(
        &asked,
        |client| async move { client.with_deadline(SOON).upload_image(&order, |_, _| {}).await },
    )?;

    for number in 1..=plan.vms {
        let order = VmCreate {
            name: format!("v{number}"),
            flavor: FLAVOR.into(),
            image: IMAGE.into(),
            user_data_base64: (plan.records && number == 1).then(|| BASE64.encode(RECORDER.as_bytes())),
            ..VmCreate::default()
        };
        city.ask(&asked, |client| async move { client.with_deadline(SOON).create_vm(&order).await })?;
    }

    let running = || {
        let vms = places(city, &asked).ok()?;
        vms.values().all(|(phase, _)| *phase == VmPhase::Running).then_some(())
    };
    wait_until(SOON, running).context("the VMs do not run")
}

/// Stops the VMs of a server and starts them again. This also turns local disks that an earlier release
/// created into replicated volumes.
pub fn restart(city: &Testbed, server: &str) -> Result<()> {
    let all = places(city, server)?;
    let ours = all.into_iter().filter(|(_, (_, node))| node.as_deref() == Some(server)).map(|(id, _)| id);
    let ours: Vec<String> = ours.collect();
    for (is_started, phase) in [(false, VmPhase::Stopped), (true, VmPhase::Running)] {
        for id in ours.clone() {
            city.ask(server, |client| async move {
                match is_started {
                    true => client.start_vm(&id, None).await,
                    false => client.stop_vm(&id, None).await,
                }
            })?;
        }

        let reached = || {
            let places = places(city, server).ok()?;
            ours.iter().all(|id| places.get(id).is_some_and(|(seen, _)| *seen == phase)).then_some(())
        };
        wait_until(SOON, reached).with_context(|| format!("the VMs of {server} are not {phase:?}"))?;
    }

    let volumes = city
        .ask(server, |client| async move { client.list_resources::<Volume>(ListQuery::default()).await })?;
    let has_disk =
        |id: &String| volumes.items.iter().any(|it| it.spec.vm.as_ref().is_some_and(|vm| vm.id == *id));
    match ours.iter().find(|id| !has_disk(id)) {
        None => Ok(()),
        Some(id) => bail!("the disk of VM {id} is no volume"),
    }
}

/// Each VM's phase and the server that the city says it is on, by id.
fn places(city: &Testbed, asked: &str) -> Result<BTreeMap<String, (VmPhase, Option<String>)>> {
    let vms = city.ask(asked, |client| async move { client.list_vms(ListQuery::default()).await })?;
    let place = |vm: scp_client::v1::Vm| (vm.id, (vm.phase, vm.node.map(|node| node.name)));
    Ok(vms.items.into_iter().map(place).collect())
}

/// The server that the first VM is on.
pub fn node(city: &Testbed) -> Option<String> {
    let mut asked = city.members.keys().filter(|name| city.is_alive(name));
    let vm =
        asked.find_map(|name| city.ask(name, |client| async move { client.get_vm("v1", None).await }).ok());
    vm?.node.map(|node| node.name)
}

/// Waits until every VM runs exactly once, on the reported node. Returns the violation otherwise.
pub fn verdict(city: &Testbed) -> Option<String> {
    let mut trouble = None;
    let well = wait_until(SOON, || {
        trouble = misplaced(city).unwrap_or_else(|error| Some(format!("{error:#}")));
        if trouble.is_some() {
            pause(LOOK_EVERY);
        }
        trouble.is_none().then_some(())
    });
    well.is_none().then_some(trouble).flatten()
}

fn misplaced(city: &Testbed) -> Result<Option<String>> {
    let asked = city.members.keys().next().context("there is no city")?;
    let processes = ours(city, vm_processes()?);
    for (id, (phase, node)) in places(city, asked)? {
        let on: Vec<&String> = processes.iter().filter(|(it, _)| it.uuid == id).map(|(_, on)| on).collect();
        if phase != VmPhase::Running || on.len() != 1 || Some(on[0]) != node.as_ref() {
            return Ok(Some(format!("vm {id} is {phase:?} on {node:?}, and has processes on {on:?}")));
        }
    }

    // Require every process's epoch to be known. Otherwise the check for two processes with the same epoch
    // would pass without testing anything.
    let unknown = processes.iter().find(|(process, _)| epoch(process).is_none());
    Ok(unknown
        .map(|(process, on)| format!("vm {} runs on {on} with an epoch that cannot be read", process.uuid)))
}

/// Returns a violation unless a VM was restarted within the step's `vms_back_ms` after its server was lost.
/// `restarted` is the time from the fault to the first new VM process.
pub fn late(step: &Step, restarted: Option<Micros>) -> Option<String> {
    let (word, within_ms) = (step.fault.word(), step.vms_back_ms?);
    let Some(after_ms) = restarted.map(|after| after / 1000) else {
        return Some(format!("no VM was started elsewhere after {word}"));
    };
    match after_ms.checked_sub(step.scpd_first_ms) {
        None => Some(format!("a VM was restarted {after_ms} ms after scpd ended, while its server lived")),
        Some(took_ms) if took_ms > within_ms => {
            Some(format!("a VM was started elsewhere only {took_ms} ms after {word}"))
        }
        Some(_) => None,
    }
}

/// Selects the processes on the city's servers, each with its server's name.
fn ours(city: &Testbed, processes: Vec<VmProcess>) -> Vec<(VmProcess, String)> {
    let servers = &city.servers.servers;
    let on =
        |process: &VmProcess| servers.iter().find(|server| server.namespace_inode() == process.namespace);
    processes.into_iter().filter_map(|process| Some((process.clone(), on(&process)?.name.clone()))).collect()
}

/// An interval during which a VM's process was observed on a server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sighting {
    /// The VM's id.
    pub vm: String,
    pub server: String,
    /// The process's epoch, or zero if unknown.
    pub epoch: u64,
    pub from: Micros,
    pub to: Micros,
}

/// A start time and an end time.
type Span = (Micros, Micros);

/// A process that was not seen for this long (three polls) did not run meanwhile.
const UNSEEN_MAX: Micros = 150_000;

/// Ids and names of all VMs; empty if no node responds.
pub fn names(city: &Testbed) -> Vec<(String, String)> {
    let ask =
        |name: &String| city.ask(name, |client| async move { client.list_vms(ListQuery::default()).await });
    let vms = city.members.keys().find_map(|name| ask(name).ok());
    vms.into_iter().flat_map(|vms| vms.items).map(|vm| (vm.id, vm.name)).collect()
}

/// Reads the epoch of a VM process from its libvirt domain definition.
fn epoch(process: &VmProcess) -> Option<u64> {
    let VmProcess { pid, uuid, .. } = process;
    let definition = fs::read_to_string(format!("/proc/{pid}/root/etc/libvirt/qemu/scp-{uuid}.xml")).ok()?;
    definition.split_once(" epoch=\"")?.1.split_once('"')?.0.parse().ok()
}

/// Reports a VM that runs on two servers with the same epoch.
fn twins(running: &[(u64, &VmProcess)]) -> Option<String> {
    let mut servers = BTreeMap::new();
    running.iter().find_map(|(epoch, VmProcess { uuid, namespace, .. })| {
        let other = servers.insert((uuid, epoch), namespace)?;
        (other != namespace).then(|| format!("vm {uuid} ran with epoch {epoch} on two servers concurrently"))
    })
}

/// The observations of VM processes so far.
#[derive(Debug, Default)]
struct Seen {
    /// For each process, keyed by pid and namespace: its VM, and the intervals in which it ran.
    spans: BTreeMap<(u32, u64), (String, Vec<Span>)>,
    /// When each process was first seen, by pid.
    first: BTreeMap<u32, Micros>,
    /// The intervals in which a VM ran in two processes at once.
    doubles: Vec<(Micros, Micros)>,
    /// Each process's epoch, by pid.
    epochs: BTreeMap<u32, u64>,
    /// VMs that ran on two servers with one epoch.
    twins: BTreeSet<String>,
}

impl Seen {
    fn look(&mut self, at: Micros, running: &[VmProcess], last: Option<Micros>) -> Option<Micros> {
        for process in running {
            self.first.entry(process.pid).or_insert(at);
            let (_, spans) = self
                .spans
                .entry((process.pid, process.namespace))
                .or_insert_with(|| (process.uuid.clone(), Vec::new()));
            match spans.last_mut().filter(|span| at - span.1 <= UNSEEN_MAX) {
                Some(span) => span.1 = at,
                None => spans.push((at, at)),
            }
        }

        let different: BTreeSet<&str> = running.iter().map(|process| process.uuid.as_str()).collect();
        if different.len() == running.len() {
            return None;
        }

        match (last, self.doubles.last_mut()) {
            (Some(_), Some(span)) => span.1 = at,
            (Some(_), None) | (None, _) => self.doubles.push((at, at)),
        }

        Some(at)
    }
}

/// Polls the VMs' processes during a run.
pub struct VmWatch {
    seen: Arc<Mutex<Seen>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

/// Ignores poisoning: no holder of this lock panics, so the data is consistent.
fn lock(seen: &Mutex<Seen>) -> MutexGuard<'_, Seen> {
    seen.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
}

impl VmWatch {
    pub fn start(city: &Testbed, clock: Clock) -> Self {
        let servers: BTreeSet<u64> =
            city.servers.servers.iter().map(scp_servers::Server::namespace_inode).collect();

        let (seen, stop) = (Arc::<Mutex<Seen>>::default(), Arc::new(AtomicBool::new(false)));
        let (sightings, told) = (seen.clone(), stop.clone());
        let thread = std::thread::spawn(move || {
            let mut double = None;
            while !told.load(Ordering::Relaxed) {
                // Skip a failed poll: the next one follows shortly.
                let Ok(mut processes) = vm_processes() else { continue };
                processes.retain(|process| servers.contains(&process.namespace) && !process.is_stopped());

                let at = clock.now();
                let with_epoch = |process| Some((epoch(process)?, process));
                let epochs: Vec<_> = processes.iter().filter_map(with_epoch).collect();
                let mut seen = lock(&sightings);
                seen.twins.extend(twins(&epochs));
                seen.epochs.extend(epochs.iter().map(|(epoch, process)| (process.pid, *epoch)));
                double = seen.look(at, &processes, double);
                drop(seen);
                pause(LOOK_EVERY);
            }
        });

        Self { seen, stop, thread: Some(thread) }
    }

    /// All VM processes seen on `servers`, which maps namespaces to names.
    pub fn sightings(&self, servers: &BTreeMap<u64, String>) -> Vec<Sighting> {
        let seen = lock(&self.seen);
        let mut sightings = Vec::new();
        for ((pid, namespace), (vm, spans)) in &seen.spans {
            let Some(server) = servers.get(namespace) else { continue };
            let epoch = seen.epochs.get(pid).copied().unwrap_or(0);
            let sighting =
                |&(from, to): &Span| Sighting { vm: vm.clone(), server: server.clone(), epoch, from, to };
            sightings.extend(spans.iter().map(sighting));
        }

        sightings
    }

    /// The VMs that ever ran on two servers with the same epoch.
    pub fn twins(&self) -> BTreeSet<String> {
        lock(&self.seen).twins.clone()
    }

    /// Time from `at` until the first new VM process.
    pub fn restarted(&self, at: Micros) -> Option<Micros> {
        lock(&self.seen).first.values().filter(|first| **first >= at).min().map(|first| first - at)
    }

    /// For how long, between two moments, a VM had two processes that could run.
    pub fn ran_twice(&self, from: Micros, to: Micros) -> Micros {
        let seen = lock(&self.seen);
        let within = seen.doubles.iter().filter(|span| span.0 <= to && span.1 >= from);
        within.map(|span| span.1.min(to) - span.0.max(from)).sum()
    }
}

impl Drop for VmWatch {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed.
            let _ = thread.join();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn process(pid: u32, uuid: &str) -> VmProcess {
        VmProcess { pid, namespace: u64::from(pid), uuid: uuid.into() }
    }

    #[test]
    fn two_at_once_are_one_span_however_often_they_are_seen() {
        let mut seen = Seen::default();
        let looks: [(Micros, &[u32]); 6] =
            [(0, &[1]), (10, &[1, 2]), (20, &[1, 2]), (30, &[2]), (40, &[2, 3]), (50, &[3])];
        let mut double = None;
        for (at, pids) in looks {
            let alive: Vec<_> = pids.iter().map(|pid| process(*pid, "vm")).collect();
            double = seen.look(at, &alive, double);
        }

        assert_eq!(seen.doubles, [(10, 20), (40, 40)]);
        assert_eq!(seen.first[&2], 10);
        assert_eq!(seen.spans[&(2, 2)], ("vm".to_string(), vec![(10, 40)]));
    }

    #[test]
    fn one_epoch_on_two_servers_is_wrong() {
        let (one, two, other) = (process(1, "vm"), process(2, "vm"), process(3, "other"));
        let wrong = twins(&[(7, &one), (7, &other), (7, &two)]);
        assert_eq!(wrong.as_deref(), Some("vm vm ran with epoch 7 on two servers concurrently"));
        assert_eq!(twins(&[(7, &one), (8, &two)]), None);
    }

    #[test]
    fn two_vms_are_not_one_twice() {
        let mut seen = Seen::default();
        assert_eq!(seen.look(0, &[process(1, "a"), process(2, "b")], None), None);
        assert!(seen.doubles.is_empty());
    }
}
