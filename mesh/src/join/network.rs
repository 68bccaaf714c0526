//! The network check before a join: measures the path's packet loss and MTU.

use std::{net::SocketAddr, time::Duration};

use tokio::time::{Instant, sleep, timeout_at};

use super::{JoinError, server::CHECK_DATAGRAM};

/// Number of test packets: enough to tell a cable that loses every tenth packet from a sound one.
const PACKETS: u32 = 20;
/// Size of a test packet. It fits in the 1200 bytes that every QUIC connection starts with. The city may
/// discover a larger path MTU later than the joining server, and could not echo a larger packet until then.
const PACKET_BYTES: usize = 1_100;
/// Pause between two packets, so that the check itself overflows no queue.
const PACE: Duration = Duration::from_millis(5);
/// How long to wait for echoes after the last packet: ten times the longest delay inside a country.
const LAST_ECHO: Duration = Duration::from_secs(1);
/// Maximum lost test packets. With more than a quarter lost, three consecutive heartbeats would be lost every
/// minute.
const LOST_MAX: u32 = PACKETS / 4;
/// A path with a smaller packet size probably runs through a tunnel. On an Ethernet of 1500 bytes, QUIC
/// packets reach 1452.
const DATAGRAM_BYTES_EXPECTED: usize = 1_380;
/// How long path MTU discovery may take.
const MTU_DISCOVERY: Duration = Duration::from_millis(500);

/// Sends padded packets that the city echoes. Returns warnings, and refuses a path that loses too many.
pub(super) async fn check(
    connection: &quinn::Connection,
    address: SocketAddr,
) -> Result<Vec<String>, JoinError> {
    let Some(size) = connection.max_datagram_size() else {
        return Ok(vec!["the city does not take part in the network check".into()]);
    };

    let mut lost = lost_in_a_round(connection, size).await;
    if lost > LOST_MAX {
        // Try once more. A NIC without segmentation offload drops the first batch of packets, and only then
        // does QUIC stop using the offload.
        lost = lost_in_a_round(connection, size).await;
    }

    if lost > LOST_MAX {
        return Err(JoinError::Lossy { address, lost, sent: PACKETS });
    }

    let mut warnings = vec![];
    if lost > 0 {
        warnings.push(format!("{lost} of {PACKETS} packets to {address} were lost"));
    }
    if let Some(warning) = mtu_warning(connection, address).await {
        warnings.push(warning);
    }

    Ok(warnings)
}

/// How many of [`PACKETS`] do not come back.
async fn lost_in_a_round(connection: &quinn::Connection, size: usize) -> u32 {
    let sending = async {
        for number in 0..PACKETS {
            let mut packet = vec![0; size.min(PACKET_BYTES)];
            packet[0] = CHECK_DATAGRAM;
            packet[1] = u8::try_from(number).expect("fewer than 256 packets");
            // A packet that cannot be sent counts as lost.
            let _ = connection.send_datagram(packet.into());
            sleep(PACE).await;
        }
        Instant::now()
    };
    PACKETS - count_echoes(connection, sending).await
}

/// The number of distinct packets that came back in time.
async fn count_echoes(connection: &quinn::Connection, sending: impl Future<Output = Instant>) -> u32 {
    let mut seen = std::collections::BTreeSet::new();
    tokio::pin!(sending);

    let mut last_sent_at = None;
    while seen.len() < PACKETS as usize {
        let until = last_sent_at.map(|last: Instant| last + LAST_ECHO);
        let echo = async {
            match until {
                Some(until) => timeout_at(until, connection.read_datagram()).await.ok(),
                None => Some(connection.read_datagram().await),
            }
        };

        tokio::select! {
            last = &mut sending, if last_sent_at.is_none() => last_sent_at = Some(last),
            echo = echo => match echo {
                Some(Ok(packet)) => {
                    if let Some(&number) = packet.get(1) {
                        seen.insert(number);
                    }
                }
                Some(Err(_)) | None => break,
            },
        }
    }

    u32::try_from(seen.len()).expect("as many as were sent at most")
}

async fn mtu_warning(connection: &quinn::Connection, address: SocketAddr) -> Option<String> {
    let until = Instant::now() + MTU_DISCOVERY;
    loop {
        let size = connection.max_datagram_size().unwrap_or(0);
        if size >= DATAGRAM_BYTES_EXPECTED {
            return None;
        }

        if Instant::now() >= until {
            let mtu = connection.stats().path.current_mtu;
            return Some(format!(
                "packets of more than {mtu} bytes do not reach {address}: set the same MTU (1500 or more) on \
                 every interface between the servers"
            ));
        }

        sleep(Duration::from_millis(20)).await;
    }
}
