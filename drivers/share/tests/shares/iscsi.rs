//! iSCSI targets on real tgtd, with QEMU's initiator.

use std::{
    fs,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream},
    os::unix::{fs::MetadataExt, net},
    path::PathBuf,
    process::{Child, ChildStdout, Command, Stdio},
    sync::atomic::{AtomicU32, Ordering::SeqCst},
};

use rustix::process::{Signal, kill_process};
use scp_host::{namespace::Namespace, process};
use scp_model::volume::iscsi::{CHAP_USER, ISCSI_PORT, target_name, target_namespace};
use scp_share::{IscsiTarget, IscsiTargets, Server};

use crate::rig::{Rig, damaged_head, image, pid, shell, volume, wait_until};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(192, 0, 2, 9);
const PASSWORD: &str = "k7qm2xw9hd4tbn5e";

fn targets() -> IscsiTargets {
    IscsiTargets::new(std::env::current_exe().unwrap(), "/run/iscsi".into())
}

fn serve(rig: &Rig, targets: &IscsiTargets, head: &Server) {
    let target = IscsiTarget { head: head.clone(), address: ADDRESS, password: Ok(PASSWORD.into()) };
    wait_until("the volume is served", || {
        rig.runtime.block_on(targets.serve(&target)).inspect_err(|error| eprintln!("{error}")).is_ok()
    });
}

/// Starts a stand-in for the router on loopback. It holds a connection until the target is reachable.
fn start_router() {
    shell("/run".as_ref(), "ip link set lo up");
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, ISCSI_PORT)).unwrap();

    let pass = |mut from: TcpStream, mut to: TcpStream| {
        let _ = io::copy(&mut from, &mut to);
        to.shutdown(Shutdown::Both)
    };
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let namespace = Namespace::open(&target_namespace(volume(1))).unwrap();
            let mut connected = None;
            wait_until("the target accepts", || {
                connected = namespace.run(|| TcpStream::connect((ADDRESS, ISCSI_PORT))).unwrap().ok();
                connected.is_some()
            });

            let target = connected.unwrap();
            let (from, to) = (target.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || pass(from, to));
            std::thread::spawn(move || pass(client, target));
        }
    });
}

fn with_chap(program: &str, password: Option<&str>) -> Command {
    let mut command = Command::new(program);
    if let Some(password) = password {
        command.env("LIBISCSI_CHAP_USERNAME", CHAP_USER).env("LIBISCSI_CHAP_PASSWORD", password);
    }
    command
}

fn url() -> String {
    format!("iscsi://127.0.0.1/{}/1", target_name(volume(1)))
}

/// An iSCSI initiator with one session, which sends no flushes.
struct Initiator(Child, BufReader<ChildStdout>);

impl Initiator {
    fn log_in() -> Self {
        let mut command = with_chap("qemu-io", Some(PASSWORD));
        command.args(["--format", "raw", "--cache", "unsafe", &url()]);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(child.stdout.take().unwrap());
        Self(child, output)
    }

    fn send(&mut self, command: &str) {
        writeln!(self.0.stdin.as_ref().unwrap(), "{command}").unwrap();
    }

    /// Reads a command's outcome. The output of a successful command ends with its transfer rate.
    fn outcome(&mut self) -> String {
        let mut lines = (&mut self.1).lines().map(Result::unwrap);
        lines.find(|line| line.contains("ops/sec") || line.contains("failed")).unwrap()
    }

    fn await_success(&mut self) {
        let last = self.outcome();
        assert!(!last.contains("failed"), "{last}");
    }

    fn run(&mut self, command: &str) {
        self.send(command);
        self.await_success();
    }
}

/// Counts of the writes passed to the volume frontend, and of those that a flush has followed.
static WRITES: AtomicU32 = AtomicU32::new(0);
static FLUSHED: AtomicU32 = AtomicU32::new(0);
/// Count of the writes that free their range.
static ZEROINGS: AtomicU32 = AtomicU32::new(0);

fn counting_head(server: &Server) -> Server {
    let (head, head_socket) = (server.head_socket.clone(), PathBuf::from("/run/counting.sock"));
    let listener = net::UnixListener::bind(&head_socket).unwrap();
    let relay = |mut client: &net::UnixStream, mut head: net::UnixStream| -> io::Result<()> {
        const HANDSHAKE_BYTES: u64 = 24;

        let (mut from, mut to) = (head.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || io::copy(&mut from, &mut to));
        io::copy(&mut client.take(HANDSHAKE_BYTES), &mut head)?;

        loop {
            let mut request = [0; 28];
            client.read_exact(&mut request)?;

            let mut length = 0;
            if request[7] == 1 {
                WRITES.fetch_add(1, SeqCst);
                length = u32::from_be_bytes(*request.last_chunk().unwrap());
            } else if request[7] == 6 {
                WRITES.fetch_add(1, SeqCst);
                ZEROINGS.fetch_add(1, SeqCst);
            } else if request[7] == 3 {
                FLUSHED.store(WRITES.load(SeqCst), SeqCst);
            }

            head.write_all(&request)?;
            io::copy(&mut client.take(length.into()), &mut head)?;
        }
    };

    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let head = net::UnixStream::connect(&head).unwrap();
            std::thread::spawn(move || relay(&client, head));
        }
    });

    Server { head_socket, ..server.clone() }
}

