//! Simulates two cities with a treaty: the production API, links and mesh, on one simulated network.
//!
//! ```text
//!  founded ─▶ treaties signed ─▶  faults  ─▶ healed ─▶ partition ─▶ healed ─▶ suspended, resumed ─▶ a server lost in each
//!                                   │                     │            │
//!       servers fail, links are cut, treaties are    every server   every server sees what the other
//!       suspended, left and replaced, policies and   takes a write  city wrote, and an image is copied
//!       laws change; users keep sending requests
//! ```
//! Every response between the cities is checked (`judge.rs`), and each city gets the checks of a single city. In two of five
//! runs, one city cannot be dialed.
//!
//! # Caveats
//! - All requests are made as root on a server. The API's tests cover roles, the audit log and treaty expiry.
//! - The cities run no VMs, and their clocks are correct.

mod border;
mod judge;
mod requests;

use std::path::Path;

use scp_model::treaty::Question;
use serde_json::Value;
use tokio::sync::oneshot::{self, error::TryRecvError};

pub use self::border::Border;
use self::{
    judge::History,
    requests::{Flow, OwnRequest, PRIVATE_IMAGE, PROJECT, PUBLIC_IMAGE, Reply},
};
use crate::{
    checks::Violation,
    city::{Settings, SimulatedCity, Verdict, WINDOW_US},
    entropy::SplitMix,
    fault::Faulter,
    host::Sizes,
    net::SharedNet,
    options::{Faults, Options, Site},
    quic::Tier,
};

/// The two cities: one within the EEA, and one in a country with an adequacy decision.
const SITES: [Site; 2] = [
    Site { has_partner: true, ..Site::ALONE },
    Site { number: 1, name: "manchester", country: "GB", has_partner: true },
];

/// Mean time between two user requests. The next constants are the same for administrators' changes, and for
/// changes to the link between the cities.
const ASK_EVERY_MS: u64 = 120;
const CHANGE_EVERY_MS: u64 = 800;
const BORDER_EVERY_MS: u64 = 6_000;
/// Mean time between two treaty offers. New treaties are needed to change the terms, and to continue after a
/// city has left its treaty.
const SIGN_EVERY_MS: u64 = 3_000;
/// Time limit for a request that can succeed. A leader tries to connect to the other city every 30 s, and an
/// attempt may just have failed.
const PATIENCE_MS: u64 = 90_000;
/// Time limit for a write in a healthy city, including an election.
const WRITE_MS: u64 = 10_000;
/// Long enough for all servers to know of a resumed treaty, and too short for a link to time out.
const SPREAD_MS: u64 = 2_000;
const REPEAT_AFTER_MS: u64 = 500;
/// How long the pull of an image waits for the other city. A city that has deleted its treaty counts as unreachable.
const PULL_OUTAGE_MS: u64 = 14 * 60_000;

/// A city, and one of its hosts.
type Server = (usize, usize);

/// A request that is in progress.
struct Pending {
    server: Server,
    order: OwnRequest,
    asked_us: u64,
    reply: oneshot::Receiver<Reply>,
}

/// Two cities and everything that happens to them.
pub struct Federation {
    cities: [SimulatedCity; 2],
    histories: [History; 2],
    net: SharedNet,
    rng: SplitMix,
    pending: Vec<Pending>,
    /// Counts of requests to the other city, by outcome.
    answered: u64,
    refused: u64,
    repeated: u64,
}

impl Federation {
    /// Creates both cities, whose servers store their keys in the directory `scratch`.
    pub fn new(settings: &Settings, scratch: &Path) -> Self {
        let mut rng = SplitMix::new(settings.seed);
        let drawn = Options::draw(&mut rng);
        let net = SharedNet::new(rng.fork(), drawn.link);
        net.lock().trace.aloud = settings.aloud;

        let Faults { crash, power, pause, partition, cut, disk_stall, isolate, restart, .. } = drawn.faults;
        let options = Options {
            nodes: settings.nodes.unwrap_or(3),
            // Make faults rarer. A request needs both cities to work, so few would succeed at the usual fault rate.
            fault_every_ms: 3 * drawn.fault_every_ms,
            faults: Faults {
                crash,
                power,
                pause,
                partition,
                cut,
                disk_stall,
                isolate,
                restart,
                ..Faults::default()
            },
            // Use segments large enough for a treaty of about 6 KiB: a log entry may take at most a quarter of a segment.
            sizes: Sizes { segment_bytes: 64 << 10, ..drawn.sizes },
            ..drawn
        };

        let settings = Settings { tier: Tier::Quic, record: None, ..settings.clone() };
        let cities = SITES.map(|site| {
            SimulatedCity::on(
                net.clone(),
                Options { site, ..options.clone() },
                rng.fork(),
                &settings,
                scratch,
            )
        });

        let border = Border::draw(&mut rng, cities[1].hosts.iter().map(|host| host.id).collect());
        if let Some(city) = border.behind_firewall {
            cities[0].say("border", format!("{} cannot be dialed", SITES[city].name));
        }
        net.lock().border = Some(border);

        Self {
            cities,
            histories: Default::default(),
            net,
            rng,
            pending: Vec::new(),
            answered: 0,
            refused: 0,
            repeated: 0,
        }
    }

