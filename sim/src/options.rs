//! The parameters of a run, derived from the seed: the city, its faults and its workload.

use scp_model::{CityId, Resources, tenancy::Quota};

use crate::{entropy::SplitMix, host::Sizes, net::Link, workload::AMPLE};

/// The identity of a simulated city.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Site {
    /// The city's number, from 0, which determines its id and addresses.
    pub number: u8,
    pub name: &'static str,
    pub country: &'static str,
    /// The city's servers serve the API, to their own users and to another city.
    pub has_partner: bool,
}

impl Site {
    pub const ALONE: Self = Self { number: 0, name: "agueda", country: "PT", has_partner: false };

    pub fn id(self) -> CityId {
        CityId::from_u128(u128::from(self.number) + 1)
    }
}

/// Everything that differs from run to run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    pub site: Site,
    pub nodes: usize,
    /// Number of databases created before the faults start.
    pub databases: u64,
    /// Disks and nodes are slow, beside the faults.
    pub is_slow: bool,
    pub zones: usize,
    pub link: Link,
    /// How long there are faults, in virtual time; then all is healed.
    pub safety_ms: u64,
    /// Time limit for reaching the desired state after the healing.
    pub liveness_ms: u64,
    /// Mean time between faults.
    pub fault_every_ms: u64,
    /// Mean time between requests of one client.
    pub think_ms: u64,
    pub clients: usize,
    /// How long a client waits for one node before it tries another.
    pub patience_ms: u64,
    pub sizes: Sizes,
    /// Each server's capacity for guests: either soon exhausted, or enough for another server's guests too.
    pub capacity: Resources,
    /// Number of packets that a paused host buffers; the rest are lost.
    pub buffer_packets: usize,
    /// After all requests are answered, the whole city loses power once more, and with it all unsynced data.
    pub ends_dark: bool,
    /// The quota of the project with tight limits.
    pub tight: Quota,
    pub faults: Faults,
}

/// Weights of the kinds of faults; 0: none of that kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Faults {
    /// The process is killed; unsynced data may be lost or torn; VMs run on.
    pub crash: u64,
    /// The whole server loses power: its VMs, too.
    pub power: u64,
    pub pause: u64,
    pub partition: u64,
    /// One link is cut in one direction.
    pub cut: u64,
    pub slow_link: u64,
    pub lossy_link: u64,
    pub clock: u64,
    pub disk_full: u64,
    pub disk_stall: u64,
    pub driver: u64,
    /// A guest shuts down or crashes by itself.
    pub guest: u64,
    pub power_all: u64,
    /// One host is cut off from all others, and its guests end meanwhile.
    pub isolate: u64,
    /// A minority of the hosts disappears together for a long time. The leader may then be killed too.
    pub vanish: u64,
    /// A bit flips on the disk of a host that is off.
    pub rot: u64,
    /// The hypervisor's ops are slow.
    pub slow_driver: u64,
    /// A host's disk is restored from an earlier backup.
    pub put_back: u64,
    /// The process restarts gracefully, as for an update.
    pub restart: u64,
    /// The clock of one host is days off, until somebody puts it right.
    pub wrong_clock: u64,
}

/// Salt of the secondary random generator. Changing it would change the cities that the regression seeds (sim/tests/) generate.
const ASIDE: u64 = 82_295;

impl Options {
    /// Adds long-lived databases and frequent server failures. The clients' few databases seldom live to see a failure.
    pub fn add_databases(&mut self) {
        self.databases = 4;
        self.capacity = Resources { vcpus: 32, memory_mib: 16 << 10, disk_mib: 64 << 10 };
        self.faults.power += 20;
    }

    /// Adds the application workload. The fault phase gets longer, because a rollout takes seconds and a
    /// drain ten seconds. Servers get more memory, but little enough that VMs still fill the smaller ones.
    pub fn add_apps(&mut self) {
        self.safety_ms += 30_000;
        self.capacity.memory_mib += 1024;
        self.faults.guest += 2;
        self.faults.power += 1;
    }

