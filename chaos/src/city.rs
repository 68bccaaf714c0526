//! The city under test: `scpd` on each server, controlled as root over the local socket.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
    path::PathBuf,
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result};
use scp_client::{
    client::{Client, ClientError, Result as ClientResult},
    input::recovery_code::{RecoveryCode, key_text},
    local::{LocalInit, LocalJoin},
    v1::{self, Consistency, JoinTokenCreate},
};
pub use scp_servers::{DATA_DIR, SOCKET, SOON};
use scp_servers::{Options, wait_until};
use tokio::runtime::Runtime;

use crate::{clocks::Clocks, delay::Delay, release::Programs, run, scenario::Scenario};

/// Timeout of a request for a node's local status. A node that exceeds it is considered stuck.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const API_PORT: u16 = 8443;
pub const MESH_PORT: u16 = 7600;
/// The name of the clients' host on the servers' network.
pub const CLIENTS: &str = "clients";
pub const CLIENTS_ADDRESS: &str = "10.77.0.1";

/// What clients need to talk to the city.
#[derive(Debug, Clone, Default)]
pub struct Access {
    pub ca_certificate: String,
    pub user: String,
    pub password: String,
}

/// The city under test, together with its member list, the current and the released `scpd` binaries, and the
/// active faults. Provides typed requests to the nodes.
pub struct Testbed {
    city: scp_servers::City,
    pub runtime: Runtime,
    pub programs: Programs,
    disk_mib: Option<u64>,
    is_encrypted: bool,
    /// The accelerator setting for VMs.
    accelerator: &'static str,
    /// Fake clocks, only in scenarios that shift them: each clock reading costs a file read.
    pub clocks: Option<Clocks>,
    /// Servers of the city and their node ids.
    pub members: BTreeMap<String, String>,
    pub access: Access,
    /// Active network delays, by server name.
    pub delays: BTreeMap<String, Delay>,
}

impl Deref for Testbed {
    type Target = scp_servers::City;

    fn deref(&self) -> &Self::Target {
        &self.city
    }
}

impl DerefMut for Testbed {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.city
    }
}

impl Testbed {
    /// Builds the servers and founds the city on the first ones.
    pub fn build(scenario: &Scenario, options: &run::Options) -> Result<Self> {
        let plan = &scenario.city;
        let city = scp_servers::City::new(&Options {
            count: plan.nodes + plan.spare,
            libvirt: plan.runs_anything(),
        })?;

        let programs = Programs::copy(&city.servers.run.dir, scenario, options)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let clocks = scenario.moves_clocks().then(|| Clocks::new(&city.servers.run.dir));
        let mut city = Self {
            city,
            runtime: runtime.context("the async runtime cannot be made")?,
            programs,
            disk_mib: plan.disk_mib,
            is_encrypted: plan.encrypted,
            accelerator: if plan.runs_anything() { "tcg" } else { "none" },
            clocks,
            members: BTreeMap::new(),
            access: Access::default(),
            delays: BTreeMap::new(),
        };

        city.join_the_network()?;
        let names: Vec<_> = city.servers.servers.iter().map(|server| server.name.clone()).collect();
        for name in &names {
            city.switch_on(name)?;
        }

        for name in &names {
            city.wait_for_scpd(name)?;
        }
        city.found(&names[0])?;

        if plan.encrypted {
            city.enable_encryption(&names[0])?;
        }

        for name in &names[1..plan.nodes] {
            city.join(name)?;
        }

        Ok(city)
    }

    /// Takes the servers down.
    pub fn end(self) -> Result<()> {
        self.city.servers.end()
    }

    /// Gives the clients their own address on the servers' bridge.
    fn join_the_network(&self) -> Result<()> {
        let network = format!("scp-{}-net", self.servers.run.id);
        let words = ["-n", &network, "address", "add", &format!("{CLIENTS_ADDRESS}/24"), "dev", "br0"];
        scp_servers::run(Command::new("ip").args(words))
    }

    /// The network namespace that clients are in.
    pub fn network(&self) -> PathBuf {
        PathBuf::from(format!("/run/netns/scp-{}-net", self.servers.run.id))
    }

    /// Where clients reach a server.
    pub fn api_address(&self, name: &str) -> Result<String> {
        Ok(format!("{}:{API_PORT}", self.server(name)?.address))
    }

    /// Creates the server's namespaces and data directory and starts `scpd`, without waiting for it.
    pub fn switch_on(&mut self, name: &str) -> Result<()> {
        self.servers.get(name)?.start()?;
        if let Some(mib) = self.disk_mib {
            let mut mount = self.server(name)?.command("mount")?;
            scp_servers::run(mount.args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "tmpfs", DATA_DIR]))?;

