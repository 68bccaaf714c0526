//! Serves a volume to physical machines over iSCSI, with tgtd.
//!
//! ```text
//!  initiator ─▶ router ─▶ portal ─▶ tgtd ─▶ FUSE ─▶ export ─NBD─▶ head
//! ```
//! # Guarantees
//! - **A write is flushed to every in-sync replica before the initiator gets its status.** An initiator outlives the failure of
//!   a server, and would not repeat a write that a volatile cache had lost.
//! - The initiator never gets an I/O error from a failover: the export's guard kills tgtd before the file fails.
//! - The portal is unreachable until the target exists and requires CHAP. Initiators give up a target that is "not found".
//! - A block that no replica can read is a medium error, and delays no other request.
//! - tgtd and the portal run without privileges, as a user of their own, in a network namespace with only a loopback device.
//! - The password reaches tgtd through a pipe and its control socket. It is on no command line and in no file.
//!
//! The processes outlive `scpd`. They are one unit: if one ends or hangs, or the volume grows, all are replaced, and the
//! initiator logs in again.

use std::{
    fs, io,
    net::Ipv4Addr,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::PathBuf,
    process::Command,
    sync::Arc,
    time::Duration,
};

use scp_host::{
    file::ignore_missing,
    namespace::Namespace,
    process,
    supervisor::Supervised,
    watchdog::{PROBE_INTERVAL, Watchdog},
};
use scp_model::{
    Epoch, ResourceId, Text,
    volume::iscsi::{ISCSI_PORT, target_namespace},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    time::{Instant, timeout},
};

use super::{Files, Record, export, head_size, ip, portal, tgtd};
use crate::{PerShare, Server, fuse::POLL_INTERVAL, own_command, tool};

const PORTAL_START_TIMEOUT: Duration = Duration::from_secs(20);

/// An exported volume whose frontend (head) is on this node.
pub struct IscsiTarget {
    pub head: Server,
    /// The address of the iSCSI portal, which accepts initiators' connections.
    pub address: Ipv4Addr,
    /// The CHAP password, or why it is unavailable. A running target does not need it.
    pub password: Result<String, Text>,
}

/// The iSCSI targets of one node. Calls for different volumes do not wait for each other.
pub struct IscsiTargets {
    program: PathBuf,
    run: PathBuf,
    states: PerShare<State>,
}

#[derive(Default)]
struct State {
    watchdog: Watchdog,
    /// The cached result of the last check of the target.
    last: Option<Outcome>,
}

struct Outcome {
    epoch: Epoch,
    at: Instant,
    result: Result<(), Arc<io::Error>>,
}

impl IscsiTargets {
    /// `program` must pass its arguments to [`crate::run`]. The directory `run` must not survive a reboot.
    pub fn new(program: PathBuf, run: PathBuf) -> Self {
        Self { program, run, states: PerShare::default() }
    }

    fn files(&self, volume: ResourceId) -> Files {
        Files(self.run.join(volume.to_string()))
    }

    /// Ensures that the volume is served. An error says why it is not; call again. The call may be cancelled.
    pub async fn serve(&self, target: &IscsiTarget) -> io::Result<()> {
        let Server { volume, epoch, .. } = target.head;
        let mut state = self.states.lock(volume).await;

        // Reuse a recent result, because the watchdog counts probes and relies on their interval.
        let is_recent = |last: &&Outcome| last.epoch == epoch && last.at.elapsed() < PROBE_INTERVAL;
        if let Some(last) = state.last.as_ref().filter(is_recent) {
            return last.result.clone().map_err(io::Error::other);
        }

        let files = self.files(volume);
        let at = Instant::now();
        let result = self.reconcile(target, &files, &mut state.watchdog).await.map_err(Arc::new);
        crate::bound_logs(&files.0);

        // Do not cache the result until the target has started, because a head that was just placed on this
        // node may be about to listen.
        let is_final = files.record().is_some_and(|record| record.epoch == epoch);
        let outcome = Outcome { epoch, at, result: result.clone() };
        state.last = is_final.then_some(outcome);
        result.map_err(io::Error::other)
    }

