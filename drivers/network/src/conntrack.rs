//! Reads and changes the tracked connections of the calling thread's network namespace.
//!
//! The connections of a migrated guest are copied. Without them, the new node would take the next packet of a download for an
//! unsolicited one. Those that ended at the old node's router, as a database's do, are reset instead.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket},
};

use rustix::net::{AddressFamily, SendFlags, SocketFlags, SocketType, bind, ipproto, sendto, socket_with};

use crate::{NetworkError, tools};

/// The output of `conntrack` for the TCP and UDP flows with these addresses.
pub(crate) fn list(addresses: &[IpAddr]) -> Result<String, NetworkError> {
    let is_of_guest = |line: &&str| {
        let mut sources =
            line.split(' ').filter_map(|word| word.strip_prefix("src=")?.parse::<IpAddr>().ok());
        sources.any(|source| addresses.contains(&source))
    };
    let listing = tools::run("conntrack", &["-L"], "")?;
    Ok(listing.lines().filter(is_of_guest).filter_map(insertion).map(|line| line + "\n").collect())
}

/// Inserts the connections that [`list`] has returned on another node, except those that ended at its router.
pub(crate) fn insert(lines: &str) -> Result<(), NetworkError> {
    let lasting: String = lines.split_inclusive('\n').filter(|line| local_ends(line).is_none()).collect();
    if lasting.is_empty() {
        return Ok(());
    }
    tools::run("conntrack", &["--load-file", "-"], &lasting).map(drop)
}

/// Makes a migrated guest notice that its connections with the old node's router have ended. A guest that only waits
/// for an answer would never send the packet to which this router replies with a reset.
pub(crate) fn reset_local(lines: &str) -> io::Result<()> {
    lines.lines().filter_map(local_ends).try_for_each(|[router, guest]| provoke_ack(router, guest))
}

/// The router's end and the guest's, if an [`insertion`] describes a TCP connection between them.
fn local_ends(line: &str) -> Option<[SocketAddr; 2]> {
    let words: Vec<&str> = line.strip_prefix("-A -p tcp ")?.split_whitespace().collect();
    let value = |option: &str| words.windows(2).find(|pair| pair[0] == option).map(|pair| pair[1]);
    let end =
        |address, port| Some(SocketAddr::new(value(address)?.parse().ok()?, value(port)?.parse().ok()?));
    let client = end("-s", "--sport")?;
    let server = end("-d", "--dport")?;

    let is_local = |end: &SocketAddr| UdpSocket::bind((end.ip(), 0)).is_ok();
    [[client, server], [server, client]].into_iter().find(|ends| is_local(&ends[0]))
}

/// Sends an empty segment outside the connection's window, which its receiver must acknowledge.
fn provoke_ack(from: SocketAddr, to: SocketAddr) -> io::Result<()> {
    /// A header of five words, and the flag ACK.
    const LENGTH_AND_FLAGS: u16 = 0x5010;
    const CHECKSUM: usize = 8;
    const PROTOCOL_TCP: u16 = 6;
    const SEGMENT_BYTES: u16 = 20;

    // The header in 16-bit words: ports, sequence and acknowledgement numbers, flags, window, checksum, urgent pointer.
    let mut header = [from.port(), to.port(), 0, 0, 0, 0, LENGTH_AND_FLAGS, u16::MAX, 0, 0];

    // The checksum also covers both addresses, the protocol's number and the segment's length.
    let addresses = [from, to].into_iter().flat_map(|end| match end.ip() {
        IpAddr::V4(address) => address.to_ipv6_compatible().segments(),
        IpAddr::V6(address) => address.segments(),
    });
    let sum = addresses.chain([PROTOCOL_TCP, SEGMENT_BYTES]).chain(header).fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(word);
        sum + u16::from(carry)
    });
    header[CHECKSUM] = !sum;

    let family = if to.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = socket_with(family, SocketType::RAW, SocketFlags::CLOEXEC, Some(ipproto::TCP))?;
    bind(&socket, &SocketAddr::new(from.ip(), 0))?;
    sendto(
        &socket,
        &header.map(u16::to_be_bytes).concat(),
        SendFlags::empty(),
        &SocketAddr::new(to.ip(), 0),
    )?;
    Ok(())
}

/// Deletes the tracked connections to one of these addresses, in either direction.
///
/// Each run of `conntrack` scans the whole kernel table, which takes 15 ms or more and adds to a migrated
/// guest's pause. Most addresses have no connections, so one listing first finds which deletions are needed.
pub(crate) fn delete_to(addresses: &BTreeSet<Ipv4Addr>) -> Result<(), NetworkError> {
    if addresses.is_empty() {
        return Ok(());
    }
    let listing = tools::run("conntrack", &["-L", "-f", "ipv4"], "")?;
    filters_to(addresses, &listing).into_iter().try_for_each(|(side, at)| delete(&[side, &at.to_string()]))
}

