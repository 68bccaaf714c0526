//! Reboots this server, as `systemctl reboot` does: everything on it is stopped gracefully.

use std::{fs, time::Duration};

use anyhow::{Context, Result, anyhow, bail, ensure};
use futures::future::join_all;
use scp_backend::LeftVms;
use scp_host::program::{self, Limit};
use tokio::process::Command;

use crate::{
    consensus::proposer::Proposer,
    peers::wire::{self, AnnounceRestart},
};

/// Timeout for announcing the reboot to a node. A node that misses it may become leader and start the VMs
/// elsewhere, but no VM runs twice because of that.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// Interval at which the restart is announced again. An announcement is valid for a minute, and the guests
/// may take longer to shut down.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(15);

/// The file that configures what libvirt's own service does with guests.
const GUESTS: &str = "/etc/default/libvirt-guests";

/// A symlink whose target is a random id, and which a reboot removes. The kernel's boot id would not do,
/// because it stays the same when a container restarts.
const BOOT_ID: &str = "/run/scp-boot-id";

pub(crate) fn boot_id() -> Result<String> {
    // Only the first call after a boot creates the link.
    let created = std::os::unix::fs::symlink(uuid::Uuid::new_v4().to_string(), BOOT_ID);
    match fs::read_link(BOOT_ID) {
        Ok(id) => Ok(id.display().to_string()),
        Err(error) => Err(created.err().unwrap_or(error)).context(BOOT_ID),
    }
}

/// Reboots the server, unless the request predates the last boot.
pub(crate) async fn once(proposer: &Proposer, ordered_for: &str, vms: LeftVms) -> Result<()> {
    if boot_id()? == ordered_for { reboot(proposer, vms).await } else { Ok(()) }
}

/// Requests a reboot. Returns when systemd has accepted the request, or the reason why it has not.
pub async fn reboot(proposer: &Proposer, vms: LeftVms) -> Result<()> {
    if let Some(why) = guests_begin_by_themselves() {
        bail!(why);
    }

    if vms == LeftVms::Wait {
        announce(proposer).await;
    }

    let by_hand = |why| anyhow!("this server cannot be restarted through systemd: {why}. Restart it by hand");
    systemctl("reboot").await.map_err(by_hand)?;

    if vms == LeftVms::Wait {
        let proposer = proposer.clone();
        tokio::spawn(tokio::time::timeout(crate::workloads::shutdown::ALONE_WITHIN, async move {
            loop {
                tokio::time::sleep(ANNOUNCE_INTERVAL).await;
                announce(&proposer).await;
            }
        }));
    }

    Ok(())
}

pub(crate) async fn systemctl(verb: &str) -> Result<()> {
    let output = program::output(Command::new("systemctl").arg(verb), Limit::PROGRESS).await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}

/// Announces the reboot, so that the other nodes leave this server's VMs on it.
async fn announce(proposer: &Proposer) {
    let state = proposer.published.state();
    let me = proposer.me();
    let others = state.nodes_up().map(|node| node.id).filter(|node| *node != me);
    join_all(others.map(|node| wire::call(&*proposer.transport, node, AnnounceRestart {}, ANSWERS_WITHIN)))
        .await;
}

/// Returns a warning if libvirt starts guests at boot. They could then run twice, because some may have moved
/// elsewhere by then.
pub fn guests_begin_by_themselves() -> Option<String> {
    let text = fs::read_to_string(GUESTS).unwrap_or_default();
    if !starts_guests(&text) {
        return None;
    }

    Some(format!(
        "libvirt-guests would start VMs by itself, also those that run elsewhere by then. Set ON_BOOT=ignore in {GUESTS}"
    ))
}

/// Whether a configuration of libvirt-guests starts guests at boot. Debian's default does not.
pub fn starts_guests(text: &str) -> bool {
    let mut settings = text.lines().filter_map(|line| line.trim().strip_prefix("ON_BOOT="));
    settings.next_back().is_some_and(|value| value.trim_matches(['"', '\'', ' ']) == "start")
}
