//! The network demo: two projects with the same address range, an external client, and a server failure.
//!
//! ```text
//!   client ── servers' network ─┬─ floating IP ─▶ front     its server is killed; the IP follows the VM
//!                               └─ floating IP ─▶ db        on another server; must not be affected
//!   spy, in another project with the same range: reaches what is allowed, and nothing else
//! ```
//! Measurements are taken from outside, by opening connections continuously.

use std::{
    collections::BTreeSet,
    ffi::OsString,
    net::{IpAddr, SocketAddr, TcpStream},
    path::PathBuf,
    sync::Mutex,
    time::{Duration, Instant},
};

use anyhow::{Context, Result, bail, ensure};
use scp_servers::{City, Outsider, SOON, inside, now, pause, wait_until};

use super::{
    SERVERS,
    common::{FLOATING, server_of, ssh_within},
    timeline::{Timeline, seconds},
};
use crate::background::{Loops, lock};

/// The external client's address, which the security group `office` allows.
const CLIENT: &str = "10.77.0.200";
/// Connect timeout, after which a connection counts as refused.
const OPEN_WITHIN: Duration = Duration::from_millis(250);
/// Pause between two tries.
const TRY_EVERY: Duration = Duration::from_millis(30);
/// Timeout for a guest's boot. Several guests boot concurrently, under emulation.
const BOOT_WITHIN: Duration = Duration::from_secs(180);

/// Timeout for reaching a guest that has already booted.
const REACHED_WITHIN: Duration = Duration::from_secs(30);

/// The scenario's guests, with their addresses and servers.
struct Scene {
    client: Outsider,
    front: Guest,
    db: Guest,
}

struct Guest {
    /// The server that runs the guest.
    node: &'static str,
    inside: IpAddr,
    floating: IpAddr,
}

pub fn play(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    let scene = set_up(city, timeline)?;
    spy(city, timeline, &scene)?;
    talk(city, timeline, &scene)?;
    lose_a_server(city, timeline, &scene)
}

/// Creates two projects, three VMs, and a client outside the city.
fn set_up(city: &City, timeline: &mut Timeline) -> Result<Scene> {
    let client = city.servers.outsider("client", CLIENT)?;
    let from_client = format!("{CLIENT}/32");
    for words in [
        &["external-network", "create", "public", "--range", FLOATING][..],
        &["security-group", "create", "office", "--allow", "tcp:22", "--from", &from_client],
        &["department", "create", "rivals"],
        &["project", "create", "rival", "--department", "rivals"],
    ] {
        city.scpctl("n1", words)?;
    }
    let key = city.ask("n1", &["keypair", "show", "me"])?;
    let key = key["public_key"].as_str().context("the keypair has no public key")?;
    city.write("me.pub", key)?;
    city.scpctl("n1", &["keypair", "create", "me", "--public-key", "me.pub", "--project", "rival"])?;

    let options = ["--image", "guest", "--flavor", "tiny", "--keypair", "me"];
    let create = |name: &str, words: &[&str]| {
        city.scpctl("n1", &[&["vm", "create", name][..], &options, words].concat())
    };
    // Anti-affinity keeps `front` and `db` on different servers.
    create("front", &["--public", "--allow", "tcp:22", "--anti-affinity", "demo"])?;
    let groups = ["--security-group", "default", "--security-group", "office"];
    create("db", &[&["--public", "--anti-affinity", "demo"][..], &groups].concat())?;
    create("spy", &["--project", "rival"])?;
    timeline
        .reached("three VMs are created: front and db in one project, spy in another with the same range");
    let scene = Scene { client, front: guest(city, "front")?, db: guest(city, "db")? };
    for name in ["front", "db"] {
        // Use the operator's SSH access, which security groups do not restrict.
        ssh_within(BOOT_WITHIN, city, name, "hostname")?;
    }
    timeline.reached("both are up: scpctl vm ssh");
    Ok(scene)
}

/// Waits until a VM is placed, and returns its details.
fn guest(city: &City, name: &str) -> Result<Guest> {
    let address = |value: &serde_json::Value| value.as_str()?.parse().ok();
    let found = wait_until(SOON, || {
        let vm = city.ask("n1", &["vm", "show", name]).ok()?;
        let node = server_of(&vm["node"]).ok()?;
        Some(Guest { node, inside: address(&vm["addresses"][0])?, floating: address(&vm["floating_ip"])? })
    });
    found.with_context(|| format!("VM {name} gets no server with an address"))
}

/// Whether a TCP connection to the address succeeds.
fn opens(address: SocketAddr) -> bool {
    TcpStream::connect_timeout(&address, OPEN_WITHIN).is_ok()
}

