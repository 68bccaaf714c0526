//! The steps that need the device mapper or the kernel's iSCSI initiator.
//!
//! ```text
//! n2's initiator ─▶ export ─▶ volume ledger ─▶ n1's initiator ─▶ LUN of n2's tgt
//! ```
//! `n1` is a city of one server. `n2` has no `scpd`: it is the SAN, and the physical machine that uses an export.

use anyhow::{Context, Result, ensure};
use scp_servers::Operator;

use super::{
    install::APT,
    server::{Server, WITHIN_S},
};

const SAN_TARGET: &str = "iqn.2001-04.org.example:san";
const TGTADM: &str = "tgtadm --lld iscsi";
const LOGICAL_VOLUME: &str = "/dev/spare/scp-volumes";
const PORTAL: &str = "192.0.2.200";
/// Shell expression for the block device under which `n2` sees the exported volume.
const EXPORTED: &str = "$(echo /dev/disk/by-path/ip-192.0.2.200*-lun-1)";
const LUN: &str = "/dev/disk/by-path/*-lun-1";

pub fn steps(servers: &mut [Server; 2]) -> Result<()> {
    let [n1, n2] = servers;
    n1.type_in(&format!("{APT} install --no-install-recommends /mnt/*.deb"))?;
    n1.until("test -S /run/scp/scpd.sock")?;
    n1.init("agueda", "PT", &[])?;
    set_up_san(n2, n1)?;

    add_lun(n1, n2)?;
    export_volume(n1, n2)?;
    create_and_grow_logical_volume(n1)?;
    reboot(n1, n2)?;
    lose_and_grow_lun(n1, n2)?;
    remove_disks(n1, n2)?;
    n1.apparmor_denied_nothing()
}

/// LUN 1 is empty, LUN 2 has a known format, and LUN 3 has bytes of no known format.
fn set_up_san(san: &mut Server, client: &Server) -> Result<()> {
    san.type_in("truncate --size 10G /srv/lun1 /srv/lun2 /srv/lun3 && mkswap /srv/lun2")?;
    san.type_in("echo minutes | dd of=/srv/lun3 conv=notrunc && systemctl start tgt")?;
    san.type_in(&format!("{TGTADM} --mode target --op new --tid 1 --targetname {SAN_TARGET}"))?;

    for lun in 1..=3 {
        san.type_in(&offer(lun))?;
    }
    san.type_in(&format!("{TGTADM} --mode account --op new --user n1 --password of-the-test-san"))?;
    san.type_in(&format!("{TGTADM} --mode account --op bind --tid 1 --user n1"))?;

    san.type_in(&format!("{TGTADM} --mode target --op bind --tid 1 --initiator-address {}", client.address))
        .map(drop)
}

fn offer(lun: u8) -> String {
    format!("{TGTADM} --mode logicalunit --op new --tid 1 --lun {lun} --backing-store /srv/lun{lun}")
}

fn url(san: &Server, lun: u8) -> String {
    format!("iscsi://{}/{SAN_TARGET}/{lun}", san.address)
}

fn add_lun(n1: &mut Server, san: &mut Server) -> Result<()> {
    n1.type_in("echo of-the-test-san > right && echo of-another-san > wrong")?;
    let add = |lun: u8, file: &str| {
        format!("scpctl storage add n1 {} --chap-user n1 --password-file {file} --yes", url(san, lun))
    };
    n1.refuses(&add(1, "wrong"), "authorization failure")?;
    n1.refuses(&add(2, "right"), "has something on it: swap")?;
    n1.refuses(&add(3, "right"), "--overwrite")?;
    n1.type_in("! iscsiadm --mode session && ! iscsiadm --mode node")?;
    n1.type_in(&add(1, "right"))?;

    // This attempt with a wrong CHAP password must not overwrite the stored password, which the next boot needs.
    n1.refuses(&add(3, "wrong"), "--overwrite")?;
    n1.until(&format!("findmnt {LUN} && ! ls /dev/disk/by-path/*-lun-[23]"))?;
    n1.shows("scpctl storage list", "(SAN default)")?;
    n1.type_in(
        "! journalctl --unit scpd | grep of-the-test-san && ! grep -r of-the-test-san /var/lib/scp/raft",
    )?;
    san.shows("head -n 1 /srv/lun3", "minutes").map(drop)
}

