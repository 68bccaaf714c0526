//! The steps that run the workspace's own tests, or the simulator.

use anyhow::{Context, Result, bail};
use scp_acceptance::{
    cargo::{self, cargo},
    guest, openstack,
    packages::{self, Step},
    tunnels,
};

use super::runner::{Counts, ONE_PASSED, run_counted};

/// The crates whose tests start no server, mount nothing and change no owner.
const UNPRIVILEGED: &str =
    "model codec state scheduler agent raft mesh client cluster server openstack api package chronicle";

/// nextest runs each test in its own process, and reports its time. Without it, cargo's own runner is used.
fn has_nextest() -> bool {
    scp_servers::output(&mut cargo(&["nextest", "--version"])).is_ok()
}

pub fn quick() -> Result<Counts> {
    packages::install(&[Step::Build])?;
    let crates = UNPRIVILEGED.split(' ').map(|name| format!("scp-{name}"));
    if !has_nextest() {
        let mut command = cargo(&["test", "--locked", "--lib", "--tests", "--no-fail-fast"]);
        return run_counted(command.args(crates.map(|name| format!("--package={name}"))));
    }
    // The whole workspace is selected, so that the step `tests` needs no second compilation.
    let mut command =
        cargo(&["nextest", "run", "--locked", "--workspace", "--no-fail-fast", "--color", "never"]);
    run_counted(command.args(crates.map(|name| format!("--filterset=package({name})"))))
}

pub fn tests() -> Result<Counts> {
    let guest = guest::image()?;
    cargo::use_programs_of_tests();
    let has_nextest = has_nextest();
    let mut command = match has_nextest {
        true => cargo(&["nextest", "run", "--locked", "--workspace", "--no-fail-fast", "--color", "never"]),
        false => cargo(&["test", "--locked", "--workspace", "--all-targets", "--no-fail-fast"]),
    };
    if has_nextest && std::thread::available_parallelism().is_ok_and(|cores| cores.get() == 2) {
        command.args(["--profile", "two-cores"]);
    }
    command.arg("--");
    for test in tunnels::KERNEL_TESTS {
        match has_nextest {
            true => command.args(["--skip", test]),
            // Pass one argument, because our own harnesses would mistake a separate value for a filter.
            false => command.arg(format!("--skip={test}")),
        };
    }
    run_counted(command.env("SCP_GUEST_IMAGE", guest))
}

/// The tests of instances, shares and the router that take long, or install from registries.
pub fn slow_drivers() -> Result<Counts> {
    packages::install(&[Step::Debian])?;
    let tests = ["--test", "instances", "--test", "shares", "--test", "router"];
    let words =
        [&["test", "--locked", "--workspace"][..], &tests, &["--", "--ignored", "--test-threads", "1"]];
    run_counted(&mut cargo(&words.concat()))
}

/// Backups in S3 with object lock, against MinIO.
pub fn object_lock() -> Result<Counts> {
    packages::install(&[Step::Servers])?;
    let mut command = cargo(&["test", "--locked", "--workspace", "--lib", "--", "s3::tests"]);
    run_counted(command.env("SCP_MINIO", openstack::install_minio()?))
}

pub fn compose_config() -> Result<Counts> {
    let mut command =
        cargo(&["test", "--locked", "--workspace", "--test", "packages", "compose::random_projects"]);
    run_counted(command.env("SCP_DOCKER_COMPOSE", openstack::install_docker_compose()?))
}

pub fn doc_tests() -> Result<Counts> {
    run_counted(&mut cargo(&["test", "--quiet", "--locked", "--workspace", "--doc"]))
}

pub fn slow_tables() -> Result<Counts> {
    scp_acceptance::web::install()?;
    cargo::use_programs_of_tests();
    cargo::build_binaries()?;
    let mut command = cargo(&["test", "--locked", "--workspace", "--test", "inputs"]);
    command.env("SCP_INSTALLER", guest::installer::iso()?);
    command.env("SCP_FOREIGN_OVA", guest::foreign::ova()?);
    command.env("SCP_TOFU", openstack::install_tofu()?);
    run_counted(command.env("SCP_SLOW_TABLES", "1").env("SCP_GUEST_IMAGE", guest::image()?))
}

