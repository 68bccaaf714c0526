//! Steps and queries that several scenarios share.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use scp_servers::{City, wait_until};
use serde_json::Value;

use super::SERVERS;

/// The range of floating IPs: a part of the servers' network that no machine uses.
pub const FLOATING: &str = "10.77.0.128/28";

pub fn create_public_network(city: &City) -> Result<()> {
    city.scpctl("n1", &["external-network", "create", "public", "--range", FLOATING]).map(drop)
}

/// Creates a VM with the image and the keypair of [`super::supply`], and waits until it runs.
pub fn create_guest(city: &City, name: &str, options: &[&str]) -> Result<Value> {
    let create = ["vm", "create", name, "--image", "guest", "--flavor", "tiny", "--keypair", "me", "--wait"];
    city.ask("n1", &[&create, options].concat())
}

/// Runs a command over SSH in a VM from `create_guest`.
pub fn ssh(city: &City, vm: &str, command: &str) -> Result<String> {
    let output = city.scpctl("n1", &["vm", "ssh", "-i", "me.key", &format!("root@{vm}"), command])?;
    Ok(output.trim().to_owned())
}

/// Repeats a command over SSH until it succeeds, for at most `limit`.
pub fn ssh_within(limit: Duration, city: &City, vm: &str, command: &str) -> Result<String> {
    wait_until(limit, || ssh(city, vm, command).ok()).with_context(|| format!("{vm} does not run: {command}"))
}

/// Returns the test server's name for a node reference in `scpctl`'s JSON output.
pub fn server_of(node: &Value) -> Result<&'static str> {
    SERVERS.into_iter().find(|server| node["name"] == *server).with_context(|| format!("{node} is no server"))
}

/// The server of a VM, according to `n1`.
pub fn home_of(city: &City, vm: &str) -> Result<&'static str> {
    server_of(&city.ask("n1", &["vm", "show", vm])?["node"]).with_context(|| format!("{vm} is on no server"))
}

pub fn other_than(server: &str) -> &'static str {
    if server == SERVERS[0] { SERVERS[1] } else { SERVERS[0] }
}

pub fn is_current(replica: &Value) -> bool {
    replica["in_sync"] == true && replica["up"] == true
}

/// Waits until a volume has two replicas in sync, and returns the volume.
pub fn two_replicas(city: &City, asked: &str, name: &str) -> Result<Value> {
    let has_two = |volume: &Value| items(&volume["replicas"]).filter(|it| is_current(it)).count() == 2;
    let volume = city.ask_until(asked, &["volume", "show", name], has_two);
    volume.with_context(|| format!("volume {name} does not have two replicas in sync"))
}

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub fn string(value: &Value) -> Result<&str> {
    value.as_str().with_context(|| format!("expected a string in the output of scpctl, but found {value}"))
}

/// Returns the longest interval between `from` and `to` that contains none of `times`, which must be ascending.
pub fn longest_gap(times: impl Iterator<Item = Instant>, from: Instant, to: Instant) -> Duration {
    let within = times.filter(|at| (from..to).contains(at));
    let times: Vec<Instant> = [from].into_iter().chain(within).chain([to]).collect();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}