/// Checks name resolution within the project, and a login from outside.
fn talk(city: &City, timeline: &mut Timeline, scene: &Scene) -> Result<()> {
    for (name, guest) in [("front", &scene.front), ("db", &scene.db)] {
        let address = SocketAddr::new(guest.floating, 22);
        wait_until(REACHED_WITHIN, || scene.client.inside(|| opens(address)).ok()?.then_some(()))
            .with_context(|| format!("a client outside does not reach {name} at {address}"))?;
        timeline.reached(format!("a client outside reaches {name} at its floating IP {}", guest.floating));
    }

    let login = ["vm", "ssh", "-i", "me.key", "root@front", "ping", "-c", "3", "db"];
    let said = city.scpctl_soon("n3", &login);
    let said = said.context("front does not reach db by its name")?;
    ensure!(
        said.contains(&scene.db.inside.to_string()),
        "db should be {}, but front says: {said}",
        scene.db.inside
    );

    let (front, db) = (scene.front.node, scene.db.node);
    timeline.reached(format!("front on {front} reaches db on {db} by its name"));
    log_in(city, scene, scene.front.floating, 22, "front")?;
    timeline.reached("the client logs in by ssh at the floating IP");
    share_an_address(city, timeline, scene)
}

/// Checks that a login at this address and port reaches the guest `name`.
fn log_in(city: &City, scene: &Scene, address: IpAddr, port: u16, name: &str) -> Result<()> {
    let options =
        ["-o", "StrictHostKeyChecking=no", "-o", "UserKnownHostsFile=/dev/null", "-o", "LogLevel=ERROR"];
    let mut ssh = scene.client.command("ssh");
    ssh.args(options).arg("-i").arg(city.share().join("me.key")).args(["-p", &port.to_string()]);

    let said = scp_servers::output(ssh.arg(format!("root@{address}")).arg("hostname"))?;
    match said.trim() == name {
        true => Ok(()),
        false => bail!("port {port} of {address} should lead to {name}; who answers is called {said}"),
    }
}

/// Checks that one floating IP reaches guests on two servers. The VM `db` admits only the external client, so
/// the client's source address must be preserved.
fn share_an_address(city: &City, timeline: &mut Timeline, scene: &Scene) -> Result<()> {
    let town = city.ask("n1", &["floating-ip", "create", "town"])?;
    let address = town["address"].as_str().and_then(|address| address.parse().ok());
    let address: IpAddr = address.context("floating-ip create returned no address")?;
    for (port, name) in [(2222, "front"), (2223, "db")] {
        let (from, to) = (format!("tcp:{port}"), format!("{name}:22"));
        city.scpctl("n1", &["floating-ip", "forward", "town", &from, &to])?;
        let target = SocketAddr::new(address, port);
        wait_until(REACHED_WITHIN, || scene.client.inside(|| opens(target)).ok()?.then_some(()))
            .with_context(|| format!("a client outside does not reach {name} at {target}"))?;
        log_in(city, scene, address, port, name)?;
    }

    timeline.reached(format!("one address, {address}, leads to front at one port and to db at another"));
    Ok(())
}

/// Probes from the other project. Allowed destinations come first, to prove that the probes work.
fn spy(city: &City, timeline: &mut Timeline, scene: &Scene) -> Result<()> {
    let spy = city.ask("n1", &["vm", "show", "spy", "--project", "rival"])?;
    let own = spy["addresses"][0].as_str().unwrap_or_default();
    let allowed =
        [format!("{} 22", scene.front.floating), "169.254.169.254 80".into(), "10.200.0.1 53".into()];
    let guests = [scene.front.inside, scene.db.inside].map(|address| address.to_string());

    // Skip the probing VM's own address, which can equal a target's because both projects use the same range.
    let guests = guests.iter().filter(|address| *address != own).map(|address| format!("{address} 22"));
    let servers =
        city.servers.servers.iter().flat_map(|server| {
            ["22", "7600", "8443", "16509"].map(|port| format!("{} {port}", server.address))
        });
    let forbidden: Vec<String> = guests.chain([format!("{} 22", scene.db.floating)]).chain(servers).collect();

    let reached = |targets: &[String]| -> Result<Vec<String>> {
        let tries: Vec<_> = targets
            .iter()
            .map(|it| format!("nc -w 1 {it} </dev/null >/dev/null 2>&1 && echo {it}"))
            .collect();
        let script = format!("{}; true", tries.join("; "));
        let login = ["vm", "ssh", "-i", "me.key", "root@spy", "--project", "rival", &script];
        let said = city.scpctl_soon("n2", &login).context("nobody can log in at spy")?;
        Ok(said.lines().map(str::to_owned).collect())
    };

    let probes = reached(&allowed)?;
    timeline.measure("probes_allowed", probes.len());
    timeline.reached(format!("spy reaches what it may: {} of {}", probes.len(), allowed.len()));

    let leaks = reached(&forbidden)?;
    timeline.measure("tenant_leaks", leaks.len());
    timeline.reached(match leaks.is_empty() {
        true => format!("spy tries {} addresses that it may not reach, and reaches none", forbidden.len()),
        false => format!("spy reaches what it may not: {}", leaks.join(", ")),
    });
    Ok(())
}

