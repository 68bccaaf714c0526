//! A scenario, as parsed from its TOML file. The format is documented at the crate's root.

mod words;

use std::path::Path;

use anyhow::{Context, Result, bail};
use scp_servers::Part;
use serde::Deserialize;

pub use self::words::{Damage, Fault, Target, Way};
use crate::database::Engine;

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Scenario {
    pub name: String,
    /// One sentence: what is tried, and what must hold.
    pub about: String,
    #[serde(default)]
    pub city: CityPlan,
    #[serde(default)]
    pub load: Load,
    #[serde(rename = "step")]
    pub steps: Vec<Step>,
}

/// The city that a scenario builds.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CityPlan {
    /// Initial number of nodes in the city.
    pub nodes: usize,
    /// Number of further servers that run `scpd` outside the city, for `join`.
    pub spare: usize,
    /// If set, each server's data directory is a tmpfs of this size. Otherwise it is on this machine's disk.
    pub disk_mib: Option<u64>,
    /// Number of real VMs to create, named v1, v2 and so on.
    pub vms: usize,
    /// Whether the first VM continuously writes records to its disk.
    pub records: bool,
    /// If set, a database with this engine is created, and a client writes to it continuously.
    pub database: Option<Engine>,
    /// Whether all servers start with the previously released `scpd`, so that `upgrade` steps can replace it.
    pub released: bool,
    /// Whether encryption at rest is enabled. After each step, every server must then have unlocked the
    /// city's secret and hold a share of it.
    pub encrypted: bool,
}

impl Default for CityPlan {
    fn default() -> Self {
        Self {
            nodes: 3,
            spare: 0,
            disk_mib: None,
            vms: 0,
            records: false,
            database: None,
            released: false,
            encrypted: false,
        }
    }
}

impl CityPlan {
    /// Whether the nodes run workloads in addition to Raft.
    pub fn runs_anything(&self) -> bool {
        self.vms > 0 || self.database.is_some()
    }
}

/// The client load during a scenario.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Load {
    /// Number of registers in use at a time. A register is a project's VM quota, which clients write and read
    /// to check linearizability.
    pub registers: usize,
    /// Number of writing clients per register.
    pub writers: usize,
    /// Number of reading clients per register.
    pub readers: usize,
    /// Clients that create departments.
    pub creators: usize,
    /// Clients that grow the log by creating and deleting keypairs of 8 KiB without a pause. Their requests
    /// are not checked.
    pub ballast: usize,
    /// Each client's pause between an answer and its next request.
    pub pace_ms: u64,
}

impl Default for Load {
    fn default() -> Self {
        Self { registers: 2, writers: 2, readers: 2, creators: 2, ballast: 0, pace_ms: 50 }
    }
}

/// One step of a scenario: a fault, its target and its timing.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Step {
    pub fault: Fault,
    pub target: Target,
    /// `cut`, `lose`, `delay`: the other ends of the affected links; by default all other servers.
    pub peers: Option<Target>,
    /// `cut`, `lose`, `delay`: the affected direction.
    #[serde(default)]
    pub way: Way,
    /// `lose`: the percentage of packets dropped.
    pub percent: Option<u8>,
    /// `delay`: how long each packet is held.
    pub delay_ms: Option<u64>,
    /// `delay`: the maximum random extra delay, which reorders packets.
    #[serde(default)]
    pub jitter_ms: u64,
    /// `slow_disk`: how often `scpd` may write in a second.
    pub writes_per_s: Option<u32>,
    /// `corrupt`: a path prefix in the data directory. The first matching file is damaged.
    pub file: Option<String>,
    /// `clock`, `power_cut`: the target's new clock offset in seconds. If all nodes are targets, the clients'
    /// clock moves too.
    pub shift_s: Option<i64>,
    /// `power_cut`: how long before the power cut `scpd` is killed.
    #[serde(default)]
    pub scpd_first_ms: u64,
    /// `power_cut` of the primary: how far one replica lags. The other replica must take over.
    #[serde(default)]
    pub replica_behind_ms: u64,
    /// `crash`, `hang`: the kind of process to kill or stop, such as `head` or `proxy`.
    pub process: Option<String>,
    /// `hang`: time limit until the processes are gone and the guest or database accepts writes again.
    pub replaced_within_ms: Option<u64>,
    /// `damage_replica`: the kind of damage.
    pub damage: Option<Damage>,
    /// `put_back`: restore while the only up-to-date node is off. `damage_replica`: the other replica's server is off too.
    #[serde(default)]
    pub without_others: bool,
    /// Time limit from the server's loss until a VM starts elsewhere.
    pub vms_back_ms: Option<u64>,
    /// Pause before the step.
    #[serde(default = "after_ms_default")]
    pub after_ms: u64,
    /// Time until the fault is reverted.
    #[serde(default)]
    pub for_ms: u64,
    /// Replaces `for_ms` in a short run.
    pub for_ms_short: Option<u64>,
    /// Number of repetitions, each of which chooses its target again.
    #[serde(default = "one")]
    pub repeat: u32,
    /// Replaces `repeat` in a short run.
    pub repeat_short: Option<u32>,
    /// Whether the city has to be healthy again before the next repetition.
    #[serde(default = "yes")]
    pub settle: bool,
    /// Maximum time without an acknowledged change. If unset, the outage is only measured.
    pub unavailable_ms_max: Option<u64>,
    /// The step must not restart any VM.
    #[serde(default)]
    pub vms_stay: bool,
}