    /// Runs all phases of the simulation.
    pub fn run(&mut self) -> Verdict {
        let violation = self.phases().err();
        let net = self.net.lock();
        Verdict {
            violation,
            digest: net.trace.digest(),
            packets: net.trace.events(),
            virtual_ms: self.now_us() / 1000,
            answered: self.answered,
            rejected: self.refused,
            failed: self.repeated,
            vms: 0,
            report: net.trace.report(),
        }
    }

    fn phases(&mut self) -> Result<(), Violation> {
        self.found()?;
        let mut signed =
            vec![self.sign(OwnRequest::offer(SITES[1].name, &requests::QUESTIONS, "special"))?];
        for _ in 0..3 {
            let offer = OwnRequest::draw_offer(&mut self.rng, SITES[1].name);
            signed.push(self.sign(offer)?);
        }
        self.troubles(&signed)?;
        // The earlier treaty files are outdated, so sign a new treaty.
        self.sign(OwnRequest::offer(SITES[1].name, &requests::QUESTIONS, "special"))?;

        for city in 0..2 {
            self.insist((city, 0), &OwnRequest::resume(SITES[1 - city].name))?;
            self.insist((city, 0), &OwnRequest::drop_policy())?;
        }

        self.live_apart()?;
        self.catch_up()?;
        self.suspend_and_resume()?;
        self.settle()?;
        self.cities.iter_mut().try_for_each(SimulatedCity::finish)?;
        self.lose_servers()
    }

    fn found(&mut self) -> Result<(), Violation> {
        self.cities.iter_mut().try_for_each(SimulatedCity::found)?;
        let now_us = self.cities[0].now_us().max(self.cities[1].now_us());
        for city in &mut self.cities {
            while city.now_us() < now_us {
                city.tick()?;
            }
        }

        self.settle()?;
        for (city, site) in SITES.iter().enumerate() {
            self.insist((city, 0), &OwnRequest::create_project(PROJECT))?;
            self.insist((city, 0), &OwnRequest::drop_policy())?;
            self.insist((city, 0), &OwnRequest::upload(site.name, PUBLIC_IMAGE))?;
            self.insist((city, 0), &OwnRequest::upload(site.name, PRIVATE_IMAGE))?;
        }

        Ok(())
    }

    /// Has both administrators sign a treaty, and returns the signed document.
    fn sign(&mut self, offer: OwnRequest) -> Result<Value, Violation> {
        let offered = self.insist((0, 0), &offer)?.field("document");
        let signed = self.insist((1, 0), &OwnRequest::accept(&offered))?.field("document");
        self.insist((0, 0), &OwnRequest::accept(&signed))?;
        Ok(signed)
    }

    fn troubles(&mut self, signed: &[Value]) -> Result<(), Violation> {
        let mut faulters = [(); 2].map(|()| Faulter::new(self.rng.fork()));
        let end_us = self.now_us() + self.cities[0].options.safety_ms * 1000;
        let mut signing = None;
        while self.now_us() < end_us {
            faulters.iter_mut().zip(&mut self.cities).for_each(|(faulter, city)| faulter.step(city));
            signing = self.continue_signing(signing)?;

            let server = self.any_server();
            let other = SITES[1 - server.0];
            if self.is_due(ASK_EVERY_MS) {
                let order = OwnRequest::draw_question(&mut self.rng, other.name);
                self.pending.push(self.begin(server, order));
            }
            if self.is_due(CHANGE_EVERY_MS) {
                let order = OwnRequest::draw_change(&mut self.rng, other.name, other.country, signed);
                self.pending.push(self.begin(server, order));
            }

            if self.is_due(BORDER_EVERY_MS) {
                let ways = *self.rng.pick(&[[true, true], [true, false], [false, true]]);
                let is_cut = if self.rng.chance(300) { ways } else { [false; 2] };
                self.cut(is_cut);
            }

            self.tick()?;
        }

        faulters.iter_mut().zip(&mut self.cities).for_each(|(faulter, city)| faulter.heal(city));
        self.pending.extend(signing.map(|(_, pending)| pending));
        self.cut([false; 2]);
        self.settle()
    }

