//! Kills a server while a visitor of each example keeps writing, and compares the examples with what they acknowledged.
//!
//! That is repeated until each example has lost its database's primary, or its only VM.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use anyhow::{Context, Result, ensure};
use scp_servers::{City, now, pause, wait_for, wait_until};

use super::{catalog::Migration, site::Site};
use crate::demo::{common::server_of, timeline::Timeline};

/// Number of writes to each example before the server is killed, and again after.
const WRITES_EACH_SIDE: usize = 20;
const PACE: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT_S: u64 = 20;
/// Timeout for a recovery, in which an emulated Debian has to boot and recover its MariaDB.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(900);
/// Limit on switchovers. The city chooses the new primary, so they may never reach a particular server.
const SWITCHOVERS_MAX: usize = 2;

/// Counter that makes every posted text unique.
static NEXT_ENTRY: AtomicUsize = AtomicUsize::new(1);

/// The texts that one example has acknowledged, with their times.
type Ledger = Vec<(Instant, String)>;

#[derive(Debug, Default)]
pub struct Writes {
    pub acknowledged: usize,
    pub lost: usize,
}

pub fn lose_every_primary(city: &mut City, sites: &[Site], timeline: &mut Timeline) -> Result<Writes> {
    let (mut spared, mut writes) = (sites.iter().collect::<Vec<_>>(), Writes::default());
    // Start with the last example, whose VM cannot move without a restart, and switch the other examples'
    // primaries over to its server.
    while let Some(last) = spared.pop() {
        let server = primary(city, last)?;
        let mut affected = vec![last.pilot.name];
        for site in std::mem::take(&mut spared) {
            if move_primary(city, site, server)? {
                affected.push(site.pilot.name);
            } else {
                spared.push(site);
            }
        }

        timeline.reached(format!("{server} commits the writes of: {}", affected.join(", ")));
        for (site, ledger) in sites.iter().zip(kill_under_load(city, server, sites, timeline)?) {
            let texts: Vec<String> = ledger.into_iter().map(|(_, text)| text).collect();
            let lost = site.count_missing(&texts).context(site.pilot.name)?;
            timeline.reached(format!(
                "{} lacks {lost} of {} acknowledged writes",
                site.pilot.name,
                texts.len()
            ));
            writes.acknowledged += texts.len();
            writes.lost += lost;
        }

        city.start(server)?;
        await_redundancy(city)?;
        timeline.reached(format!("{server} is back in the city"));
    }
    Ok(writes)
}

fn await_redundancy(city: &City) -> Result<()> {
    let is_redundant = || {
        pause(PACE);
        let status = city.ask("n1", &["status"]).ok()?;
        (status["nodes_up"] == 3 && status["survives"].as_u64() >= Some(1)).then_some(())
    };
    wait_until(RECOVERY_TIMEOUT, is_redundant).context("the city does not become redundant again")
}

/// The server that commits the example's writes.
fn primary(city: &City, site: &Site) -> Result<&'static str> {
    let (noun, field) =
        if site.pilot.migration == Migration::Iaas { ("vm", "node") } else { ("db", "primary") };
    let shown = city.ask("n1", &[noun, "show", site.pilot.name, "--project", site.pilot.project])?;
    server_of(&shown[field]).with_context(|| format!("{} is on no server", site.pilot.name))
}

/// Tries to move the primary to `server` by switchovers. Returns whether it is there.
fn move_primary(city: &City, site: &Site, server: &str) -> Result<bool> {
    for _ in 0..SWITCHOVERS_MAX {
        if primary(city, site)? != server {
            city.scpctl(
                "n1",
                &["db", "switchover", site.pilot.name, "--project", site.pilot.project, "--wait"],
            )?;
        }
    }
    Ok(primary(city, site)? == server)
}

fn keep_writing(site: &Site, acknowledged: &AtomicUsize, is_over: &AtomicBool) -> Ledger {
    let mut ledger = Ledger::new();
    while !is_over.load(Ordering::Relaxed) {
        let text = format!("Entry {}.", NEXT_ENTRY.fetch_add(1, Ordering::Relaxed));
        if site.post(&text, REQUEST_TIMEOUT_S).is_ok() {
            ledger.push((now(), text));
            acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        pause(PACE);
    }
    ledger
}

/// Waits until every example has acknowledged further writes.
fn await_writes(sites: &[Site], counts: &[AtomicUsize]) -> Result<()> {
    let goals: Vec<usize> =
        counts.iter().map(|count| count.load(Ordering::Relaxed) + WRITES_EACH_SIDE).collect();
    let behind = || {
        let indexes = (0..sites.len()).filter(|at| counts[*at].load(Ordering::Relaxed) < goals[*at]);
        indexes.map(|at| sites[at].pilot.name).collect::<Vec<_>>()
    };
    wait_for(RECOVERY_TIMEOUT, || behind().is_empty());
    ensure!(behind().is_empty(), "no writes are acknowledged by: {}", behind().join(", "));

    Ok(())
}

/// Kills a server while visitors write, and returns a ledger for each site. The server stays off.
fn kill_under_load(
    city: &mut City,
    server: &str,
    sites: &[Site],
    timeline: &mut Timeline,
) -> Result<Vec<Ledger>> {
    let counts: Vec<AtomicUsize> = sites.iter().map(|_| AtomicUsize::new(0)).collect();
    let is_over = &AtomicBool::new(false);
    let mut kill = || {
        await_writes(sites, &counts)?;
        await_redundancy(city)?;
        let killed_at = timeline.reached(format!("kill -9 for everything on {server}"));
        city.power_off(server)?;
        await_writes(sites, &counts).map(|()| killed_at)
    };

    let (killed_at, ledgers): (Result<Instant>, Vec<Ledger>) = std::thread::scope(|scope| {
        let visitors: Vec<_> = sites
            .iter()
            .zip(&counts)
            .map(|(site, count)| scope.spawn(move || keep_writing(site, count, is_over)))
            .collect();

        let killed_at = kill();
        is_over.store(true, Ordering::Relaxed);
        (
            killed_at,
            visitors.into_iter().map(|visitor| visitor.join().expect("a visitor does not panic")).collect(),
        )
    });

    let killed_at = killed_at?;
    for (site, ledger) in sites.iter().zip(&ledgers) {
        let gaps = ledger.windows(2).filter(|pair| pair[1].0 > killed_at);
        if let Some((gap, end)) = gaps.map(|pair| (pair[1].0 - pair[0].0, pair[1].0)).max() {
            timeline.reached_at(
                end,
                format!("{} ends its longest pause between writes, {gap:.1?}", site.pilot.name),
            );
        }
    }

    Ok(ledgers)
}
