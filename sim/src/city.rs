//! Simulates a whole city for one seed: a safety phase with faults, then healing and a liveness phase.
//!
//! ```text
//!   every window:  faults start and end ─▶ clients take responses and send new requests
//!                  ─▶ each host runs through the window, from packet to packet; changes are checked
//! ```

mod data_faults;
mod departures;
mod founding;
mod long_cut;
mod outages;
mod replacement;
mod second_server;
mod settled;
mod slowness;

pub(crate) use self::founding::ABROAD;

use std::path::{Path, PathBuf};

use scp_backend::ClusterError;
use scp_model::{Command, NodeId, RequestId};

use crate::{
    checks::{self, Checks, Violation},
    client::Clients,
    entropy::SplitMix,
    fault::Faulter,
    heads,
    host::Host,
    late::LateReports,
    laws::Laws,
    linear, logs,
    net::SharedNet,
    options::{Faults, Options},
    quic::{Papers, Tier},
    recorder::{Recorder, SharedRecord},
    upgrade::{self, Upgrade},
    workload::{self, Ledger, Outcome, Outcomes, Task, What, request_id},
    world::{Shared, World},
};

/// Length of a simulation step (window). Between windows, all hosts synchronize, faults start and clients
/// send requests. Within a window the hosts run one at a time, the one furthest behind first, until they
/// receive or send a packet. So a packet is late by at most one window, and only at an idle host.
pub const WINDOW_US: u64 = 20_000;

/// The seed and the flags that select a run.
#[derive(Debug, Clone, Default)]
pub struct Settings {
    pub seed: u64,
    pub tier: Tier,
    /// Overrides the number of nodes drawn from the seed.
    pub nodes: Option<usize>,
    /// Runs the workload for this long, without faults.
    pub quiet_ms: Option<u64>,
    /// Adds long-lived databases and frequent server failures: see [`Options::add_databases`].
    pub has_databases: bool,
    /// Processes on data paths hang, and database members lose data.
    pub has_data_faults: bool,
    /// Clients also push applications: see [`Options::add_apps`].
    pub has_apps: bool,
    /// The run ends with outages of the whole city.
    pub has_outages: bool,
    /// Instead of faults and a workload, each server goes in turn, and its predicted impact is checked.
    pub has_departures: bool,
    /// Disks and nodes are slow.
    pub is_slow: bool,
    /// Print events as they happen.
    pub aloud: bool,
    /// Receives the human-readable record of the run.
    pub record: Option<SharedRecord>,
}

/// How a run ended.
#[derive(Debug, Clone)]
pub struct Verdict {
    pub violation: Option<Violation>,
    pub digest: u64,
    /// Number of packets sent between hosts.
    pub packets: u64,
    pub virtual_ms: u64,
    pub answered: u64,
    pub rejected: u64,
    pub failed: u64,
    pub vms: usize,
    pub report: String,
}

/// The city and everything that happens to it.
pub struct SimulatedCity {
    pub options: Options,
    seed: u64,
    pub hosts: Vec<Host>,
    pub net: SharedNet,
    pub rng: SplitMix,
    pub ledger: Ledger,
    pub outcomes: Outcomes,
    /// A machine with a copy of another one's disk.
    second: Option<Host>,
    papers: Option<Papers>,
    upgrade: Option<Upgrade>,
    has_outages: bool,
    has_departures: bool,
    /// Where servers keep their keys.
    scratch: PathBuf,
    shared: Shared,
    checks: Checks,
    laws: Laws,
    now_us: u64,
    /// Total number of guest starts and stops when the running VMs were last checked.
    runs_seen: u64,
}

impl SimulatedCity {
    /// Creates a city whose servers store their keys in the directory `scratch`.
    pub fn new(settings: &Settings, scratch: &Path) -> Self {
        let mut rng = SplitMix::new(settings.seed);
        let mut options = Options::draw(&mut rng);
        if settings.has_departures {
            options.prepare_departures(&mut rng);
        }
        options.nodes = settings.nodes.unwrap_or(options.nodes);
        options.is_slow = settings.is_slow;

        if settings.has_databases {
            options.add_databases();
        }
        if settings.has_apps {
            options.add_apps();
        }

        if let Some(quiet_ms) = settings.quiet_ms {
            options.safety_ms = quiet_ms;
            options.faults = Faults::default();
            options.link.loss_permille = 0;
        }

        let net = SharedNet::new(rng.fork(), options.link);
        net.lock().trace.aloud = settings.aloud;

        let mut city = Self::on(net, options, rng, settings, scratch);
        if settings.has_apps {
            city.shared.instances.install();
            city.ledger.apps = Some(Default::default());
        }

        if settings.has_departures {
            city.shared.instances.install();
            city.shared.databases.install_mariadb();
        }
        if settings.has_data_faults {
            city.shared.stalls.enable();
        }

        // Simulate no upgrade in runs with databases, because the earlier release does not support them.
        if !settings.has_databases && !settings.has_departures {
            city.upgrade = Upgrade::draw(settings.seed, &mut city.hosts, city.options.safety_ms);
        }

        city
    }

