//! The Debian test's steps in the city: a second server, a disk, a VM with an address, and server restarts while it runs.

use std::time::Duration;

use anyhow::Result;
use scp_servers::Operator;

use super::server::{Server, WITHIN_S};

const GATEWAY: &str = "203.0.113.9";
/// The floating IP: the only address in the range besides the gateway's.
const FLOATING: &str = "203.0.113.10";
/// Path of the logical volume. Its name has a dash, which the device mapper doubles.
const LOGICAL_VOLUME: &str = "/dev/spare/for-vms";
/// Timeout for a boot of Linux under double emulation, which takes about 25 minutes on a 2 GHz Xeon.
const LINUX_BOOTS_WITHIN: Duration = Duration::from_secs(3_600);
/// Poll interval during that boot. Each poll takes seconds of the server's only core from the guest.
const LINUX_POLL: Duration = Duration::from_secs(60);

/// Waits until a guest has finished boot number `times`. Before that, it would ignore the power button.
pub fn has_started(server: &mut Server, vm: &str, times: u8) -> Result<()> {
    server.until(&boot_check(vm, times)).map(drop)
}

fn linux_has_started(server: &mut Server, vm: &str, times: u8) -> Result<()> {
    server.until_within(&boot_check(vm, times), LINUX_BOOTS_WITHIN, LINUX_POLL).map(drop)
}

/// Returns a command that succeeds after boot number `times`, and otherwise prints the guest's console.
fn boot_check(vm: &str, times: u8) -> String {
    format!("scpctl vm log {vm} > /run/guest; grep 'start number {times}' /run/guest || ! cat /run/guest")
}

/// Checks that the old release's VM, after a stop and a start, has a volume with its earlier data.
pub fn vm_of_the_release_keeps_its_disk(n1: &mut Server) -> Result<()> {
    // Shorten the timeout, because the guest ignores its power button.
    n1.type_in("scpctl vm shutdown-timeout old 30s")?;
    n1.type_in("scpctl vm stop old --wait && scpctl vm start old")?;
    has_started(n1, "old", 2)?;
    n1.shows("scpctl volume list", "old").map(drop)
}

pub fn join(n1: &mut Server, n2: &mut Server) -> Result<()> {
    n2.join(n1, &["--zone", "cellar", "--timeout", &WITHIN_S.to_string()])?;
    // Wait for the image: encrypting it saturates the emulated CPU, so other requests would time out meanwhile.
    n1.until("scpctl image show guest | grep 'n2: held'")?;
    n1.until("scpctl node list | grep 'n2 .* up .* ago'").map(drop)
}

/// Checks that a logical volume on `n1` can be added as a disk, but not a physical volume or a thin pool.
pub fn add_logical_volume(n1: &mut Server, n2: &mut Server) -> Result<()> {
    n1.type_in("vgcreate spare /dev/vdc && lvcreate --name for-vms --size 12G spare")?;
    n1.type_in("lvcreate --thinpool pool --size 12G spare")?;
    n2.refuses("scpctl storage add n1 /dev/vdc --yes", "belongs to LVM")?;
    n1.type_in(&format!("scpctl storage add n1 {LOGICAL_VOLUME} --yes"))?;
    n1.shows("scpctl storage add n1", "no unused disk")?;
    // Remove the thin pool, because these servers lack the tools with which Debian activates one at boot.
    n1.type_in("lvremove --yes spare/pool")?;
    n1.refuses("scpctl storage add n1 /dev/vdc --yes", "which holds volumes").map(drop)
}

/// Restarts `n1`. Checks that VM `old` migrates live first, and that `n1` returns with its disk and accepts VMs.
pub fn restart_node(n1: &mut Server, n2: &mut Server) -> Result<()> {
    n2.shows(&format!("scpctl node restart n1 --yes --timeout {WITHIN_S}"), "n1 is back")?;
    n1.console.log_in_after_boot()?;
    n1.shows("journalctl --boot -1 --unit scpd | grep remove", "carried out op=remove vm")?;
    n2.until("scpctl node list | grep 'n1 .* up'")?;
    n1.until(&format!("findmnt {LOGICAL_VOLUME}"))?;
    n2.shows("scpctl events --about vm", "has moved live from n1 to n2")?;
    n2.shows("virsh list", "running").map(drop)
}

/// Creates VM `web` on `n2` from the old release's image and flavor, with a replica on the logical volume of `n1`.
pub fn create_vm(n1: &mut Server, n2: &mut Server) -> Result<()> {
    let range = format!("203.0.113.8/30 --gateway {GATEWAY} --exclude {GATEWAY}");
    n2.type_in(&format!("scpctl external-network create public --range {range}"))?;
    let vm = "web --image guest --flavor mini --zone cellar --user-data /mnt/count-starts";
    n2.type_in(&format!("scpctl vm create {vm} --public --allow icmp --wait --timeout {WITHIN_S}"))?;
    linux_has_started(n2, "web", 1)?;
    n1.until("ls /var/lib/scp/disks/*/mount/copies/*")?;
    web_answers(n2, n1)
}

/// Reboots `n2`. systemd shuts the VM `web` down, which must not count as a stop by its owner. The VM `old`
/// ignores its power button, but is off long before the city would start it elsewhere.
pub fn reboot(n1: &mut Server, n2: &mut Server) -> Result<()> {
    n2.console.restart()?;
    n2.shows("journalctl --boot -1 --unit scpd | grep guest", "is switched off")?;
    // This is only the third boot, because the live migration did not restart the guest.
    has_started(n2, "old", 3)?;
    linux_has_started(n2, "web", 2)?;
    n2.until("scpctl vm list | grep 'web.*running'")?;
    web_answers(n2, n1)
}

/// Creates VM `last`, which a later purge has to stop.
pub fn create_vm_on_first(n1: &mut Server) -> Result<()> {
    n1.type_in("scpctl node cordon n2 && scpctl vm create last --image tiny --flavor mini")?;
    has_started(n1, "last", 1)
}

/// Checks that `web` runs confined on `server`, and answers the gateway: a namespace on `other` with its own NIC.
fn web_answers(server: &mut Server, other: &mut Server) -> Result<()> {
    let guests = "virsh list --name | xargs -n 1 virsh dominfo";
    server.shows(&format!("{guests} | grep --count 'Security label: *libvirt-.*enforcing'"), "2")?;
    server.type_in("test -d /sys/module/br_netfilter")?;
    other.type_in("ip netns add street && ip link add card link eth0 netns street address 52:54:00:00:00:09 type macvlan")?;
    other.type_in(&format!(
        "ip -n street address add {GATEWAY}/30 dev card && ip -n street link set card up"
    ))?;
    other.until(&format!("ip netns exec street ping -c 1 {FLOATING}"))?;
    other.type_in("ip netns delete street").map(drop)
}
