//! The demo's city on this machine: `scpd` on each server, controlled with `scpctl` as by an operator.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Duration,
};

use anyhow::{Context, Result, bail};
use scp_servers::{Options, Run, Server, Servers, VmProcess, wait_until};
use serde_json::Value;

use crate::{args::Power, cargo::Binaries};

/// Generous; what is waited for takes seconds on an idle machine.
pub const SOON: Duration = Duration::from_secs(90);

/// Where `scpd` listens for root on each server, as it does by default.
const SOCKET: &str = "/run/scp/scpd.sock";

/// In the directory of a run: the seeded bug that its programs have.
const SEEDED_BUG: &str = "seeded-bug";

/// On a server's disks: further flags of its `scpd`, like `SCPD_FLAGS` in `/etc/default/scpd`.
const FLAGS: &str = "scpd.flags";

/// Servers with the software on them.
#[derive(Debug)]
pub struct City {
    pub servers: Servers,
    /// Pid of each server's `scpd`, of those that were started here.
    pids: BTreeMap<String, u32>,
}

impl City {
    /// Builds the servers and puts software and guest image where all of them see it.
    pub fn build(binaries: &Binaries, guest: &Path, servers: &Options) -> Result<Self> {
        let servers = Servers::build(servers)?;
        let city = Self { servers, pids: BTreeMap::new() };
        let bin = city.bin();
        fs::create_dir(&bin).context("the servers' bin directory cannot be made")?;
        fs::create_dir(city.share()).context("the servers' share cannot be made")?;
        for (from, to) in [(&binaries.scpd, "scpd"), (&binaries.scpctl, "scpctl")] {
            fs::copy(from, bin.join(to)).with_context(|| format!("{} cannot be copied", from.display()))?;
        }
        fs::copy(guest, city.share().join("guest.qcow2")).context("the guest image cannot be copied")?;
        Ok(city)
    }

    /// The city that `demo --keep` left running. If there are several, `SCP_RUN` selects one by its run id.
    pub fn kept() -> Result<Self> {
        let selected = std::env::var("SCP_RUN").ok();
        let is_selected = |run: &Run| selected.as_ref().is_none_or(|id| *id == run.id);
        let kept = Run::all()?.into_iter().find(|run| run.is_kept() && is_selected(run));
        let run = kept.context("no city was kept. Make one with: cargo xtask demo --keep")?;
        Ok(Self { servers: Servers::open(run)?, pids: BTreeMap::new() })
    }

    /// A second handle for running commands, which does not own the servers.
    pub fn reopen(&self) -> Result<Self> {
        Ok(Self { servers: Servers::open(self.servers.run.clone())?, pids: BTreeMap::new() })
    }

    /// Gives each server its own disk, before its first start.
    pub fn add_own_disks(&self) -> Result<()> {
        let xtask = self.bin().join("xtask");
        fs::copy("/proc/self/exe", &xtask).context("xtask cannot be copied")?;
        self.servers
            .servers
            .iter()
            .try_for_each(|server| server.add_own_disk(&[&xtask.to_string_lossy(), "drive"]))
    }

    /// Whatever is started from now on has this bug.
    pub fn seed_bug(&self, bug: &str) -> Result<()> {
        fs::write(self.servers.run.dir.join(SEEDED_BUG), bug).context("the seeded bug cannot be noted")
    }

    /// The server's `scpd` has these flags from its next start on.
    pub fn set_flags(&mut self, name: &str, flags: &str) -> Result<()> {
        fs::write(self.servers.get(name)?.disks().join(FLAGS), flags).context("the flags cannot be written")
    }

    pub fn bin(&self) -> PathBuf {
        self.servers.run.dir.join("bin")
    }

    /// Where operators' commands begin: every server sees the same files here.
    pub fn share(&self) -> PathBuf {
        self.servers.run.dir.join("share")
    }

    /// A command on a server, as its root would type it.
    pub fn command(&self, server: &str, words: &[&str]) -> Result<Command> {
        let found = self.servers.servers.iter().find(|it| it.name == server);
        command_on(
            found.with_context(|| format!("there is no server {server}"))?,
            &self.servers.run.dir,
            words,
        )
    }

    /// Switches a server on and starts `scpd` on it, as systemd would on a real one.
    pub fn start(&mut self, name: &str) -> Result<()> {
        self.servers.get(name)?.start()?;
        self.start_scpd(name)
    }

    /// Starts `scpd` on a server that is on.
    pub fn start_scpd(&mut self, name: &str) -> Result<()> {
        let dir = self.servers.run.dir.clone();
        let pid = start_on(self.servers.get(name)?, &dir)?;
        self.pids.insert(name.into(), pid);
        Ok(())
    }

    /// Cuts a server's power, or switches it on again.
    pub fn power(&mut self, name: &str, state: Power) -> Result<()> {
        match state {
            Power::Off => self.servers.get(name)?.kill_everything().map(drop),
            Power::On => {
                self.servers.get(name)?.start()?;
                self.wait_for_lock(name)?;
                self.start_scpd(name)
            }
        }
    }

    /// Ends `scpd` on a server by a signal; everything else there goes on.
    pub fn end_scpd(&mut self, name: &str, signal: &str) -> Result<()> {
        let pid = self.pids.remove(name).with_context(|| format!("scpd does not run on {name}"))?;
        super::restart::end(pid, signal)?;
        self.wait_for_lock(name)
    }

