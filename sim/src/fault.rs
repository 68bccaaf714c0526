//! Fault injection: draws faults from the seed, starts them and ends them.

mod clocks;
mod disks;

use std::collections::BTreeMap;

use scp_chronicle::{Fault as Seen, What};
use scp_raft::{
    Role,
    sim::{Loss, MemDisk},
};

use crate::{city::SimulatedCity, entropy::SplitMix, net::Link};

/// Maximum number of operations that a disk still completes after a power cut is scheduled.
const OPERATIONS_LEFT_MAX: u64 = 8;
/// Share of power cuts, in thousandths, that interrupt a write of several sectors.
const LONG_WRITE_PERMILLE: u64 = 600;
const LONG_WRITE_BYTES: u64 = 520;
/// How long a scheduled power cut waits for a disk operation to interrupt. After that, the power fails while the disk is idle.
const OPERATIONS_WAIT_US: u64 = 2_000_000;
/// Chance, in thousandths, that a fault targets the leader instead of a random host.
const LEADER_PERMILLE: u64 = 300;

/// Chance, in thousandths, that a paused server stays unreachable for a while after it resumes.
const REACHED_LATE_PERMILLE: u64 = 600;
/// Chance, in thousandths, that an isolated server is also paused at first.
const SUSPENDED_PERMILLE: u64 = 500;

/// Draws, injects and reverts faults.
pub struct Faulter {
    rng: SplitMix,
    next_us: u64,
    /// The scheduled ends of faults, with their times.
    ends: Vec<(u64, End)>,
    /// Backups of hosts' disks that will be restored.
    backups: BTreeMap<usize, MemDisk>,
}

/// How a fault ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    /// The disk has already lost power during an operation; now the rest of the server does.
    Dark(usize, u64),
    Start(usize),
    HealNet,
    FreeDisk(usize),
    Drivers(usize),
    /// One of the host's guests exits by itself.
    Guest(usize),
    /// The current leader is killed.
    Behead,
    Rejoin(usize),
    /// The damage on the host's disk is repaired.
    Repair(usize),
    /// The host's process has had time to stop gracefully, and is restarted later.
    Off(usize, u64),
    PutBack(usize),
    RightClock(usize),
}

/// The kinds of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Crash,
    Power,
    Pause,
    Partition,
    Cut,
    SlowLink,
    LossyLink,
    Clock,
    DiskFull,
    DiskStall,
    Driver,
    Guest,
    PowerAll,
    Isolate,
    Vanish,
    Rot,
    SlowDriver,
    PutBack,
    Restart,
    WrongClock,
}

/// How a process ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stop {
    /// Only the process dies: written data survives, and guests keep running.
    Killed,
    /// Unsynced data may be lost or torn, and guests stop. The cut interrupts a write, if one starts within
    /// this many microseconds.
    PowerCut(u64),
}

/// For the report: the affected host, the kind of fault, and its scheduled end.
type Met = (usize, Seen, Option<u64>);

/// Logs the start of a fault. `met` lists the affected hosts for the readable report, and does not affect the trace's digest.
fn strike(city: &SimulatedCity, who: &str, text: impl Into<String>, met: impl IntoIterator<Item = Met>) {
    let (now_us, text) = (city.now_us(), text.into());
    let trace = &mut city.net.lock().trace;
    for (node, fault, until) in met {
        trace.record(now_us, || What::FaultBegan { fault, node, until, text: text.clone() });
    }
    trace.digest_line(now_us / 1000, who, text);
}

/// Records that these faults have ended on these nodes.
fn over(city: &SimulatedCity, nodes: std::ops::Range<usize>, faults: &[Seen]) {
    let trace = &mut city.net.lock().trace;
    for node in nodes {
        faults
            .iter()
            .for_each(|fault| trace.record(city.now_us(), || What::FaultEnded { fault: *fault, node }));
    }
}

impl Faulter {
    pub fn new(rng: SplitMix) -> Self {
        Self { rng, next_us: 0, ends: Vec::new(), backups: BTreeMap::new() }
    }

