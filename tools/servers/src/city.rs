//! The harness for real cities: `scpd` on each server, controlled with `scpctl` as by an operator.
//!
//! The acceptance scenarios, chaos and the CLI tests share it. It links no product crate, so it also runs released binaries.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::{
    Operator, Options, Run, Server, Servers, VmProcess, clock::POLL_EVERY, kvm, output_of, retry, run,
    wait_for, wait_until,
};

/// Generous timeout for waits that take seconds on an idle machine.
pub const SOON: Duration = Duration::from_secs(90);

/// The default path of the Unix socket on which `scpd` serves the root user.
pub const SOCKET: &str = "/run/scp/scpd.sock";
pub const DATA_DIR: &str = "/var/lib/scp";

/// File in a run's directory that names the seeded (deliberate) bug to enable in the binaries under test.
const SEEDED_BUG: &str = "seeded-bug";

/// File on a server's disks with further flags for its `scpd`, like `SCPD_FLAGS` in `/etc/default/scpd`.
const FLAGS: &str = "scpd.flags";

/// The programs under test.
#[derive(Debug, Clone)]
pub struct Binaries {
    pub scpd: PathBuf,
    pub scpctl: PathBuf,
}

/// Emulated servers with the platform installed.
#[derive(Debug)]
pub struct City {
    pub servers: Servers,
    /// Pid of each `scpd` that this handle has started, by server.
    pids: BTreeMap<String, u32>,
}

impl City {
    /// Builds servers that are off, and have no programs yet.
    pub fn new(options: &Options) -> Result<Self> {
        let city = Self { servers: Servers::build(options)?, pids: BTreeMap::new() };
        fs::create_dir(city.bin()).context("the servers' bin directory cannot be made")?;
        fs::create_dir(city.share()).context("the servers' share cannot be made")?;
        Ok(city)
    }

    /// Builds the servers with a copy of the programs, which a later compilation does not change.
    pub fn build(binaries: &Binaries, options: &Options) -> Result<Self> {
        let city = Self::new(options)?;
        for (from, to) in [(&binaries.scpd, "scpd"), (&binaries.scpctl, "scpctl")] {
            fs::copy(from, city.bin().join(to))
                .with_context(|| format!("{} cannot be copied", from.display()))?;
        }
        Ok(city)
    }

