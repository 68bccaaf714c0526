//! Starts, checks and stops the server of a share. Its processes are one unit: if one fails, all are replaced.

pub mod export;
mod filesystem;
pub mod ganesha;
pub mod iscsi;
pub mod local;
mod nbd;
pub mod portal;
pub mod sync;
pub mod tgtd;

use std::{
    fs, io,
    net::Ipv4Addr,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use nfs3_types::nfs3::{FSSTAT3args, FSSTAT3res, NFS_PROGRAM, Nfs3Result, nfs_fh3};
use rustix::{
    fs::{Mode, OFlags},
    process::{Signal, kill_process_group},
};
use scp_host::{
    file::ignore_missing,
    lock,
    namespace::{NAMES, Namespace},
    process,
    supervisor::Supervised,
    watchdog::{HEALTHY_PROBE_INTERVAL, PROBE_INTERVAL, Watchdog},
};
use scp_model::{
    Epoch, ResourceId, texts,
    volume::{NFS_PORT, share_namespace},
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use crate::{
    LocalUse, Server, Shares, Usage,
    fuse::{Daemon, POLL_INTERVAL},
    own_command,
    rpc::Connection,
    tool,
};

const PREFIX: &str = "server-";
/// How long `serve` waits for a server that it has started. The start continues after that.
const START_WAIT: Duration = Duration::from_secs(5);
/// How long an unmount may take before the server is ended by force.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long local processes get to finish their requests before a working server is replaced.
const LOCAL_USERS_TIMEOUT: Duration = Duration::from_secs(10);
/// The time before a start that has failed is repeated.
const RESTART_DELAY: Duration = Duration::from_secs(3);

/// The run directory of one server.
#[derive(Clone, Serialize, Deserialize)]
pub struct Files(PathBuf);

impl Files {
    fn export(&self) -> Daemon {
        Daemon { files: self.0.join("export"), mount_point: self.0.join("disk") }
    }

    fn ganesha(&self) -> PathBuf {
        self.0.join("ganesha.pid")
    }

    /// The pid file of tgtd, which replaces ganesha if the volume is exported over iSCSI.
    fn tgtd(&self) -> PathBuf {
        self.0.join("tgtd.pid")
    }

    /// The pid file of the portal in front of tgtd.
    fn portal(&self) -> PathBuf {
        self.0.join("portal.pid")
    }

    fn guard(&self) -> PathBuf {
        self.0.join("guard.pid")
    }

    fn rpcbind(&self) -> PathBuf {
        self.0.join("rpcbind.pid")
    }

    /// Path of the file that names the loop device once the file system is ready and ganesha starts. For an
    /// iSCSI target, the file is empty and marks it as ready.
    fn device(&self) -> PathBuf {
        self.0.join("device")
    }

    /// The file that records what went wrong at startup.
    fn problem(&self) -> PathBuf {
        self.0.join("problem")
    }

    fn record(&self) -> Option<Record> {
        serde_json::from_slice(&fs::read(self.0.join("server.json")).ok()?).ok()
    }

    /// Records the server, creates its network namespace, and mounts the volume as a file.
    async fn start_export(
        &self,
        program: &Path,
        server: &Server,
        namespace: &str,
        user: export::User,
    ) -> io::Result<()> {
        let socket = rustix::fs::open(&server.head_socket, OFlags::PATH | OFlags::CLOEXEC, Mode::empty());
        let socket = socket.map_err(|error| no_head(&error.into()))?;
        let size = head_size(server).await?;
        let socket_inode = rustix::fs::fstat(&socket)?.st_ino;
        let is_only_local = user == export::User::Ext4 && server.local_use == LocalUse::Only;
        let record = Record { epoch: server.epoch, size, socket_inode, is_only_local };

        if let Some(parent) = self.0.parent() {
            scp_host::file::make_dir(parent)?;
        }
        scp_host::file::make_dir(&self.0)?;
        scp_host::file::replace(&self.0.join("server.json"), &serde_json::to_vec(&record)?)?;

        ensure_namespace(namespace).await?;
        if user == export::User::Tgtd {
            // Remove the iSCSI portal's address, so that initiators cannot connect until the target exists.
            ip(format!("-n {namespace} address flush dev lo scope global")).await?;
        }

        let export = self.export();
        let volume = server.volume;
        fs::File::create(&export.mount_point)?;
        let config = export::Config { program: program.to_owned(), volume, files: self.clone(), size, user };
        let command = own_command(program, export::COMMAND, &config)?;
        export.process().start_holding(&command, Some(socket))?;
        export.wait_until_mounted().await
    }

    /// Stops the server, and deletes its network namespace and its run directory.
    async fn remove(&self, namespace: &str, unmount_timeout: Duration) -> io::Result<()> {
        if !self.0.exists() {
            return Ok(());
        }

        self.stop(unmount_timeout).await?;
        if Path::new(NAMES).join(namespace).exists() {
            ip(format!("netns delete {namespace}")).await?;
        }

        fs::remove_dir_all(&self.0)
    }

    /// Kills what serves clients: tgtd and its portal, or everything in ganesha's mount namespace, which unmounts the file system.
    fn kill_servers(&self) {
        let servers = [self.ganesha(), self.rpcbind(), self.portal(), self.tgtd()];
        let kill = |files: &[PathBuf]| {
            for pid in files.iter().filter_map(|file| process::find(file)) {
                // Ignore the error: the process may already have exited.
                let _ = kill_process_group(pid, Signal::KILL);
            }
        };
        kill(&servers);
        // List the local processes that use the share only after killing the server. None is missed, because
        // a process that registers later finds no server.
        kill(&self.user_files());
    }

    async fn stop(&self, unmount_timeout: Duration) -> io::Result<()> {
        self.dismiss_users(unmount_timeout).await?;
        // Kill the server first, so that it cannot pass the errors of an aborted export on to clients.
        self.kill_servers();

        let unmounted = async || {
            process::wait_for_end(&self.ganesha()).await?;
            process::wait_for_end(&self.tgtd()).await?;
            process::wait_for_end(&self.portal()).await?;
            process::kill(&self.rpcbind()).await
        };

        // Acknowledged writes are in the journal, so the unmount need not succeed.
        let _ = timeout(unmount_timeout, unmounted()).await;
        self.export().end().await?;
        process::kill(&self.guard()).await?;
        unmounted().await?;
        [self.device(), self.problem()].iter().try_for_each(|file| ignore_missing(fs::remove_file(file)))
    }
}

/// The parameters that a server was started with.
#[derive(Serialize, Deserialize)]
struct Record {
    epoch: Epoch,
    size: u64,
    /// Inode of the head's socket file, which the export holds open.
    socket_inode: u64,
    /// Whether only local processes use the application's files ([`LocalUse::Only`]).
    #[serde(default)]
    is_only_local: bool,
}

impl Record {
    /// Whether the volume's head was replaced, or has restarted with a new socket, since the server connected to it.
    fn is_of_earlier_head(&self, server: &Server) -> bool {
        let socket = fs::metadata(&server.head_socket);
        let has_new_socket = socket.is_ok_and(|socket| socket.ino() != self.socket_inode);
        self.epoch != server.epoch || has_new_socket
    }
}

#[derive(Default)]
pub struct State {
    last: Option<Outcome>,
    probe: Option<Probe>,
    watchdog: Watchdog,
}

/// The cached result that `serve` returns without checking again.
struct Outcome {
    epoch: Epoch,
    size_mib: u64,
    local_use: LocalUse,
    until: Instant,
    result: Result<(), Arc<io::Error>>,
}

struct Probe {
    connection: Connection,
    root: nfs_fh3,
}

impl Shares {
    fn server_files(&self, volume: ResourceId) -> Files {
        Files(self.config.run.join(format!("{PREFIX}{volume}")))
    }

    /// Ensures that the share is served. `Ok` means that it has answered a request within the last three
    /// seconds. An error says why not; call again.
    ///
    /// The call takes some seconds at most, and may be cancelled.
    pub async fn serve(&self, server: &Server) -> io::Result<()> {
        let mut state = self.servers.lock(server.volume).await;
        let started_at = Instant::now();
        let files = self.server_files(server.volume);
        let &Server { epoch, size_mib, local_use, .. } = server;

        // A closed probe connection reveals immediately that ganesha, the export or the head has ended.
        let has_ended = state.probe.take_if(|probe| probe.connection.is_closed()).is_some();
        let is_valid = |last: &&Outcome| {
            (last.epoch, last.size_mib, last.local_use) == (epoch, size_mib, local_use)
                && started_at < last.until
        };
        if !has_ended && let Some(last) = state.last.as_ref().filter(is_valid) {
            return last.result.clone().map_err(io::Error::other);
        }

        let result = self.reconcile(server, &mut state).await.and_then(|()| files.admit_users(local_use));
        let result = result.map_err(Arc::new);
        crate::bound_logs(&files.0);

        let is_settled = !state.watchdog.suspects(&files.export().pid_file())
            && files.record().is_some_and(|record| record.size >= size_mib << 20);
        let until = match result {
            Ok(()) if is_settled => started_at + HEALTHY_PROBE_INTERVAL,
            Err(_) if files.problem().exists() => Instant::now() + RESTART_DELAY,
            Ok(()) | Err(_) => started_at + PROBE_INTERVAL,
        };

        state.last = Some(Outcome { epoch, size_mib, local_use, until, result: result.clone() });
        result.map_err(io::Error::other)
    }

    /// Ends the share's server: with an unmount if the head answers, and by force after three seconds if not.
    pub async fn stop_serving(&self, volume: ResourceId) -> io::Result<()> {
        let mut state = self.servers.lock(volume).await;
        *state = State::default();
        lock(&self.usage).remove(&volume);
        self.server_files(volume).remove(&share_namespace(volume), UNMOUNT_TIMEOUT).await
    }

    /// Whether the share's server runs, or is still checking its file system.
    pub fn is_running(&self, volume: ResourceId) -> bool {
        process::find(&self.server_files(volume).ganesha()).is_some()
    }

    /// The size of the volume when the share's server started. A resize replaces the server.
    pub fn served_bytes(&self, volume: ResourceId) -> Option<u64> {
        self.server_files(volume).record().map(|record| record.size)
    }

    /// The shares that have a server on this node, responsive or not, or remains of one for [`Self::stop_serving`] to remove.
    pub fn served(&self) -> Vec<(ResourceId, Epoch)> {
        let epoch =
            |volume| self.server_files(volume).record().map(|record| record.epoch).unwrap_or_default();
        crate::volumes_in(&self.config.run, PREFIX)
            .into_iter()
            .map(|volume| (volume, epoch(volume)))
            .collect()
    }

    /// The usage as of the last answered probe of [`Self::serve`].
    pub fn usage(&self, volume: ResourceId) -> Option<Usage> {
        lock(&self.usage).get(&volume).copied()
    }

    /// Keeps a healthy server of this epoch. Otherwise stops the old server, if there is one, and starts a new one.
    async fn reconcile(&self, server: &Server, state: &mut State) -> io::Result<()> {
        let files = self.server_files(server.volume);
        let Some(record) = files.record() else {
            return self.start_and_wait(server, &files, state).await;
        };

        if record.epoch > server.epoch {
            let why = format!("the share is served at the later epoch {}", record.epoch.0);
            return Err(io::Error::other(why));
        }
        if record.is_of_earlier_head(server) {
            // An unmount would write through that head, so do not wait for one.
            files.stop(Duration::ZERO).await?;
            return self.start_and_wait(server, &files, state).await;
        }

        let answer = self.ping(server.volume, state).await;
        let has_answered = answer.is_ok();
        let may_upgrade = has_answered && self.may_upgrade(&files);
        let reason = match reason_to_replace(server, &record, state, has_answered, &files).await {
            Some(reason) => reason,
            None if may_upgrade => "scpd was upgraded",
            // The server stays.
            None => return explain_answer(&files, answer),
        };
        tracing::warn!(volume = %server.volume, reason, "replacing a share's server");

        // A start that failed after its call had returned has not been reported yet. Read its problem before the
        // stop deletes it, and leave the next start to a later call.
        if !has_answered && files.problem().exists() {
            let problem = explain_answer(&files, answer);
            files.stop(UNMOUNT_TIMEOUT).await?;
            return problem;
        }

        if has_answered {
            files.dismiss_users(LOCAL_USERS_TIMEOUT).await?;
        }
        files.stop(UNMOUNT_TIMEOUT).await?;
        self.start_and_wait(server, &files, state).await
    }

    /// Whether the server runs an older program, and no application uses its file system directly. Such an
    /// application would have to restart with the server.
    fn may_upgrade(&self, files: &Files) -> bool {
        files.user_files().is_empty() && files.export().process().is_outdated(&self.config.program)
    }

    /// Starts a server, and waits until it answers, ends, or has taken [`START_WAIT`].
    async fn start_and_wait(&self, server: &Server, files: &Files, state: &mut State) -> io::Result<()> {
        state.probe = None;
        self.start(server, files).await?;

        let deadline = Instant::now() + START_WAIT;
        loop {
            let answer = self.ping(server.volume, state).await;
            if answer.is_ok() || Instant::now() > deadline || process::find(&files.ganesha()).is_none() {
                return explain_answer(files, answer);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn start(&self, server: &Server, files: &Files) -> io::Result<()> {
        let namespace = share_namespace(server.volume);
        let program = &self.config.program;
        files.start_export(program, server, &namespace, export::User::Ext4).await?;

        let inner = own_command(program, ganesha::COMMAND, files)?;
        let mut command = Command::new("nsenter");
        command.arg(format!("--net={NAMES}/{namespace}")).args([
            "unshare",
            "--mount",
            "--propagation=private",
        ]);
        command.arg(program).args(inner.get_args());
        Supervised::at(files.ganesha()).start(&command)
    }

    /// Probes the share's server on this node immediately, without waiting for [`Self::serve`]. The caller
    /// sets the time limit. The probe does not test writes; the volume's head knows whether they succeed.
    pub async fn probe(&self, volume: ResourceId) -> io::Result<Usage> {
        let files = self.server_files(volume);
        let usage = self.query_usage(volume, &mut None).await;
        let usage = usage
            .map_err(|error| explain_answer(&files, Err(error)).expect_err("an error stays an error"))?;
        files.export().ping().await.map_err(|_| io::Error::other(texts::share_export_has_ended()))?;
        Ok(usage)
    }

    async fn ping(&self, volume: ResourceId, state: &mut State) -> io::Result<()> {
        let usage = timeout(PROBE_INTERVAL, self.query_usage(volume, &mut state.probe)).await??;
        lock(&self.usage).insert(volume, usage);
        Ok(())
    }

    /// Queries ganesha, through the connection in `cached` if that works.
    async fn query_usage(&self, volume: ResourceId, cached: &mut Option<Probe>) -> io::Result<Usage> {
        if !self.server_files(volume).device().exists() {
            return Err(io::Error::other(texts::file_system_not_mounted_yet()));
        }

        let probe = match cached.take().filter(|probe| !probe.connection.is_closed()) {
            Some(probe) => probe,
            None => {
                let root = connect(volume, NFS_PORT + 1).await?.root().await?;
                Probe { connection: connect(volume, NFS_PORT).await?, root }
            }
        };

        let arguments = FSSTAT3args { fsroot: probe.root.clone() };
        let answer: FSSTAT3res = probe.connection.nfs(NFS_PROGRAM::NFSPROC3_FSSTAT, &arguments).await?;
        *cached = Some(probe);

        match answer {
            Nfs3Result::Ok(stats) => Ok(Usage {
                used_bytes: stats.tbytes.saturating_sub(stats.abytes),
                total_bytes: stats.tbytes,
                used_inodes: stats.tfiles.saturating_sub(stats.ffiles),
                total_inodes: stats.tfiles,
            }),
            Nfs3Result::Err((status, _)) => Err(io::Error::other(status.to_string())),
        }
    }
}

/// Why a running server has to be replaced. A server without a loop device is still starting, so only its processes and its
/// export are checked.
async fn reason_to_replace(
    server: &Server,
    record: &Record,
    state: &mut State,
    has_answered: bool,
    files: &Files,
) -> Option<&'static str> {
    let export = files.export();
    let device = fs::read_to_string(files.device()).ok();
    if [files.ganesha(), export.pid_file(), files.guard()].iter().any(|file| process::find(file).is_none()) {
        Some("one of its processes has ended")
    } else if state.watchdog.is_hung(&export.pid_file(), export.answers().await) {
        Some("its export hangs")
    } else if device.is_some() && state.watchdog.is_hung(&files.ganesha(), has_answered) {
        Some("ganesha hangs")
    } else if filesystem::has_failed(Path::new(&device?)) {
        Some("its file system has an error")
    } else if record.is_only_local != (server.local_use == LocalUse::Only) {
        Some("its users have changed")
    } else if server.size_mib << 20 > record.size
        && head_size(server).await.is_ok_and(|size| size > record.size)
    {
        Some("its volume has grown")
    } else {
        None
    }
}

/// Adds to a probe's answer what the server's files say. A recorded startup problem overrides any answer.
fn explain_answer(files: &Files, answer: io::Result<()>) -> io::Result<()> {
    if let Ok(problem) = fs::read_to_string(files.problem()) {
        return Err(io::Error::other(problem));
    }

    let ganesha = Supervised::at(files.ganesha());
    answer.map_err(|error| match ganesha.pid() {
        Some(_) => io::Error::other(texts::share_server_does_not_answer_yet().colon(&error)),
        None if !fs::metadata(ganesha.log()).is_ok_and(|metadata| metadata.len() > 0) => {
            io::Error::other(texts::share_server_not_started_yet())
        }
        None => io::Error::other(texts::share_server_has_ended().colon(&ganesha.last_log_line())),
    })
}

fn no_head(error: &io::Error) -> io::Error {
    io::Error::other(texts::share_head_does_not_answer().colon(error))
}

async fn head_size(server: &Server) -> io::Result<u64> {
    let socket = server.head_socket.clone();
    let head = tokio::task::spawn_blocking(move || nbd::HeadClient::connect(&socket)).await?;
    head.map(|head| head.size).map_err(|error| no_head(&error))
}

/// Creates a network namespace unless it exists. It stays when the server is replaced: the router may hold it open.
async fn ensure_namespace(namespace: &str) -> io::Result<()> {
    if Namespace::open(namespace).is_err() {
        ignore_missing(fs::remove_file(Path::new(NAMES).join(namespace)))?;
        ip(format!("netns add {namespace}")).await?;
    }
    ip(format!("-n {namespace} link set lo up")).await
}

async fn ip(arguments: String) -> io::Result<()> {
    tokio::task::spawn_blocking(move || tool(Command::new("ip").args(arguments.split(' ')))).await?
}

async fn connect(volume: ResourceId, port: u16) -> io::Result<Connection> {
    let connect =
        move || std::net::TcpStream::connect_timeout(&(Ipv4Addr::LOCALHOST, port).into(), PROBE_INTERVAL);
    let stream =
        tokio::task::spawn_blocking(move || Namespace::open(&share_namespace(volume))?.run(connect)?)
            .await??;
    stream.set_nonblocking(true)?;
    Ok(Connection::new(tokio::net::TcpStream::from_std(stream)?))
}