    /// Ends the faults that are due, and starts the next one.
    pub fn step(&mut self, city: &mut SimulatedCity) {
        let now_us = city.now_us();
        let is_due = |(at, end): &(u64, End)| {
            let is_dead = |host: &usize| city.hosts[*host].disk.is_dead();
            *at <= now_us || matches!(end, End::Dark(host, _) if is_dead(host))
        };
        let (due, later) = std::mem::take(&mut self.ends).into_iter().partition(is_due);
        self.ends = later;

        let due: Vec<(u64, End)> = due;
        due.into_iter().for_each(|(_, end)| self.end(city, end));
        if now_us < self.next_us {
            return;
        }

        if self.next_us > 0
            && let Some(kind) = self.draw(city)
        {
            self.begin(city, kind);
        }

        self.next_us = now_us + self.rng.between(1, 2 * city.options.fault_every_ms) * 1000;
    }

    /// Reverts all faults.
    pub fn heal(&mut self, city: &mut SimulatedCity) {
        while let Some((_, end)) = self.ends.pop() {
            self.end(city, end);
        }
        over(city, 0..city.hosts.len(), &Seen::ALL);
        city.net.lock().heal();

        for at in 0..city.hosts.len() {
            let host = &mut city.hosts[at];
            host.paused_until_us = 0;
            city.net.lock().set_kernel_on(host.id);
            host.time.set_drift(0);
            host.time.offset_ms.store(0, std::sync::atomic::Ordering::Relaxed);
            host.disk.set_capacity(None);
            host.disk.set_stalled(false);
            host.world.mend();

            if !city.hosts[at].is_running() {
                city.start(at);
            }
        }
    }

    /// Power-cycles the whole city, which loses all unsynced data.
    pub fn darken(&mut self, city: &mut SimulatedCity) {
        city.say("city", "everything loses power once more");
        for at in 0..city.hosts.len() {
            city.kill(at);
            city.hosts[at].world.power_off();
            city.hosts[at].disk = city.hosts[at].disk.crash(Loss::All);
        }
        (0..city.hosts.len()).for_each(|at| city.start(at));
    }

    /// Picks the host that a fault targets.
    fn target(&mut self, city: &SimulatedCity) -> usize {
        let any = self.rng.below(city.hosts.len() as u64) as usize;
        leader(city).filter(|_| self.rng.chance(LEADER_PERMILLE)).unwrap_or(any)
    }

    fn draw(&mut self, city: &SimulatedCity) -> Option<Kind> {
        let faults = city.options.faults;
        let weights = [
            (Kind::Crash, faults.crash),
            (Kind::Power, faults.power),
            (Kind::Pause, faults.pause),
            (Kind::Partition, faults.partition),
            (Kind::Cut, faults.cut),
            (Kind::SlowLink, faults.slow_link),
            (Kind::LossyLink, faults.lossy_link),
            (Kind::Clock, faults.clock),
            (Kind::DiskFull, faults.disk_full),
            (Kind::DiskStall, faults.disk_stall),
            (Kind::Driver, faults.driver),
            (Kind::Guest, faults.guest),
            (Kind::PowerAll, faults.power_all),
            (Kind::Isolate, faults.isolate),
            (Kind::Vanish, faults.vanish),
            (Kind::Rot, faults.rot),
            (Kind::SlowDriver, faults.slow_driver),
            (Kind::PutBack, faults.put_back),
            (Kind::Restart, faults.restart),
            (Kind::WrongClock, faults.wrong_clock),
        ];

        let total: u64 = weights.iter().map(|(_, weight)| weight).sum();
        if total == 0 {
            return None;
        }

        let mut at = self.rng.below(total);
        weights.into_iter().find_map(|(kind, weight)| {
            if at < weight {
                return Some(kind);
            }
            at -= weight;
            None
        })
    }

