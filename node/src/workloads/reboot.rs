//! Reboots this server, as `systemctl reboot` does: everything on it is stopped gracefully.

use std::{fs, time::Duration};

use futures::future::join_all;
use scp_cluster::LeftVms;
use scp_host::program::{self, Limit};
use tokio::process::Command;

use crate::{
    proposer::Proposer,
    wire::{self, AnnounceRestart},
};

/// Whoever does not answer may lead next, and starts VMs elsewhere: nothing runs twice by that.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// An announcement counts for a minute, and the guests may take longer to shut down.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(15);

/// What libvirt's own service is told to do with guests.
const GUESTS: &str = "/etc/default/libvirt-guests";

/// A symbolic link to a random id, which a boot removes. The kernel's own id would not change when a container restarts.
const BOOT_ID: &str = "/run/scp-boot-id";

pub(crate) fn boot_id() -> Result<String, String> {
    // Only the first call after a boot creates the link.
    let created = std::os::unix::fs::symlink(uuid::Uuid::new_v4().to_string(), BOOT_ID);
    match fs::read_link(BOOT_ID) {
        Ok(id) => Ok(id.display().to_string()),
        Err(error) => Err(format!("{BOOT_ID}: {}", created.err().unwrap_or(error))),
    }
}

/// Ignores an order from before the last boot.
pub(crate) async fn once(proposer: &Proposer, ordered_for: &str, vms: LeftVms) -> Result<(), String> {
    if boot_id()? == ordered_for { reboot(proposer, vms).await } else { Ok(()) }
}

/// Returns when systemd has taken the order; why it has not.
pub async fn reboot(proposer: &Proposer, vms: LeftVms) -> Result<(), String> {
    if let Some(why) = guests_begin_by_themselves() {
        return Err(why);
    }
    if vms == LeftVms::Wait {
        announce(proposer).await;
    }
    let by_hand = |why| format!("this server cannot be restarted through systemd: {why}. Restart it by hand");
    systemctl("reboot").await.map_err(by_hand)?;
    if vms == LeftVms::Wait {
        let proposer = proposer.clone();
        tokio::spawn(tokio::time::timeout(crate::shutdown::ALONE_WITHIN, async move {
            loop {
                tokio::time::sleep(ANNOUNCE_INTERVAL).await;
                announce(&proposer).await;
            }
        }));
    }
    Ok(())
}

pub(crate) async fn systemctl(verb: &str) -> Result<(), String> {
    let output = program::output(Command::new("systemctl").arg(verb), Limit::PROGRESS).await;
    let output = output.map_err(|error| error.to_string())?;
    if output.status.success() {
        Ok(())
    } else {
        Err(String::from_utf8_lossy(&output.stderr).trim().to_owned())
    }
}

/// Has the others leave this server's VMs to it.
async fn announce(proposer: &Proposer) {
    let (state, me) = (proposer.published.state(), proposer.me());
    let others = state.nodes_up().map(|node| node.id).filter(|node| *node != me);
    join_all(others.map(|node| wire::call(&*proposer.transport, node, AnnounceRestart {}, ANSWERS_WITHIN)))
        .await;
}

/// Why VMs could run twice when this server starts: some may run elsewhere by then.
pub fn guests_begin_by_themselves() -> Option<String> {
    let text = fs::read_to_string(GUESTS).unwrap_or_default();
    starts_guests(&text).then(|| {
        format!("libvirt-guests would start VMs by itself, also those that run elsewhere by then. Set ON_BOOT=ignore in {GUESTS}")
    })
}

/// Whether a configuration of libvirt-guests says so. Debian's default does not.
pub fn starts_guests(text: &str) -> bool {
    let mut settings = text.lines().filter_map(|line| line.trim().strip_prefix("ON_BOOT="));
    settings.next_back().is_some_and(|value| value.trim_matches(['"', '\'', ' ']) == "start")
}