    /// The three steps of [`Self::sign`], without waiting. A step that fails ends the attempt.
    fn continue_signing(
        &mut self,
        signing: Option<(usize, Pending)>,
    ) -> Result<Option<(usize, Pending)>, Violation> {
        let Some((step, mut pending)) = signing else {
            let offer =
                self.is_due(SIGN_EVERY_MS).then(|| OwnRequest::draw_offer(&mut self.rng, SITES[1].name));
            return Ok(offer.map(|offer| (0, self.begin((0, 0), offer))));
        };
        let Some(reply) = self.poll(&mut pending)? else { return Ok(Some((step, pending))) };
        let accept = (reply.is_ok && step < 2).then(|| OwnRequest::accept(&reply.field("document")));
        Ok(accept.map(|accept| (step + 1, self.begin((1 - step, 0), accept))))
    }

    /// Checks that at the end of a partition every server accepts a write, and names the unreachable city.
    fn live_apart(&mut self) -> Result<(), Violation> {
        self.cut([true; 2]);
        let for_ms = *self.rng.pick(&[0, 5_000, 40_000]);
        self.wait(for_ms)?;

        let server = self.any_server();
        let reply = self.ask(server, &projects_abroad(server.0))?;
        if reply.is_ok || !reply.text.contains(SITES[1 - server.0].name) {
            return Err(Violation(format!("a city that is cut off is not named; {}", reply.text)));
        }

        for server in self.servers() {
            self.insist_for(WRITE_MS, server, &OwnRequest::create_project(&written_by(server)))?;
        }
        self.cut([false; 2]);
        Ok(())
    }

    /// Checks that each server's first response from the other city includes all writes made during the partition.
    fn catch_up(&mut self) -> Result<(), Violation> {
        for server in self.servers() {
            let reply = self.insist(server, &projects_abroad(server.0))?;
            let mut written = self.servers().into_iter().filter(|it| it.0 != server.0).map(written_by);
            if let Some(missing) = written.find(|name| !reply.names(name)) {
                return Err(Violation(format!(
                    "project {missing}, made during the cut, is not seen after it"
                )));
            }
        }

        let server = self.any_server();
        let other = SITES[1 - server.0].name;
        let copy = self.insist(server, &OwnRequest::pull(other, PUBLIC_IMAGE))?;
        match copy.field("digest") == requests::digest(other, PUBLIC_IMAGE) {
            true => Ok(()),
            false => Err(Violation(format!("a copy is not its image; {}", copy.text))),
        }
    }

    /// Checks that no request succeeds in either direction once a suspension is acknowledged.
    fn suspend_and_resume(&mut self) -> Result<(), Violation> {
        let (city, at) = self.any_server();
        let other = SITES[1 - city].name;
        self.insist((city, at), &OwnRequest::suspend(other))?;
        for server in [(1 - city, at), (city, at)] {
            if self.ask(server, &projects_abroad(server.0))?.is_ok {
                return Err(Violation("a suspension was acknowledged, and is not in force".into()));
            }
        }

        self.insist((city, at), &OwnRequest::resume(other)).map(drop)
    }

    fn lose_servers(&mut self) -> Result<(), Violation> {
        for city in &mut self.cities {
            let at = self.rng.below(city.hosts.len() as u64) as usize;
            city.say(city.hosts[at].name.as_str(), "is lost");
            city.kill(at);
        }

        self.wait(SPREAD_MS)?;

        // A city that cannot open connections to its partner must wait until the partner's leader connects.
        let waits =
            self.net.lock().border.as_ref().and_then(|border| border.behind_firewall).map(|city| 1 - city);
        for server in self.servers() {
            let reply = self.ask(server, &projects_abroad(server.0))?;
            if waits != Some(server.0) && reply.field("code") == "city_unreachable" {
                return Err(Violation(format!("a city that lost one server is not reached; {}", reply.text)));
            }
            if !reply.is_ok {
                self.insist(server, &projects_abroad(server.0))?;
            }
        }

        Ok(())
    }
}

fn projects_abroad(city: usize) -> OwnRequest {
    OwnRequest::ask(SITES[1 - city].name, "/v1/projects", Flow::Answer(Question::Projects))
}

fn written_by(server: Server) -> String {
    format!("{}-{}", SITES[server.0].name, server.1)
}

/// Advancing time and sending requests.
impl Federation {
    fn now_us(&self) -> u64 {
        self.cities[0].now_us()
    }

    fn is_due(&mut self, every_ms: u64) -> bool {
        self.rng.below(every_ms * 1000) < WINDOW_US
    }

    fn any_server(&mut self) -> Server {
        (self.rng.below(2) as usize, self.rng.below(self.cities[0].hosts.len() as u64) as usize)
    }

    /// The running servers of both cities.
    fn servers(&self) -> Vec<Server> {
        let all = (0..2).flat_map(|city| (0..self.cities[city].hosts.len()).map(move |at| (city, at)));
        all.filter(|(city, at)| self.cities[*city].hosts[*at].is_running()).collect()
    }

