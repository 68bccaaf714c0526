//! The instance's sandbox, and the processes in it.
//!
//! The first process usually only reaps orphans. If it is an image's entry point, the sandbox ends with it, and a restart
//! takes a new instance: runc must not mount anything in a root directory that the tenant has changed.

use std::{
    cell::{Cell, RefCell},
    fmt::Display,
    io,
    os::{fd::OwnedFd, unix::fs::fchown},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustix::{
    fs::{Mode, fchmod},
    process::{
        Pid, PidfdFlags, Signal, WaitOptions, WaitStatus, kill_process, pidfd_open, pidfd_send_signal,
        waitpid,
    },
};
use scp_host::context::Context;
use scp_model::{Text, texts};
use scp_sandbox::{Bind, Custom, Group, Process, ProcessOutput};
use tokio::{
    net::unix::pipe,
    sync::Notify,
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::Instance;
use crate::{filesystem::PLATFORM_DIR, network, tree::Tree};

const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Timeout for killed processes to exit. They do so immediately, unless they are waiting for a share.
const KILLED_WITHIN: Duration = Duration::from_secs(3);

pub(super) struct Sandbox {
    instance: Arc<Instance>,
    name: String,
    first: Pid,
    first_fd: pipe::Receiver,
    /// Whether the first process is the application's.
    has_entry_point: bool,
    /// Notified when the entry point, which can run only once, is to be started again.
    is_spent: Notify,
    group: Group,
    root: Arc<Tree>,
    /// The process that was started last.
    main: Cell<Option<Pid>>,
    capture: RefCell<Option<JoinHandle<()>>>,
}

pub(super) struct Running<'a> {
    sandbox: &'a Sandbox,
    oom_kills: u64,
    status: JoinHandle<Option<WaitStatus>>,
}

pub(super) struct Exit {
    /// Exit code as a shell reports it: 128 and above for a signal.
    pub(super) code: i32,
    /// What the code alone does not show, as the predicate of a sentence, such as `was killed by signal 9`.
    description: Option<Text>,
}

impl Exit {
    /// Why the program has ended. `ended` makes the message from a description, and `exited` from an exit code.
    pub(super) fn cause(&self, ended: fn(&dyn Display) -> Text, exited: fn(&dyn Display) -> Text) -> Text {
        match &self.description {
            Some(description) => ended(description),
            None => exited(&self.code),
        }
    }
}

/// Returns a pidfd, which becomes readable when the process exits. It is wrapped as a `pipe::Receiver`,
/// because that type can await a descriptor without `unsafe`.
fn watch(pid: Pid) -> io::Result<pipe::Receiver> {
    pipe::Receiver::from_owned_fd_unchecked(pidfd_open(pid, PidfdFlags::empty())?)
}

/// Reaps in a separate task: the sandbox cannot end before every process that was started in it has been
/// reaped.
pub(super) fn reap(pid: Pid) -> io::Result<JoinHandle<Option<WaitStatus>>> {
    let ended = watch(pid)?;
    Ok(tokio::spawn(async move {
        ended.readable().await.ok()?;
        Some(waitpid(Some(pid), WaitOptions::empty()).ok()??.1)
    }))
}

/// A pipe for a process's output. Each user of the sandbox can open it as /dev/stdout.
pub(super) fn output_pipe(instance: &Instance) -> io::Result<(pipe::Receiver, OwnedFd)> {
    let (reader, writer) = io::pipe()?;
    fchown(&writer, Some(instance.spec.owner()), Some(instance.spec.owner()))?;
    fchmod(&writer, Mode::from_raw_mode(0o666))?;
    Ok((pipe::Receiver::from_owned_fd(reader.into())?, writer.into()))
}

/// Returns a pipe to the log, and the task that reads it.
fn log_pipe(instance: &Arc<Instance>) -> io::Result<(OwnedFd, JoinHandle<()>)> {
    let (reader, writer) = output_pipe(instance)?;
    let instance = instance.clone();
    Ok((writer, tokio::spawn(async move { instance.log.capture(reader).await })))
}

impl Sandbox {
    /// Creates the sandbox. An `entry_point` becomes its first process, and waits for [`Self::start`].
    pub(super) async fn create(
        instance: &Arc<Instance>,
        binds: Vec<Bind>,
        entry_point: Option<&Process>,
    ) -> io::Result<Self> {
        Self::create_at(instance, instance.paths.sandbox.clone(), instance.paths.root(), binds, entry_point)
            .await
    }

    /// Like [`Self::create`], with another name and root directory than the instance's.
    pub(super) async fn create_at(
        instance: &Arc<Instance>,
        name: String,
        root: PathBuf,
        binds: Vec<Bind>,
        entry_point: Option<&Process>,
    ) -> io::Result<Self> {
        let order = &instance.spec.order;
        let paths = &instance.paths;
        let custom = Custom {
            name: name.clone(),
            hostname: instance.spec.hostname().to_owned(),
            first_id: instance.spec.first_id,
            memory_mib: order.memory_mib,
            shm_mib: super::kernel::shm_mib(order)?,
            vcpus: order.vcpus.max(1),
            root,
            binds,
            network: network::sandbox_path(order),
            first_process: vec![format!("{PLATFORM_DIR}/init"), "-P".into()],
        };

        let (first, capture) = match entry_point {
            None => (paths.sandboxes.create(&custom).await?, None),
            Some(process) => {
                let (output, capture) = log_pipe(instance)?;
                (paths.sandboxes.create_for(&custom, process, output).await?, Some(capture))
            }
        };

        let root = Tree::rooted(Path::new(&format!("/proc/{}/root", first.as_raw_nonzero())), None)?;
        Ok(Self {
            instance: instance.clone(),
            name,
            first,
            first_fd: watch(first)?,
            has_entry_point: entry_point.is_some(),
            is_spent: Notify::new(),
            group: Group::of(first)?,
            root: Arc::new(root),
            main: Cell::default(),
            capture: RefCell::new(capture),
        })
    }

    /// The files as the sandbox sees them. Any access can wait for a share.
    pub(super) fn root(&self) -> Arc<Tree> {
        self.root.clone()
    }

    pub(super) fn group(&self) -> &Group {
        &self.group
    }

    pub(super) fn first(&self) -> Pid {
        self.first
    }

    /// Waits until the sandbox has ended, after which no process can be started in it.
    pub(super) async fn ended(&self) {
        if self.has_entry_point {
            self.is_spent.notified().await;
        } else {
            self.first_ended().await;
        }
    }

    pub(super) async fn first_ended(&self) {
        // An error means that the runtime is shutting down.
        let _ = self.first_fd.readable().await;
    }

    /// Starts a process whose output goes to the log.
    pub(super) async fn start(&self, process: &Process) -> io::Result<Running<'_>> {
        if self.has_entry_point {
            return self.start_entry_point().await;
        }
        let (output, capture) = log_pipe(&self.instance)?;
        self.capture.replace(Some(capture));
        self.start_in(&self.name, process, ProcessOutput::Pipe(output)).await
    }

    /// Starts the image's entry point, which can run only once per sandbox. A second call never returns; it
    /// makes [`Self::ended`] return instead, so that the instance is replaced.
    async fn start_entry_point(&self) -> io::Result<Running<'_>> {
        if self.main.replace(Some(self.first)).is_some() {
            self.is_spent.notify_one();
            return std::future::pending().await;
        }

        let paths = &self.instance.paths;
        let status = reap(self.first)?;
        paths.sandboxes.start_first(&self.name).await.context("cannot start the process")?;
        Ok(Running { sandbox: self, oom_kills: 0, status })
    }

    /// Starts a process in the sandbox `name`: this sandbox, or that of a service which a terminal enters.
    pub(super) async fn start_in(
        &self,
        name: &str,
        process: &Process,
        output: ProcessOutput,
    ) -> io::Result<Running<'_>> {
        let paths = &self.instance.paths;
        let oom_kills = self.oom_kills();
        let pid = paths.sandboxes.spawn(name, process, output).await.context("cannot start the process")?;
        self.main.set(Some(pid));
        Ok(Running { sandbox: self, oom_kills, status: reap(pid)? })
    }

    pub(super) fn oom_kills(&self) -> u64 {
        self.group.oom_kills().unwrap_or_default()
    }

    /// The sandbox's processes, except its PID 1.
    fn processes(&self) -> Vec<Pid> {
        self.group.processes().into_iter().filter(|pid| *pid != self.first).collect()
    }

    pub(super) fn signal_main(&self, signal: Signal) {
        if let Some(main) = self.main.get().filter(|main| self.processes().contains(main)) {
            // Ignore the error: the process may already have exited.
            let _ = kill_process(main, signal);
        }
    }

    pub(super) fn signal_all(&self, signal: Signal) {
        for pid in self.processes() {
            let _ = kill_process(pid, signal);
        }
    }

    pub(super) async fn wait_until_empty(&self) {
        while !self.processes().is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }

    pub(super) fn signal_first(&self, signal: Signal) {
        // Ignore the error: the process may already have exited.
        let _ = pidfd_send_signal(&self.first_fd, signal);
    }

    /// Kills the application's processes, and logs the rest of their output.
    pub(super) async fn kill_processes(&self) {
        let killed = async {
            if self.has_entry_point {
                self.signal_first(Signal::KILL);
                self.first_ended().await;
            }

            while !self.processes().is_empty() {
                self.signal_all(Signal::KILL);
                sleep(POLL_INTERVAL).await;
            }

            if let Some(capture) = self.capture.take() {
                let _ = capture.await;
            }
        };
        // Ignore a timeout: remaining processes die with the sandbox.
        let _ = timeout(KILLED_WITHIN, killed).await;
    }
}