    /// The last thread of a killed `scpd` holds the lock that the next one needs.
    pub fn wait_for_lock(&self, name: &str) -> Result<()> {
        scp_servers::run(&mut self.command(name, &["flock", "--wait", "60", "/var/lib/scp/lock", "true"])?)
    }

    /// The same for all servers at once.
    pub fn start_all(&mut self) -> Result<()> {
        let dir = self.servers.run.dir.clone();
        let servers = self.servers.servers.iter_mut();
        let started: Vec<Result<_>> = std::thread::scope(|scope| {
            let start = |server: &mut Server| {
                server.start()?;
                anyhow::Ok((server.name.clone(), start_on(server, &dir)?))
            };
            let starts: Vec<_> = servers.map(|server| scope.spawn(move || start(server))).collect();
            starts.into_iter().map(|start| start.join().expect("a start does not panic")).collect()
        });
        self.pids = started.into_iter().collect::<Result<_>>()?;
        Ok(())
    }

    /// Acts on all servers concurrently.
    pub fn on_all<T: Send>(&mut self, action: impl Fn(&mut Server) -> Result<T> + Sync) -> Result<Vec<T>> {
        std::thread::scope(|scope| {
            let servers = self.servers.servers.iter_mut();
            let threads: Vec<_> = servers.map(|server| scope.spawn(|| action(server))).collect();
            threads.into_iter().map(|thread| thread.join().expect("an action does not panic")).collect()
        })
    }

    /// The last lines of a server's `scpd.log`.
    pub fn log_end(&self, name: &str) -> String {
        log_end(&self.servers.run.dir.join(name))
    }

    /// `scpctl WORDS` on a server; gives its stdout.
    pub fn scpctl(&self, server: &str, words: &[&str]) -> Result<String> {
        let mut command = self.command(server, &[&["scpctl"], words].concat())?;
        let done = command.stdin(Stdio::null()).output().context("scpctl cannot be started")?;
        if !done.status.success() {
            let said = String::from_utf8_lossy(&done.stderr);
            bail!("`scpctl {}` on {server} failed ({}): {}", words.join(" "), done.status, said.trim());
        }
        Ok(String::from_utf8_lossy(&done.stdout).into_owned())
    }

    /// The same, read as JSON.
    pub fn ask(&self, server: &str, words: &[&str]) -> Result<Value> {
        let text = self.scpctl(server, &[words, &["--output", "json"]].concat())?;
        serde_json::from_str(&text).with_context(|| format!("`scpctl {}` wrote no JSON", words.join(" ")))
    }

    /// Where a VM's processes run: the servers' names.
    pub fn servers_of(&self, processes: &[VmProcess], uuid: &str) -> Vec<String> {
        let names = self.servers.names();
        let ours = processes.iter().filter(|process| process.uuid == uuid);
        ours.filter_map(|process| names.get(&process.namespace).cloned()).collect()
    }
}

fn command_on(server: &Server, dir: &Path, words: &[&str]) -> Result<Command> {
    // `env -C` because only inside is it known where to go.
    let mut command = server.command("env")?;
    command.arg("-C").arg(dir.join("share")).args(words);
    let path = std::env::var("PATH").unwrap_or_else(|_| "/usr/sbin:/usr/bin:/sbin:/bin".into());
    command.env("PATH", format!("{}:{path}", dir.join("bin").display()));
    // Each server's root has contexts of its own.
    command.env("SCP_CONFIG", server.disks().join("scpctl.toml"));
    if let Ok(bug) = fs::read_to_string(dir.join(SEEDED_BUG)) {
        command.env("SCPD_SEEDED_BUG", bug);
    }
    Ok(command)
}

/// Starts `scpd`, and waits until it listens; gives its pid.
fn start_on(server: &mut Server, dir: &Path) -> Result<u32> {
    let (name, address) = (server.name.clone(), server.address.clone());
    let zone = format!("z{}", name.trim_start_matches('n'));
    let words = [
        "scpd",
        "--data-dir",
        "/var/lib/scp",
        "--listen",
        &address,
        "--socket",
        SOCKET,
        "--name",
        &name,
        "--zone",
        &zone,
    ];
    let mut command = command_on(server, dir, &words)?;
    command.args(fs::read_to_string(server.disks().join(FLAGS)).unwrap_or_default().split_whitespace());
    let pid = server.spawn("scpd", command.env("NO_COLOR", "1"))?;
    let socket = server.path(SOCKET)?;
    // The one of a process that was killed would be taken for its own.
    let _ = fs::remove_file(&socket);
    let is_alive = || Path::new(&format!("/proc/{pid}/exe")).exists();
    let up = wait_until(SOON, || (socket.exists() || !is_alive()).then_some(socket.exists()));
    if up != Some(true) {
        bail!("scpd does not come up on {name}. The end of its log:\n{}", log_end(server.disks()));
    }
    Ok(pid)
}

fn log_end(disks: &Path) -> String {
    let text = fs::read_to_string(disks.join("scpd.log")).unwrap_or_default();
    let lines: Vec<_> = text.lines().filter(|line| !line.contains("method=GET")).collect();
    lines[lines.len().saturating_sub(15)..].join("\n")
}
