//! ARP for floating IPs: announces an address, probes whether another machine has it, and receives other machines'
//! announcements.
//!
//! ```text
//! hardware, protocol, lengths   operation   sender: MAC, IPv4      target: MAC, IPv4
//! 00 01  08 00  06 04           00 01       02 … 05  10.77.0.200   00 … 00  10.77.0.200
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::Ipv4Addr,
    os::fd::{AsRawFd, OwnedFd},
    time::Duration,
};

use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
    net::{AddressFamily, RecvFlags, SocketFlags, SocketType, eth, recv, socket_with},
};
use scp_model::network::node::Mac;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

const BYTES: usize = 28;
const BROADCAST: Mac = [0xff; 6];
/// The target's MAC in an ordinary request.
pub(crate) const UNKNOWN: Mac = [0; 6];
/// The target's MAC in a probe for an address's former holder. Kernels ignore that field, and its ARP filter reads it.
pub(crate) const PROBE_TARGET: Mac = [0x02, 0x53, 0x43, 0, 0, 2];
/// The target's MAC in a request for an address that is assigned to the sender. A rebuilt city gives that address up.
const RECLAIM_TARGET: Mac = [0x02, 0x53, 0x43, 0, 0, 3];
const ETHER_TYPE: [u8; 2] = [8, 6];
/// The start of every packet: Ethernet, IPv4, and the lengths of their addresses.
const FIXED: [u8; 6] = [0, 1, 8, 0, 6, 4];

/// Timeout for an ARP reply. Neighbours reply within a fraction of a millisecond, but a busy one gets extra
/// time because its address would otherwise be taken over.
const ANSWER_WITHIN: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Request,
    Reply,
}

/// The sender's details in an ARP packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Said {
    pub(crate) mac: Mac,
    pub(crate) address: Ipv4Addr,
    /// The packet announces its sender's address and asks for no other.
    pub(crate) is_announcement: bool,
    /// The packet's recipient. A previous holder of an address replies to our announcement, and the recipient
    /// distinguishes that reply from a new claim.
    pub(crate) to: Mac,
    /// The address that the sender will claim as soon as no other machine answers for it.
    pub(crate) reclaims: Option<Ipv4Addr>,
}

/// An interface as the sender of ARP packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Speaker {
    pub(crate) index: u32,
    pub(crate) mac: Mac,
    /// The server's own address on the interface, or the unspecified address if it has none.
    pub(crate) address: Ipv4Addr,
}

fn packet(
    operation: Operation,
    mac: Mac,
    address: Ipv4Addr,
    target_mac: Mac,
    target_address: Ipv4Addr,
) -> [u8; BYTES] {
    let operation = match operation {
        Operation::Request => [0, 1],
        Operation::Reply => [0, 2],
    };
    let parts: [&[u8]; 6] =
        [&FIXED, &operation, &mac, &address.octets(), &target_mac, &target_address.octets()];
    parts.concat().try_into().expect("the parts have 28 bytes together")
}

pub(crate) fn parse(packet: &[u8]) -> Option<Said> {
    let packet: &[u8; BYTES] = packet.first_chunk()?;
    if packet[..6] != FIXED {
        return None;
    }
    let address = |at: usize| Ipv4Addr::from([packet[at], packet[at + 1], packet[at + 2], packet[at + 3]]);
    let mac = |at: usize| packet[at..at + 6].try_into().expect("six bytes are a hardware address");

    // The module's documentation shows the layout.
    let sender_mac = mac(8);
    let sender_address = address(14);
    let target_mac = mac(18);
    let target_address = address(24);
    Some(Said {
        mac: sender_mac,
        address: sender_address,
        is_announcement: sender_address == target_address,
        to: target_mac,
        reclaims: (target_mac == RECLAIM_TARGET).then_some(target_address),
    })
}

/// Opens a socket that receives all ARP packets of the calling thread's network namespace.
pub(crate) fn listen() -> io::Result<OwnedFd> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    Ok(socket_with(AddressFamily::PACKET, SocketType::DGRAM, flags, Some(eth::ARP))?)
}

/// Returns the next packet, or `None` if none is waiting.
fn receive(socket: &OwnedFd) -> io::Result<Option<Said>> {
    loop {
        let mut buffer = [0; 64];
        match recv(socket, &mut buffer[..], RecvFlags::empty()) {
            Ok((_, length)) => match parse(&buffer[..length.min(64)]) {
                Some(said) => return Ok(Some(said)),
                None => continue,
            },
            Err(Errno::AGAIN) => return Ok(None),
            // Keep reading if an interface has gone down, because the socket receives from all interfaces.
            Err(Errno::INTR | Errno::NETDOWN) => continue,
            Err(error) => return Err(error.into()),
        }
    }
}

pub(crate) fn send(socket: &OwnedFd, index: u32, packet: &[u8]) -> io::Result<()> {
    broadcast(socket, index, u16::from_be_bytes(ETHER_TYPE), packet)
}

