//! Sandboxes whose root directory and network namespace the caller has prepared.

use std::{collections::BTreeMap, fs, io, os::fd::OwnedFd, path::PathBuf, process::Stdio};

use rustix::process::Pid;
use serde_json::{Value, json};

use crate::{Sandboxes, config, said};

/// A sandbox with the limits of [`crate::Sandbox`], and other contents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Custom {
    /// Unique on this machine: letters, digits and dashes.
    pub name: String,
    /// The first of its [`crate::IDS`] user ids.
    pub first_id: u32,
    pub memory_mib: u64,
    pub vcpus: u64,
    /// Becomes `/`, with the mounts below it, and is writable where its permissions allow. It has the directories `proc`,
    /// `dev` and `sys/fs/cgroup`, and a mount point for each bind.
    pub root: PathBuf,
    pub binds: Vec<Bind>,
    /// The file of its network namespace.
    pub network: PathBuf,
    /// A command that reaps orphans and does not end.
    pub first_process: Vec<String>,
}

/// A file or directory of the node that a sandbox can read. Of `/usr`, `local` is hidden.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bind {
    pub from: PathBuf,
    pub to: String,
}

/// A process to start in a sandbox.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Process {
    pub arguments: Vec<String>,
    /// Complete.
    pub environment: BTreeMap<String, String>,
    pub directory: String,
}

/// Where the output of a process goes.
#[derive(Debug)]
pub enum Output {
    /// Both streams. The process has no input.
    Pipe(OwnedFd),
    /// To a new terminal, whose master runc sends to the Unix socket at this path.
    Terminal(PathBuf),
}

impl Sandboxes {
    /// Creates the sandbox, in place of one with its name. Returns its first process.
    pub async fn create(&self, sandbox: &Custom) -> io::Result<Pid> {
        self.replace(&sandbox.name, &config::custom(sandbox)?, Some(&sandbox.network)).await
    }

    /// Starts a process. If the caller is a subreaper, it becomes the parent and has to wait for the process.
    pub async fn spawn(&self, name: &str, process: &Process, output: Output) -> io::Result<Pid> {
        let dir = self.dir(name);
        let mut config: Value = serde_json::from_slice(&fs::read(dir.join("config.json"))?)?;
        let mut described = config["process"].take();
        described["args"] = json!(process.arguments);
        described["cwd"] = json!(process.directory);
        described["env"] = process.environment.iter().map(|(key, value)| format!("{key}={value}")).collect();
        described["terminal"] = matches!(output, Output::Terminal(_)).into();
        // Only root can read it: the environment has passwords.
        let mut file = tempfile::NamedTempFile::new_in(&dir)?;
        serde_json::to_writer(&mut file, &described)?;
        let (pid, log) = (dir.join("exec.pid"), dir.join("exec.log"));
        fs::write(&log, "")?;
        let mut command = self.runc_in(name)?;
        command.arg("--log").arg(&log).args(["exec", "--detach", "--pid-file"]).arg(&pid);
        command.arg("--process").arg(file.path()).kill_on_drop(true);
        match output {
            Output::Pipe(pipe) => command.stdout(pipe.try_clone()?).stderr(pipe),
            Output::Terminal(socket) => {
                command.arg("--console-socket").arg(socket).stdout(Stdio::null()).stderr(Stdio::null())
            }
        };
        if !command.arg(name).status().await?.success() {
            return Err(said(&log, "runc exec failed"));
        }
        let pid = fs::read_to_string(pid)?.trim().parse().ok().and_then(Pid::from_raw);
        pid.ok_or_else(|| io::Error::other("runc exec reported no process"))
    }
}