    /// Makes the city one of one to five servers without faults, on which only the vCPUs for VMs run short.
    pub fn prepare_departures(&mut self, rng: &mut SplitMix) {
        self.nodes = *rng.pick(&[1, 2, 2, 3, 3, 3, 4, 4, 5]);
        self.link.loss_permille = 0;
        self.faults = Faults::default();
        self.sizes.segment_bytes = 1 << 20;
        self.capacity = Resources { vcpus: 1, memory_mib: 16 << 10, disk_mib: 64 << 10 };
        self.tight = AMPLE;
    }

    /// Draws a city from a seed. Not every run has every kind of fault, because faults that always occur
    /// together hide their individual effects.
    pub fn draw(rng: &mut SplitMix) -> Self {
        let mut aside = SplitMix::new(rng.clone().draw() ^ ASIDE);
        let nodes = *rng.pick(&[3, 3, 3, 4, 5, 6, 6, 7]);
        let weight = |rng: &mut SplitMix, most| if rng.chance(500) { rng.between(1, most) } else { 0 };

        // Use a separate random generator, so that the seed's other draws do not change.
        let mut disks = aside.clone().fork();
        Self {
            site: Site::ALONE,
            nodes,
            databases: 0,
            is_slow: false,
            zones: rng.between(1, 3) as usize,
            link: Link {
                delay_us: rng.between(100, 3_000),
                jitter_us: rng.between(0, 3_000),
                loss_permille: *rng.pick(&[0, 1, 10, 30]),
            },
            safety_ms: rng.between(20_000, 60_000),
            // This exceeds five minutes, the longest restart backoff of a guest that keeps crashing.
            liveness_ms: 360_000,
            fault_every_ms: rng.between(1_000, 6_000),
            think_ms: rng.between(50, 400),
            clients: rng.between(2, 6) as usize,
            patience_ms: *rng.pick(&[1_500, 4_000, 12_000]),
            sizes: Sizes {
                segment_bytes: *rng.pick(&[16 << 10, 64 << 10]),
                snapshot_log_bytes: *rng.pick(&[8 << 10, 32 << 10, 1 << 20]),
                keep_log_bytes: *rng.pick(&[0, 2 << 10, 16 << 10]),
                chunk_bytes: *rng.pick(&[2 << 10, 32 << 10]),
            },
            capacity: {
                let times = *rng.pick(&[1, 3]);
                Resources { vcpus: 4 * times, memory_mib: 1024 * times, disk_mib: 4096 }
            },
            buffer_packets: rng.between(8, 64) as usize,
            ends_dark: rng.chance(500),
            faults: Faults {
                crash: weight(rng, 6),
                power: weight(rng, 4),
                pause: weight(rng, 4),
                partition: weight(rng, 4),
                cut: weight(rng, 4),
                slow_link: weight(rng, 3),
                lossy_link: weight(rng, 3),
                clock: weight(rng, 3),
                disk_full: weight(rng, 2),
                disk_stall: weight(rng, 3),
                driver: weight(rng, 4),
                guest: rng.between(0, 4),
                power_all: weight(rng, 1),
                isolate: rng.between(0, 4),
                vanish: weight(rng, 6),
                rot: if aside.chance(300) { aside.between(1, 4) } else { 0 },
                slow_driver: if aside.chance(300) { aside.between(1, 4) } else { 0 },
                put_back: if disks.chance(400) { disks.between(1, 4) } else { 0 },
                restart: if disks.chance(400) { disks.between(1, 4) } else { 0 },
                wrong_clock: if disks.chance(400) { disks.between(1, 4) } else { 0 },
            },
            tight: match aside.chance(300) {
                true => *aside.pick(&[
                    Quota { vcpus: 2, ..AMPLE },
                    Quota { memory_mib: 300, ..AMPLE },
                    Quota { disk_mib: 20, ..AMPLE },
                ]),
                false => Quota { vms: 3, ..AMPLE },
            },
        }
    }
}
