//! A service's name server, at the address of Docker's embedded DNS server. Some programs, such as nginx with
//! `resolver`, ignore `/etc/hosts`.
//!
//! It answers for the names of that file, and forwards other queries to the project's name server. It forwards all TCP
//! connections, because its own answers are never truncated. For an internal service it forwards nothing.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use scp_model::app::order::EnsureInstance;
use tokio::{
    io::copy_bidirectional,
    net::{TcpStream, UdpSocket},
    sync::Semaphore,
    time::timeout,
};

use super::{Instance, net};
use crate::{bridge, filesystem, job::image::ImageConfig};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const PORT: u16 = 53;
const HEADER_BYTES: usize = 12;
const MESSAGE_BYTES_MAX: usize = 4096;
const FORWARDED_MAX: usize = 256;
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
const NO_ERROR: u8 = 0;
const SERVER_FAILURE: u8 = 2;
/// Type A, class IN.
const IPV4_QUESTION: [u8; 4] = [0, 1, 0, 1];
/// A pointer to the question's name, its type and class, a TTL of 60 seconds, and the address's length.
const IPV4_RECORD: [u8; 12] = [0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4];

/// The address of the sandbox's DNS server. `None` if the sandbox is not a service's, or the image needs the
/// DNS port itself.
pub(crate) fn address(order: &EnsureInstance, image: Option<&ImageConfig>) -> Option<Ipv4Addr> {
    if !order.program.is_composed() || image?.tcp_ports().contains(&PORT) {
        return None;
    }
    Some(ADDRESS)
}

pub(super) fn listen(instance: &Arc<Instance>, image: Option<&ImageConfig>) -> io::Result<()> {
    let Some(address) = address(&instance.spec.order, image) else { return Ok(()) };
    let address = SocketAddr::from((address, PORT));
    let own = instance.clone();
    tokio::spawn(serve(instance.clone(), Arc::new(instance.network.bind_udp(address)?)));
    net::serve(instance.network.listen(address)?, FORWARDED_MAX, move |client| {
        let forwarded = timeout(ANSWER_WITHIN, forward_stream(own.clone(), client));
        async move { forwarded.await.unwrap_or(Ok(())) }
    });

    Ok(())
}

fn upstream(instance: &Instance) -> io::Result<SocketAddr> {
    if bridge::is_confined(&instance.spec.order) {
        return Err(io::ErrorKind::NetworkUnreachable.into());
    }

    let mut addresses = instance.spec.order.card.iter().flat_map(|card| &card.addresses);
    let ipv4 =
        addresses.find(|address| address.gateway.is_ipv4()).ok_or(io::ErrorKind::NetworkUnreachable)?;
    Ok(SocketAddr::new(ipv4.gateway, PORT))
}

async fn forward_stream(instance: Arc<Instance>, mut client: TcpStream) -> io::Result<()> {
    let address = upstream(&instance)?;
    let mut server = instance.network.connect_to(address).await?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

async fn forward(instance: &Instance, query: &[u8]) -> io::Result<Vec<u8>> {
    let address = upstream(instance)?;
    let mut answer = vec![0; MESSAGE_BYTES_MAX];
    let socket = instance.network.bind_udp((Ipv4Addr::UNSPECIFIED, 0).into())?;
    socket.connect(address).await?;
    socket.send(query).await?;

    let length = timeout(ANSWER_WITHIN, socket.recv(&mut answer)).await??;
    answer.truncate(length);
    Ok(answer)
}

/// Serves DNS queries. Errors are ignored, because clients repeat a query whose response is lost.
async fn serve(instance: Arc<Instance>, socket: Arc<UdpSocket>) {
    let hosts = filesystem::hosts(&instance.spec);
    let permits = Arc::new(Semaphore::new(FORWARDED_MAX));
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    loop {
        let Ok((length, client)) = socket.recv_from(&mut buffer).await else { continue };
        let query = buffer[..length].to_vec();
        let Some((name, end)) = question(&query) else { continue };
        if let Some(address) = find(&hosts, &name) {
            let _ = socket.send_to(&reply(&query[..end], Some(address)), client).await;
        } else if let Ok(permit) = permits.clone().try_acquire_owned() {
            let instance = instance.clone();
            let socket = socket.clone();
            tokio::spawn(async move {
                let answer = forward(&instance, &query).await.unwrap_or_else(|_| reply(&query[..end], None));
                let _ = socket.send_to(&answer, client).await;
                drop(permit);
            });
        }
    }
}

/// The name in a standard query with one question, and the offset of that question's end.
pub(super) fn question(query: &[u8]) -> Option<(String, usize)> {
    let header = query.get(..HEADER_BYTES)?;
    // The first five bits of the flags are QR and the opcode, which are zero in a standard query.
    let is_standard_query = header[2] & 0xf8 == 0;
    let question_count = u16::from_be_bytes([header[4], header[5]]);
    if !is_standard_query || question_count != 1 {
        return None;
    }

    // Each label follows its length, and a length of zero ends the name.
    let mut labels = Vec::new();
    let mut at = HEADER_BYTES;
    while let length @ 1.. = usize::from(*query.get(at)?) {
        labels.push(String::from_utf8_lossy(query.get(at + 1..=at + length)?));
        at += 1 + length;
    }

    let end = at + 1 + IPV4_QUESTION.len();
    (end <= query.len()).then(|| (labels.join("."), end))
}

pub(super) fn find(hosts: &str, name: &str) -> Option<Ipv4Addr> {
    let mut lines = hosts.lines().filter_map(|line| line.split_once(' '));
    let (address, _) =
        lines.find(|(_, names)| names.split(' ').any(|host| host.eq_ignore_ascii_case(name)))?;
    address.parse().ok()
}

/// Builds the reply to `query`, which ends with its question. Without an address, it reports a failure.
pub(super) fn reply(query: &[u8], address: Option<Ipv4Addr>) -> Vec<u8> {
    let mut reply = query.to_vec();
    // Set the flags QR and RA, and copy RD from the query.
    reply[2] = 0x80 | (query[2] & 0x01);
    reply[3] = 0x80 | if address.is_some() { NO_ERROR } else { SERVER_FAILURE };
    // Clear the counts of answer, authority and additional records.
    reply[6..HEADER_BYTES].fill(0);

    if query.ends_with(&IPV4_QUESTION)
        && let Some(address) = address
    {
        // Count one answer.
        reply[7] = 1;
        reply.extend(IPV4_RECORD.into_iter().chain(address.octets()));
    }

    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_has_an_ipv4_address_and_no_other_records() {
        let mut query = b"id\x01\0\0\x01\0\0\0\0\0\0\x03PHP\0\0\x01\0\x01".to_vec();
        assert!((0..query.len()).all(|length| question(&query[..length]).is_none()));

        let (name, end) = question(&query).unwrap();
        let address = find("::1 localhost\n172.17.255.2 php\n", &name);
        let answer = reply(&query[..end], address);
        assert!(answer.starts_with(b"id\x81\x80\0\x01\0\x01") && answer.ends_with(&[4, 172, 17, 255, 2]));

        query[end - 3] = 28;
        assert!(reply(&query, address).starts_with(b"id\x81\x80\0\x01\0\0"));
    }
}