    /// Creates a city that runs the current release, on a network that it may share with another city.
    pub(crate) fn on(
        net: SharedNet,
        options: Options,
        mut rng: SplitMix,
        settings: &Settings,
        scratch: &Path,
    ) -> Self {
        let shared = Shared::default();
        let mut hosts: Vec<Host> = (0..options.nodes)
            .map(|number| {
                let world = World::new(rng.fork());
                let host = Host::new(number, &options, scratch, world);
                host.world.share(host.id, &shared);
                host
            })
            .collect();
        net.lock().trace.recorder = settings.record.clone().map(|it| Recorder::new(it, &hosts, &options));

        let papers = match settings.tier {
            Tier::Memory => None,
            Tier::Quic => Some(Papers::hand_out(settings.seed, &mut hosts, &net)),
        };

        let laws = Laws::new(&options);
        Self {
            options,
            seed: settings.seed,
            hosts,
            net,
            rng,
            ledger: Ledger::default(),
            outcomes: Outcomes::default(),
            second: None,
            papers,
            upgrade: None,
            has_outages: settings.has_outages,
            has_departures: settings.has_departures,
            scratch: scratch.to_owned(),
            shared,
            checks: Checks::default(),
            laws,
            now_us: 0,
            runs_seen: 0,
        }
    }

    /// Runs all phases of the simulation.
    pub fn run(&mut self) -> Verdict {
        let violation = if self.has_departures { self.play_departures().err() } else { self.phases().err() };
        let net = self.net.lock();
        Verdict {
            violation,
            digest: net.trace.digest(),
            packets: net.trace.events(),
            virtual_ms: self.now_us / 1000,
            answered: self.ledger.answered,
            rejected: self.ledger.rejected,
            failed: self.ledger.failed,
            vms: self.ledger.vms.len(),
            report: net.trace.report(),
        }
    }

    fn phases(&mut self) -> Result<(), Violation> {
        heads::play(self.seed)?;
        crate::migration::run(self.seed)?;

        self.found()?;
        self.begin_phase(format!("founded: {:?}", self.options), "the city is founded; faults begin");
        let mut faulter = Faulter::new(self.rng.fork());
        let mut clients = Clients::new(self.rng.fork(), &self.options);
        let end_us = self.now_us + self.options.safety_ms * 1000;
        let mut upgrade = self.upgrade.take();
        let mut late = LateReports::draw(self.seed).filter(|_| self.options.databases > 0);
        // Use separate random generators, so that the seed's other draws do not change.
        let mut data_faults = self.shared.stalls.is_enabled().then(|| SplitMix::new(self.seed ^ 0xda7a));
        let mut slowness = self.options.is_slow.then(|| SplitMix::new(self.seed ^ 0x510e));
        while self.now_us < end_us {
            faulter.step(self);
            slowness.iter_mut().for_each(|rng| self.step_slowness(rng));
            upgrade.iter_mut().for_each(|upgrade| upgrade.step(self));
            late.iter_mut().for_each(|late| late.step(self));
            data_faults.iter_mut().for_each(|rng| self.step_data_faults(rng));
            clients.step(self);
            self.tick()?;
        }
        self.begin_phase("safety phase over: everything is healed", "all is healed; the city settles");
        faulter.heal(self);
        upgrade.iter_mut().for_each(|upgrade| upgrade.finish(self));
        clients.stop();
        self.until("every client has its answers", |city| {
            clients.step(city);
            clients.idle()
        })?;
        clients.abandon(self);
        if self.options.ends_dark {
            faulter.darken(self);
        }
        self.until("the city converges", SimulatedCity::is_settled)?;
        slowness.iter_mut().try_for_each(|rng| self.play_slowness(rng))?;
        data_faults.iter_mut().try_for_each(|rng| self.play_data_faults(rng))?;
        match self.papers.is_some() {
            _ if self.has_outages => self.play_outages()?,
            true => self.play_second_server()?,
            false => {
                self.play_replacement()?;
                self.play_long_cut()?;
            }
        }
        self.finish()
    }

