//! `cargo xtask nightly kvm`: guests run under real KVM, inside servers whose emulated processors have AMD's SVM.
//!
//! ```text
//! n1, with MOVBE ─ office (Linux, writes to a share) and desk (Hyper-V) ─ live migration ─▶ n2, without MOVBE ─▶ back
//! ```
//! This tests the configuration that libvirt, AppArmor and KVM are given. It says nothing about speed, or about Intel.

use std::{fs, path::Path};

use anyhow::{Context, Result, ensure};
use scp_servers::Operator;

use super::{
    city, counter,
    install::APT,
    server::{Server, WITHIN_S},
};
use crate::{guest, progress};

/// CPU models of the two servers. QEMU's EPYC supports KVM too, but takes twice as long to boot.
pub const PROCESSORS: [&str; 2] = [
    "Opteron_G3,+svm,+npt,+ssse3,+sse4.1,+sse4.2,+aes,+pclmulqdq,+movbe",
    "Opteron_G3,+svm,+npt,+ssse3,+sse4.1,+sse4.2,+aes,+pclmulqdq",
];

/// User data of a guest that counts its boots and its writes to the share, and prints them with the tested CPU flags.
const WRITER: &str = r#"#!/bin/sh
mkdir /share
until mount -t nfs4 -o vers=4.1,hard,timeo=20,addr=ADDRESS ADDRESS:/ /share 2>/dev/console; do sleep 10; done
echo >> /share/boots
flags=$(grep -m 1 ^flags /proc/cpuinfo | tr ' ' '\n' | grep -x -e aes -e movbe -e svm | xargs)
written=0
while sleep 10; do
    echo | dd of=/share/lines bs=1 seek=$written conv=notrunc,fsync 2>/dev/null && written=$((written + 1))
    echo "boots $(wc -l < /share/boots), lost $((written - $(wc -l < /share/lines))), flags $flags." > /dev/console
done &
"#;
/// Expected output: the guest has the CPU flag common to both servers, but neither MOVBE nor nested virtualisation.
const WRITER_IS_WELL: &str = "boots 1, lost 0, flags aes\\.";
/// Attempts at a migration that is cancelled because a server is declared down.
const MIGRATION_ATTEMPTS: u32 = 3;

pub fn supply(files: &Path) -> Result<()> {
    fs::copy(guest::image()?, files.join("guest.qcow2")).context("the image cannot be copied")?;
    fs::write(files.join("tiny.img"), counter::tiny_image()).context("the small image cannot be written")?;
    fs::write(files.join("writer"), WRITER).context("the user data cannot be written")
}

pub fn steps(servers: &mut [Server; 2]) -> Result<()> {
    let [n1, n2] = &mut *servers;
    std::thread::scope(|scope| {
        let second = scope.spawn(|| install(n2));
        install(n1)?;
        second.join().expect("typing at a server does not panic")
    })?;

    n1.init("agueda", "PT", &[])?;
    n1.type_in("scpctl image add /mnt/guest.qcow2 --name guest --wait")?;
    city::join(n1, n2)?;

    for name in ["n1", "n2"] {
        n1.until(&format!("scpctl node show {name} | grep -w kvm"))?;
    }

    create_guests(n1)?;
    run_under_kvm(n1)?;
    migrate(n1, n2)?;
    migrate(n2, n1)?;
    servers.iter_mut().try_for_each(Server::apparmor_denied_nothing)
}

fn install(server: &mut Server) -> Result<()> {
    server.type_in(&format!("{APT} install --no-install-recommends /mnt/*.deb"))?;
    // Debian's periodic jobs would take the only emulated core for half a minute, also during a migration.
    server.type_in("systemctl stop '*.timer'")?;
    server.until("test -S /run/scp/scpd.sock").map(drop)
}

/// Creates both guests on `n1`, whose CPU has more features than that of `n2`.
fn create_guests(n1: &mut Server) -> Result<()> {
    n1.type_in("scpctl image add /mnt/tiny.img --name tiny --wait")?;
    n1.type_in("scpctl flavor create mini --vcpus 1 --memory 256MiB --disk 1GiB")?;
    n1.type_in("scpctl flavor create micro --vcpus 1 --memory 64MiB --disk 1GiB")?;
    n1.type_in(&format!("scpctl share create documents --size 64MiB --wait --timeout {WITHIN_S}"))?;

    let address = n1.type_in("scpctl share show documents | grep -o '[0-9.]*:/ ' | cut -d : -f 1")?;
    n1.type_in(&format!("sed s/ADDRESS/{}/g /mnt/writer > writer", address.trim()))?;
    n1.type_in("scpctl node cordon n2")?;
    n1.type_in(&format!(
        "scpctl vm create desk --image tiny --flavor micro --clock local --wait --timeout {WITHIN_S}"
    ))?;

    city::has_started(n1, "desk", 1)?;
    n1.type_in(&format!(
        "scpctl vm create office --image guest --flavor mini --user-data writer --wait --timeout {WITHIN_S}"
    ))?;
    n1.type_in("scpctl node uncordon n2").map(drop)
}

/// Checks that both guests run on this server under KVM and AppArmor, and that `office` writes to its share.
fn run_under_kvm(server: &mut Server) -> Result<()> {
    server.until(&format!("scpctl vm log office | grep '{WRITER_IS_WELL}'"))?;
    server.type_in("virsh list --name | xargs -n 1 virsh dumpxml > guests.xml")?;

    let expected =
        [("<domain type=.kvm.", 2), ("<cpu mode=.custom.", 2), ("machine=.pc-q35-[0-9]", 2), ("<hyperv", 1)];
    for (pattern, count) in expected {
        server
            .type_in(&format!("test $(grep --count '{pattern}' guests.xml) = {count} || ! cat guests.xml"))?;
    }

    let labels = "virsh list --name | xargs -n 1 virsh dominfo";
    server.shows(&format!("{labels} | grep --count 'Security label: *libvirt-.*enforcing'"), "2").map(drop)
}

fn migrate(from: &mut Server, to: &mut Server) -> Result<()> {
    for vm in ["desk", "office"] {
        migrate_vm(vm, from, to)?;
    }
    run_under_kvm(to)?;
    // Check that the migration did not reboot the guest, which prints its boot count.
    to.type_in("! scpctl vm log desk | grep 'start number 2'").map(drop)
}

/// A server with one emulated core can be silent for over two seconds during a migration. It is then declared down, which cancels
/// the migration. Only that outcome is retried, and both journals are printed.
fn migrate_vm(vm: &str, from: &mut Server, to: &mut Server) -> Result<()> {
    let command = format!("scpctl vm migrate {vm} --to {} --wait --timeout {WITHIN_S}", to.name);
    for _ in 1..MIGRATION_ATTEMPTS {
        let said = from.type_in(&format!("{command} || echo migration failed"))?;
        if !said.contains("migration failed") {
            return Ok(());
        }
        let journal = "journalctl --no-pager --output short-precise --lines 60";
        progress!("{said}\n{}\n{}", from.type_in(journal)?, to.type_in(journal)?);
        ensure!(said.contains(&format!("{} is down", to.name)), "`{command}` failed:\n{said}");
        from.until(&format!("scpctl node list | grep '^{} .* up '", to.name))?;
    }

    from.type_in(&command).map(drop)
}