    fn begin(&mut self, city: &mut SimulatedCity, kind: Kind) {
        let at = self.target(city);
        let name = city.hosts[at].name.to_string();

        let for_us = self.rng.between(100, 20_000) * 1000;
        let until_us = city.now_us() + for_us;
        let for_ms = for_us / 1000;
        match kind {
            Kind::Crash => self.stop(city, at, until_us, Stop::Killed),
            Kind::Power => self.stop(city, at, until_us, Stop::PowerCut(OPERATIONS_WAIT_US)),
            Kind::PowerAll => {
                for at in 0..city.hosts.len() {
                    let until_us = city.now_us() + self.rng.between(100, 10_000) * 1000;
                    self.stop(city, at, until_us, Stop::PowerCut(1));
                }
            }
            Kind::Isolate => self.isolate(city, at),
            Kind::Vanish => self.vanish(city),
            Kind::Rot => self.rot(city, at, until_us),
            Kind::Pause => {
                let met = [(at, Seen::Pause, Some(until_us))];
                strike(city, &name, format!("stands still for {for_ms} ms"), met);
                stand_still(city, at, until_us);
                if self.rng.chance(REACHED_LATE_PERMILLE) {
                    // Keep the host isolated for a while after it resumes, as when switches must relearn where a moved machine
                    // is. Its clock was paused too, so it continues in its old role, and no peer can correct it.
                    city.net.lock().set_apart(city.hosts[at].id);
                    self.ends.push((until_us + self.rng.between(200, 2_000) * 1000, End::Rejoin(at)));
                }
            }
            Kind::Partition => self.partition(city, until_us),
            Kind::Cut => {
                let to = self.rng.below(city.hosts.len() as u64) as usize;
                let text = format!("nothing from it reaches {} for {for_ms} ms", city.hosts[to].name);
                strike(city, &name, text, [(at, Seen::OneWay, None)]);
                let (from, to) = (city.hosts[at].id, city.hosts[to].id);
                city.net.lock().cut(from, to);
                self.ends.push((until_us, End::HealNet));
            }
            Kind::SlowLink | Kind::LossyLink => self.bad_link(city, kind, at, until_us),
            Kind::Clock => self.bad_clock(city, at),
            Kind::WrongClock => self.wrong_clock(city, at),
            Kind::DiskFull => {
                strike(
                    city,
                    &name,
                    format!("its disk is full for {for_ms} ms"),
                    [(at, Seen::DiskFull, None)],
                );
                let used = city.hosts[at].disk.used();
                city.hosts[at].disk.set_capacity(Some(used));
                self.ends.push((until_us, End::FreeDisk(at)));
            }
            Kind::DiskStall => {
                let met = [(at, Seen::DiskStall, None)];
                strike(city, &name, format!("its disk does nothing for {for_ms} ms"), met);
                city.hosts[at].disk.set_stalled(true);
                self.ends.push((until_us, End::FreeDisk(at)));
            }
            Kind::PutBack => self.back_up(city, at, until_us),
            Kind::Restart => self.restart(city, at, until_us),
            Kind::Guest => self.end(city, End::Guest(at)),
            Kind::Driver | Kind::SlowDriver => self.bad_hypervisor(city, kind, at, until_us),
        }
    }

    #[allow(clippy::too_many_arguments, reason = "who, when and how: a fault has no fewer parts")]
    fn bad_hypervisor(&mut self, city: &mut SimulatedCity, kind: Kind, at: usize, until_us: u64) {
        let (host, slow) = (&city.hosts[at], kind == Kind::SlowDriver);
        let text = format!(
            "its hypervisor {} for {} ms",
            if slow { "is slow" } else { "fails often" },
            (until_us - city.now_us()) / 1000
        );
        strike(city, host.name.as_str(), text, [(at, Seen::Hypervisor, None)]);

        match slow {
            true => host.world.slow_down(),
            false => host.world.set_failing(self.rng.between(100, 900)),
        }
        self.ends.push((until_us, End::Drivers(at)));
    }

    #[allow(clippy::too_many_arguments, reason = "who, when and how: a fault has no fewer parts")]
    fn stop(&mut self, city: &mut SimulatedCity, at: usize, until_us: u64, how: Stop) {
        if !city.hosts[at].is_running() {
            return;
        }

        let name = city.hosts[at].name.to_string();
        if let Stop::PowerCut(within_us) = how {
            // The disk loses power first, during one of its next operations.
            let disk = &city.hosts[at].disk;
            if self.rng.chance(LONG_WRITE_PERMILLE) {
                disk.crash_in_write_of(self.rng.between(LONG_WRITE_BYTES, 3 * LONG_WRITE_BYTES) as usize);
            } else {
                disk.crash_at(disk.operations() + self.rng.below(OPERATIONS_LEFT_MAX));
            }
            self.ends.push((city.now_us() + within_us, End::Dark(at, until_us)));
            return;
        }

        strike(city, &name, "its process is killed", [(at, Seen::Crash, None)]);
        city.kill(at);
        city.hosts[at].disk = city.hosts[at].disk.crash(Loss::Nothing);
        self.ends.push((until_us, End::Start(at)));
    }

