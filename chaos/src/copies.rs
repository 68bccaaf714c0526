//! Disk copy faults: a server's disk is restored as from a backup, or cloned and started on another server.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use scp_servers::{pause, wait_until};

use crate::city::{DATA_DIR, SOON, Testbed};

/// How long to check that no leader is elected while too few up-to-date nodes run.
const WITHOUT_LEADER: Duration = Duration::from_secs(4);

/// A server's data directory on its disk.
pub(crate) fn data(city: &Testbed, name: &str) -> Result<PathBuf> {
    Ok(city.server(name)?.disks().join(DATA_DIR.trim_start_matches('/')))
}

pub(crate) fn backup(city: &Testbed, name: &str) -> Result<PathBuf> {
    Ok(city.server(name)?.disks().join("backup"))
}

fn stop(city: &Testbed, name: &str) -> Result<()> {
    if city.is_alive(name) {
        city.signal(name, Signal::TERM)?;
    }
    city.wait_for_end(name)
}

/// Replaces the contents of `to` with those of `from`.
pub(crate) fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to).with_context(|| format!("{} cannot be made", to.display()))?;
    crate::operator::empty(to)?;
    scp_servers::run(Command::new("cp").arg("-a").arg(from.join(".")).arg(to))
}

/// Backs up a server's data directory while its `scpd` is stopped for a moment.
pub fn save(city: &mut Testbed, name: &str) -> Result<()> {
    stop(city, name)?;
    copy(&data(city, name)?, &backup(city, name)?)?;
    city.spawn_scpd(name)
}

/// Restores the server's data directory from the backup.
pub fn put_back(city: &mut Testbed, name: &str) -> Result<()> {
    stop(city, name)?;
    copy(&backup(city, name)?, &data(city, name)?)?;
    city.spawn_scpd(name)
}

/// Restores server `name` from its backup while no up-to-date node runs: kills `complete`, which has all Raft entries, and starts
/// `behind`, which has been off since the backup. Checks that neither outdated node becomes leader, then restarts `complete`.
pub fn put_back_without(city: &mut Testbed, name: &str, behind: &str, complete: &str) -> Result<()> {
    city.signal(complete, Signal::KILL)?;
    city.wait_for_end(complete)?;
    put_back(city, name)?;
    city.spawn_scpd(behind)?;
    city.wait_for_scpd(name)?;
    city.wait_for_scpd(behind)?;
    pause(WITHOUT_LEADER);

    for asked in [name, behind] {
        let status = city.status(asked)?;
        let leads = status.leader.as_ref() == city.members.get(asked);
        ensure!(!leads, "{asked} leads without what the others have acknowledged");
        let named = status.warnings.iter().any(|warning| warning.code == "old_copy");
        ensure!(named || asked == behind, "{asked} does not say that its data is an old copy");
    }

    city.spawn_scpd(complete)
}

/// Copies the data directory of server `of` to server `on`, and starts it there. Checks that the clone exits,
/// and that the other members warn with both servers' addresses.
pub fn clone(city: &mut Testbed, of: &str, on: &str) -> Result<String> {
    save(city, of)?;
    stop(city, on)?;
    city.wait_for_scpd(of)?;
    copy(&backup(city, of)?, &data(city, on)?)?;
    city.spawn_scpd(on)?;

    let ended = wait_until(SOON, || (!city.is_alive(on)).then_some(()));
    ended.with_context(|| format!("the copy of {of} runs on {on}"))?;

    let addresses = [of, on].map(|name| city.server(name).map(|server| server.address.clone()));
    let [first, second] = addresses;
    let (first, second) = (first?, second?);
    for member in city.members.keys() {
        let warnings = city.status(member)?.warnings;
        let named = warnings.iter().find(|warning| warning.code == "second_server");
        let says_both = named.is_some_and(|it| it.message.contains(&first) && it.message.contains(&second));
        ensure!(says_both || member == of, "{member} does not name {first} and {second}: {warnings:?}");
    }

    Ok(city.last_error(on).unwrap_or_default())
}

/// Removes the clone, so that the server belongs to no city again.
pub fn end_clone(city: &mut Testbed, on: &str) -> Result<()> {
    crate::operator::empty(&data(city, on)?)?;
    city.spawn_scpd(on)?;
    city.wait_for_scpd(on)
}