    /// Ends the target. Every write that it has acknowledged is durable already.
    pub async fn stop_serving(&self, volume: ResourceId) -> io::Result<()> {
        let mut state = self.states.lock(volume).await;
        *state = State::default();
        self.files(volume).remove(&target_namespace(volume), Duration::ZERO).await
    }

    /// Whether the target is configured and its processes run.
    pub fn is_ready(&self, volume: ResourceId) -> bool {
        let files = self.files(volume);
        files.device().exists()
            && [files.tgtd(), files.portal()].iter().all(|pid| process::find(pid).is_some())
    }

    /// The volumes that have a target on this node, or remains of one for [`Self::stop_serving`] to remove.
    pub fn served(&self) -> Vec<(ResourceId, Epoch)> {
        let epoch = |volume| self.files(volume).record().map(|record| record.epoch).unwrap_or_default();
        crate::volumes_in(&self.run, "").into_iter().map(|volume| (volume, epoch(volume))).collect()
    }

    async fn reconcile(
        &self,
        target: &IscsiTarget,
        files: &Files,
        watchdog: &mut Watchdog,
    ) -> io::Result<()> {
        let mut is_working = false;
        if let Some(record) = files.record() {
            if record.epoch > target.head.epoch {
                return Err(io::Error::other(format!("it is served at the later epoch {}", record.epoch.0)));
            }

            let answer = probe(target).await;
            let export = files.export();
            // Both checks always run, because the watchdog counts each probe.
            let is_tgtd_hung = watchdog.is_hung(&files.tgtd(), answer.is_ok());
            let is_export_hung = watchdog.is_hung(&export.pid_file(), export.answers().await);

            let reason = match find_failure(&target.head, &record, files) {
                Some(reason) => reason,
                None if is_tgtd_hung || is_export_hung => "one of its processes hangs",
                None => {
                    is_working = true;
                    let Some(reason) = self.reason_to_renew(&target.head, &record, files).await else {
                        return answer;
                    };
                    reason
                }
            };
            tracing::warn!(volume = %target.head.volume, reason, "replacing an iSCSI target");
        }

        match &target.password {
            Ok(password) => {
                files.stop(Duration::ZERO).await?;
                self.start(target, password, files).await
            }
            Err(_) if is_working => Ok(()),
            Err(why) => files.stop(Duration::ZERO).await.and(Err(io::Error::other(why.clone()))),
        }
    }