    /// Advances the city by one window.
    pub fn tick(&mut self) -> Result<(), Violation> {
        self.now_us += WINDOW_US;
        for host in &self.hosts {
            if host.is_running() && self.now_us <= host.paused_until_us {
                host.time.freeze(self.now_us);
                self.net.lock().overflow(host.id, self.now_us, self.options.buffer_packets);
            }
        }

        while let Some(at) = self.furthest_behind() {
            self.step(at)?;
        }

        self.second_lives();
        self.check_stalls()?;
        if let Some(forged) = self.ledger.forged.take() {
            return Err(Violation(forged));
        }

        for host in &self.hosts {
            if !host.is_running() {
                host.time.pass(self.now_us);
                drop(self.net.lock().arrived(host.id, self.now_us));
            }
        }

        Ok(())
    }

    fn furthest_behind(&self) -> Option<usize> {
        let behind = self.hosts.iter().enumerate().filter(|(_, host)| host.is_running());
        let behind = behind.map(|(at, host)| (host.time.city_us(), at)).min()?;
        (behind.0 < self.now_us).then_some(behind.1)
    }

    /// Runs one host until it receives or sends a packet, or the window ends.
    fn step(&mut self, at: usize) -> Result<(), Violation> {
        logs::lives(usize::from(self.options.site.number) * self.options.nodes + at, self.now_us);
        let host = &mut self.hosts[at];
        let (arrived, next) = {
            let mut net = self.net.lock();
            (net.arrived(host.id, host.time.city_us()), net.next_due(host.id))
        };
        arrived.into_iter().for_each(|packet| host.deliver(packet));
        host.live(&self.net, next.map_or(self.now_us, |due_us| due_us.min(self.now_us)));
        self.check(at)
    }

    fn check(&mut self, at: usize) -> Result<(), Violation> {
        let host = &mut self.hosts[at];
        if let Some(why) = host.failure() {
            return Err(Violation(format!("{} did not start: {why}", host.name)));
        }

        if let Some(process) = host.process() {
            let has_returned = process.core.proposer.raft.is_taking_part();
            host.rot = None;
            host.is_copy &= !has_returned;
        }

        upgrade::all_is_read(host)?;
        let news = host.news().map(|news| (host.id, news));

        let runs: u64 = self.hosts.iter().map(|host| host.world.engine.changes()).sum();
        if runs != self.runs_seen {
            self.runs_seen = runs;
            let running = |host: &Host| {
                let id = host.id;
                host.world.running().into_iter().map(move |(vm, epoch)| (id, vm, epoch)).collect::<Vec<_>>()
            };
            let running: Vec<_> = self.hosts.iter().flat_map(running).collect();
            self.record_running(at, &running);
            self.laws.starts(&running, &self.hosts)?;
            self.checks.instances(&running)?;
        }

        match news {
            None => Ok(()),
            Some((id, news)) => {
                self.record_news(at, &news);
                self.checks.process(id, &news)?;
                self.laws.front(&news.state, &self.hosts, &self.net)
            }
        }
    }

    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    pub fn say(&self, who: &str, what: impl Into<String>) {
        self.net.lock().trace.line(self.now_us / 1000, who, what);
    }

    pub fn start(&mut self, at: usize) {
        let net = self.net.clone();
        net.lock().set_kernel_on(self.hosts[at].id);
        self.hosts[at].start(&net);
    }

    pub fn kill(&mut self, at: usize) {
        self.hosts[at].kill();
        self.record_kill(at);
        let id = self.hosts[at].id;
        self.checks.restarted(id);
    }

    /// Resets the checks' history of a host whose disk has changed.
    pub fn forget(&mut self, at: usize) {
        let id = self.hosts[at].id;
        self.checks.forgotten(id);
    }

    /// Ticks until the condition holds, at most for the liveness time limit.
    fn until(&mut self, what: &str, holds: impl FnMut(&mut Self) -> bool) -> Result<(), Violation> {
        self.within(self.options.liveness_ms, what, holds)
    }