pub(crate) fn broadcast(socket: &OwnedFd, index: u32, ether_type: u16, packet: &[u8]) -> io::Result<()> {
    let word = |number: i32| u16::try_from(number).expect("the constant fits its field");
    let mut mac = [0; 8];
    mac[..6].copy_from_slice(&BROADCAST);

    let to = libc::sockaddr_ll {
        sll_family: word(libc::AF_PACKET),
        sll_protocol: ether_type.to_be(),
        sll_ifindex: i32::try_from(index).map_err(io::Error::other)?,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 6,
        sll_addr: mac,
    };

    let length = libc::socklen_t::try_from(size_of_val(&to)).expect("an address is short");
    // SAFETY: the call reads the packet and the address, both of the length given, and keeps neither.
    #[allow(unsafe_code, reason = "no safe wrapper has addresses of packet sockets")]
    let sent = unsafe {
        let to = std::ptr::from_ref(&to).cast::<libc::sockaddr>();
        libc::sendto(socket.as_raw_fd(), packet.as_ptr().cast(), packet.len(), 0, to, length)
    };
    if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Sends gratuitous ARP for the addresses from the speaker's interface, both as requests and as replies,
/// because some hosts accept only one kind.
pub(crate) fn announce(speaker: Speaker, addresses: &BTreeSet<Ipv4Addr>) -> io::Result<()> {
    let socket = listen()?;
    for address in addresses {
        send(&socket, speaker.index, &packet(Operation::Request, speaker.mac, *address, UNKNOWN, *address))?;
        send(&socket, speaker.index, &packet(Operation::Reply, speaker.mac, *address, BROADCAST, *address))?;
    }
    Ok(())
}

/// Announces an address in the name of a host behind an interface: the frame has the host's MAC as its source.
pub(crate) fn announce_host(index: u32, mac: Mac, address: Ipv4Addr) -> io::Result<()> {
    let socket = socket_with(AddressFamily::PACKET, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    let request = packet(Operation::Request, mac, address, UNKNOWN, address);
    let parts: [&[u8]; 4] = [&BROADCAST, &mac, &ETHER_TYPE, &request];
    send(&socket, index, &parts.concat())
}

/// Returns the addresses that another machine answers for, each with that machine's MAC.
pub(crate) fn ask(speaker: Speaker, addresses: &BTreeSet<Ipv4Addr>) -> io::Result<BTreeMap<Ipv4Addr, Mac>> {
    ask_among(speaker, addresses, |mac| mac != speaker.mac)
}

/// Like [`ask`], but only the machines whose MAC `counts` are heard.
pub(crate) fn ask_among(
    speaker: Speaker,
    addresses: &BTreeSet<Ipv4Addr>,
    counts: impl Fn(Mac) -> bool,
) -> io::Result<BTreeMap<Ipv4Addr, Mac>> {
    request(speaker, addresses, UNKNOWN, ANSWER_WITHIN, |said| counts(said.mac))
}

/// Like [`ask`], for addresses that the speaker wants back.
pub(crate) fn reclaim(
    speaker: Speaker,
    addresses: &BTreeSet<Ipv4Addr>,
) -> io::Result<BTreeMap<Ipv4Addr, Mac>> {
    request(speaker, addresses, RECLAIM_TARGET, ANSWER_WITHIN, |said| said.mac != speaker.mac)
}

/// Returns the addresses for which another machine replies in time, each with that machine's MAC.
pub(crate) fn holders(
    speaker: Speaker,
    addresses: &BTreeSet<Ipv4Addr>,
    within: Duration,
) -> io::Result<BTreeMap<Ipv4Addr, Mac>> {
    request(speaker, addresses, UNKNOWN, within, |said| said.to == speaker.mac && said.mac != speaker.mac)
}

/// Whether the machine `holder` replies in time to a request for the address, with `target` as the target's MAC.
pub(crate) fn answers(
    speaker: Speaker,
    address: Ipv4Addr,
    target: Mac,
    holder: Mac,
    within: Duration,
) -> io::Result<bool> {
    let counts = |said: &Said| said.to == speaker.mac && said.mac == holder;
    Ok(!request(speaker, &[address].into(), target, within, counts)?.is_empty())
}

/// Whether a host replies to an ARP request from `speaker`. The host's other ARP packets do not count,
/// because they may have arrived at another interface.
pub(crate) fn is_answered(speaker: Speaker, host: Ipv4Addr) -> io::Result<bool> {
    Ok(!request(speaker, &[host].into(), UNKNOWN, ANSWER_WITHIN, |said| said.to == speaker.mac)?.is_empty())
}

fn request(
    speaker: Speaker,
    addresses: &BTreeSet<Ipv4Addr>,
    target: Mac,
    within: Duration,
    counts: impl Fn(&Said) -> bool,
) -> io::Result<BTreeMap<Ipv4Addr, Mac>> {
    let socket = listen()?;
    for address in addresses {
        let request = packet(Operation::Request, speaker.mac, speaker.address, target, *address);
        send(&socket, speaker.index, &request)?;
    }

    let mut answered = BTreeMap::new();
    let until = Instant::now() + within;
    while answered.len() < addresses.len() {
        while let Some(said) = receive(&socket)? {
            if counts(&said) && addresses.contains(&said.address) {
                answered.insert(said.address, said.mac);
            }
        }

        let left = until.saturating_duration_since(Instant::now());
        if left.is_zero() || answered.len() == addresses.len() {
            break;
        }

        let left = Timespec::try_from(left).map_err(io::Error::other)?;
        match poll(&mut [PollFd::new(&socket, PollFlags::IN)], Some(&left)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }

    Ok(answered)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = parse(&bytes);
            let _ = parse(&[&FIXED, &bytes[..]].concat());
        }
    }

    #[test]
    fn an_announcement_names_its_sender_as_what_it_asks_for() {
        let (mac, address) = ([2, 0, 0, 0, 0, 5], Ipv4Addr::new(10, 77, 0, 200));
        let announced = packet(Operation::Request, mac, address, [0; 6], address);
        assert_eq!(
            parse(&announced),
            Some(Said { mac, address, is_announcement: true, to: [0; 6], reclaims: None })
        );
        let asked = packet(Operation::Request, mac, address, [0; 6], Ipv4Addr::new(10, 77, 0, 1));
        assert_eq!(
            parse(&asked),
            Some(Said { mac, address, is_announcement: false, to: [0; 6], reclaims: None })
        );
        assert_eq!(parse(&asked[..27]), None);
        assert_eq!(parse(&[0; 28]), None);
    }
}
