//! Sandboxes whose root directory and network namespace the caller has prepared.

use std::{collections::BTreeMap, fs, io, os::fd::OwnedFd, path::PathBuf, process::Stdio};

use rustix::process::Pid;
use serde_json::{Value, json};

use crate::{Sandboxes, config, error_from_log};

/// The capabilities of a sandbox's root. They count only in its user namespace.
///
/// Docker grants four more. The kernel would ignore `MKNOD` and `AUDIT_WRITE`, which need the server's user namespace, and
/// `NET_RAW`, because the network namespace belongs to the server. `SETFCAP` would put capabilities on stored files.
const ROOT_CAPABILITIES: [&str; 10] = [
    // An entry point prepares files. These apply only to files whose owner and group are ids of the sandbox.
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    // A server signals its workers. It sees only the sandbox's processes.
    "CAP_KILL",
    // An entry point becomes another user of the sandbox, and drops capabilities.
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETPCAP",
    // Some programs refuse to start without it, although low ports are open to every user.
    "CAP_NET_BIND_SERVICE",
    // OpenSSH confines each connection with it. Leaving a chroot leads only to the sandbox's root directory,
    // because runc has removed the server's from the mount namespace.
    "CAP_SYS_CHROOT",
];

/// A sandbox with the same limits as [`crate::Sandbox`], but with a root directory that the caller provides.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Custom {
    /// Name that is unique on this machine, made of letters, digits and dashes.
    pub name: String,
    pub hostname: String,
    /// The first of the sandbox's [`crate::IDS`] user ids.
    pub first_id: u32,
    pub memory_mib: u64,
    /// The size of `/dev/shm`, whose files count against `memory_mib`. By default it is a quarter of that.
    pub shm_mib: Option<u64>,
    pub vcpus: u64,
    /// The directory that becomes `/`, with its nested mounts. It is writable where its permissions allow,
    /// and has the directories `proc` and `dev`, and a mount point for each bind. It has `sys/fs/cgroup`, unless a bind provides that.
    pub root: PathBuf,
    pub binds: Vec<Bind>,
    /// Path of the sandbox's network namespace.
    pub network: PathBuf,
    /// A command that reaps orphans and does not end.
    pub first_process: Vec<String>,
}

/// A file or directory of the node that a sandbox can read. A bind of `/usr` hides `/usr/local`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Bind {
    pub from: PathBuf,
    pub to: String,
}

/// A process to start in a sandbox.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Process {
    pub arguments: Vec<String>,
    /// The complete environment.
    pub environment: BTreeMap<String, String>,
    pub directory: String,
    pub user: User,
}

/// User and group ids within a sandbox.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    pub uid: u32,
    pub gid: u32,
    /// Supplementary groups.
    pub groups: Vec<u32>,
}

impl Default for User {
    fn default() -> Self {
        Self { uid: crate::USER, gid: crate::USER, groups: Vec::new() }
    }
}

impl Process {
    /// Changes the `process` of a runc configuration.
    fn describe(&self, described: &mut Value) {
        let User { uid, gid, groups } = &self.user;
        let capabilities: &[&str] = if *uid == 0 { &ROOT_CAPABILITIES } else { &[] };
        described["args"] = json!(self.arguments);
        described["cwd"] = json!(self.directory);
        described["env"] = self.environment.iter().map(|(key, value)| format!("{key}={value}")).collect();
        described["user"] = json!({ "uid": uid, "gid": gid, "additionalGids": groups });
        described["capabilities"] =
            json!({ "bounding": capabilities, "effective": capabilities, "permitted": capabilities });
    }
}

/// Where the output of a process goes.
#[derive(Debug)]
pub enum Output {
    /// Both stdout and stderr go to this pipe. The process has no input.
    Pipe(OwnedFd),
    /// Output goes to a new terminal, whose master runc sends to the Unix socket at this path.
    Terminal(PathBuf),
}

impl Sandboxes {
    /// Creates the sandbox, replacing any with the same name. Returns its first process.
    pub async fn create(&self, sandbox: &Custom) -> io::Result<Pid> {
        self.replace(&sandbox.name, &config::custom(sandbox)?, Some(&sandbox.network)).await
    }

    /// Creates the sandbox with `process` as PID 1, in place of [`Custom::first_process`]. The process waits
    /// for [`Self::start_first`], and the sandbox ends with it. The caller has to wait for it as for one from
    /// [`Self::spawn`].
    pub async fn create_for(&self, sandbox: &Custom, process: &Process, output: OwnedFd) -> io::Result<Pid> {
        let mut config = config::custom(sandbox)?;
        process.describe(&mut config["process"]);
        self.create_waiting(&sandbox.name, &config, Some(&sandbox.network), Some(output)).await?;
        self.register(&sandbox.name, &config)
    }

    /// Starts a process. If the caller is a subreaper, it becomes the parent and has to wait for the process.
    pub async fn spawn(&self, name: &str, process: &Process, output: Output) -> io::Result<Pid> {
        let dir = self.dir(name);
        let mut config: Value = serde_json::from_slice(&fs::read(dir.join("config.json"))?)?;
        let mut described = config["process"].take();
        process.describe(&mut described);
        described["terminal"] = matches!(output, Output::Terminal(_)).into();

        // Only root can read this file, because the environment contains passwords.
        let mut file = tempfile::NamedTempFile::new_in(&dir)?;
        serde_json::to_writer(&mut file, &described)?;

        // Use a separate directory for each call, because a terminal and a health check can start at the same
        // time.
        let scratch = tempfile::tempdir_in(&dir)?;
        let pid_file = scratch.path().join("exec.pid");
        let log = scratch.path().join("exec.log");
        scp_host::file::write_private(&log, "")?;

        let mut command = self.runc_in(name)?;
        command.arg("--log").arg(&log).args(["exec", "--detach", "--pid-file"]).arg(&pid_file);
        command.arg("--process").arg(file.path()).kill_on_drop(true);

        match output {
            Output::Pipe(pipe) => command.stdout(pipe.try_clone()?).stderr(pipe),
            Output::Terminal(socket) => {
                command.arg("--console-socket").arg(socket).stdout(Stdio::null()).stderr(Stdio::null())
            }
        };

        if !crate::status(command.arg(name)).await?.success() {
            return Err(error_from_log(&log, "runc exec failed"));
        }

        let pid = i32::try_from(crate::read_pid(&pid_file)?).ok().and_then(Pid::from_raw);
        pid.ok_or_else(|| io::Error::other("runc exec reported no process"))
    }
}