            // Put the guests' console logs on a separate tmpfs, so that a full data disk does not affect
            // them. The checks read these logs, and libvirt stops writing a log after its first failed write.
            let mut mount = self.server(name)?.command("mount")?;
            scp_servers::run(mount.args([
                "--mkdir",
                "-t",
                "tmpfs",
                "tmpfs",
                &format!("{DATA_DIR}/compute/vms"),
            ]))?;
        }

        self.spawn_scpd(name)
    }

    /// Whether a warning in the city's status is an expected result of the scenario's setup.
    fn expects(&self, warning: &v1::Warning) -> bool {
        let has_no_room_for_backups = self.disk_mib.is_some_and(|mib| mib < BACKUP_RESERVE_MIB);
        let is_about_backups = warning.code == "service_failing" && warning.message.contains("city-backups");
        let is_about_old_release =
            warning.code == "services_unchecked" && warning.message.contains("cannot probe services");
        EXPECTED.contains(&&*warning.code)
            || is_about_old_release
            || (has_no_room_for_backups && is_about_backups)
    }

    /// Resizes a size-limited data directory, up to its limit.
    pub fn resize_disk(&self, name: &str, mib: u64) -> Result<()> {
        let mib = mib.min(self.disk_mib.context("the city has no disk_mib")?);
        scp_servers::run(self.server(name)?.command("mount")?.args([
            "-o",
            &format!("remount,size={mib}m"),
            DATA_DIR,
        ]))
    }

    /// Waits until `scpd` responds on its local socket.
    pub fn wait_for_scpd(&self, name: &str) -> Result<()> {
        self.wait_for_start(name, || self.ask_local(name))
    }

    /// Starts `scpd` without waiting for it to respond.
    pub fn spawn_scpd(&mut self, name: &str) -> Result<()> {
        let server = self.server(name)?;
        let mut command = server.command(self.programs.of(name))?;
        command.args(server.scpd_flags()).args(["--accelerator", self.accelerator]);
        // Turn off `scpd`'s request logging, because the test's own history records the clients' requests.
        command.env("SCPD_LOG", "info,openraft=warn,scp_api::server::frame=warn,scp_server::frame=warn");

        if let Some(clocks) = &self.clocks {
            clocks.govern(name, &mut command)?;
        }

        self.city.spawn(name, &mut command)
    }

    /// Sets the targets' clocks `seconds` ahead. If all members are targets, the clients' clock moves too.
    pub fn shift_clocks(&self, targets: &[String], seconds: i64) -> Result<()> {
        let clocks = self.clocks.as_ref().context("a scenario that moves clocks has them")?;
        if self.members.keys().all(|member| targets.contains(member)) {
            clocks.of_clients().shift(seconds);
        }
        targets.iter().try_for_each(|name| clocks.shift(name, seconds))
    }

    /// A client of the server's local socket, which network faults do not affect.
    pub fn local(&self, name: &str) -> Result<Client> {
        let client = Client::unix(self.server(name)?.path(SOCKET)?)?;
        Ok(client.with_deadline(ANSWER_WITHIN))
    }

    fn ask_local(&self, name: &str) -> bool {
        self.local(name).is_ok_and(|client| self.runtime.block_on(client.local_status()).is_ok())
    }

    /// Asks a node over its local socket.
    pub fn ask<T, F>(&self, name: &str, question: impl FnOnce(Client) -> F) -> Result<T>
    where
        F: Future<Output = ClientResult<T>>,
    {
        let client = self.local(name)?;
        let answer = self.runtime.block_on(question(client));
        answer.map_err(|error| anyhow::anyhow!("{name}: {}", describe_error(&error)))
    }

    fn found(&mut self, name: &str) -> Result<()> {
        let password = uuid::Uuid::new_v4().to_string();
        let order = LocalInit {
            city: "chaos".into(),
            country: "PT".into(),
            node_name: None,
            zone: None,
            admin_password: Some(password.clone()),
        };

        let made = self.ask(name, |client| async move { client.local_init(&order).await })?;
        self.members.insert(name.into(), made.node);
        self.access = Access { ca_certificate: made.ca_certificate, user: made.admin_user, password };
        Ok(())
    }

    /// Enables encryption at rest. The recovery code is discarded, because the servers must be able to unlock
    /// the data without it.
    fn enable_encryption(&self, name: &str) -> Result<()> {
        let recovery_key = key_text(RecoveryCode::generate().public_key());
        let request = &v1::RecoveryKeySet { recovery_key, replaces: None };
        self.ask(name, |client| async move { client.with_deadline(SOON).set_recovery_key(request).await })?;
        wait_until(SOON, || self.trouble_with_keys(name).is_none().then_some(()))
            .context("the city's secret is not dealt")
    }

    fn trouble_with_keys(&self, name: &str) -> Option<String> {
        let keys = match self.ask(name, |client| async move { client.get_encryption().await }) {
            Ok(keys) => keys,
            Err(error) => return Some(format!("{error:#}")),
        };
        if keys.shares_outside > 0 {
            return Some("a server that has left holds a valid share".into());
        }

        let lacking = keys.servers.iter().find(|it| !it.holds_share || it.unlocked != Some(true))?;
        Some(format!("{} is locked, or holds no share", lacking.node.name))
    }

    /// Joins a server to the city through any member.
    pub fn join(&mut self, name: &str) -> Result<()> {
        let member = self.members.keys().next().context("there is no city to join")?.clone();
        let made = self.ask(&member, |client| async move {
            client.with_deadline(SOON).create_join_token(&JoinTokenCreate::default()).await
        })?;
        let order = LocalJoin { address: made.join_address, token: made.token, node_name: None, zone: None };
        let joined = self.ask(name, |client| async move { client.local_join(&order).await })?;
        self.members.insert(name.into(), joined.node);
        Ok(())
    }

    pub fn leave(&mut self, name: &str) -> Result<()> {
        self.ask(name, |client| async move { client.local_leave().await })?;
        self.members.remove(name);
        Ok(())
    }

    /// Cordons or uncordons a node.
    pub fn set_cordoned(&mut self, name: &str, is_cordoned: bool) -> Result<()> {
        let node = self.members.get(name).with_context(|| format!("{name} is not in the city"))?;
        if is_cordoned {
            self.ask(name, |client| async move { client.cordon_node(node).await })?;
        } else {
            self.ask(name, |client| async move { client.uncordon_node(node).await })?;
        }
        Ok(())
    }

    /// A node's local view of the city's status.
    pub fn status(&self, name: &str) -> Result<v1::Status> {
        self.ask(name, |client| async move { client.with_consistency(Consistency::Stale).status().await })
    }

    /// The leader according to the node with the highest term, if that leader is a member.
    pub fn leader(&self) -> Option<String> {
        let statuses = self.members.keys().filter(|name| self.is_alive(name));
        let statuses = statuses.filter_map(|name| self.status(name).ok());
        let leader = statuses.filter(|status| status.leader.is_some()).max_by_key(|status| status.term)?;
        let id = leader.leader?;
        self.members.iter().find(|(_, member)| **member == id).map(|(name, _)| name.clone())
    }

    /// Why the city or one of its members is unhealthy; `None` if all are healthy.
    pub fn trouble(&self) -> Option<String> {
        let mut applied = BTreeMap::new();
        for name in self.members.keys() {
            let status = match self.status(name) {
                Ok(status) => status,
                Err(error) => return Some(format!("{error:#}")),
            };
            let members = self.members.len() as u64;

            if status.leader.is_none() || status.health == v1::Health::Unavailable {
                return Some(format!("{name} says: {}", status.sentence));
            }
            if let Some(warning) = status.warnings.iter().find(|warning| !self.expects(warning)) {
                return Some(format!("{name} warns: {}", warning.message));
            }
            if (status.nodes_total, status.nodes_up) != (members, members) {
                return Some(format!("{name} knows {} nodes, {} up", status.nodes_total, status.nodes_up));
            }

            applied.insert(name, status.applied_index);
        }

        let asked = self.members.keys().next().filter(|_| self.is_encrypted);
        if let Some(trouble) = asked.and_then(|name| self.trouble_with_keys(name)) {
            return Some(trouble);
        }

        let (least, most) = (applied.values().min()?, applied.values().max()?);
        // Nodes are queried in turn under load, so their applied indexes may differ a little.
        (most - least > APPLIED_APART_MAX).then(|| format!("applied indexes are {applied:?}"))
    }

    /// The last fatal error that a server's `scpd` logged, if any.
    pub fn last_error(&self, name: &str) -> Option<String> {
        last_error(&self.log(name))
    }
}

