//! The shutdown demo: a city with a shop and a VM is shut down three times, and returns without a command.
//!
//! ```text
//!   scpctl shutdown ─▶ power on, twice ─▶ two servers shut down by themselves ─▶ scpctl shutdown, without a quorum ─▶ power on
//! ```
//! `systemctl` is a script on these servers, and the demo cuts their power when that script is asked to.

use std::fs;

use anyhow::{Context, Result, ensure};
use scp_servers::{City, SOON, Signal, wait_until};

use super::{
    SERVERS, app::Shop, common::home_of, found, restart::replace_systemctl, supply, timeline::Timeline,
};

/// A guest that ignores its power button, and shuts down only through its agent.
const AGENT_ONLY: &str = r"#!/bin/sh
killall acpid
printf '#!/bin/sh\nexec poweroff\n' > /sbin/shutdown && chmod +x /sbin/shutdown
qemu-ga -d -p /dev/vport*p1 -t /run -f /run/qemu-ga.pid && echo agent-only > /dev/console
";

pub fn alone(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    found(city, timeline)?;
    replace_systemctl(city)?;
    supply(city, timeline)?;
    city.write("agent.sh", AGENT_ONLY)?;

    let create = "vm create web --image guest --flavor tiny --restart never --user-data agent.sh --wait";
    city.scpctl("n1", &create.split(' ').collect::<Vec<_>>())?;

    let shop = Shop::open(city, timeline)?;
    let has_agent = || city.scpctl("n1", &["vm", "log", "web"]).ok()?.contains("agent-only").then_some(());
    wait_until(SOON, has_agent).context("the guest's agent does not start")?;

    let before = home_of(city, "web")?;
    for _ in 0..2 {
        timeline.reached("scpctl shutdown --yes");
        city.scpctl("n2", &["shutdown", "--yes"])?;
        power_off(city, &SERVERS)?;
        come_back(city, timeline, &shop)?;
        ensure!(home_of(city, "web")? == before, "the VM has moved from {before}");
    }

    timeline.reached("n2 and n3 shut down by themselves");
    for server in &SERVERS[1..] {
        fs::write(city.servers.get(server)?.path("/run/system-state")?, "stopping")?;
        city.end_scpd(server, Signal::TERM)?;
        ensure_clean(city, server)?;
        city.power_off(server)?;
    }

    timeline.reached("scpctl shutdown --yes, without a quorum");
    let refusal = city
        .scpctl("n1", &["shutdown", "--yes", "--deadline", "30"])
        .err()
        .context("dead servers confirmed")?;
    ensure!(refusal.to_string().contains("did not confirm"), "{refusal}");

    await_order(city, "n1")?;
    city.power_off("n1")?;
    come_back(city, timeline, &shop)
}

fn await_order(city: &mut City, server: &str) -> Result<()> {
    let ordered = city.servers.get(server)?.disks().join("var/lib/scp/ordered-poweroff");
    wait_until(SOON, || fs::remove_file(&ordered).ok())
        .with_context(|| format!("{server} does not power off"))
}

fn power_off(city: &mut City, servers: &[&str]) -> Result<()> {
    for server in servers {
        await_order(city, server)?;
        ensure_clean(city, server)?;
        city.power_off(server)?;
    }
    Ok(())
}

/// Checks that no guest runs, and that nothing was stopped by force.
fn ensure_clean(city: &mut City, server: &str) -> Result<()> {
    let guests = scp_servers::output(&mut city.command(server, &["virsh", "list", "--name"])?)?;
    ensure!(guests.trim().is_empty(), "{server} still runs {guests}");

    let log = city.log(server);
    let (_, log) =
        log.rsplit_once("stage=Guests\n").with_context(|| format!("{server} has stopped nothing"))?;
    let troubles = ["a step of the shutdown", "is switched off", "not closed in order"];
    let trouble = log.lines().find(|line| troubles.iter().any(|it| line.contains(it)));
    ensure!(trouble.is_none(), "{server}: {trouble:?}");

    Ok(())
}

fn come_back(city: &mut City, timeline: &mut Timeline, shop: &Shop) -> Result<()> {
    let since = timeline.reached("all servers are off; power returns");
    SERVERS.iter().try_for_each(|server| city.power_on(server))?;
    shop.works_after(since)?;
    city.scpctl_soon("n1", &["vm", "stats", "web"]).context("the VM does not return")?;
    timeline.reached("the VM runs, and the shop has every acknowledged order and upload");
    Ok(())
}
