//! Test fixture: two nodes, a router that connects them, and volume frontends (heads).

use std::{
    fs,
    io::{self, Read, Write},
    os::unix::net,
    path::{Path, PathBuf},
    process::{Child, Command},
    sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst},
    time::Duration,
};

use rustix::process::{Pid, Signal, kill_process};
use scp_host::{gateway, namespace::Namespace, process};
use scp_model::{
    Epoch, ResourceId,
    volume::{APPEND_LOCK_PORT, NFS_PORT, share_namespace},
};
use scp_share::{Config, Server, Shares};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpStream, UnixListener, UnixStream},
    runtime::Runtime,
    sync::Notify,
    time::Instant,
};

pub const ROUTER: &str = "/run/router.sock";
const DEADLINE: Duration = Duration::from_secs(90);

pub struct Rig {
    pub runtime: Runtime,
    pub nodes: [Shares; 2],
    heads: Vec<Child>,
}

pub fn volume(number: u8) -> ResourceId {
    ResourceId(format!("00000000-0000-4000-8000-0000000000{number:02x}").parse().unwrap())
}

pub fn image(volume: ResourceId) -> PathBuf {
    format!("/run/{volume}.img").into()
}

pub fn node(index: usize) -> Shares {
    let program = std::env::current_exe().unwrap();
    Shares::new(Config { program, run: format!("/run/n{index}").into(), router_socket: ROUTER.into() })
}

pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < DEADLINE, "timed out waiting until {what}");
        std::thread::park_timeout(Duration::from_millis(20));
    }
}

/// The process of a pid file below `/run`.
pub fn pid(file: &str) -> Pid {
    process::find(&Path::new("/run").join(file).with_extension("pid")).unwrap()
}

/// Gives the calling thread its own descriptor table, so that servers started by other threads do not inherit
/// its files. Closing an inherited file would make a server wait for the share.
pub fn separate_files() {
    // Close the copied descriptors, or a copy of a pipe would keep its reader from seeing EOF.
    // SAFETY: the thread has opened nothing yet, and exchanges no descriptor with another one.
    #[allow(unsafe_code, reason = "no safe function unshares descriptors")]
    let result = unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_UNSHARE) };
    assert_eq!(result, 0);
}

pub fn shell(dir: &Path, script: &str) {
    assert!(Command::new("sh").args(["-exc", script]).current_dir(dir).status().unwrap().success());
}

/// Bytes that differ for each seed and position.
pub fn content(seed: usize, length: usize) -> Vec<u8> {
    let mut bytes: Vec<u8> =
        (0..length.min(65521)).map(|at| (((at + seed) * 2_654_435_761) >> 11) as u8).collect();
    while bytes.len() < length {
        bytes.extend_from_within(..bytes.len().min(length - bytes.len()));
    }
    bytes
}

async fn route(mut client: UnixStream) -> io::Result<()> {
    let request = gateway::read_request(&mut client).await?;
    let pool = request.strip_prefix("pool share-").unwrap();
    let services = [("-mount", NFS_PORT + 1), ("-append", APPEND_LOCK_PORT), ("", NFS_PORT)];
    let (id, port) =
        services.iter().find_map(|(suffix, port)| Some((pool.strip_suffix(suffix)?, *port))).unwrap();
    let namespace = Namespace::open(&share_namespace(ResourceId(id.parse().unwrap())))?;
    let server = namespace.run(|| std::net::TcpStream::connect(("127.0.0.1", port)))??;
    server.set_nonblocking(true)?;
    server.set_nodelay(true)?;
    gateway::reply(&mut client, &Ok(())).await?;

    let server = TcpStream::from_std(server)?;
    if port == NFS_PORT {
        relay_calls(client, server).await
    } else {
        gateway::pass_to_other(client, server).await
    }
}

/// The next call of the NFS procedure with this number is carried out, and gets no reply. Its connection ends at [`HANG_UP`].
pub static UNANSWERED: AtomicU32 = AtomicU32::new(0);
/// The next call of the procedure with this number is delayed until [`HANG_UP`], as behind a cut link.
pub static DELAYED: AtomicU32 = AtomicU32::new(0);
pub static CALLS: AtomicU32 = AtomicU32::new(0);
pub static HANG_UP: Notify = Notify::const_new();