/// The last error and its causes, in one line.
fn last_error(log: &str) -> Option<String> {
    let (_, error) = log.rsplit_once("Error: ")?;
    let told = error.split("Stack backtrace:").next()?;
    let lines = told.lines().map(str::trim).filter(|line| !line.is_empty() && *line != "Caused by:");
    Some(lines.collect::<Vec<_>>().join(": "))
}

/// Status warnings that do not count as unhealthy, because the scenarios cause them: servers that cannot run
/// VMs, mixed releases, resources of the earlier release, restored or cloned server disks, frequent
/// elections, and a slow disk (all servers share one).
const EXPECTED: [&str; 7] = [
    "mixed_releases",
    "no_compute",
    "old_copy_mended",
    "second_server",
    "disk_on_one_server",
    "frequent_elections",
    "slow_disk",
];

/// A node writes its daily backup only while this much of its disk is free.
const BACKUP_RESERVE_MIB: u64 = 512;

/// Maximum tolerated difference between the nodes' applied Raft indexes. The nodes are queried one after
/// another, and apply more entries meanwhile.
const APPLIED_APART_MAX: u64 = 2000;

/// Formats a client error, with the API problem's code, status and detail if it has one.
pub fn describe_error(error: &ClientError) -> String {
    match error.problem() {
        Some(problem) => format!("{} ({}): {}", problem.code, problem.status, problem.detail),
        None => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_error_is_told_with_its_causes_and_without_its_trace() {
        let log = "Error: an earlier one\n2026-01-01 INFO scpd is up\nError: cannot start Raft\n\n\
                   Caused by:\n    log file segment-1 is damaged\n\nStack backtrace:\n   0: main\n";
        let told = last_error(log);
        assert_eq!(told.as_deref(), Some("cannot start Raft: log file segment-1 is damaged"));
        assert_eq!(last_error("INFO scpd is up"), None);
    }
}