impl Running<'_> {
    /// Whether the kernel has killed any process for lack of memory since this one was started.
    pub(super) fn ran_out_of_memory(&self) -> bool {
        self.sandbox.oom_kills() > self.oom_kills
    }

    /// Waits for the process to exit. Can be cancelled, and returns only once.
    pub(super) async fn exit(&mut self) -> Exit {
        let status = (&mut self.status).await.ok().flatten();
        let signal = status.and_then(WaitStatus::terminating_signal);
        let code =
            status.and_then(WaitStatus::exit_status).or(signal.map(|signal| 128 + signal)).unwrap_or(255);
        let description = if code != 0 && self.ran_out_of_memory() {
            Some(self.sandbox.instance.out_of_memory())
        } else if let Some(signal) = signal {
            Some(texts::ended_by_signal(&signal))
        } else if code == 127 {
            Some(texts::ended_without_command())
        } else {
            None
        };
        Exit { code, description }
    }
}

impl Instance {
    pub(super) fn out_of_memory(&self) -> Text {
        let name = &self.spec.order.name;
        let mib = self.spec.order.memory_mib;
        let service = match &self.spec.order.service {
            Some(service) => format!(" --service {service}"),
            None => String::new(),
        };
        let command = format!("scpctl app scale {name} --memory {}MiB", 2 * mib) + &service;
        texts::ended_without_memory(&mib).colon(&command)
    }
}