/// Records the times at which an address was reachable.
struct ReachWatch(Loops<Mutex<Vec<Instant>>>);

impl ReachWatch {
    /// Connects repeatedly from a network namespace, which need not exist yet.
    fn of(namespace: PathBuf, address: SocketAddr) -> Self {
        Self(Loops::new(Mutex::new(Vec::new())).repeat(move |times| {
            if inside(&namespace, || opens(address)).unwrap_or(false) {
                lock(times).push(now());
            }
            pause(TRY_EVERY);
        }))
    }

    fn first_after(&self, moment: Instant) -> Option<Instant> {
        lock(&self.0.shared).iter().find(|at| **at > moment).copied()
    }

    fn end(self) -> Vec<Instant> {
        lock(&self.0.end()).clone()
    }
}

/// The longest time without a successful connection, including the last gap until `end`.
fn longest_gap(opened: &[Instant], end: Instant) -> Duration {
    let next = opened.iter().skip(1).copied().chain([end]);
    opened
        .iter()
        .zip(next)
        .map(|(at, next)| next.saturating_duration_since(*at))
        .max()
        .unwrap_or(Duration::MAX)
}

/// Kills the server of `front`. Its floating IP must follow it, and clients of `db` must be unaffected.
fn lose_a_server(city: &mut City, timeline: &mut Timeline, scene: &Scene) -> Result<()> {
    let front = SocketAddr::new(scene.front.floating, 22);
    let outside = scene.client.path();

    // Anti-affinity with `db` leaves only the third server for `front`.
    let third = SERVERS.into_iter().find(|it| ![scene.front.node, scene.db.node].contains(it));
    let third = third.context("there is no third server")?;
    let router = city.servers.get(third)?.path("/run/netns")?.join(shared_router(city, scene)?);
    let others = ReachWatch::of(outside.clone(), SocketAddr::new(scene.db.floating, 22));
    pause(Duration::from_secs(1));

    let killed_at =
        timeline.reached(format!("kill -9 for everything on {}, front's server", scene.front.node));
    city.power_off(scene.front.node)?;

    // Start new probes, so that a connection to the dead server is not mistaken for one to the new server.
    let within = ReachWatch::of(router, SocketAddr::new(scene.front.inside, 22));
    let reached = ReachWatch::of(outside, front);
    let up = wait_until(BOOT_WITHIN, || within.first_after(killed_at))
        .context("front does not come back elsewhere")?;
    timeline.reached_at(up, format!("front is up on {third}: its router there reaches it"));

    let at = wait_until(REACHED_WITHIN, || reached.first_after(killed_at));
    let gap = at.unwrap_or_else(now).saturating_duration_since(up);
    timeline.measure("floating_ip_gap_s", seconds(gap));

    match at {
        Some(at) => drop(timeline.reached_at(at, format!("the client reaches it again at {front}"))),
        None => drop(timeline.reached(format!("the client does not reach it again at {front}"))),
    }

    let end = now();
    let opened = others.end();
    timeline.measure("others_outage_s", seconds(longest_gap(&opened, end)));
    timeline.reached(format!("the client opened {} connections to db meanwhile", opened.len()));
    drop((within, reached));
    city.start(scene.front.node)?;
    at.map(drop).with_context(|| format!("{front} does not lead to front any more"))
}

/// Finds the network namespace of the router that the VMs `front` and `db` share. It exists on both of their
/// servers, whereas the other project's router exists on at most one.
fn shared_router(city: &mut City, scene: &Scene) -> Result<OsString> {
    let mut routers = |server: &str| -> Result<BTreeSet<OsString>> {
        let names = city.servers.get(server)?.path("/run/netns")?;
        let listed =
            std::fs::read_dir(&names).with_context(|| format!("{} cannot be read", names.display()))?;
        Ok(listed.flatten().map(|entry| entry.file_name()).collect())
    };
    let (front, db) = (routers(scene.front.node)?, routers(scene.db.node)?);
    front.intersection(&db).next().cloned().context("the servers of front and db have no router in common")
}

/// Creates a city, and runs only this part of the demo.
pub fn alone(city: &mut City, timeline: &mut Timeline) -> Result<()> {
    super::found(city, timeline)?;
    super::supply(city, timeline)?;
    play(city, timeline)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_is_found_at_the_end_too() {
        let begin = now();
        let at = |ms| begin + Duration::from_millis(ms);
        let opened = [at(0), at(100), at(900), at(1000)];
        assert_eq!(longest_gap(&opened, at(1050)), Duration::from_millis(800));
        assert_eq!(longest_gap(&opened, at(3000)), Duration::from_secs(2));
        assert_eq!(longest_gap(&[], at(0)), Duration::MAX);
    }
}
