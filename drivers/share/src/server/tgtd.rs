//! Starts and configures tgtd, the iSCSI target daemon.
//!
//! The helper `share-iscsi-setup` configures a tgtd that has just started.
//! It sends the requests of `tgtadm` itself, because `tgtadm` takes a password only on its command line. It is a
//! process of its own, because tgtd accepts requests only from the user that it runs as.

use std::{
    io::{self, Read, Write},
    os::unix::net::UnixStream,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use rustix::{
    process::{Gid, Pid, Uid},
    thread::{set_no_new_privs, set_thread_groups, set_thread_res_gid, set_thread_res_uid},
};
use scp_host::program::Limit;
use scp_model::{
    ResourceId,
    volume::iscsi::{CHAP_USER, EXPORTED_LUN, ISCSI_PORT, target_name},
};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;

use crate::{fuse::POLL_INTERVAL, own_command};

pub const COMMAND: &str = "share-iscsi-setup";
/// First user ID of tgtd processes, below those of databases and applications.
const FIRST_USER: u32 = 0x3000_0000;
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// The caching mode page with the write cache off, so that initiators send no flushes.
const NO_WRITE_CACHE: &str = "8:0:18:0x10:0:0xff:0xff:0:0:0xff:0xff:0xff:0xff:0x80:0x14:0:0:0:0:0:0";
/// Size of `struct tgtadm_req` on 64-bit machines.
const HEADER_BYTES: usize = 120;
/// The ID of a tgtd's only target.
const TARGET_ID: i32 = 1;
/// The target ID of a request that concerns no target.
const NO_TARGET: i32 = -1;
/// The logical unit number of a request that concerns no logical unit.
const NO_LUN: u64 = u64::MAX;

/// Returns the user id for an export's tgtd. It is derived from the export's pid, so no two running targets
/// share a user.
pub fn user_of(export: Pid) -> u32 {
    FIRST_USER + export.as_raw_nonzero().get().unsigned_abs()
}

/// Drops root privileges. The process must have only one thread.
pub fn become_user(id: u32) -> io::Result<()> {
    let user = Uid::from_raw(id);
    let group = Gid::from_raw(id);
    set_no_new_privs(true)?;
    set_thread_groups(&[])?;
    set_thread_res_gid(group, group, group)?;
    Ok(set_thread_res_uid(user, user, user)?)
}

/// What is needed to run the tgtd of one volume. It is also the argument of the helper process.
#[derive(Serialize, Deserialize)]
pub struct Setup {
    pub volume: ResourceId,
    pub user: u32,
    /// The directory of the control socket, which `user` owns.
    pub control: PathBuf,
    pub disk: PathBuf,
}

impl Setup {
    /// Builds tgtd's command line. It has one I/O thread, so that a write of an ended session cannot overtake
    /// a write of the next session.
    pub fn command_line(&self) -> Vec<String> {
        let user = self.user;
        let unprivileged_tgtd = format!(
            "setpriv --reuid={user} --regid={user} --clear-groups --no-new-privs --bounding-set=-all \
             tgtd --foreground --nr_iothreads 1 --iscsi portal=0.0.0.0:{ISCSI_PORT},nop_interval=10,nop_count=6"
        );

        let socket = format!("TGT_IPC_SOCKET={}/s", self.control.display());
        let clean_env = ["env", "-i", "PATH=/usr/sbin:/usr/bin:/sbin:/bin", &socket];
        clean_env.into_iter().chain(unprivileged_tgtd.split(' ')).map(str::to_owned).collect()
    }

    /// Configures the started tgtd through the helper process, which executes [`run`].
    pub async fn configure(&self, program: &Path, password: &str) -> io::Result<()> {
        let mut command = tokio::process::Command::from(own_command(program, COMMAND, self)?);
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        child.stdin.take().expect("its input is a pipe").write_all(password.as_bytes()).await?;

        let output = scp_host::program::wait(child, Limit::Deadline(START_TIMEOUT)).await?;
        if !output.status.success() {
            return Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim().to_owned()));
        }
        Ok(())
    }

    fn send_request(&self, object: Object, operation: Operation, parameters: &str) -> io::Result<()> {
        let request = encode_request(object, operation, parameters);
        let mut stream = self.connect()?;
        stream.write_all(&request)?;
        let mut response = [0; 8];
        stream.read_exact(&mut response)?;

        match u32::from_ne_bytes(*response.first_chunk().expect("a response begins with its error")) {
            0 => Ok(()),
            error => Err(io::Error::other(format!("{operation:?} {object:?} failed with error {error}"))),
        }
    }

    /// Waits until tgtd listens, for up to half of the time that the helper has.
    fn connect(&self) -> io::Result<UnixStream> {
        // tgtd appends its control port, 0, to the path in `TGT_IPC_SOCKET`.
        let socket = self.control.join("s.0");
        let attempts = START_TIMEOUT.as_millis() / POLL_INTERVAL.as_millis() / 2;
        for _ in 0..attempts {
            match UnixStream::connect(&socket) {
                Ok(stream) => return Ok(stream),
                Err(_) => std::thread::park_timeout(POLL_INTERVAL),
            }
        }

        UnixStream::connect(&socket)
    }
}