    fn cut(&self, is_cut: [bool; 2]) {
        let how = match is_cut {
            [false, false] => "is open",
            [true, true] => "is cut",
            [true, false] | [false, true] => "is cut one way",
        };
        self.cities[0].say("border", how);
        self.net.lock().border.as_mut().expect("two cities have one").is_cut = is_cut;
    }

    /// Advances both cities by one window.
    fn tick(&mut self) -> Result<(), Violation> {
        for (city, history) in self.cities.iter_mut().zip(&mut self.histories) {
            city.tick()?;
            history.note(city);
        }

        for mut pending in std::mem::take(&mut self.pending) {
            if self.poll(&mut pending)?.is_none() {
                self.pending.push(pending);
            }
        }

        Ok(())
    }

    fn wait(&mut self, ms: u64) -> Result<(), Violation> {
        (0..ms * 1000 / WINDOW_US).try_for_each(|_| self.tick())
    }

    fn settle(&mut self) -> Result<(), Violation> {
        // Each request has its own deadline, which `poll` checks.
        while !self.pending.is_empty() {
            self.tick()?;
        }

        let end_us = self.now_us() + self.cities[0].options.liveness_ms * 1000;
        while !self.cities.iter_mut().all(SimulatedCity::is_settled) {
            if self.now_us() > end_us {
                let standing = self.cities.each_ref().map(SimulatedCity::standing);
                return Err(Violation(format!("the cities do not settle; {standing:?}")));
            }
            self.tick()?;
        }

        Ok(())
    }

    fn begin(&self, server: Server, order: OwnRequest) -> Pending {
        let host = &self.cities[server.0].hosts[server.1];
        let (sender, reply) = oneshot::channel();
        if let Some(api) = host.process().and_then(|process| process.api.clone()) {
            let sent = order.clone().send(api);
            host.spawn(async move { drop(sender.send(sent.await)) });
        }
        Pending { server, order, asked_us: self.now_us(), reply }
    }

    /// Checks and returns the reply, if it has arrived.
    fn poll(&mut self, pending: &mut Pending) -> Result<Option<Reply>, Violation> {
        let Pending { server: (city, at), order, asked_us, reply } = pending;
        let asked = || format!("{} {}, asked at {} ms", order.method, order.path, *asked_us / 1000);
        let outage_ms = if order.is_pull() { PULL_OUTAGE_MS } else { 0 };
        let is_overdue = self.now_us() > *asked_us + (self.cities[0].options.liveness_ms + outage_ms) * 1000;
        let reply = match reply.try_recv() {
            Ok(reply) => reply,
            Err(TryRecvError::Closed) => Reply { is_ok: false, text: "the server is off".into() },
            Err(TryRecvError::Empty) if is_overdue => {
                return Err(Violation(format!("a request hangs; {}", asked())));
            }
            Err(TryRecvError::Empty) => return Ok(None),
        };

        let detail = reply.field("detail");
        let end = if reply.is_ok { "ok" } else { detail.as_str().unwrap_or(&reply.text) };
        let home = &self.cities[*city];
        home.say(home.hosts[*at].name.as_str(), format!("{}: {end}", asked()));

        match order.flow {
            Some(flow) if reply.is_ok => {
                self.answered += 1;
                let histories = [&self.histories[*city], &self.histories[1 - *city]];
                judge::check(histories, *asked_us, flow, &reply)
                    .map_err(|why| Violation(format!("{why}; {}", asked())))?;
            }
            Some(_) => self.refused += 1,
            None => {}
        }

        Ok(Some(reply))
    }

    fn ask(&mut self, server: Server, order: &OwnRequest) -> Result<Reply, Violation> {
        let mut pending = self.begin(server, order.clone());
        loop {
            self.tick()?;
            if let Some(reply) = self.poll(&mut pending)? {
                return Ok(reply);
            }
        }
    }

    /// Retries a request until it succeeds.
    fn insist(&mut self, server: Server, order: &OwnRequest) -> Result<Reply, Violation> {
        self.insist_for(PATIENCE_MS, server, order)
    }

    fn insist_for(&mut self, limit_ms: u64, server: Server, order: &OwnRequest) -> Result<Reply, Violation> {
        let end_us = self.now_us() + limit_ms * 1000;
        loop {
            let reply = self.ask(server, order)?;
            if self.now_us() > end_us {
                let OwnRequest { method, path, .. } = order;
                return Err(Violation(format!(
                    "{method} {path} does not succeed within {limit_ms} ms; {}",
                    reply.text
                )));
            }

            if reply.is_ok {
                return Ok(reply);
            }

            self.repeated += 1;
            self.wait(REPEAT_AFTER_MS)?;
        }
    }
}
