//! Sockets in the instance's network namespace. The supervisor itself stays in the node's.

use std::{
    fs::{self, File},
    io,
    net::{Ipv4Addr, SocketAddr},
    os::fd::AsFd,
    sync::Arc,
    time::Duration,
};

use futures::FutureExt;
use rustix::{
    process::Pid,
    thread::{LinkNameSpaceType, move_into_link_name_space},
};
use scp_model::app::order::EnsureInstance;
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream, UdpSocket},
    sync::Semaphore,
};

/// Pause after an error of `accept`, such as a lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const BACKLOG: u32 = 1024;

pub(super) struct Network {
    node: File,
    /// The instance's network namespace, from within which the router connects to it.
    instance: File,
    /// The sandbox's network namespace. It equals `instance`, except that a Compose service has its own.
    sandbox: File,
    /// The sandbox's address, as the instance's namespace reaches it.
    pub(super) address: Ipv4Addr,
}

impl Network {
    pub(super) fn open(order: &EnsureInstance) -> io::Result<Self> {
        Ok(Self {
            node: File::open("/proc/thread-self/ns/net")?,
            instance: File::open(crate::network::path(order.key))?,
            sandbox: File::open(crate::network::sandbox_path(order))?,
            address: crate::bridge::endpoint(order).map_or(Ipv4Addr::LOCALHOST, |(_, address)| address),
        })
    }

    fn socket(&self, within: &File, address: SocketAddr) -> io::Result<TcpSocket> {
        self.create(within, || if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() })
    }

    pub(super) fn bind_udp(&self, address: SocketAddr) -> io::Result<UdpSocket> {
        let socket = self.create(&self.sandbox, || std::net::UdpSocket::bind(address))?;
        socket.set_nonblocking(true)?;
        UdpSocket::from_std(socket)
    }

    /// Creates a socket in the namespace `within`, which the calling thread enters for that.
    fn create<T>(&self, within: &File, new: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let enter =
            |namespace: &File| move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network));
        enter(within)?;
        let socket = new();
        enter(&self.node).expect("a thread can return to the namespace that it came from");
        socket
    }

    /// Connects to a port of the sandbox.
    pub(super) async fn connect(&self, port: u16) -> io::Result<TcpStream> {
        self.connect_to((self.address, port).into()).await
    }

    /// Connects to the sandbox from a [visitor's](crate::visitors) address.
    pub(super) async fn connect_from(&self, source: Ipv4Addr, target: SocketAddr) -> io::Result<TcpStream> {
        let socket = self.socket(&self.instance, target)?;
        socket2::SockRef::from(&socket).set_ip_transparent_v4(true)?;
        socket.set_nodelay(true)?;
        socket.bind((source, 0).into())?;
        socket.connect(target).await
    }

    /// The same for UDP. A client's new socket takes the place of one whose router is gone.
    pub(super) fn connect_udp_from(&self, source: SocketAddr, target: SocketAddr) -> io::Result<UdpSocket> {
        let new = || socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::DGRAM, None);
        let socket = self.create(&self.instance, new)?;
        socket.set_ip_transparent_v4(true)?;
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&source.into())?;
        socket.connect(&target.into())?;
        UdpSocket::from_std(socket.into())
    }

    /// Connects to a port of the instance's namespace, on which the process or the front server listens.
    pub(super) async fn connect_to_front(&self, port: u16) -> io::Result<TcpStream> {
        self.connect_to((Ipv4Addr::LOCALHOST, port).into()).await
    }

    pub(super) async fn connect_to(&self, address: SocketAddr) -> io::Result<TcpStream> {
        let stream = self.socket(&self.instance, address)?.connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(stream)
    }

    pub(super) fn listen(&self, address: SocketAddr) -> io::Result<TcpListener> {
        self.listen_in(&self.sandbox, address)
    }

    pub(super) fn listen_in_front(&self, address: SocketAddr) -> io::Result<TcpListener> {
        self.listen_in(&self.instance, address)
    }

    fn listen_in(&self, within: &File, address: SocketAddr) -> io::Result<TcpListener> {
        let socket = self.socket(within, address)?;
        socket.set_reuseaddr(true)?;
        // Accepted connections inherit this option.
        socket.set_nodelay(true)?;

        if address.is_ipv6() && address.ip().is_unspecified() {
            rustix::net::sockopt::set_ipv6_v6only(&socket, false)?;
        }
        socket.bind(address)?;
        socket.listen(BACKLOG)
    }

    /// Listens at 127.0.0.1, and at ::1 if the kernel has IPv6.
    pub(super) fn listen_at_localhost(&self, port: u16) -> io::Result<Vec<TcpListener>> {
        let v6 = self.listen((std::net::Ipv6Addr::LOCALHOST, port).into()).ok();
        let v4 = self.listen((Ipv4Addr::LOCALHOST, port).into())?;
        Ok(match v6 {
            Some(v6) => vec![v4, v6],
            None => vec![v4],
        })
    }
}

/// A TCP or Unix listener.
pub(super) trait Listener: Send + Sync + 'static {
    type Stream: Send;
    fn next(&self) -> impl Future<Output = io::Result<Self::Stream>> + Send;
}

impl Listener for TcpListener {
    type Stream = TcpStream;
    async fn next(&self) -> io::Result<TcpStream> {
        Ok(self.accept().await?.0)
    }
}

impl Listener for tokio::net::UnixListener {
    type Stream = tokio::net::UnixStream;
    async fn next(&self) -> io::Result<Self::Stream> {
        Ok(self.accept().await?.0)
    }
}

/// Serves each connection in a task. Beyond `connections_max`, which bounds the supervisor's memory, clients wait.
/// Aborting the returned task closes the listener.
pub(super) fn serve<L: Listener, F: Future<Output = io::Result<()>> + Send + 'static>(
    listener: L,
    connections_max: usize,
    handle: impl Fn(L::Stream) -> F + Send + 'static,
) -> tokio::task::JoinHandle<()> {
    let permits = Arc::new(Semaphore::new(connections_max));
    let accepting = async move {
        while let Ok(permit) = permits.clone().acquire_owned().await {
            let Ok(stream) = listener.next().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };

            let connection = handle(stream);
            let serving = async move {
                // Ignore the error: it closes the connection, and the peer cannot be told more.
                let _ = connection.await;
                drop(permit);
            };
            tokio::spawn(serving.boxed());
        }
    };
    // The boxes give all listeners and connections one type of task, which is compiled once.
    tokio::spawn(accepting.boxed())
}

#[derive(Clone, Copy)]
pub(super) enum TcpState {
    Established = 0x01,
    Listening = 0x0A,
}

/// The local ports of TCP sockets in the namespace of a process.
pub(super) fn ports(process: Pid, state: TcpState) -> Vec<u16> {
    let read = |table| {
        fs::read_to_string(format!("/proc/{}/net/{table}", process.as_raw_nonzero())).unwrap_or_default()
    };

    let tables = read("tcp") + &read("tcp6");
    tables.lines().filter_map(|line| local_port(line, state)).collect()
}

/// The local port of a socket in `state`. A line starts with a number, the local and the remote address, and the state,
/// as in `0: 0100007F:1F90 00000000:0000 0A`.
fn local_port(line: &str, state: TcpState) -> Option<u16> {
    let fields: Vec<&str> = line.split_whitespace().take(4).collect();
    let [_number, local, _remote, socket_state] = fields[..] else { return None };
    if u8::from_str_radix(socket_state, 16) != Ok(state as u8) {
        return None;
    }
    u16::from_str_radix(local.rsplit(':').next()?, 16).ok()
}