    fn within(
        &mut self,
        limit_ms: u64,
        what: &str,
        mut holds: impl FnMut(&mut Self) -> bool,
    ) -> Result<(), Violation> {
        let end_us = self.now_us + limit_ms * 1000;
        while !holds(self) {
            if self.now_us > end_us {
                return Err(Violation(format!(
                    "not within {limit_ms} ms after healing: {what}; {}",
                    self.standing()
                )));
            }
            self.tick()?;
        }

        Ok(())
    }

    /// Gets a command applied through one host, bypassing the clients. Used for setup.
    fn ask(&mut self, at: usize, command: Command) -> Result<(), Violation> {
        let request = request_id(&mut self.rng);
        let mut outcome = self.ask_once(at, request, command.clone())?;
        if matches!(&outcome, Outcome::Failed(why) if self.is_worth_a_retry(why)) {
            (0..1_000_000 / WINDOW_US).try_for_each(|_| self.tick())?;
            outcome = self.ask_once(at, request, command.clone())?;
        }

        match outcome {
            Outcome::Answered(answer) if answer.result.is_ok() => Ok(()),
            other => Err(Violation(format!("a command was refused: {command:?}: {other:?}"))),
        }
    }

    /// Whether a healed city can fail a command with this error. The simulator's small log segments allow so few bytes in
    /// flight that one round of the scheduler can use them all, and a lossy link can lose a message of every attempt.
    fn is_worth_a_retry(&self, error: &str) -> bool {
        let no_quorum = ClusterError::NoQuorum { why: "".into() }.to_string();
        error == ClusterError::Overloaded.to_string()
            || (self.options.link.loss_permille > 0 && error.starts_with(&no_quorum))
    }

    fn ask_once(&mut self, at: usize, request: RequestId, command: Command) -> Result<Outcome, Violation> {
        let task = Task { client: 0, request, what: What::Write(command) };
        let host = &self.hosts[at];
        let asked = host.asked().ok_or_else(|| Violation("the founder is not running".into()))?;
        host.spawn(workload::carry_out(asked, task, self.outcomes.clone()));

        let mut answered = None;
        self.until("a command is answered", |city| {
            // Skip late responses to clients that have given up.
            let done = city.outcomes.take().into_iter().find(|done| done.task.request == request);
            answered = done.or(answered.take());
            answered.is_some()
        })?;
        Ok(answered.expect("the wait ends with an answer").outcome)
    }

    fn states(&self) -> Option<Vec<(NodeId, scp_state::State)>> {
        self.hosts
            .iter()
            .map(|host| Some((host.id, (*host.process()?.core.proposer.published.state()).clone())))
            .collect()
    }

    pub(crate) fn finish(&mut self) -> Result<(), Violation> {
        let states = self.states().ok_or_else(|| Violation("a process is not up".into()))?;
        checks::converged(&states)?;

        let (_, state) = &states[0];
        let lost = self.ledger.answers.iter().find(|(id, answer)| state.requests.get(id) != Some(answer));
        if let Some((id, answer)) = lost {
            return Err(Violation(format!(
                "request {id:?} was answered with {answer:?}, and nobody knows of it"
            )));
        }

        let left = self.ledger.deleted.iter().find(|id| state.compute.vms.contains_key(*id));
        if let Some(id) = left {
            return Err(Violation(format!("VM {id} is still there, and its deletion was acknowledged")));
        }

        let lost = self.ledger.departments.iter().find(|id| !state.tenancy.departments.contains_key(*id));
        if let Some(id) = lost {
            return Err(Violation(format!("acknowledged department {id} is lost")));
        }

        let lost = self.ledger.vms.keys().find(|id| !state.compute.vms.contains_key(*id));
        if let Some(id) = lost {
            return Err(Violation(format!("acknowledged VM {id} is lost")));
        }

        let lost = self.ledger.images.iter().find(|id| !state.compute.images.contains_key(*id));
        if let Some(id) = lost {
            return Err(Violation(format!("acknowledged image {id} is lost")));
        }

        for (project, history) in &self.ledger.history {
            match linear::check(history) {
                linear::Verdict::Linearizable => {}
                linear::Verdict::Unknown => {
                    return Err(Violation(format!(
                        "register {project}: its history is too long to be judged"
                    )));
                }
                linear::Verdict::Violation => {
                    return Err(Violation(format!("register {project} is not linearizable: {history:?}")));
                }
            }
        }

        Ok(())
    }
}