/// Tests the data residency property on 100,000 histories; the step `tests` tries only 256.
pub fn residency() -> Result<Counts> {
    let mut command =
        cargo(&["test", "--locked", "--profile", "sim", "--package", "scp-state", "--test", "law"]);
    run_counted(command.arg("no_state_holds_a_byte").env("PROPTEST_CASES", "100000"))
}

pub fn two_cities() -> Result<Counts> {
    simulate(&["--two-cities", "--seeds", "0..200"])
}

/// Seeds that once failed, and take too long for `sim/tests/seeds.rs`.
const LONG_SEEDS: [&str; 11] = [
    // A seal lay across two sectors, and power was lost with one of them written: the segment counted as damaged.
    "18",
    // A new leader planned before it had applied what the one before committed last, and evacuated a node of several
    // that had vanished.
    "5039",
    // A broken server had the only copy of a disk: the simulator removed it before the VM's deletion was through.
    "700000",
    // A volume got a new head on a node that was down, and still had to end the old one.
    "700057",
    // A node began to lead while its clock was months ahead, and waited for that day before it declared anybody down.
    "700152", // The same with the pause before a crashed VM is started again.
    "700154",
    // Two nodes led one term, one after the other: leaders are ordered by term and node, and the later one
    // outranks the earlier. What a term promises is told in docs/decisions/0017.
    "22",
    // A leader that was cut off held more than a snapshot's worth of entries that nobody committed, and took
    // the same snapshot again and again.
    "97",
    // Power failed while a process started: the simulator took that for a start that failed.
    "5362",
    // VMs left a node that was drained while it was silent, though another one had vanished with it.
    "188",
    // A node was declared up, and off for long when that was committed: the simulator took it for a mistake.
    "5822",
];

/// Among them are seeds that once failed, and take too long without optimisation:
/// - 800336, 800396, 801384: the simulator put back a copy of a disk that it had damaged.
/// - 800617, and 40 with databases: a simulated driver obeyed an old order to remove a head.
/// - 800876: a primary without replicas went on waiting for one when it was to be alone.
/// - 801447: a start left the log without its seal, and a damaged entry was cut as a torn one.
/// - 801507, 802812: a reboot took a resized VM from a node that was down.
/// - 802407: a backup was listed as held by a node that is not in the city.
/// - 802665: the simulator waited for a VM whose image was lost with the only server that was not drained.
/// - 18 with databases: members that all had to leave their servers handed the primary to each other without end.
/// - 9, 15 and 146 with databases: a simulated replica was said to be further than it was.
/// - 14, 30, 33, 43, 104, 117, 144 and 171 with data faults: a lost request, a leader's late clock or a switchover delayed the
///   failover of a hung primary beyond the simulator's limit.
/// - 91 and 108 with data faults: the simulator compared the states of a city that had not settled.
pub fn seeds() -> Result<Counts> {
    LONG_SEEDS.iter().try_for_each(|seed| simulate(&["--seed", seed]).map(drop))?;
    simulate(&["--seeds", "0..20"])?;
    simulate(&["--seeds", "800000..803000"])?;
    simulate(&["--databases", "--seeds", "0..200"])?;
    simulate(&["--data-faults", "--seeds", "0..200"])?;
    simulate(&["--slow", "--seeds", "0..200"])?;
    simulate(&["--apps", "--seeds", "0..200"])
}

fn simulate(words: &[&str]) -> Result<Counts> {
    let mut command = cargo(&["run", "--locked", "--profile", "sim", "--package", "scp-sim", "--"]);
    let status = command.args(words).status();
    match status.context("the simulator cannot be started")?.success() {
        true => Ok(ONE_PASSED),
        false => bail!("a simulated city broke a promise; the seeds are named above"),
    }
}