/// Returns the `conntrack` filters for these addresses that match at least one connection in `listing`.
fn filters_to(addresses: &BTreeSet<Ipv4Addr>, listing: &str) -> BTreeSet<(&'static str, Ipv4Addr)> {
    let filters = listing.lines().flat_map(|line| {
        let destinations = line.split(' ').filter_map(|word| word.strip_prefix("dst=")?.parse().ok());
        ["--orig-dst", "--reply-dst"].into_iter().zip(destinations)
    });
    filters.filter(|(_, address)| addresses.contains(address)).collect()
}

/// Deletes the connections that match a filter of `conntrack`.
pub(crate) fn delete(filter: &[&str]) -> Result<(), NetworkError> {
    match tools::run("conntrack", &[&["-D"], filter].concat(), "") {
        Ok(_) => Ok(()),
        // `conntrack` fails when nothing matches.
        Err(NetworkError::Tool { why, .. }) if why.contains(" 0 flow entries") => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the `conntrack` arguments that recreate an answered flow, including its NAT.
fn insertion(line: &str) -> Option<String> {
    let words: Vec<&str> = line.split_whitespace().collect();

    // Each key appears twice: for the original direction, and for the reply.
    let values = |key: &str| -> Option<[&str; 2]> {
        words.iter().filter_map(|word| word.strip_prefix(key)).collect::<Vec<_>>().try_into().ok()
    };
    let [from, reply_from] = values("src=")?;
    let [to, reply_to] = values("dst=")?;
    let [from_port, reply_from_port] = values("sport=")?;
    let [to_port, reply_to_port] = values("dport=")?;

    let protocol = *words.first()?;
    let timeout = words.get(2)?;
    let state = match protocol {
        "tcp" if words.contains(&"ESTABLISHED") => " --state ESTABLISHED",
        "udp" if !words.contains(&"[UNREPLIED]") => "",
        _ => return None,
    };

    let mut line = format!(
        "-A -p {protocol} -s {from} -d {to} --sport {from_port} --dport {to_port} -t {timeout} -u SEEN_REPLY,ASSURED{state}"
    );
    if (reply_to, reply_to_port) != (from, from_port) {
        line.push_str(&format!(" --src-nat {reply_to}:{reply_to_port}"));
    }
    if (reply_from, reply_from_port) != (to, to_port) {
        line.push_str(&format!(" --dst-nat {reply_from}:{reply_from_port}"));
    }

    // Keep the conntrack mark, which identifies a connection that came through another node's floating IP.
    let mark = words.iter().find_map(|word| word.strip_prefix("mark=")).filter(|mark| *mark != "0");
    if let Some(mark) = mark {
        line.push_str(&format!(" --mark {mark}"));
    }
    Some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_addresses_with_connections_are_deleted_on_their_side() {
        let listing = "icmp     1 29 src=192.0.2.1 dst=10.77.0.1 type=8 code=0 id=7 [UNREPLIED] src=10.0.0.5 dst=192.0.2.1 type=0\n\
                       udp      17 9 src=10.77.0.3 dst=192.0.2.1 sport=1 dport=53 src=192.0.2.1 dst=10.77.0.2 sport=53 dport=1";
        let [first, second, third] = [1, 2, 3].map(|last| Ipv4Addr::new(10, 77, 0, last));
        let expected = [("--orig-dst", first), ("--reply-dst", second)];
        assert_eq!(filters_to(&[first, second, third].into(), listing), expected.into());
    }

    #[test]
    fn an_answered_flow_is_inserted_with_its_translation() {
        let download = "tcp      6 431999 ESTABLISHED src=10.0.0.5 dst=192.0.2.1 sport=4000 dport=80 \
                        src=192.0.2.1 dst=10.77.0.200 sport=80 dport=4000 [ASSURED] mark=0 use=1";
        let expected = "-A -p tcp -s 10.0.0.5 -d 192.0.2.1 --sport 4000 --dport 80 -t 431999 -u SEEN_REPLY,ASSURED \
                        --state ESTABLISHED --src-nat 10.77.0.200:4000";
        assert_eq!(insertion(download).as_deref(), Some(expected));
        assert_eq!(insertion(&download.replace("ESTABLISHED", "TIME_WAIT")), None);
    }
}