/// Exports a volume over iSCSI, and has `host` log in as the manual describes. The volume is stored on the
/// SAN's LUN, because that is the only added disk.
fn export_volume(n1: &mut Server, host: &mut Server) -> Result<()> {
    n1.type_in(&format!("scpctl external-network create hall --range {PORTAL}/32"))?;
    n1.type_in(&format!(
        "scpctl volume create ledger --size 16MiB --replicas 1 --wait --timeout {WITHIN_S}"
    ))?;
    n1.until(&format!("scpctl volume export-iscsi ledger --allow {}/32", host.address))?;

    let credentials = n1.until("scpctl iscsi-export credentials ledger")?;
    let discover = format!("iscsiadm --mode discovery --type sendtargets --portal {PORTAL}");
    host.until(&format!("{discover} | grep {PORTAL}:3260"))?;
    host.shows("! iscsiadm --mode node --login", "authorization failure")?;

    let field = |name: &str| {
        let value = credentials.lines().find_map(|line| line.trim().strip_prefix(name));
        value.map(str::trim).with_context(|| format!("the export has no {name}"))
    };

    for (key, value) in
        [("authmethod", "CHAP"), ("username", field("user")?), ("password", field("password")?)]
    {
        host.type_in(&format!("echo 'node.session.auth.{key} = {value}' >> /etc/iscsi/iscsid.conf"))?;
    }

    host.type_in(&format!("{discover} --login"))?;
    host.until(&format!("test -b {EXPORTED}"))?;
    host.type_in(&format!("echo council-minutes | dd of={EXPORTED} conv=fsync"))?;
    n1.type_in(&format!("ls $(findmnt --noheadings --output TARGET {LUN})/copies/*/disk.raw")).map(drop)
}

fn create_and_grow_logical_volume(n1: &mut Server) -> Result<()> {
    const ADD: &str = "scpctl storage add n1 --yes --lvm";

    n1.type_in("vgcreate spare /dev/vdc")?;
    n1.refuses(&format!("{ADD} absent --size 10GiB"), "\"absent\" not found")?;
    n1.refuses(&format!("{ADD} spare --size 100GiB"), "insufficient free space")?;
    n1.type_in(&format!("{ADD} spare --size 10GiB"))?;
    n1.type_in(&format!("{ADD} spare --size 11GiB"))?;
    n1.shows(&format!("findmnt --noheadings --output SIZE {LOGICAL_VOLUME}"), "10.9G")?;
    n1.refuses(&format!("{ADD} spare --size 10GiB"), "can only grow").map(drop)
}

/// Checks that after a reboot `n1` logs in to its SAN, and `host` to the export, without manual steps.
fn reboot(n1: &mut Server, host: &mut Server) -> Result<()> {
    // Add a unit that takes the interface down at shutdown. ifupdown normally does that, but here the
    // interface was configured by the kernel's command line.
    let network = "-p RemainAfterExit=yes -p Before=network.target -p ExecStop='ip link set eth0 down'";
    n1.type_in(&format!("systemd-run {network} true"))?;
    // Print the kernel's log on the console, because the journal misses the end of the shutdown.
    n1.type_in("dmesg --console-level info")?;

    let shutdown = n1.console.restart()?;
    for delay in ["(tgtd)", "session recovery timed out"] {
        ensure!(!shutdown.contains(delay), "the shutdown waited for iSCSI:\n{shutdown}");
    }
    n1.until(&format!("findmnt {LOGICAL_VOLUME}"))?;
    n1.until(&format!("findmnt {LUN} && scpctl storage list | grep 'iscsi://.*in use'"))?;
    reads_minutes(host)
}

fn reads_minutes(host: &mut Server) -> Result<()> {
    host.until(&format!("dd if={EXPORTED} iflag=direct count=1 | grep --text council-minutes")).map(drop)
}

/// The SAN withdraws the LUN, and offers it again with a larger size.
fn lose_and_grow_lun(n1: &mut Server, n2: &mut Server) -> Result<()> {
    n2.until(&format!("{TGTADM} --mode logicalunit --op delete --tid 1 --lun 1"))?;
    n1.until("scpctl storage list | grep 'iscsi://.*faulty'")?;
    n2.type_in(&format!("truncate --size 12G /srv/lun1 && {}", offer(1)))?;
    n1.until("scpctl storage list | grep 'iscsi://.*in use'")?;
    n1.until(&format!("scpctl storage add n1 {} --yes", url(n2, 1)))?;
    n1.shows(&format!("findmnt --noheadings --output SIZE {LUN}"), "11.9G")?;
    reads_minutes(n2)
}

fn remove_disks(n1: &mut Server, n2: &mut Server) -> Result<()> {
    n2.type_in("iscsiadm --mode node --logout")?;
    n1.type_in("scpctl iscsi-export delete ledger")?;
    n1.until("rm -f ledger.raw && scpctl volume export ledger ledger.raw")?;
    n1.shows("head -n 1 ledger.raw", "council-minutes")?;
    n1.until("scpctl volume delete ledger --purge --yes")?;

    for disk in [&url(n2, 1), LOGICAL_VOLUME] {
        n1.until(&format!("scpctl storage remove n1 {disk} --wait --timeout {WITHIN_S}"))?;
    }
    n1.until("! iscsiadm --mode session && ! iscsiadm --mode node")?;
    n1.until(&format!("lvremove --yes {LOGICAL_VOLUME}")).map(drop)
}
