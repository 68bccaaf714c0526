//! The steps that run the workspace's own tests, or the simulator.

use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use scp_acceptance::{
    cargo::{self, cargo},
    debian, guest, openstack,
    packages::{self, Step},
    tunnels,
};
use scp_servers::system;

use super::runner::{Counts, ONE_PASSED, run_counted};

/// The crates whose tests need no root privileges: they start no server, mount nothing and change no file's owner.
const UNPRIVILEGED: &str =
    "model codec state scheduler agent raft mesh client backend server openstack api formats chronicle";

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
    run_counted(nextest("default").args(crates.map(|name| format!("--filterset=package({name})"))))
}

/// Runs the workspace's tests. On two cores, nextest's profile omits the long ones.
pub fn tests() -> Result<Counts> {
    if !has_nextest() {
        return run_with_guest(cargo(&[
            "test",
            "--locked",
            "--workspace",
            "--all-targets",
            "--no-fail-fast",
        ]));
    }

    let has_two_cores = std::thread::available_parallelism().is_ok_and(|cores| cores.get() == 2);
    run_with_guest(nextest(if has_two_cores { "two-cores" } else { "default" }))
}

/// Runs the tests that the step `tests` omits on two cores.
pub fn long_tests() -> Result<Counts> {
    if !has_nextest() {
        return tests();
    }

    let mut command = nextest("two-cores");
    command.args(["--ignore-default-filter", "--filterset", "not default()"]);
    run_with_guest(command)
}

fn nextest(profile: &str) -> Command {
    let mut command =
        cargo(&["nextest", "run", "--locked", "--workspace", "--no-fail-fast", "--color", "never"]);
    command.args(["--profile", profile]);
    command
}

fn run_with_guest(mut runner: Command) -> Result<Counts> {
    let guest = guest::image()?;
    cargo::use_programs_of_tests();

    skip_kernel_tests(&mut runner);
    run_counted(runner.env("SCP_GUEST_IMAGE", guest))
}

/// Ends a test runner's arguments by excluding the tests that the step `tunnels` runs on Debian's kernel.
fn skip_kernel_tests(command: &mut Command) {
    let has_nextest = has_nextest();
    command.arg("--");
    for test in tunnels::KERNEL_TESTS {
        match has_nextest {
            true => command.args(["--skip", test]),
            // Pass the flag and its value as one argument, because our custom test harnesses would mistake a
            // separate value for a test filter.
            false => command.arg(format!("--skip={test}")),
        };
    }
}

/// Runs the tests of instances and shares that are slow, or that download from package registries.
pub fn slow_drivers() -> Result<Counts> {
    packages::install(&[Step::Debian])?;
    let mut command = cargo(&["test", "--locked", "--workspace", "--no-fail-fast"]);
    let counts = run_counted(command.args(["--test", "instances", "--test", "shares", "--", "--ignored"]))?;
    ensure!(counts.passed > 0, "no test has run, because the step's arguments select none");
    Ok(counts)
}

/// Backups in S3 with object lock, against MinIO.
pub fn object_lock() -> Result<Counts> {
    packages::install(&[Step::Servers])?;
    let mut command = cargo(&["test", "--locked", "--workspace", "--lib", "--", "s3::tests"]);
    run_counted(command.env("SCP_MINIO", openstack::install_minio()?))
}

/// A managed PostgreSQL 18, from an image with conda-forge's build.
pub fn postgres18() -> Result<Counts> {
    packages::install(&[Step::Servers])?;
    cargo::use_programs_of_tests();
    cargo::build_binaries()?;

    let mut command = cargo(&["test", "--locked", "--workspace", "--test", "inputs", "postgresql_18"]);
    run_counted(command.env("SCP_POSTGRES18_IMAGE", openstack::postgres18_image()?))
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
    run_counted(&mut all_tables()?)
}

/// Runs the CLI test tables and the chaos scenarios on servers with Debian 13, which has newer database
/// engines and language runtimes. The scenarios also run after a table has failed.
pub fn on_debian_13() -> Result<Counts> {
    let debian = debian::system::debian_13_for_tables()?;
    let tables = run_counted(all_tables()?.env(system::VARIABLE, &debian));
    let chaos = crate::chaos::smoke(Some(&debian));
    tables.and_then(|counts| chaos.map(|()| counts))
}