    /// Restarts a host's process gracefully, while its server and guests keep running.
    fn restart(&mut self, city: &mut SimulatedCity, at: usize, until_us: u64) {
        let Some(process) = city.hosts[at].process().cloned() else { return };
        strike(city, city.hosts[at].name.as_str(), "its process ends in order", [(at, Seen::Crash, None)]);
        city.hosts[at].spawn(async move { process.core.shutdown().await });
        self.ends.push((city.now_us() + self.rng.between(200, 2_000) * 1000, End::Off(at, until_us)));
    }

    fn go_dark(&mut self, city: &mut SimulatedCity, at: usize, until_us: u64) {
        let name = city.hosts[at].name.to_string();
        strike(city, &name, "loses power", [(at, Seen::Power, None)]);
        city.kill(at);
        city.hosts[at].world.power_off();
        disks::damage_data(city, at);
        city.net.lock().set_kernel_off(city.hosts[at].id, u64::MAX);

        let torn = Loss::Torn(self.rng.draw());
        let loss = *self.rng.pick(&[Loss::All, torn, torn]);
        city.hosts[at].disk = city.hosts[at].disk.crash(loss);
        self.ends.push((until_us, End::Start(at)));
    }

    fn partition(&mut self, city: &SimulatedCity, until_us: u64) {
        let side: Vec<bool> = city.hosts.iter().map(|_| self.rng.chance(500)).collect();
        let both_ways = self.rng.chance(700);
        let names = |of: bool| {
            let on = city.hosts.iter().zip(&side).filter(|(_, side)| **side == of);
            on.map(|(host, _)| host.name.to_string()).collect::<Vec<_>>().join(",")
        };
        let arrow = if both_ways { "|" } else { "-|" };

        // Report the smaller side as cut off; in a one-way partition, the side whose packets are dropped.
        let fewer = side.iter().filter(|on| **on).count() * 2 <= side.len();
        let (cut_off, fault) = if both_ways { (fewer, Seen::Partition) } else { (true, Seen::OneWay) };
        let met = side.iter().enumerate().filter(|(_, on)| **on == cut_off).map(|(at, _)| (at, fault, None));
        let met = met.filter(|_| side.windows(2).any(|pair| pair[0] != pair[1]));
        strike(city, "net", format!("partition {} {arrow} {}", names(true), names(false)), met);

        let mut net = city.net.lock();
        for (a, on_a) in city.hosts.iter().zip(&side) {
            for (b, on_b) in city.hosts.iter().zip(&side) {
                if on_a != on_b && (both_ways || *on_a) {
                    net.cut(a.id, b.id);
                }
            }
        }

        self.ends.push((until_us, End::HealNet));
    }

    /// Cuts a host off in both directions for long enough to be declared down. It keeps trying to send its
    /// reports meanwhile.
    fn isolate(&mut self, city: &mut SimulatedCity, at: usize) {
        let for_us = self.rng.between(3_000, 12_000) * 1000;
        let host = &city.hosts[at];
        let text = format!("is cut off from all for {} ms", for_us / 1000);
        strike(city, host.name.as_str(), text, [(at, Seen::Partition, None)]);
        city.net.lock().set_apart(host.id);

        if self.rng.chance(SUSPENDED_PERMILLE) {
            let until_us = city.now_us() + self.rng.between(600, 2_800) * 1000;
            stand_still(city, at, until_us);
        }

        for _ in 0..self.rng.between(1, 3) {
            let at_us = city.now_us() + self.rng.below(2_500_000);
            self.ends.push((at_us, End::Guest(at)));
        }
        self.ends.push((city.now_us() + for_us, End::Rejoin(at)));
    }

    /// Takes a minority of the hosts away at the same time.
    fn vanish(&mut self, city: &mut SimulatedCity) {
        let most = (city.hosts.len() as u64 - 1) / 2;
        let mut left: Vec<usize> = (0..city.hosts.len()).collect();
        let how = *self.rng.pick(&[Stop::Killed, Stop::PowerCut(1)]);
        let until_us = city.now_us() + self.rng.between(4_000, 25_000) * 1000;
        if most > 1 && self.rng.chance(600) {
            let at_us = city.now_us() + self.rng.between(5_000, 10_000) * 1000;
            self.ends.push((at_us, End::Behead));
        }

        for _ in 0..self.rng.between(1, most) {
            let at = left.swap_remove(self.rng.below(left.len() as u64) as usize);
            self.stop(city, at, until_us, how);
        }
    }

