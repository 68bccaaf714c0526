//! A client outside the city, which talks to the guest without a break and notes when it is answered.

use std::{
    io::{self, Read, Write},
    net::{IpAddr, TcpStream, UdpSocket},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use rustix::net::{AddressFamily, SocketType, ipproto};
use scp_servers::{now, pause};

use crate::background::lock;

const INTERVAL: Duration = Duration::from_millis(10);
/// A connection that is silent for this long counts as broken.
const ANSWER_WITHIN: Duration = Duration::from_secs(30);
/// An ICMP echo request with its checksum.
const PING: [u8; 8] = [8, 0, 0xf7, 0xff, 0, 0, 0, 0];

#[derive(Default)]
struct Shared {
    answers: Mutex<Vec<Instant>>,
    is_broken: AtomicBool,
}

/// Probes the guest from a thread, which ends when this value is dropped.
pub struct Probe(Arc<Shared>);

impl Probe {
    /// Calls `exchange` in a loop. It returns whether the guest answered.
    fn start(mut exchange: impl FnMut() -> io::Result<bool> + Send + 'static) -> Self {
        let shared = Arc::<Shared>::default();
        let weak = Arc::downgrade(&shared);
        std::thread::spawn(move || {
            while let Some(shared) = weak.upgrade() {
                match exchange() {
                    Ok(true) => lock(&shared.answers).push(now()),
                    Ok(false) => continue,
                    Err(_) => return shared.is_broken.store(true, Ordering::Relaxed),
                }
                pause(INTERVAL);
            }
        });
        Self(shared)
    }

    /// Sends numbers over one connection, and expects each one back.
    pub fn echo(mut stream: TcpStream) -> io::Result<Self> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(ANSWER_WITHIN))?;

        let mut number = 0_u64;
        Ok(Self::start(move || {
            let mut answer = [0; 8];
            number += 1;
            stream.write_all(&number.to_be_bytes())?;
            stream.read_exact(&mut answer)?;
            if answer == number.to_be_bytes() { Ok(true) } else { Err(io::ErrorKind::InvalidData.into()) }
        }))
    }

    /// Pings from the calling thread's network namespace. Unlike TCP, pings do not back off, so they measure
    /// the true length of the guest's pause.
    pub fn ping(address: IpAddr) -> io::Result<Self> {
        let socket =
            UdpSocket::from(rustix::net::socket(AddressFamily::INET, SocketType::RAW, Some(ipproto::ICMP))?);
        socket.connect((address, 0))?;
        socket.set_read_timeout(Some(INTERVAL))?;

        Ok(Self::start(move || {
            let mut packet = [0; 128];
            let _ = socket.send(&PING);
            // The ICMP type follows the IP header; 0 is an echo reply.
            let is_answered = socket.recv(&mut packet).is_ok_and(|length| length > 20 && packet[20] == 0);
            // Discard late replies, which would hide the start of the next pause.
            socket.set_nonblocking(true)?;
            while socket.recv(&mut packet).is_ok() {}
            socket.set_nonblocking(false).map(|()| is_answered)
        }))
    }

    pub fn is_broken(&self) -> bool {
        self.0.is_broken.load(Ordering::Relaxed)
    }

    pub fn has_answer_after(&self, moment: Instant) -> bool {
        lock(&self.0.answers).last().is_some_and(|last| *last > moment)
    }

    /// The longest gap between two answers, among the gaps that end after `since`.
    pub fn longest_pause_ms(&self, since: Instant) -> u64 {
        let answers = lock(&self.0.answers);
        let pauses = answers.windows(2).filter(|pair| pair[1] > since).map(|pair| pair[1] - pair[0]);
        u64::try_from(pauses.max().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
    }
}
