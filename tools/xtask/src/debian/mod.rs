//! `cargo xtask test debian`: tests an administrator's first day on a standard Debian 12 installation: systemd, AppArmor,
//! Debian's kernel, and packages from apt.
//!
//! ```text
//! n1: release 0.1, by hand ─ city, VM ─ upgrade by apt ─┐
//!                                                       ├─ join ─ LVM, SAN ─ restart n1 ─ address ─ reboot n2 ─ iSCSI ─ purge
//! n2: apt install ─ init with options ──────────────────┘
//! ```
//!
//! Both servers are emulated VMs: a minute there takes seconds on a real server. With `SCP_DEBIAN_HOLD=1`, a failed step leaves
//! them running and reads commands from standard input.

mod city;
mod counter;
mod disk;
mod install;
mod server;
mod storage;

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use scp_servers::run;

use self::server::Server;
use crate::{
    guest, package,
    packages::{self, Step},
    released,
};

/// Plays the day, and leaves nothing of it behind.
pub fn first_day() -> Result<()> {
    packages::install(&[Step::Debian, Step::Guest, Step::Servers])?;
    // As they are shipped, unless others are named: under emulation, programs without optimisation miss their own time limits.
    let debs = package::build(std::env::var_os("SCP_BINARIES").is_some())?;
    let machine = disk::machine(&debs)?;
    let dir = guest::cache_dir()?.join(format!("debian-{}", std::process::id()));
    fs::create_dir_all(&dir).with_context(|| format!("{} cannot be made", dir.display()))?;
    let day = bring(&debs, &dir).and_then(|brought| server::boot_two(&machine, &brought, &dir)).and_then(day);
    let removed = fs::remove_dir_all(&dir);
    day?;
    removed.context("the directory of the day cannot be removed")
}

/// A disk with what the administrator brings along: the packages, the release, images and user data.
fn bring(debs: &[PathBuf], dir: &Path) -> Result<PathBuf> {
    let files = dir.join("files");
    fs::create_dir(&files).with_context(|| format!("{} cannot be made", files.display()))?;
    run(Command::new("cp").args(debs).arg(&files))?;
    let release = released::binaries(released::FIRST)?;
    run(Command::new("install").arg("--strip").args([&release.scpd, &release.scpctl, &files]))?;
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
    let disk = dir.join("brought");
    run(Command::new("mke2fs").args(["-q", "-t", "ext4", "-d"]).args([&files, &disk]).arg("512M"))?;
    Ok(disk)
}

fn day(mut servers: [Server; 2]) -> Result<()> {
    let [n1, n2] = &mut servers;
    std::thread::scope(|scope| {
        let second = scope.spawn(|| install::packages(n2).and_then(|()| install::init_with_options(n2)));
        install::release_with_a_city(n1)?;
        install::upgrade(n1)?;
        second.join().expect("typing at a server does not panic")
    })?;
    city::vm_of_the_release_keeps_its_disk(n1)?;
    city::join(n1, n2)?;
    city::add_logical_volume(n1, n2)?;
    storage::create_and_grow_logical_volume(n1)?;
    storage::add_lun(n1, n2)?;
    city::restart_node(n1, n2)?;
    storage::disks_are_back(n1, n2)?;
    city::create_vm(n1, n2)?;
    city::reboot(n1, n2)?;
    storage::use_export(n1, n2)?;
    city::create_vm_on_first(n1)?;
    install::purge_keeps_vm_and_data(n2)?;
    install::purge_removes_data_on_request(n1)?;
    servers.iter_mut().try_for_each(Server::apparmor_denied_nothing)?;
    ensure!(!servers.iter().any(|server| server.has_failed), "a step failed: see above");
    Ok(())
}