impl Step {
    /// The kind of process that the step targets.
    pub fn part(&self) -> Result<Part> {
        Part::from_word(self.process.as_deref().context("process is needed")?)
    }
}

fn after_ms_default() -> u64 {
    1000
}

fn one() -> u32 {
    1
}

fn yes() -> bool {
    true
}

impl Scenario {
    /// Whether any step shifts a clock.
    pub fn moves_clocks(&self) -> bool {
        self.steps.iter().any(|step| step.shift_s.is_some())
    }

    /// Reads and validates a scenario. With `short`, the steps' `_short` values apply.
    pub fn read(path: &Path, short: bool) -> Result<Self> {
        let text =
            std::fs::read_to_string(path).with_context(|| format!("{} cannot be read", path.display()))?;
        let mut scenario = Self::parse(&text).with_context(|| format!("{} is wrong", path.display()))?;
        if short {
            for step in &mut scenario.steps {
                step.for_ms = step.for_ms_short.unwrap_or(step.for_ms);
                step.repeat = step.repeat_short.unwrap_or(step.repeat);
            }
        }

        Ok(scenario)
    }

    pub fn parse(text: &str) -> Result<Self> {
        let scenario: Self = toml::from_str(text)?;
        if scenario.city.nodes == 0 {
            bail!("a city has at least one node");
        }
        if scenario.load.registers * scenario.load.writers == 0 {
            bail!("without writes nothing can be judged: [load] needs registers and writers");
        }

        for (at, step) in scenario.steps.iter().enumerate() {
            scenario.check(step).with_context(|| format!("step {}, {}", at + 1, step.fault.word()))?;
        }

        Ok(scenario)
    }

    fn check(&self, step: &Step) -> Result<()> {
        let is_link = matches!(step.fault, Fault::Cut | Fault::Lose | Fault::Delay);
        if !is_link && (step.peers.is_some() || step.way != Way::Both) {
            bail!("peers and way are for cut, lose and delay");
        }

        match (step.fault, step.delay_ms) {
            (Fault::Delay, Some(1..=10_000)) if step.jitter_ms <= 10_000 => {}
            (Fault::Delay, _) => bail!("delay_ms is needed, 1 to 10000, and jitter_ms is 10000 at most"),
            (_, None) if step.jitter_ms == 0 => {}
            (_, _) => bail!("delay_ms and jitter_ms are for delay"),
        }

        match (step.fault, step.percent) {
            (Fault::Lose, Some(1..=100)) => {}
            (Fault::Lose, _) => bail!("percent is needed, 1 to 100"),
            (_, Some(_)) => bail!("percent is for lose"),
            (_, None) => {}
        }

        if (step.fault == Fault::Corrupt) != step.file.is_some() {
            bail!("file is for corrupt, and needed there");
        }
        if (step.fault == Fault::SlowDisk) != step.writes_per_s.is_some() {
            bail!("writes_per_s is for slow_disk, and needed there");
        }
        if step.fault == Fault::SlowDisk && self.city.disk_mib.is_some() {
            bail!("a data directory of limited size lies in memory, which is never slow");
        }

        match (step.fault, step.shift_s) {
            (Fault::Clock, None) => bail!("shift_s is needed"),
            (Fault::Clock | Fault::PowerCut, _) | (_, None) => {}
            (_, Some(_)) => bail!("shift_s is for clock and power_cut"),
        }

        if step.fault == Fault::FillDisk && self.city.disk_mib.is_none() {
            bail!("it would fill this machine's disk: give the city a disk_mib");
        }
        if step.fault == Fault::PowerCut && self.city.disk_mib.is_some() {
            bail!("a data directory of limited size lies in memory and does not survive it");
        }
        if step.scpd_first_ms > 0 && step.fault != Fault::PowerCut {
            bail!("scpd_first_ms is for power_cut");
        }

        if step.without_others
            && (!matches!(step.fault, Fault::PutBack | Fault::DamageReplica) || self.city.nodes != 3)
        {
            bail!("without_others is for put_back and damage_replica in a city of three nodes");
        }

        if matches!(step.fault, Fault::Crash | Fault::Hang) {
            step.part()?;
        } else if step.process.is_some() {
            bail!("process is for crash and hang");
        }

        self.check_needs(step)
    }

