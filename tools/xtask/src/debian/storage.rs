//! The Debian test's steps that need the device mapper or the kernel's iSCSI initiator.

use anyhow::Result;

use super::server::{Server, WITHIN_S};

const SAN_TARGET: &str = "iqn.2001-04.org.example:san";
const LOGICAL_VOLUME: &str = "/dev/spare/scp-volumes";

/// After the volume group `spare` exists on `n1`.
pub fn create_and_grow_logical_volume(n1: &mut Server) -> Result<()> {
    const ADD: &str = "scpctl storage add n1 --yes --lvm";
    n1.refuses(&format!("{ADD} absent --size 10GiB"), "absent")?;
    n1.type_in(&format!("{ADD} spare --size 10GiB"))?;
    n1.type_in(&format!("{ADD} spare --size 11GiB"))?;
    n1.shows(&format!("findmnt --noheadings --output SIZE {LOGICAL_VOLUME}"), "10.9G")?;
    n1.refuses(&format!("{ADD} spare --size 10GiB"), "can only grow").map(drop)
}

/// Debian's own tgt on `n2` is the SAN. LUN 1 is empty, LUN 2 has a file system, and LUN 3 has bytes of no known format.
pub fn add_lun(n1: &mut Server, n2: &mut Server) -> Result<()> {
    n2.type_in("truncate --size 10G /srv/lun1 /srv/lun2 /srv/lun3 && mkswap /srv/lun2")?;
    n2.type_in("echo minutes | dd of=/srv/lun3 conv=notrunc && systemctl start tgt")?;
    let tgtadm = |arguments: &str| format!("tgtadm --lld iscsi {arguments}");
    n2.type_in(&tgtadm(&format!("--mode target --op new --tid 1 --targetname {SAN_TARGET}")))?;
    for lun in 1..=3 {
        n2.type_in(&tgtadm(&format!(
            "--mode logicalunit --op new --tid 1 --lun {lun} --backing-store /srv/lun{lun}"
        )))?;
    }
    n2.type_in(&tgtadm("--mode account --op new --user n1 --password of-the-test-san"))?;
    n2.type_in(&tgtadm("--mode account --op bind --tid 1 --user n1"))?;
    n2.type_in(&tgtadm(&format!("--mode target --op bind --tid 1 --initiator-address {}", n1.address)))?;

    n1.type_in("echo of-the-test-san > right && echo of-another-san > wrong")?;
    let add = |lun: u8, file: &str| {
        format!("scpctl storage add n1 {} --chap-user n1 --password-file {file} --yes", url(n2, lun))
    };
    n1.refuses(&add(1, "wrong"), "cannot log in")?;
    n1.refuses(&add(2, "right"), "has something on it: swap")?;
    n1.refuses(&add(3, "right"), "--overwrite")?;
    n1.type_in("! iscsiadm --mode session")?;
    n1.type_in(&add(1, "right"))?;
    // The record keeps the password that works: the next boot needs it.
    n1.refuses(&add(3, "wrong"), "--overwrite")?;
    n1.shows("scpctl storage list", "(SAN default)")?;
    n1.type_in(
        "! journalctl --unit scpd | grep of-the-test-san && ! grep -r of-the-test-san /var/lib/scp/raft",
    )?;
    n2.shows("head -n 1 /srv/lun3", "minutes").map(drop)
}

fn url(san: &Server, lun: u8) -> String {
    format!("iscsi://{}/{SAN_TARGET}/{lun}", san.address)
}

/// After `n1` has restarted. The LUN is removed then, because its SAN is about to restart.
pub fn disks_are_back(n1: &mut Server, n2: &mut Server) -> Result<()> {
    n1.until(&format!("findmnt {LOGICAL_VOLUME}"))?;
    n1.until("findmnt /dev/disk/by-path/*-lun-1 && scpctl storage list | grep 'iscsi://.*in use'")?;
    n1.type_in(&format!("scpctl storage remove n1 {} --wait --timeout {WITHIN_S}", url(n2, 1)))?;
    n1.until("! iscsiadm --mode session")?;
    n2.type_in(
        "tgtadm --lld iscsi --mode target --op delete --force --tid 1 && systemctl stop tgt && rm /srv/lun?",
    )
    .map(drop)
}

/// The kernel's initiator discovers an export, logs in, and writes. It runs on the server that does not serve the export.
pub fn use_export(n1: &mut Server, n2: &mut Server) -> Result<()> {
    const PORTAL: &str = "192.0.2.200";
    const DISK: &str = "/dev/disk/by-path/ip-192.0.2.200*-lun-1";
    n1.until("scpctl encryption enable")?;
    n1.type_in(&format!("scpctl external-network create hall --range {PORTAL}/32"))?;
    n1.type_in(&format!("scpctl volume create ledger --size 16MiB --wait --timeout {WITHIN_S}"))?;
    n1.until(&format!("scpctl volume export-iscsi ledger --allow 192.0.2.0/30 --address {PORTAL}"))?;
    let served_by = n1.until("scpctl iscsi-export show ledger | grep 'served by *n[12]'")?;
    let host = if served_by.contains("n1") { n2 } else { n1 };
    host.until(&format!(
        "iscsiadm --mode discovery --type sendtargets --portal {PORTAL} | grep {PORTAL}:3260"
    ))?;
    let node = format!("iscsiadm --mode node --portal {PORTAL}");
    host.type_in(&format!("! {node} --login"))?;
    let settings =
        "s/^ *user */node.session.auth.username = /p; s/^ *password */node.session.auth.password = /p";
    host.type_in(&format!("record=$(echo /etc/iscsi/nodes/*/{PORTAL},*/default)"))?;
    host.type_in("echo 'node.session.auth.authmethod = CHAP' >> $record")?;
    host.type_in(&format!("scpctl iscsi-export credentials ledger | sed -n '{settings}' >> $record"))?;
    host.type_in(&format!("{node} --login"))?;
    host.until(&format!("test -b {DISK}"))?;
    host.type_in(&format!(
        "echo minutes | dd of=$(echo {DISK}) conv=fsync && {node} --logout && {node} --op delete"
    ))?;
    host.type_in("scpctl iscsi-export delete ledger")?;
    host.until("rm -f ledger.raw && scpctl volume export ledger ledger.raw")?;
    host.shows("head -n 1 ledger.raw", "minutes").map(drop)
}