    async fn reason_to_renew(&self, head: &Server, record: &Record, files: &Files) -> Option<&'static str> {
        if files.export().process().is_outdated(&self.program) {
            return Some("scpd was upgraded");
        }
        let has_grown =
            head.size_mib << 20 > record.size && head_size(head).await.is_ok_and(|size| size > record.size);
        has_grown.then_some("its volume has grown")
    }

    async fn start(&self, target: &IscsiTarget, password: &str, files: &Files) -> io::Result<()> {
        let volume = target.head.volume;
        let export = files.export();
        let namespace = target_namespace(volume);
        files.start_export(&self.program, &target.head, &namespace, export::User::Tgtd).await?;

        let pid = export.process().pid().ok_or_else(|| io::Error::other("its export has ended"))?;
        let user = tgtd::user_of(pid);
        let control = files.0.join("control");
        ignore_missing(fs::remove_dir_all(&control))?;
        fs::create_dir(&control)?;
        chown(&control, Some(user), Some(user))?;
        fs::set_permissions(&control, fs::Permissions::from_mode(0o700))?;

        let setup = tgtd::Setup { volume, user, control, disk: export.mount_point };
        let daemon = Supervised::at(files.tgtd());
        let mut command = Command::new("unshare");
        command.arg("--net").args(setup.command_line());
        daemon.start(&command)?;
        setup.configure(&self.program, password).await.map_err(|error| {
            let cause = daemon.last_log_line();
            io::Error::other(format!("tgtd does not start: {error}; its log ends with: {cause}"))
        })?;

        self.start_portal(target, user, files).await?;
        scp_host::file::write_private(files.device(), "")
    }

    async fn start_portal(&self, target: &IscsiTarget, user: u32, files: &Files) -> io::Result<()> {
        let volume = target.head.volume;
        let address = target.address;
        let tgtd = process::find(&files.tgtd()).ok_or_else(|| io::Error::other("tgtd has ended"))?;
        let beside_tgtd = move || {
            let mut command = Command::new("nsenter");
            command.arg(format!("--net=/proc/{}/ns/net", tgtd.as_raw_nonzero()));
            command
        };

        let add_address = format!("address add {address}/32 dev lo");
        ip(format!("-n {} {add_address}", target_namespace(volume))).await?;

        for words in ["link set lo up".to_owned(), add_address] {
            tokio::task::spawn_blocking(move || tool(beside_tgtd().arg("ip").args(words.split(' '))))
                .await??;
        }

        let inner = own_command(&self.program, portal::COMMAND, &portal::Config { volume, address, user })?;
        let daemon = Supervised::at(files.portal());
        daemon.start(beside_tgtd().arg(&self.program).args(inner.get_args()))?;

        let deadline = Instant::now() + PORTAL_START_TIMEOUT;
        while let Err(error) = probe(target).await {
            if Instant::now() > deadline || daemon.pid().is_none() {
                let cause = daemon.last_log_line();
                return Err(io::Error::other(format!(
                    "its portal does not answer: {error}; its log ends with: {cause}"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        Ok(())
    }
}

/// Returns why the target cannot serve, as far as its files and processes show.
fn find_failure(head: &Server, record: &Record, files: &Files) -> Option<&'static str> {
    let socket = fs::metadata(&head.head_socket).map(|socket| socket.ino());
    let pid_files = [files.portal(), files.tgtd(), files.export().pid_file(), files.guard()];
    if record.epoch != head.epoch || socket.is_ok_and(|inode| inode != record.socket_inode) {
        Some("its volume has a new head")
    } else if !files.device().exists() {
        Some("its start was not completed")
    } else if pid_files.iter().any(|file| process::find(file).is_none()) {
        Some("one of its processes has ended")
    } else {
        None
    }
}

/// Logs in to a discovery session, which needs no password (RFC 7143, section 11.12).
async fn probe(target: &IscsiTarget) -> io::Result<()> {
    /// An immediate login request that goes from the operational stage to the full feature phase.
    const LOGIN: [u8; 2] = [0x43, 0x87];
    const LOGIN_RESPONSE: u8 = 0x23;
    const KEYS: &[u8] = b"InitiatorName=iqn.2026-01.internal.scp:probe\0SessionType=Discovery\0";

    let mut request = vec![0; portal::HEADER_BYTES];
    request[..2].copy_from_slice(&LOGIN);
    request[4..8].copy_from_slice(&(KEYS.len() as u32).to_be_bytes());
    request.extend(KEYS);
    request.resize(request.len().next_multiple_of(4), 0);

    let connect =
        || std::net::TcpStream::connect_timeout(&(target.address, ISCSI_PORT).into(), POLL_INTERVAL);
    let stream = Namespace::open(&target_namespace(target.head.volume))?.run(connect)??;
    stream.set_nonblocking(true)?;

    let mut stream = tokio::net::TcpStream::from_std(stream)?;
    let answer = async {
        stream.write_all(&request).await?;
        stream.read_u8().await
    };

    match timeout(PROBE_INTERVAL, answer).await?? {
        LOGIN_RESPONSE => Ok(()),
        opcode => Err(io::Error::other(format!("tgtd answered a login with opcode {opcode:#x}"))),
    }
}
