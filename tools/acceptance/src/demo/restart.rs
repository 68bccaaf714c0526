//! The restart demo: `scpd` is updated and crashes while VMs run. Then their server loses power.
//!
//! ```text
//!   scpd stops gracefully and restarts, on each server ─▶ scpd is killed, and started after a while
//!       ─▶ the VMs are the same processes as before
//!   scpctl node restart ─▶ the VMs move, the server restarts and accepts VMs again; with --leave-vms they restart there
//!   scpd is killed: its VMs keep running during a grace period ─▶ the server loses power ─▶ they run elsewhere
//! ```
//! The results come from the machine's process table: see [`super::watch`].

use std::{
    collections::BTreeMap,
    fs,
    os::unix::fs::PermissionsExt,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use scp_servers::{City, SOON, Signal, pause, wait_for, wait_until};

use super::{
    SERVERS,
    common::{create_guest, home_of, other_than},
    found, node_of, supply,
    timeline::{Timeline, seconds},
    watch::{ProcessWatch, Sightings},
};

const VMS: [&str; 2] = ["web", "shop"];
/// How long `scpd` stays down: twice the time after which a dead server's VMs would be started elsewhere.
const WITHOUT_SCPD: Duration = Duration::from_secs(7);

pub fn alone(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    found(city, timeline)?;
    supply(city, timeline)?;

    let mut watches = BTreeMap::new();
    for name in VMS {
        let vm = create_guest(city, name, &[])?;
        let id = vm["id"].as_str().context("vm create returned no id")?;
        watches.insert(name, ProcessWatch::start(id, city.servers.names()));
        timeline.reached(format!("VM {name} runs on {}", node_of(&vm)));
    }

    let seen = |watch: &ProcessWatch| watch.seen().first.len() == 1;
    wait_for(SOON, || watches.values().all(seen)).context("the VMs are not seen to run")?;

    let runs =
        |it: &scp_servers::VmProcess| city.servers.names().contains_key(&it.namespace) && it.runs_guest();
    anyhow::ensure!(scp_servers::vm_processes()?.iter().any(runs), "libvirt's status files cannot be read");

    let began = restart_scpd(city, timeline)?;
    let moved = |watch: &ProcessWatch| watch.seen().begun_after(began);
    timeline.measure("restart_vms_moved", watches.values().map(moved).sum::<u64>());
    timeline
        .reached(format!("VMs that were restarted since then: {}", watches.values().map(moved).sum::<u64>()));

    for leaves_vms in [true, false] {
        restart_server(city, timeline, leaves_vms)?;
    }
    lose_power(city, timeline, &watches)?;

    let seen: Vec<Sightings> = watches.into_values().map(ProcessWatch::end).collect();
    timeline.measure("restart_double_runs", seen.iter().map(|seen| seen.double_runs).sum::<u64>());
    Ok(())
}

/// Restarts `scpd` gracefully on each server, then after a crash on one. Returns the start time.
fn restart_scpd(city: &mut City, timeline: &mut Timeline) -> Result<Instant> {
    let began = timeline.reached("scpd is restarted on one server after the other, as by an update");
    for server in SERVERS {
        city.end_scpd(server, Signal::TERM)?;
        city.start_scpd(server)?;
        city.wait_for_node(other_than(server), server, "up")?;
    }

    let home = home_of(city, VMS[0])?;
    timeline.reached(format!("scpd is killed on {home}, and started after {} s", WITHOUT_SCPD.as_secs()));
    city.end_scpd(home, Signal::KILL)?;
    pause(WITHOUT_SCPD);
    city.start_scpd(home)?;
    city.wait_for_node(other_than(home), home, "up")?;

    // Wait long enough for a wrong failover of a VM to show.
    pause(super::WATCH_AFTER);
    Ok(began)
}

/// A fake `systemctl`, because the demo's servers have no systemd. It records each request in a file that the demo sees.
const SYSTEMCTL: &str = "#!/bin/sh\ncat /run/system-state 2>/dev/null\ntouch /var/lib/scp/ordered-$1\n";

/// Installs the fake `systemctl`, and checks that every server finds it instead of the host's.
pub(super) fn replace_systemctl(city: &City) -> Result<()> {
    let systemctl = city.bin().join("systemctl");
    fs::write(&systemctl, SYSTEMCTL).context("systemctl cannot be written")?;
    fs::set_permissions(&systemctl, fs::Permissions::from_mode(0o755)).context("systemctl is ours")?;

    for server in SERVERS {
        let found = scp_servers::output(&mut city.command(server, &["sh", "-c", "command -v systemctl"])?)?;
        anyhow::ensure!(systemctl.as_os_str() == found.trim(), "{server} would run {found}");
    }

    Ok(())
}

/// Restarts the server of the first VM, as an operator would.
fn restart_server(city: &mut City, timeline: &mut Timeline, leaves_vms: bool) -> Result<()> {
    let home = home_of(city, VMS[0])?;
    replace_systemctl(city)?;

    let words = ["scpctl", "node", "restart", home, "--yes"];
    let words = [&words[..], if leaves_vms { &["--leave-vms"] } else { &[] }].concat();
    timeline.reached(words.join(" "));

    let mut restart = city.command(other_than(home), &words)?.spawn().context("scpctl cannot be started")?;
    let ordered = city.servers.get(home)?.disks().join("var/lib/scp/ordered-reboot");
    wait_for(SOON, || ordered.exists()).context("systemd is not asked for a restart")?;
    fs::remove_file(&ordered).context("the order cannot be removed")?;
    city.power_off(home)?;
    pause(WITHOUT_SCPD);
    city.start(home)?;

    let ended = restart.wait().context("scpctl cannot be waited for")?;
    ensure!(ended.success(), "scpctl node restart ended with {ended}");

    let running = city.ask_until(other_than(home), &["vm", "show", VMS[0]], |vm| vm["phase"] == "running");
    let on = node_of(&running.with_context(|| format!("{} does not run again", VMS[0]))?);
    ensure!((on == home) == leaves_vms, "{} runs on {on} after the restart of {home}", VMS[0]);

    if city.ask(other_than(home), &["node", "show", home])?["phase"] != "up" {
        bail!("{home} takes no VMs after its restart");
    }

    // The server has kept its replicas. Until they have resynced, the VMs cannot survive the loss of another server.
    let is_in_sync = |name: &&str| {
        let volume = city.ask(home, &["volume", "show", name]).unwrap_or_default();
        volume["replicas"].as_array().is_some_and(|all| all.iter().all(|replica| replica["in_sync"] == true))
    };
    anyhow::ensure!(VMS.iter().all(is_in_sync), "the command has returned before the replicas have resynced");

    timeline.reached(format!("{home} is back; {} runs on {on}", VMS[0]));
    Ok(())
}

/// Kills a server's `scpd`, and then cuts its power within the grace period for its VMs.
fn lose_power(
    city: &mut City,
    timeline: &mut Timeline,
    watches: &BTreeMap<&str, ProcessWatch>,
) -> Result<()> {
    let home = home_of(city, VMS[0])?;
    city.end_scpd(home, Signal::KILL)?;
    city.wait_for_node(other_than(home), home, "down")?;
    timeline.reached(format!("scpd is killed on {home}; the city knows, and leaves the VMs there"));
    pause(WITHOUT_SCPD);

    let here: Vec<_> = watches.iter().filter(|(_, watch)| watch.seen().last_on(home)).collect();
    if !here.iter().any(|(name, _)| **name == VMS[0]) {
        bail!("{} does not run on {home} any more, although only scpd is gone there", VMS[0]);
    }

    let killed = timeline.reached(format!("{home} loses power"));
    city.power_off(home)?;

    let mut last = killed;
    for (name, watch) in here {
        let elsewhere = wait_until(SOON, || watch.seen().elsewhere(killed, home));
        let (at, server) = elsewhere.with_context(|| format!("{name} is not started elsewhere"))?;
        timeline.reached_at(at, format!("{name}'s process is on {server}"));
        last = last.max(at);
    }

    timeline.measure("grace_death_s", seconds(last - killed));
    pause(super::WATCH_AFTER);
    Ok(())
}