pub fn a_target_needs_its_password_and_flushes_every_write(rig: &mut Rig) {
    let (targets, head) = (targets(), counting_head(&rig.head(volume(1), 8)));
    serve(rig, &targets, &head);
    start_router();
    for password in [None, Some("another-password")] {
        let refused = with_chap("qemu-img", password).args(["info", &url()]).output().unwrap();
        let cause = String::from_utf8_lossy(&refused.stderr);
        assert!(!refused.status.success() && cause.contains("Authentication failure"), "{cause}");
    }
    let mut initiator = Initiator::log_in();
    // The second write is at the offset of ext4's superblock. A share's export buffers such writes, but an iSCSI export must not.
    for (count, write) in [(1, "write -P 7 1M 4k"), (2, "write -P 8 1024 512")] {
        initiator.run(write);
        assert_eq!([WRITES.load(SeqCst), FLUSHED.load(SeqCst)], [count; 2]);
    }

    let tgtd = pid(&format!("iscsi/{}/tgtd", volume(1)));
    for process in [tgtd, pid(&format!("iscsi/{}/portal", volume(1)))] {
        assert_ne!(fs::metadata(format!("/proc/{}", process.as_raw_nonzero())).unwrap().uid(), 0);
    }
    let dirs = fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path().join("cmdline"));
    let files =
        fs::read_dir(format!("/run/iscsi/{}", volume(1))).unwrap().flatten().map(|entry| entry.path());
    for file in dirs.chain(files.filter(|file| !file.ends_with("disk"))) {
        let bytes = fs::read(&file).unwrap_or_default();
        assert!(!String::from_utf8_lossy(&bytes).contains(PASSWORD), "{}", file.display());
    }

    // A new scpd adopts the target, even before the city is unlocked.
    let locked = IscsiTarget { head, address: ADDRESS, password: Err("locked".into()) };
    let targets = self::targets();
    wait_until("it answers a probe", || rig.runtime.block_on(targets.serve(&locked)).is_ok());
    assert_eq!(pid(&format!("iscsi/{}/tgtd", volume(1))), tgtd);
    rig.runtime.block_on(targets.stop_serving(volume(1))).unwrap();
    assert!(targets.served().is_empty());
}

pub fn zeroing_a_range_takes_few_requests(rig: &mut Rig) {
    let (targets, head) = (targets(), counting_head(&rig.head(volume(1), 8)));
    serve(rig, &targets, &head);
    start_router();

    let mut initiator = Initiator::log_in();
    // Write data in which any 48 bytes look like the header of a WRITE SAME, which the portal must not take for a command.
    initiator.run("write -P 0x41 0 4M");

    let before = WRITES.load(SeqCst);
    initiator.run("write -z 1M 2M");
    let writes = WRITES.load(SeqCst);
    assert!(writes - before <= 32, "{} writes", writes - before);
    assert!(ZEROINGS.load(SeqCst) > 0);
    assert_eq!(FLUSHED.load(SeqCst), writes);

    let expected = [0x41, 0, 0, 0x41].map(|byte| vec![byte; 1 << 20]).concat();
    assert!(fs::read(image(volume(1))).unwrap().starts_with(&expected));
    rig.runtime.block_on(targets.stop_serving(volume(1))).unwrap();
}

pub fn a_damaged_block_fails_only_its_own_reads(rig: &mut Rig) {
    let (targets, head) = (targets(), damaged_head(&rig.head(volume(1), 8), 4 << 20));
    serve(rig, &targets, &head);
    start_router();

    let mut initiator = Initiator::log_in();
    initiator.send("read 4M 4k");

    let outcome = initiator.outcome();
    assert!(outcome.contains("read failed: Input/output error"), "{outcome}");

    for command in ["read 4100k 4k", "write -P 9 4M 4k", "read -P 9 4M 4k"] {
        initiator.run(command);
    }
    rig.runtime.block_on(targets.stop_serving(volume(1))).unwrap();
}

pub fn an_initiator_writes_through_a_new_head_and_a_new_target(rig: &mut Rig) {
    let (targets, first) = (targets(), rig.head(volume(1), 8));
    serve(rig, &targets, &first);
    start_router();
    let mut initiator = Initiator::log_in();
    initiator.run("write -P 1 0 4k");

    rig.signal_head(&first, Signal::KILL);
    initiator.send("write -P 2 4k 4k");
    let tgtd = format!("iscsi/{}/tgtd", volume(1));
    let has_ended = || process::find(format!("/run/{tgtd}.pid").as_ref()).is_none();
    wait_until("tgtd ends with its head", has_ended);
    let second = rig.head(volume(1), 8);
    serve(rig, &targets, &second);
    initiator.await_success();
    let stale = IscsiTarget { head: first, address: ADDRESS, password: Ok(PASSWORD.into()) };
    assert!(rig.runtime.block_on(targets.serve(&stale)).is_err());

    for (name, write) in [("tgtd", "write -P 3 8k 4k"), ("portal", "write -P 4 12k 4k")] {
        let file = format!("iscsi/{}/{name}", volume(1));
        let has_ended = || process::find(format!("/run/{file}.pid").as_ref()).is_none();
        kill_process(pid(&file), Signal::KILL).unwrap();

        wait_until("the process has ended", has_ended);
        initiator.send(write);
        wait_until("the process is replaced", || {
            serve(rig, &targets, &second);
            !has_ended()
        });
        initiator.await_success();
    }
    assert_eq!(fs::read(image(volume(1))).unwrap()[..4 << 12], [1, 2, 3, 4].map(|it| [it; 4096]).concat());
    rig.runtime.block_on(targets.stop_serving(volume(1))).unwrap();
}
