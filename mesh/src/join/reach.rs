//! The reachability check before a join: whether the city's packets reach this server's advertised address.
//!
//! Nothing listens on that address yet. The check therefore sends a packet from it that every QUIC endpoint must answer: one
//! with a version that does not exist (RFC 9000, section 6). This detects an address of another network, or a port that a
//! firewall blocks, before the token is used.

use std::{io, net::SocketAddr, time::Duration};

use tokio::{net::UdpSocket, time::timeout};

use super::JoinError;

const TRIES: usize = 5;
const ANSWER_WITHIN: Duration = Duration::from_millis(400);
/// The smallest packet that a QUIC server has to answer.
const PACKET_BYTES: usize = 1_200;
/// A reserved QUIC version, which makes any server reply with its list of supported versions.
const NO_VERSION: [u8; 4] = [0x1a, 0x2a, 0x3a, 0x4a];
/// A long header consists of its form and its version, then two connection ids of eight bytes, each prefixed
/// with its length.
const LONG_HEADER: u8 = 0xc0;
const ID: [u8; 9] = [8, b's', b'c', b'p', b'-', b'j', b'o', b'i', b'n'];

/// Checks that the city's packets reach the `advertised` address. `seen_at` is this server's source address
/// as the city sees it, for the error message.
pub(super) async fn check(
    city: SocketAddr,
    advertised: SocketAddr,
    seen_at: SocketAddr,
) -> Result<(), JoinError> {
    // An error means that no local interface has the advertised address. Assume that it is forwarded to this
    // server (NAT), and let the check pass.
    if city.is_ipv4() == advertised.is_ipv4() && is_answered(advertised, city).await.unwrap_or(true) {
        return Ok(());
    }
    Err(JoinError::NotReached { address: advertised, city, seen_at: seen_at.ip() })
}

async fn is_answered(from: SocketAddr, city: SocketAddr) -> io::Result<bool> {
    let socket = UdpSocket::bind(from).await?;
    let mut packet = [&[LONG_HEADER][..], &NO_VERSION, &ID, &ID].concat();
    packet.resize(PACKET_BYTES, 0);
    for _ in 0..TRIES {
        socket.send_to(&packet, city).await?;
        let mut answer = [0; PACKET_BYTES];
        let heard = timeout(ANSWER_WITHIN, socket.recv_from(&mut answer)).await;
        // A version negotiation packet has version 0, followed by the supported versions.
        if matches!(heard, Ok(Ok((bytes, by))) if by == city && bytes > 5 && answer[1..5] == [0; 4]) {
            return Ok(true);
        }
    }

    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::scene;

    #[tokio::test]
    async fn a_node_answers_and_what_is_lost_on_its_way_is_noticed() {
        let scene = scene().await;
        let (free, here) = (SocketAddr::from(([127, 0, 0, 1], 0)), scene.mesh.local_address());
        assert!(is_answered(free, here).await.expect("loopback is there"));
        assert!(check(here, free, free).await.is_ok());

        let silent = UdpSocket::bind(free).await.expect("a free port");
        let there = silent.local_addr().expect("it is bound");
        let refused = check(there, free, ([192, 0, 2, 7], 1).into()).await.expect_err("nobody answers");
        assert_eq!(refused.code(), "address_not_reached");
        assert!(refused.remedy().contains("--listen 192.0.2.7"), "{}", refused.remedy());
    }

    #[tokio::test]
    async fn an_address_that_others_forward_is_left_to_them() {
        let scene = scene().await;
        let elsewhere = ([192, 0, 2, 1], 7600).into();
        assert!(check(scene.mesh.local_address(), elsewhere, elsewhere).await.is_ok());
    }
}