async fn relay_calls(mut client: UnixStream, mut server: TcpStream) -> io::Result<()> {
    let ((mut calls, mut to_client), (mut replies, mut to_server)) = (client.split(), server.split());
    let send = async {
        loop {
            let mark = calls.read_u32().await?;
            let mut call = vec![0; (mark & (u32::MAX >> 1)) as usize];
            calls.read_exact(&mut call).await?;

            let procedure = u32::from_be_bytes(call[20..24].try_into().unwrap());
            if DELAYED.compare_exchange(procedure, 0, SeqCst, SeqCst).is_ok() {
                HANG_UP.notified().await;
            }

            to_server.write_all(&[&mark.to_be_bytes()[..], &call].concat()).await?;
            CALLS.fetch_add(1, SeqCst);
            if UNANSWERED.compare_exchange(procedure, 0, SeqCst, SeqCst).is_ok() {
                return io::Result::Ok(());
            }
        }
    };

    tokio::select! {
        sent = send => sent?,
        copied = tokio::io::copy(&mut replies, &mut to_client) => return copied.map(drop),
    }
    HANG_UP.notified().await;
    Ok(())
}

/// A relay to a volume frontend that passes `writes` writes, and then disconnects.
pub fn failing_head(server: &Server, mut writes: usize) -> Server {
    let (head, head_socket) =
        (server.head_socket.clone(), PathBuf::from(format!("/run/failing-{writes}.sock")));
    let listener = net::UnixListener::bind(&head_socket).unwrap();

    // The relay returns `Ok` at the first write that it withholds.
    let mut relay = move |mut client: &net::UnixStream| -> io::Result<()> {
        let mut head = net::UnixStream::connect(&head)?;
        let (mut from, mut to) = (head.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || io::copy(&mut from, &mut to));
        const HANDSHAKE_BYTES: u64 = 24;

        io::copy(&mut client.take(HANDSHAKE_BYTES), &mut head)?;
        loop {
            let mut request = [0; 28];
            client.read_exact(&mut request)?;
            let is_write = request[7] == 1;
            let Some(left) = writes.checked_sub(is_write.into()) else { return Ok(()) };
            writes = left;
            head.write_all(&request)?;
            let length = if is_write { u32::from_be_bytes(*request.last_chunk().unwrap()) } else { 0 };
            io::copy(&mut client.take(length.into()), &mut head)?;
        }
    };

    std::thread::spawn(move || {
        let client = listener.incoming().flatten().find(|client| relay(client).is_ok()).unwrap();
        drop(listener);
        client.shutdown(std::net::Shutdown::Both)
    });

    Server { head_socket, ..server.clone() }
}