    /// Checks that the city has the resources that the step targets.
    fn check_needs(&self, step: &Step) -> Result<()> {
        if step.replica_behind_ms > 0 && (step.fault, &step.target) != (Fault::PowerCut, &Target::Primary) {
            bail!("replica_behind_ms is for a power_cut of the primary");
        }
        if (step.fault == Fault::DamageReplica) != step.damage.is_some() {
            bail!("damage is for damage_replica, and needed there");
        }
        if step.replaced_within_ms.is_some() && step.fault != Fault::Hang {
            bail!("replaced_within_ms is for hang");
        }

        let is_of_member = step.target == Target::Standby;
        if step.damage.is_some() && !is_of_member && !self.city.records {
            bail!("it is judged by a guest's records: give the city records");
        }
        if is_of_member && !matches!(step.damage, None | Some(Damage::Restore | Damage::Truncate)) {
            bail!("a member of a database is restored or truncated");
        }

        if step.replaced_within_ms.is_some() && !self.city.records && self.city.database.is_none() {
            bail!("it is judged by acknowledged writes: give the city records or a database");
        }
        if step.fault == Fault::Drain && step.target != Target::Primary {
            bail!("it is for the primary");
        }

        if self.city.vms == 0 && step.vms_back_ms.is_some() {
            bail!("there is no VM: give the city vms");
        }
        if step.fault.is_final() && step.for_ms > 0 {
            bail!("it is not taken back: no for_ms");
        }

        if (matches!(step.target, Target::VmNode | Target::CopyNode) || step.vms_stay || self.city.records)
            && self.city.vms == 0
        {
            bail!("there is no VM: give the city vms");
        }

        let is_about_database =
            matches!(step.target, Target::Primary | Target::Standby | Target::PrimaryAndLeader)
                || step.fault == Fault::FillDatabase;
        if is_about_database && self.city.database.is_none() {
            bail!("there is no database: give the city one");
        }

        if step.target == Target::Clients || (step.peers == Some(Target::Clients) && step.fault != Fault::Cut)
        {
            bail!("clients are peers of a cut");
        }
        if matches!(step.fault, Fault::Upgrade | Fault::Downgrade) && !self.city.released {
            bail!("there is no other release: let the city begin released");
        }

        for target in [Some(&step.target), step.peers.as_ref()].into_iter().flatten() {
            self.check_target(target)?;
        }

        match (step.fault, &step.target) {
            (Fault::Join, Target::Named(_)) => Ok(()),
            (Fault::Clone, Target::Named(_)) if self.city.spare > 0 => Ok(()),
            (Fault::Renumber | Fault::LoseForGood, target) => self.check_operation(step.fault, target),
            (Fault::Join | Fault::Clone, _) => bail!("a server that is in no city is told by name"),
            _ => Ok(()),
        }
    }

    /// Validates the faults that need recovery by an operator.
    fn check_operation(&self, fault: Fault, target: &Target) -> Result<()> {
        let has_three_idle = self.city.nodes == 3 && !self.city.runs_anything();
        match (fault, target) {
            (Fault::LoseForGood, Target::Majority) if has_three_idle => Ok(()),
            (Fault::LoseForGood, _) => bail!("it is for the majority of three nodes that run nothing"),
            (_, Target::All) => Ok(()),
            (_, _) => bail!("it is for all"),
        }
    }