/// Encodes a request: its header, and the parameters with a final zero byte.
fn encode_request(object: Object, operation: Operation, parameters: &str) -> Vec<u8> {
    let length = HEADER_BYTES + parameters.len() + 1;
    let creates_account = object == Object::Account && operation == Operation::New;
    let target = if creates_account { NO_TARGET } else { TARGET_ID };
    let lun = if object == Object::LogicalUnit { u64::from(EXPORTED_LUN) } else { NO_LUN };

    // The offsets are those of `mode`, `op`, `lld`, `len`, `tid` and `lun` in `struct tgtadm_req`.
    let mut request = vec![0; length];
    let mut put = |at: usize, bytes: &[u8]| request[at..][..bytes.len()].copy_from_slice(bytes);
    put(0, &(object as u32).to_ne_bytes());
    put(4, &(operation as u32).to_ne_bytes());
    put(8, b"iscsi");
    put(72, &(length as u32).to_ne_bytes());
    put(76, &target.to_ne_bytes());
    put(88, &lun.to_ne_bytes());
    put(HEADER_BYTES, parameters.as_bytes());
    request
}

/// What a request acts on. The values are tgtd's, for the field `mode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Object {
    Target = 1,
    LogicalUnit = 2,
    Account = 7,
}

/// What a request does. The values are tgtd's, for the field `op`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    New = 0,
    Bind = 3,
    Update = 5,
}

/// Configures the target in tgtd. Reads the CHAP password from standard input.
pub fn run(setup: &Setup) -> io::Result<()> {
    let password = io::read_to_string(io::stdin())?;
    if password.is_empty() {
        return Err(io::Error::other("no password was given"));
    }

    become_user(setup.user)?;

    // Derive the disk's identifiers from the volume, so that initiators recognise it after a failover.
    let id = setup.volume.0.simple();
    let identity = format!("vendor_id=SCP,product_id=VOLUME,scsi_id={id},scsi_sn={id}");
    let steps = [
        (Object::Target, Operation::New, format!("targetname={}", target_name(setup.volume))),
        (Object::LogicalUnit, Operation::New, format!("path={}", setup.disk.display())),
        (Object::LogicalUnit, Operation::Update, format!("targetOps {identity},mode_page={NO_WRITE_CACHE}")),
        (Object::Account, Operation::New, format!("user={CHAP_USER},password={password}")),
        (Object::Account, Operation::Bind, format!("user={CHAP_USER}")),
        // Admit initiators last, because a target without an account needs no password. The router's firewall
        // enforces the allowed address ranges.
        (Object::Target, Operation::Bind, "initiator-address=ALL".to_owned()),
    ];

    for (object, operation, parameters) in steps {
        setup.send_request(object, operation, &parameters)?;
    }
    Ok(())
}
