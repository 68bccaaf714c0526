//! Upgrades and downgrades: which `scpd` release each server runs, and what happens to VMs when it is replaced.
//!
//! A scenario with `released` starts the released binary on every server; `upgrade` installs the current binary, and
//! `downgrade` temporarily restores the released one.
//!
//! # VMs that must keep running
//! Replacing `scpd` does not affect the VMs' processes. The leader decides whether VMs are moved, so a violation names the
//! leader's release.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result};
use rustix::process::Signal;

use scp_servers::{Part, pause, wait_until};

use crate::{
    city::{SOON, Testbed},
    history::{Micros, seconds},
    run::Options,
    scenario::Scenario,
    vms::Sighting as VmSighting,
    watch::Sighting,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Release {
    Today,
    Released,
}

/// The `scpd` binaries under test, and which server runs which.
#[derive(Debug)]
pub struct Programs {
    today: PathBuf,
    /// The released `scpd`, in scenarios that start with it.
    released: Option<PathBuf>,
    /// Servers that run the released `scpd`.
    old: BTreeSet<String>,
}

impl Programs {
    /// Copies the binaries into `dir`, so that a rebuild does not affect the run.
    pub fn copy(dir: &Path, scenario: &Scenario, options: &Options) -> Result<Self> {
        let copy = |from: &Path, name: &str| -> Result<PathBuf> {
            let (from, to) = (from.join("scpd"), dir.join(name));
            fs::copy(&from, &to).with_context(|| format!("{} cannot be copied", from.display()))?;
            Ok(to)
        };

        let today = copy(&options.binaries, "scpd")?;
        if !scenario.city.released {
            return Ok(Self { today, released: None, old: BTreeSet::new() });
        }

        let from = options.released.as_deref();
        let from = from.context(
            "the city begins with the released programs: --released DIR; `cargo xtask nightly` compiles them",
        )?;
        let servers = 1..=scenario.city.nodes + scenario.city.spare;
        let old = servers.map(|number| format!("n{number}")).collect();
        Ok(Self { today, released: Some(copy(from, "scpd-released")?), old })
    }

    /// The `scpd` that a server is started with.
    pub fn of(&self, server: &str) -> &Path {
        match &self.released {
            Some(released) if self.old.contains(server) => released,
            Some(_) | None => &self.today,
        }
    }

    pub fn release(&self, server: &str) -> Release {
        if self.old.contains(server) { Release::Released } else { Release::Today }
    }
}

/// Stops `scpd` gracefully and starts that of `release`, as an administrator would.
pub fn replace(city: &mut Testbed, name: &str, release: Release) -> Result<()> {
    if city.is_alive(name) {
        city.signal(name, Signal::TERM)?;
    }

    if city.wait_for_end(name).is_err() {
        // Fall back to SIGKILL, as systemd does.
        city.signal(name, Signal::KILL)?;
        city.wait_for_end(name)?;
    }

    match release {
        Release::Today => city.programs.old.remove(name),
        Release::Released => city.programs.old.insert(name.into()),
    };

    city.spawn_scpd(name)
}

/// Describes how a server behaves after a downgrade to the released `scpd`.
pub fn describe_downgrade(city: &Testbed, name: &str) -> String {
    if !city.is_alive(name) {
        let why = city.last_error(name).unwrap_or_else(|| "no reason is told".into());
        return format!("the released program does not run on {name} any more: {why}");
    }

    match city.trouble() {
        None => format!("the released program takes part on {name} as before"),
        Some(trouble) => format!("the released program runs on {name}, and something is wrong: {trouble}"),
    }
}

/// An unrequested restart of a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Move {
    pub text: String,
    /// The `scpd` release that the Raft leader ran when the VM was restarted.
    pub led: Release,
}