/// A relay to a head on which reading the byte at `offset` fails, until it is overwritten.
pub fn damaged_head(server: &Server, offset: u64) -> Server {
    static IS_REPAIRED: AtomicBool = AtomicBool::new(false);
    const HANDSHAKE_BYTES: u64 = 24;
    /// The magic number of a reply, and `EIO`.
    const IO_ERROR: [u8; 8] = [0x67, 0x44, 0x66, 0x98, 0, 0, 0, 5];

    let (head, head_socket) = (server.head_socket.clone(), PathBuf::from("/run/damaged.sock"));
    let listener = net::UnixListener::bind(&head_socket).unwrap();
    let relay = move |mut client: &net::UnixStream, mut head: net::UnixStream| -> io::Result<()> {
        let (mut from, mut to) = (head.try_clone()?, client.try_clone()?);
        std::thread::spawn(move || io::copy(&mut from, &mut to));
        io::copy(&mut client.take(HANDSHAKE_BYTES), &mut head)?;

        loop {
            let mut request = [0; 28];
            client.read_exact(&mut request)?;

            let start = u64::from_be_bytes(request[16..24].try_into().unwrap());
            let length = u64::from(u32::from_be_bytes(*request.last_chunk().unwrap()));
            if (start..start + length).contains(&offset) && !IS_REPAIRED.load(SeqCst) {
                if request[7] == 0 {
                    client.write_all(&[&IO_ERROR, &request[8..16]].concat())?;
                    continue;
                }
                IS_REPAIRED.store(true, SeqCst);
            }

            head.write_all(&request)?;
            io::copy(&mut client.take(if request[7] == 1 { length } else { 0 }), &mut head)?;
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

impl Rig {
    pub fn new() -> Self {
        let runtime = Runtime::new().unwrap();
        let listener = runtime.block_on(async { UnixListener::bind(ROUTER) }).unwrap();
        runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(route(client));
            }
        });

        Self { runtime, nodes: [node(0), node(1)], heads: Vec::new() }
    }

    /// Starts a head with the next epoch, on an image that is created or extended.
    pub fn head(&mut self, volume: ResourceId, size_mib: u64) -> Server {
        let file = fs::File::options().create(true).append(true).open(image(volume)).unwrap();
        file.set_len(size_mib << 20).unwrap();

        let head_socket = PathBuf::from(format!("/run/{volume}.sock"));
        let _ = fs::remove_file(&head_socket);

        let mut command = Command::new("qemu-nbd");
        command
            .args(["--persistent", "--shared=16", "--discard=unmap", "--export-name=disk", "--socket"])
            .arg(&head_socket);
        command
            .arg("--image-opts")
            .arg(format!("driver=file,locking=off,discard=unmap,filename={}", image(volume).display()));
        self.heads.push(command.spawn().unwrap());
        wait_until("the head listens", || net::UnixStream::connect(&head_socket).is_ok());

        Server {
            volume,
            epoch: Epoch(self.heads.len() as u64),
            size_mib,
            head_socket,
            local_use: Default::default(),
        }
    }

    /// Puts successive heads behind one socket. To the driver they look like one head, which disconnects when
    /// its volume has grown.
    pub fn lasting(&self, server: &Server) -> Server {
        let (head, head_socket) = (server.head_socket.clone(), PathBuf::from("/run/lasting.sock"));
        let listener = self.runtime.block_on(async { UnixListener::bind(&head_socket) }).unwrap();
        self.runtime.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let head = UnixStream::connect(head.clone());
                tokio::spawn(async move { gateway::pass_to_other(client, head.await?).await });
            }
        });

        Server { head_socket, ..server.clone() }
    }

    pub fn signal_head(&self, server: &Server, signal: Signal) {
        kill_process(Pid::from_child(&self.heads[server.epoch.0 as usize - 1]), signal).unwrap();
    }

    pub fn try_serve(&self, node: usize, server: &Server) -> io::Result<()> {
        self.runtime.block_on(self.nodes[node].serve(server))
    }

    pub fn serve(&self, node: usize, server: &Server) {
        wait_until("the share is served", || {
            self.try_serve(node, server).inspect_err(|error| eprintln!("{error}")).is_ok()
        });
    }

    pub fn stop(&self, node: usize, volume: ResourceId) {
        self.runtime.block_on(self.nodes[node].stop_serving(volume)).unwrap();
    }

    pub fn mount(&self, node: usize, volume: ResourceId) -> PathBuf {
        self.runtime.block_on(self.nodes[node].mount(volume)).unwrap()
    }

    /// A share that is served by the first node.
    pub fn share(&mut self, size_mib: u64) -> Server {
        let server = self.head(volume(1), size_mib);
        self.serve(0, &server);
        server
    }
}

impl Drop for Rig {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let _ = Command::new("sh").args(["-c", "tail -n 20 /run/n?/*-*/*.log"]).status();
        }

        for node in &self.nodes {
            for volume in node.mounted() {
                self.runtime.block_on(node.unmount(volume)).unwrap();
            }
            for (volume, _) in node.served() {
                self.runtime.block_on(node.stop_serving(volume)).unwrap();
            }
            assert!(node.mounted().is_empty() && node.served().is_empty());
        }
    }
}