    /// Runs a scenario, prints the servers' logs if it fails, and takes the servers down.
    pub fn run<T>(mut self, scenario: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        let outcome = scenario(&mut self).inspect_err(|_| self.print_logs());
        self.servers.end().and(outcome)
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

    /// Copies the running `xtask` binary for use on the servers, because the next build replaces the
    /// original. Returns the copy's path.
    pub fn xtask(&self) -> Result<String> {
        let program = self.bin().join("xtask");
        if !program.exists() {
            fs::copy("/proc/self/exe", &program).context("this program cannot be copied")?;
        }
        Ok(program.to_string_lossy().into_owned())
    }

    /// Gives each server its own emulated disk, before its first start. The running binary must be `xtask`,
    /// which provides the FUSE process behind each disk.
    pub fn add_own_disks(&self) -> Result<()> {
        let xtask = self.xtask()?;
        self.servers.servers.iter().try_for_each(|server| server.add_own_disk(&[&xtask, "drive"]))
    }

    /// Enables a seeded bug in all programs started from now on.
    pub fn seed_bug(&self, bug: &str) -> Result<()> {
        fs::write(self.servers.run.dir.join(SEEDED_BUG), bug).context("the seeded bug cannot be noted")
    }

    /// Sets the flags of the server's `scpd`, from its next start on.
    pub fn set_flags(&mut self, name: &str, flags: &str) -> Result<()> {
        fs::write(self.servers.get(name)?.disks().join(FLAGS), flags).context("the flags cannot be written")
    }

    pub fn bin(&self) -> PathBuf {
        self.servers.run.dir.join("bin")
    }

    /// The working directory of commands, which all servers share.
    pub fn share(&self) -> PathBuf {
        self.servers.run.dir.join("share")
    }

    /// Writes a file into the servers' [shared directory](Self::share).
    pub fn write(&self, name: &str, contents: impl AsRef<[u8]>) -> Result<()> {
        fs::write(self.share().join(name), contents).with_context(|| format!("{name} cannot be written"))
    }

    pub fn server(&self, name: &str) -> Result<&Server> {
        let found = self.servers.servers.iter().find(|server| server.name == name);
        found.with_context(|| format!("there is no server {name}"))
    }

    /// Builds a command that runs as root on a server.
    pub fn command(&self, server: &str, words: &[&str]) -> Result<Command> {
        let server = self.server(server)?;
        // Use `env -C`, because the directory must be changed inside the server's namespaces.
        let mut command = server.command("env")?;
        command.arg("-C").arg(self.share()).args(words);

        let path = std::env::var("PATH").unwrap_or_else(|_| "/usr/sbin:/usr/bin:/sbin:/bin".into());
        command.env("PATH", format!("{}:{path}", self.bin().display()));
        // Give each server's root user a separate `scpctl` configuration.
        command.env("SCP_CONFIG", server.disks().join("scpctl.toml"));

        if let Ok(bug) = fs::read_to_string(self.servers.run.dir.join(SEEDED_BUG)) {
            command.env("SCPD_SEEDED_BUG", bug);
        }

        Ok(command)
    }

    /// Switches a server on and starts `scpd` on it, as systemd would on a real one.
    pub fn start(&mut self, name: &str) -> Result<()> {
        self.servers.get(name)?.start()?;
        self.start_scpd(name)
    }

    /// Starts `scpd` on a server that is on, and waits until it listens.
    pub fn start_scpd(&mut self, name: &str) -> Result<()> {
        self.start_daemons(&[name.to_owned()])
    }

    fn start_daemons(&mut self, names: &[String]) -> Result<()> {
        for name in names {
            let (server, mut command) = (self.server(name)?, self.command(name, &["scpd"])?);
            let flags = fs::read_to_string(server.disks().join(FLAGS)).unwrap_or_default();
            command.args(server.scpd_flags()).args(flags.split_whitespace());
            if kvm::has_failed() && !flags.contains("--accelerator") {
                command.args(["--accelerator", "tcg"]);
            }
            // Remove a killed process's socket, which would be mistaken for the new one's.
            let _ = fs::remove_file(server.path(SOCKET)?);
            self.spawn(name, &mut command)?;
        }

        names.iter().try_for_each(|name| {
            let socket = self.server(name)?.path(SOCKET)?;
            self.wait_for_start(name, || socket.exists())
        })
    }

    /// Starts a command as the server's `scpd`, without waiting for it to be ready.
    pub fn spawn(&mut self, name: &str, scpd: &mut Command) -> Result<()> {
        self.spawn_node(name, name, scpd)
    }

    /// Starts one of several `scpd` nodes on a server. All write to the server's log file. Pass the name
    /// `node` to [`Self::signal`] to signal this process.
    pub fn spawn_node(&mut self, server: &str, node: &str, scpd: &mut Command) -> Result<()> {
        let pid = self.servers.get(server)?.spawn("scpd", scpd.env("NO_COLOR", "1"))?;
        self.pids.insert(node.into(), pid);
        Ok(())
    }

    /// Waits until `is_up` is true. Fails early if `scpd` has exited.
    pub fn wait_for_start(&self, name: &str, is_up: impl Fn() -> bool) -> Result<()> {
        let started = wait_until(SOON, || {
            let is_up = is_up();
            (is_up || !self.is_alive(name)).then_some(is_up)
        });
        if started != Some(true) {
            bail!("scpd does not come up on {name}. The end of its log:\n{}", self.log_end(name));
        }

        Ok(())
    }

    /// Whether the server's `scpd` runs, or is paused.
    pub fn is_alive(&self, name: &str) -> bool {
        // A zombie's `exe` link does not resolve, so it counts as dead.
        self.pids.get(name).is_some_and(|pid| Path::new(&format!("/proc/{pid}/exe")).exists())
    }

    /// Pid of the server's `scpd`.
    pub fn pid(&self, name: &str) -> Result<u32> {
        let pid = self.pids.get(name).copied().filter(|_| self.is_alive(name));
        pid.with_context(|| format!("scpd does not run on {name}"))
    }

    /// Sends the server's `scpd` a signal.
    pub fn signal(&self, name: &str, signal: Signal) -> Result<()> {
        let pid =
            i32::try_from(self.pid(name)?).ok().and_then(Pid::from_raw).context("a pid is a positive i32")?;
        kill_process(pid, signal).with_context(|| format!("scpd on {name} cannot be signalled"))
    }

    /// Waits until the server's `scpd` has exited and closed its files, so that the next `scpd` can take the lock.
    pub fn wait_for_end(&self, name: &str) -> Result<()> {
        let ended = wait_for(SOON, || self.pids.get(name).is_none_or(|pid| has_ended(*pid)));
        ended.with_context(|| format!("scpd on {name} does not end"))
    }

    /// Kills every process on a server; its disks stay.
    pub fn power_off(&mut self, name: &str) -> Result<()> {
        self.servers.get(name)?.kill_everything().map(drop)
    }

    /// Like [`Self::start`], directly after a power cut.
    pub fn power_on(&mut self, name: &str) -> Result<()> {
        self.servers.get(name)?.start()?;
        self.wait_for_lock(name)?;
        self.start_scpd(name)
    }

    /// Stops a server's `scpd` with a signal. The server's other processes keep running.
    pub fn end_scpd(&mut self, name: &str, signal: Signal) -> Result<()> {
        self.signal(name, signal)?;
        self.wait_for_end(name)?;
        self.wait_for_lock(name)
    }

    /// Waits until the last thread of a killed `scpd` has released the lock that the next one needs.
    fn wait_for_lock(&self, name: &str) -> Result<()> {
        run(&mut self.command(name, &["flock", "--wait", "60", "/var/lib/scp/lock", "true"])?)
    }

    /// Starts all servers concurrently.
    pub fn start_all(&mut self) -> Result<()> {
        let names = self.on_all(|server| server.start().map(|()| server.name.clone()))?;
        self.start_daemons(&names)
    }

    /// Founds a city of one node, and returns the output of `scpctl init`.
    pub fn init(&self, server: &str, city: &str, country: &str) -> Result<Value> {
        let text = Shell { city: self, server }.init(city, country, &["--output", "json"])?;
        serde_json::from_str(&text).context("`scpctl init` wrote no JSON")
    }

    /// Joins servers to the city of `member`, one after the other.
    pub fn join(&self, member: &str, servers: &[&str]) -> Result<()> {
        for &server in servers {
            Shell { city: self, server }.join(&mut Shell { city: self, server: member }, &[])?;
        }
        Ok(())
    }

    /// Waits until `nodes` nodes are up and, with three or more, the city survives the loss of one. Returns the status on `n1`.
    pub fn wait_until_ready(&self, nodes: u64) -> Result<Value> {
        let is_ready =
            |it: &Value| it["nodes_up"] == nodes && (nodes < 3 || it["survives"].as_u64() >= Some(1));
        self.ask_until("n1", &["status"], is_ready).context("the city does not become ready")
    }

    /// Waits until `scpctl` on the server `witness` shows `node` in the given phase.
    pub fn wait_for_node(&self, witness: &str, node: &str, phase: &str) -> Result<()> {
        let shown = self.ask_until(witness, &["node", "show", node], |it| it["phase"] == phase);
        shown.map(drop).with_context(|| format!("{node} is not {phase}"))
    }

    /// Acts on all servers concurrently.
    pub fn on_all<T: Send>(&mut self, action: impl Fn(&mut Server) -> Result<T> + Sync) -> Result<Vec<T>> {
        std::thread::scope(|scope| {
            let servers = self.servers.servers.iter_mut();
            let threads: Vec<_> = servers.map(|server| scope.spawn(|| action(server))).collect();
            threads.into_iter().map(|thread| thread.join().expect("an action does not panic")).collect()
        })
    }

    /// A server's `scpd.log`.
    pub fn log(&self, name: &str) -> String {
        fs::read_to_string(self.servers.run.dir.join(name).join("scpd.log")).unwrap_or_default()
    }

    /// The last lines of a server's `scpd.log`, omitting lines caused by clients' polling.
    pub fn log_end(&self, name: &str) -> String {
        let text = self.log(name);
        let lines: Vec<_> = text.lines().filter(|line| !line.contains("method=GET")).collect();
        lines[lines.len().saturating_sub(15)..].join("\n")
    }

    pub fn print_logs(&self) {
        for Server { name, .. } in &self.servers.servers {
            eprintln!("--- the end of scpd.log on {name}\n{}", self.log_end(name));
        }
    }

    /// Runs a bash script on a server, and returns its output.
    pub fn step(&self, server: &str, script: &Path, words: &[&str]) -> Result<String> {
        let shown = format!("{} on {server}", words.join(" "));
        output_of(&shown, self.command(server, &["bash"])?.arg(script).args(words))
    }

    /// Runs `scpctl` on a server, and returns its stdout.
    pub fn scpctl(&self, server: &str, words: &[&str]) -> Result<String> {
        let shown = format!("`scpctl {}` on {server}", words.join(" "));
        output_of(&shown, self.command(server, &["scpctl"])?.args(words))
    }

    /// Runs `scpctl` on a server, and parses its output as JSON.
    pub fn ask(&self, server: &str, words: &[&str]) -> Result<Value> {
        let text = self.scpctl(server, &[words, &["--output", "json"]].concat())?;
        serde_json::from_str(&text).with_context(|| format!("`scpctl {}` wrote no JSON", words.join(" ")))
    }

    /// Repeats a query until its answer is the expected one. An error includes the last answer.
    pub fn ask_until(
        &self,
        server: &str,
        words: &[&str],
        is_expected: impl Fn(&Value) -> bool,
    ) -> Result<Value> {
        retry(SOON, POLL_EVERY, || {
            let answer = self.ask(server, words)?;
            ensure!(is_expected(&answer), "`scpctl {}` on {server} prints {answer}", words.join(" "));
            Ok(answer)
        })
    }

    /// Repeats a command until it succeeds.
    pub fn scpctl_soon(&self, server: &str, words: &[&str]) -> Result<String> {
        retry(SOON, POLL_EVERY, || self.scpctl(server, words))
    }

    /// Returns the names of the servers on which a VM has a process.
    pub fn servers_of(&self, processes: &[VmProcess], uuid: &str) -> Vec<String> {
        let names = self.servers.names();
        let ours = processes.iter().filter(|process| process.uuid == uuid);
        ours.filter_map(|process| names.get(&process.namespace).cloned()).collect()
    }
}

/// Runs commands in the namespaces of one server.
struct Shell<'a> {
    city: &'a City,
    server: &'a str,
}

impl Operator for Shell<'_> {
    fn scpctl(&mut self, words: &[&str]) -> Result<String> {
        self.city.scpctl(self.server, words)
    }
}

impl Server {
    /// The flags with which `scpd` runs on this server, in a zone of its own.
    pub fn scpd_flags(&self) -> Vec<String> {
        let Self { name, address, .. } = self;
        let zone = name.trim_start_matches('n');
        let flags = format!(
            "--data-dir {DATA_DIR} --listen {address} --socket {SOCKET} --name {name} --zone z{zone}"
        );
        flags.split(' ').map(String::from).collect()
    }
}

/// Whether all threads of a process have exited. It may still be a zombie.
fn has_ended(pid: u32) -> bool {
    let Ok(status) = fs::read_to_string(format!("/proc/{pid}/status")) else { return true };
    let field =
        |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
    field("State:").starts_with('Z') && matches!(field("Threads:"), "" | "0" | "1")
}