    #[allow(clippy::too_many_arguments, reason = "who, when and how: a fault has no fewer parts")]
    fn bad_link(&mut self, city: &SimulatedCity, kind: Kind, at: usize, until_us: u64) {
        let to = self.rng.below(city.hosts.len() as u64) as usize;
        let good = city.options.link;
        let (from, to) = (&city.hosts[at], &city.hosts[to]);
        let (link, fault, how) = if kind == Kind::SlowLink {
            let link = Link { delay_us: self.rng.between(20_000, 400_000), ..good };
            (link, Seen::Slow, format!("takes {} ms", link.delay_us / 1000))
        } else {
            let link = Link { loss_permille: self.rng.between(50, 500), ..good };
            (link, Seen::Lossy, format!("loses {} ‰", link.loss_permille))
        };

        let text = format!("its link to {} {how}", to.name);
        strike(city, from.name.as_str(), text, [(at, fault, None)]);
        city.net.lock().set_link(from.id, to.id, link);
        self.ends.push((until_us, End::HealNet));
    }

    fn end(&mut self, city: &mut SimulatedCity, end: End) {
        match end {
            End::Dark(at, until_us) => self.go_dark(city, at, until_us),
            End::PutBack(at) => self.put_back(city, at),
            End::RightClock(at) => Self::right_clock(city, at),
            End::Off(at, until_us) => {
                if city.hosts[at].is_running() {
                    city.kill(at);
                    city.hosts[at].disk = city.hosts[at].disk.crash(Loss::Nothing);
                    self.ends.push((until_us.max(city.now_us()), End::Start(at)));
                }
            }
            End::Start(at) if city.hosts[at].is_running() => {}
            End::Rejoin(at) => {
                over(city, at..at + 1, &[Seen::Partition]);
                city.say(&city.hosts[at].name.to_string(), "is reached again");
                city.net.lock().rejoin(city.hosts[at].id);
            }
            End::Behead => {
                let until_us = city.now_us() + self.rng.between(1_000, 4_000) * 1000;
                if let Some(at) = leader(city) {
                    self.stop(city, at, until_us, Stop::Killed);
                }
            }
            End::Guest(at) => {
                if let Some(vm) = city.hosts[at].world.end_one(&mut self.rng) {
                    city.say(&city.hosts[at].name.to_string(), format!("VM {vm} ends by itself"));
                }
                if let Some(instance) = city.hosts[at].world.crash_instance(&mut self.rng) {
                    city.say(city.hosts[at].name.as_str(), format!("{instance} crashes"));
                }
            }
            End::Start(at) => {
                over(city, at..at + 1, &[Seen::Crash, Seen::Power]);
                city.say(&city.hosts[at].name.to_string(), "starts");
                city.start(at);
            }
            End::HealNet => {
                let faults = [Seen::Partition, Seen::OneWay, Seen::Slow, Seen::Lossy];
                over(city, 0..city.hosts.len(), &faults);
                city.say("net", "healed");
                city.net.lock().heal();
            }
            End::FreeDisk(at) => {
                over(city, at..at + 1, &[Seen::DiskFull, Seen::DiskStall]);
                city.say(&city.hosts[at].name.to_string(), "its disk is well again");
                city.hosts[at].disk.set_capacity(None);
                city.hosts[at].disk.set_stalled(false);
            }
            End::Drivers(at) => {
                over(city, at..at + 1, &[Seen::Hypervisor]);
                city.say(&city.hosts[at].name.to_string(), "its hypervisor is well again");
                city.hosts[at].world.mend();
            }
            End::Repair(at) => disks::repair(city, at),
        }
    }
}

/// Pauses the whole server, including its kernel.
fn stand_still(city: &mut SimulatedCity, at: usize, until_us: u64) {
    city.hosts[at].paused_until_us = until_us;
    city.net.lock().set_kernel_off(city.hosts[at].id, until_us);
}

/// The first host that considers itself the leader.
fn leader(city: &SimulatedCity) -> Option<usize> {
    city.hosts.iter().position(|host| {
        let process = host.process();
        process.is_some_and(|process| process.core.proposer.raft.status().borrow().role == Role::Leader)
    })
}
