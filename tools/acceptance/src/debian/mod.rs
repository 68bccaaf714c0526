//! `cargo xtask test debian`: tests an administrator's first day on a standard Debian 12 installation: systemd, AppArmor,
//! Debian's kernel, and packages from apt.
//!
//! ```text
//! n1: release 0.1, by hand ─ city, VM ─ upgrade by apt ─┐
//!                                                       ├─ join ─ LVM ─ node restart n1 ─ address ─ reboot of n2 ─ purge
//! n2: apt install ─ init with options ──────────────────┘
//! ```
//!
//! `cargo xtask test debian-storage` tests LVM and iSCSI on the same installation, and [`kvm`] guests under KVM.
//!
//! Both servers are emulated VMs: a minute there takes seconds on a real server. With `SCP_DEBIAN_HOLD=1`, a failed step leaves
//! them running and reads commands from standard input.

mod city;
mod counter;
mod disk;
mod install;
pub mod installer;
mod kvm;
mod server;
mod storage;
pub mod system;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use scp_servers::run;

use self::server::Server;
use crate::{
    guest,
    packages::{self, Step},
    released,
};

/// CPU models without KVM. An old model is cheaper to emulate, and nested KVM would be slower here than emulation.
const WITHOUT_KVM: [&str; 2] = ["Westmere"; 2];

/// Runs the scenario of an administrator's first day, and cleans up.
pub fn first_day(debs: &[PathBuf]) -> Result<()> {
    play(debs, WITHOUT_KVM, bring_release, day)
}

/// Tests LVM, a SAN and an iSCSI export with Debian's kernel.
pub fn storage(debs: &[PathBuf]) -> Result<()> {
    play(debs, WITHOUT_KVM, |_| Ok(()), storage::steps)
}

/// Tests guests and their live migration under KVM.
pub fn guests_under_kvm(debs: &[PathBuf]) -> Result<()> {
    play(debs, kvm::PROCESSORS, kvm::supply, kvm::steps)
}

/// Runs a scenario on two servers. `supply` adds files to the directory that they see at `/mnt`.
fn play(
    debs: &[PathBuf],
    processors: [&str; 2],
    supply: fn(&Path) -> Result<()>,
    steps: fn(&mut [Server; 2]) -> Result<()>,
) -> Result<()> {
    packages::install(&[Step::Debian, Step::Guest, Step::Servers])?;
    let machine = disk::machine(debs)?;
    guest::in_scratch_dir("debian", |dir| {
        let mut servers = server::boot_two(&machine, processors, &bring(debs, supply, dir)?, dir)?;
        steps(&mut servers)?;
        ensure!(!servers.iter().any(|server| server.has_failed), "a step failed: see above");
        Ok(())
    })
}

/// Builds a disk with the packages and the files from `supply`.
fn bring(debs: &[PathBuf], supply: fn(&Path) -> Result<()>, dir: &Path) -> Result<PathBuf> {
    let files = dir.join("files");
    fs::create_dir(&files).with_context(|| format!("{} cannot be made", files.display()))?;
    run(Command::new("cp").args(debs).arg(&files))?;
    supply(&files)?;
    let disk = dir.join("brought");
    run(Command::new("mke2fs").args(["-q", "-t", "ext4", "-d"]).args([&files, &disk]).arg("512M"))?;
    Ok(disk)
}

/// Supplies the binaries of the first release, images and user data.
fn bring_release(files: &Path) -> Result<()> {
    let release = released::binaries(released::FIRST)?;
    run(Command::new("install").arg("--strip").args([&release.scpd, &release.scpctl]).arg(files))?;
    fs::copy(guest::image()?, files.join("guest.qcow2")).context("the image cannot be copied")?;

    let unit = released::read(released::FIRST, "node/scpd.service")?;
    let written = [
        ("scpd.service", unit.into()),
        ("count-starts", counter::USER_DATA.into()),
        ("tiny.img", counter::tiny_image()),
    ];

    for (name, bytes) in written {
        fs::write(files.join(name), bytes).with_context(|| format!("{name} cannot be written"))?;
    }

    Ok(())
}

fn day(servers: &mut [Server; 2]) -> Result<()> {
    let [n1, n2] = &mut *servers;
    std::thread::scope(|scope| {
        let second = scope.spawn(|| install::packages(n2).and_then(|()| install::init_with_options(n2)));
        install::release_with_a_city(n1)?;
        install::upgrade(n1)?;
        second.join().expect("typing at a server does not panic")
    })?;

    city::vm_of_the_release_keeps_its_disk(n1)?;
    city::join(n1, n2)?;
    city::add_logical_volume(n1, n2)?;

    city::restart_node(n1, n2)?;
    city::create_vm(n1, n2)?;
    city::reboot(n1, n2)?;
    city::create_vm_on_first(n1)?;
    install::purge_keeps_vm_and_data(n2)?;
    install::purge_removes_data_on_request(n1)?;
    servers.iter_mut().try_for_each(Server::apparmor_denied_nothing)
}