/// Builds what the CLI test tables need, and returns the command that runs them with their slow rows. nextest prints a
/// failure when it happens; cargo's runner only after the last table.
fn all_tables() -> Result<Command> {
    cargo::use_programs_of_tests();
    cargo::build_binaries()?;

    let mut command = match has_nextest() {
        true => cargo(&["nextest", "run", "--profile", "slow-tables", "--no-fail-fast", "--color", "never"]),
        false => cargo(&["test"]),
    };

    skip_kernel_tests(command.args(["--locked", "--workspace", "--test", "inputs"]));
    command.env("SCP_INSTALLER", guest::installer::iso()?);
    command.env("SCP_FOREIGN_OVA", guest::foreign::ova()?);
    command.env("SCP_TOFU", openstack::install_tofu()?);
    command.env("SCP_SLOW_TABLES", "1").env("SCP_GUEST_IMAGE", guest::image()?);
    Ok(command)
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
    // Regression: a power cut tore a seal (the Raft log's sync marker) that spanned two sectors, and the
    // segment was wrongly reported as corrupt.
    "18",
    // Regression: a new leader ran the scheduler before it had applied its predecessor's last commits, and
    // evacuated one of several nodes that had failed together.
    "5039",
    // Regression: the simulator removed a failed server that had the only replica of a VM's disk, before that
    // VM's deletion had finished.
    "700000",
    // Regression: a volume's new head was placed on a node that was down and still had to stop the old head.
    "700057",
    // Regression: a node became leader while its clock was months ahead, and then marked no node down until that date.
    "700152", // The same with the pause before a crashed VM is started again.
    "700154",
    // Two nodes led the same term in succession. That is allowed: leaders are ordered by term and node, and
    // the later one ranks higher. See docs/decisions/0017 for what a term guarantees.
    "22",
    // Regression: a partitioned leader's uncommitted entries exceeded the snapshot threshold, so it took the
    // same snapshot in a loop.
    "97",
    // Regression: the simulator mistook a power cut during a process's startup for a startup failure.
    "5362",
    // Regression: VMs were evacuated from an unresponsive node that was being drained, although evacuation
    // should have waited because a second node had failed with it.
    "188",
    // Regression: a node had long been off when the command that marked it up was committed, and the
    // simulator wrongly reported a violation.
    "5822",
];

/// Runs the simulator on many seeds, including these regression seeds, which are too slow without optimisation:
/// - 800336, 800396, 801384: the simulator put back a copy of a disk that it had damaged.
/// - 800617, and 40 with databases: a simulated driver obeyed an old order to remove a head.
/// - 800876: a primary without replicas went on waiting for one when it was to be alone.
/// - 801447: a start left the log without its seal, and a damaged entry was cut as a torn one.
/// - 801507, 802812: a reboot took a resized VM from a node that was down.
/// - 801625: a lossy link lost a message of each attempt to admit a node, and the simulator did not retry the command.
/// - 802407: a backup was listed as held by a node that is not in the city.
/// - 802665: the simulator waited for a VM whose image was lost with the only server that was not drained.
/// - 18 with databases: members that all had to leave their servers handed the primary to each other without end.
/// - 9, 15 and 146 with databases: a simulated replica was said to be further than it was.
/// - 802832, and 92 with databases: the simulator expected every row on each replica of a primary that continued.
/// - 14, 30, 33, 43, 104, 117, 144 and 171 with data faults: a lost request, a leader's late clock or a switchover delayed the
///   failover of a hung primary beyond the simulator's limit.
/// - 91 and 108 with data faults: the simulator compared the states of a city that had not settled.
/// - 159 with data faults: a simulated replica lagged by every row, and none was acknowledged when it caught up.
/// - 6 with departures: a member of an asynchronous database never left its drained server.
/// - 86 with applications: the simulator did not retry a command that an overloaded leader had refused.
/// - 191 with applications: a stop just after a disk's failure cancelled openraft's shutdown, and its callers panicked.
pub fn seeds() -> Result<Counts> {
    LONG_SEEDS.iter().try_for_each(|seed| simulate(&["--seed", seed]).map(drop))?;
    simulate(&["--seeds", "0..20"])?;
    simulate(&["--seeds", "800000..803000"])?;
    simulate(&["--databases", "--seeds", "0..200"])?;
    simulate(&["--data-faults", "--seeds", "0..200"])?;
    simulate(&["--slow", "--seeds", "0..200"])?;
    simulate(&["--departures", "--seeds", "0..200"])?;
    simulate(&["--apps", "--seeds", "0..200"])?;

    let mut histories = cargo(&["test", "--locked", "--workspace", "--test", "backup_histories"]);
    run_counted(histories.env("SCP_HISTORIES", "2000"))
}

fn simulate(words: &[&str]) -> Result<Counts> {
    let mut command = cargo(&["run", "--locked", "--profile", "sim", "--package", "scp-sim", "--"]);
    let status = command.args(words).status();
    match status.context("the simulator cannot be started")?.success() {
        true => Ok(ONE_PASSED),
        false => bail!("a simulated city broke a promise; the seeds are named above"),
    }
}
