//! Ends TCP connections whose peer has died without closing them, so that it loses its locks.
//!
//! Keepalive probes find a dead peer on an idle connection only. With unacknowledged data the kernel retransmits for a quarter
//! of an hour. `TCP_USER_TIMEOUT` would shorten that, but it also ends the connection to a live peer that does not read for a
//! while, such as a dump that is piped into a slow program. So [`Monitored`] checks the kernel's counters itself.

use std::{
    io,
    os::fd::{AsRawFd, OwnedFd},
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use rustix::net::{Shutdown, shutdown, sockopt};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::TcpStream,
    time::{Interval, MissedTickBehavior, interval},
};

const PROBE_AFTER: Duration = Duration::from_secs(10);
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
const PROBES_MAX: u32 = 4;
/// Silence limit, equal to the time that keepalive probes take to find a dead peer.
const SILENCE_MS_MAX: u32 = 30_000;
/// Time after which unacknowledged data is discarded. It is longer than the recovery from an ordinary packet
/// loss.
const DISCARD_AFTER_MS: u32 = 5_000;

/// The socket below a stream.
pub struct Socket(OwnedFd);

impl Socket {
    /// Turns on keepalive probes.
    pub fn of(stream: &TcpStream) -> io::Result<Self> {
        sockopt::set_socket_keepalive(stream, true)?;
        sockopt::set_tcp_keepidle(stream, PROBE_AFTER)?;
        sockopt::set_tcp_keepintvl(stream, PROBE_INTERVAL)?;
        sockopt::set_tcp_keepcnt(stream, PROBES_MAX)?;
        Ok(Self(rustix::io::fcntl_dupfd_cloexec(stream, 0)?))
    }

    /// Wraps `stream`, so that it is shut down when its peer stops responding. `stream` is this socket's TCP
    /// stream, or TLS on top of it.
    pub fn monitor<S>(self, stream: S) -> Monitored<S> {
        let mut checks = interval(PROBE_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Monitored { stream, socket: self, checks }
    }

    /// Whether the peer has acknowledged nothing for this long, although data or probes were sent to it.
    fn is_peer_silent(&self, silence_ms: u32) -> bool {
        let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
        #[allow(unsafe_code, reason = "no safe wrapper has TCP_INFO")]
        // SAFETY: the struct consists of integers, for which zeroes are valid. The kernel writes at most `length` bytes to it.
        let (result, info) = unsafe {
            let mut info: libc::tcp_info = std::mem::zeroed();
            let socket = self.0.as_raw_fd();
            let to = (&raw mut info).cast();
            (libc::getsockopt(socket, libc::IPPROTO_TCP, libc::TCP_INFO, to, &raw mut length), info)
        };

        // A peer that does not read still answers each window probe, so at most one is outstanding.
        let is_unanswered = info.tcpi_retransmits > 0 || info.tcpi_probes > 1;
        result == 0 && is_unanswered && info.tcpi_last_ack_recv > silence_ms
    }
}

impl Drop for Socket {
    /// Discards unsent data. The kernel would otherwise retransmit it for minutes, and a write that its
    /// sender has given up could arrive after newer ones.
    fn drop(&mut self) {
        if self.is_peer_silent(DISCARD_AFTER_MS) {
            let _ = sockopt::set_socket_linger(&self.0, Some(Duration::ZERO));
        }
    }
}

/// A stream that is shut down when its peer has acknowledged nothing for half a minute.
pub struct Monitored<S> {
    stream: S,
    socket: Socket,
    checks: Interval,
}

impl<S> Monitored<S> {
    fn check<T>(&mut self, context: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        while polled.is_pending() && self.checks.poll_tick(context).is_ready() {
            if self.socket.is_peer_silent(SILENCE_MS_MAX) {
                // Shutting down both directions also wakes a task that is blocked on the stream's other half.
                shutdown(&self.socket.0, Shutdown::Both)?;
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        polled
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Monitored<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        to: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_read(context, to);
        self.check(context, polled)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Monitored<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write(context, bytes);
        self.check(context, polled)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(context);
        self.check(context, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(context);
        self.check(context, polled)
    }
}