    fn check_target(&self, target: &Target) -> Result<()> {
        let Target::Named(name) = target else { return Ok(()) };
        let servers = self.city.nodes + self.city.spare;
        let number = name.strip_prefix('n').and_then(|number| number.parse::<usize>().ok());
        match number {
            Some(number) if (1..=servers).contains(&number) => Ok(()),
            Some(_) | None => bail!(
                "{name:?} is no target: leader, follower, random, all, majority, vm_node, primary, each, or n1 to n{servers}"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str = "name = 'x'\nabout = 'y'\n";

    fn refused(rest: &str) -> String {
        format!("{:#}", Scenario::parse(&format!("{HEAD}{rest}")).expect_err("it is wrong"))
    }

    #[test]
    fn what_is_shipped_is_right_and_named_like_its_file() {
        let dir = Path::new(env!("CARGO_MANIFEST_DIR"));
        let list = |name| std::fs::read_dir(dir.join(name)).expect("the scenarios are there");
        let mut count = 0;
        for entry in list("scenarios").chain(list("nightly")) {
            let path = entry.expect("it can be listed").path();
            for short in [false, true] {
                let scenario = Scenario::read(&path, short).expect("it is right");
                assert_eq!(path.file_stem().and_then(|stem| stem.to_str()), Some(scenario.name.as_str()));
            }
            count += 1;
        }
        assert!(count >= 8, "{count} scenarios");
    }

    #[test]
    fn a_short_run_takes_what_is_said_for_it() {
        let text = format!("{HEAD}[[step]]\nfault='kill'\ntarget='leader'\nrepeat=100\nrepeat_short=3\n");
        let path = std::env::temp_dir().join(format!("scp-chaos-{}.toml", std::process::id()));
        std::fs::write(&path, text).expect("writable");
        let repeats = [false, true].map(|short| Scenario::read(&path, short).expect("right").steps[0].repeat);
        std::fs::remove_file(&path).expect("it was there");
        assert_eq!(repeats, [100, 3]);
    }

    #[test]
    fn unknown_words_and_misplaced_fields_are_refused() {
        assert!(refused("[city]\nnoodles = 3\n").contains("noodles"));
        assert!(refused("[[step]]\nfault='explode'\ntarget='all'\n").contains("explode"));
        assert!(refused("[[step]]\nfault='kill'\ntarget='laeder'\n").contains("laeder"));
        assert!(refused("[[step]]\nfault='kill'\ntarget='n4'\n").contains("n1 to n3"));
        assert!(refused("[[step]]\nfault='kill'\ntarget='n1'\npercent=5\n").contains("lose"));
        assert!(refused("[[step]]\nfault='lose'\ntarget='n1'\n").contains("percent"));
        assert!(refused("[[step]]\nfault='kill'\ntarget='n1'\nway='in'\n").contains("way"));

        assert!(refused("[[step]]\nfault='delay'\ntarget='n1'\n").contains("delay_ms"));
        assert!(refused("[[step]]\nfault='kill'\ntarget='n1'\njitter_ms=5\n").contains("jitter_ms"));
        assert!(refused("[[step]]\nfault='fill_disk'\ntarget='n1'\n").contains("disk_mib"));
        assert!(refused("[[step]]\nfault='kill'\ntarget='vm_node'\n").contains("vms"));
        assert!(refused("[[step]]\nfault='kill'\ntarget='primary'\n").contains("database"));
        assert!(refused("[[step]]\nfault='slow_disk'\ntarget='n1'\n").contains("writes_per_s"));
        assert!(refused("[[step]]\nfault='clock'\ntarget='n1'\n").contains("shift_s"));

        assert!(refused("[[step]]\nfault='kill'\ntarget='n1'\nshift_s=5\n").contains("shift_s"));
        assert!(refused("[[step]]\nfault='join'\ntarget='random'\n").contains("by name"));
        assert!(refused("[[step]]\nfault='corrupt'\ntarget='n1'\n").contains("file"));
        assert!(refused("[[step]]\nfault='clone'\ntarget='leader'\n").contains("by name"));
        assert!(refused("[[step]]\nfault='kill'\ntarget='n1'\nwithout_others=true\n").contains("put_back"));
        assert!(refused("[[step]]\nfault='upgrade'\ntarget='n1'\n").contains("released"));
        assert!(refused("[[step]]\nfault='kill'\ntarget='n1'\nvms_stay=true\n").contains("vms"));

        let cut = "[city]\ndisk_mib=64\n[[step]]\nfault='power_cut'\ntarget='all'\n";
        assert!(refused(cut).contains("memory"));
    }
}