/// Returns the VM processes that started after `since`, each with the `scpd` release that the leader ran then.
pub fn moves(
    since: Micros,
    vms: &[VmSighting],
    sightings: &[Sighting],
    release: impl Fn(&str) -> Release,
) -> Vec<Move> {
    // A VM that the polls miss for a moment is recorded twice, with the same server and epoch. Only its first
    // sighting counts as a start.
    let is_new = |it: &&VmSighting| {
        let same =
            |other: &&VmSighting| (&other.vm, &other.server, other.epoch) == (&it.vm, &it.server, it.epoch);
        it.from >= since && vms.iter().filter(same).all(|other| other.from >= it.from)
    };

    let tell = |it: &VmSighting| {
        let leader =
            sightings.iter().filter(|look| look.leads && look.at <= it.from).max_by_key(|look| look.at);
        let leader = leader.map_or("", |look| &look.node);
        let led = release(leader);
        let program = if led == Release::Today { "today's" } else { "the released" };
        let (at, vm, server) = (seconds(it.from), &it.vm, &it.server);
        Move {
            text: format!("vm {vm} restarted on {server} at {at:.2} s; {leader} led, with {program} program"),
            led,
        }
    };

    vms.iter().filter(is_new).map(tell).collect()
}

/// Installs the same binary as a new file, as an upgrade does, and restarts `scpd` on these servers. Checks that the
/// volume heads, gateways and proxies, which outlive `scpd`, are replaced too, and that the heads close gracefully.
pub fn reinstall(city: &mut Testbed, servers: &[String]) -> Result<String> {
    let processes = |city: &Testbed| {
        let parts = [Part::Head, Part::Gate, Part::Proxy];
        let of_each = city.servers.servers.iter().flat_map(|server| parts.map(|part| server.pids_of(part)));
        of_each.flatten().flatten().collect::<BTreeSet<u32>>()
    };

    let forced = |city: &Testbed| {
        servers.iter().map(|name| city.log(name).matches("not closed in order").count()).sum::<usize>()
    };
    let (old, forced_before) = (processes(city), forced(city));
    let new = city.programs.today.with_extension("new");
    fs::copy(&city.programs.today, &new).and_then(|_| fs::rename(&new, &city.programs.today))?;

    for name in servers {
        replace(city, name, Release::Today)?;
        city.wait_for_scpd(name)?;
    }

    let mut warning = None;
    let replaced = wait_until(SOON, || {
        pause(std::time::Duration::from_millis(100));
        let mut warnings =
            servers.iter().flat_map(|name| city.status(name)).flat_map(|status| status.warnings);
        warning = warning.take().or_else(|| warnings.find(|warning| warning.code == "old_volume_heads"));
        processes(city).is_disjoint(&old).then_some(())
    });

    replaced.context("processes of the earlier program go on")?;
    anyhow::ensure!(forced(city) == forced_before, "a head was ended by force");

    let said = warning.map(|warning| format!("; meanwhile status said: {}", warning.message));
    Ok(format!("{} processes were replaced{}", old.len(), said.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vm(server: &str, epoch: u64, from: Micros, to: Micros) -> VmSighting {
        VmSighting { vm: "v".into(), server: server.into(), epoch, from, to }
    }

    fn leads(node: &str, at: Micros) -> Sighting {
        Sighting { at, node: node.into(), id: node.into(), term: 1, leads: true, applied: 0 }
    }

    #[test]
    fn a_moved_vm_is_told_with_the_release_that_led() {
        let vms = [vm("n1", 3, 10, 50), vm("n1", 3, 60, 90), vm("n2", 4, 70, 90)];
        let looks = [leads("n1", 0), leads("n3", 65), leads("n2", 80)];
        let release = |node: &str| if node == "n3" { Release::Released } else { Release::Today };
        let moved = moves(40, &vms, &looks, release);
        assert_eq!(moved.len(), 1, "{moved:?}");
        assert_eq!(moved[0].led, Release::Released);
        assert!(moved[0].text.contains("on n2") && moved[0].text.contains("n3 led"), "{moved:?}");
        assert!(moves(75, &vms, &looks, release).is_empty());
    }
}
