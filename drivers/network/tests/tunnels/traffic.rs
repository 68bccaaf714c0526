//! Guests on several servers, and a capture of what passes between them.

use std::{
    net::{IpAddr, UdpSocket},
    time::Duration,
};

use rustix::net::{AddressFamily, SocketType, eth, socket};
use scp_model::network::{
    node::NodeNetwork,
    tunnel::{NodeTunnels, TunnelEncryption},
};

use crate::lab::{
    Guest, Lab, exchange,
    tenants::{Port, Tenants},
};

/// The payload that guests send, and that captures are searched for.
pub const SECRET: &[u8] = b"the mayor's tax return";
const QUIET: Duration = Duration::from_millis(500);

/// The guests `a`, `b`, … with the addresses 10.0.0.11, 10.0.0.12, …, on these servers.
pub fn tenants(nodes: &[usize]) -> Tenants {
    let ports = ["a", "b", "c"].into_iter().zip(nodes).zip(11..);
    Tenants::in_one_network(ports.map(|((name, node), number)| Port::new(name, *node, 101, number)).collect())
}

/// A node's tunnel report; `None` before its first desired state.
pub fn report(lab: &Lab, node: usize) -> Option<NodeTunnels> {
    lab.nodes[node].run(|networks| async move { networks.tunnels().await }).expect("the driver runs").report
}

/// A node's desired state, with the WireGuard public keys that the other nodes report.
pub fn order(lab: &Lab, node: usize, tenants: &Tenants, encryption: TunnelEncryption) -> NodeNetwork {
    let servers: Vec<IpAddr> = lab.nodes.iter().map(|it| it.address).collect();
    let others = (0..servers.len()).filter(|other| *other != node);
    let keys = others.filter_map(|other| Some((servers[other], report(lab, other)?.key?)));
    NodeNetwork { encryption, keys: keys.collect(), ..tenants.order(node, &servers) }
}

/// Applies a node's desired state, and returns the repairs or the error.
pub fn apply_order(lab: &Lab, node: usize, order: NodeNetwork) -> Result<String, String> {
    let done = lab.nodes[node].run(move |networks| async move { networks.apply(&order).await });
    let repairs = done.map_err(|error| error.to_string())?;
    Ok(repairs.into_iter().map(|repair| repair.what).collect::<Vec<_>>().join("; "))
}

/// Gives every node its desired state, and returns the repairs.
pub fn apply(lab: &Lab, tenants: &Tenants, encryption: TunnelEncryption) -> String {
    let each = |node| apply_order(lab, node, order(lab, node, tenants, encryption)).expect("it is applied");
    (0..lab.nodes.len()).map(each).collect()
}

/// Whether [`SECRET`] arrives, in one of three datagrams.
pub fn delivers(from: &Guest, to: &Guest, address: &str) -> bool {
    let (sender, receiver) = (from.datagrams(0), to.datagrams(0));
    let port = receiver.local_addr().expect("it is bound").port();
    receiver.set_read_timeout(Some(QUIET)).expect("above zero");
    (0..3).any(|_| sender.send_to(SECRET, (address, port)).is_ok() && receiver.recv(&mut [0; 64]).is_ok())
}

/// Sends a megabyte each way over TCP.
pub fn transfer(client: &Guest, server: &Guest, address: &str) {
    exchange(client, server, address, &SECRET.repeat(50_000));
}

pub fn has_secret(bytes: &[u8]) -> bool {
    bytes.windows(SECRET.len()).any(|window| window == SECRET)
}

/// The frames on all interfaces of a namespace during some work, as far as the socket's buffer holds them.
pub fn capture(at: &Guest, work: impl FnOnce()) -> Vec<u8> {
    let packets = at.inside(|| socket(AddressFamily::PACKET, SocketType::RAW, Some(eth::ALL)));
    let packets = UdpSocket::from(packets.expect("root may capture"));
    rustix::net::sockopt::set_socket_recv_buffer_size_force(&packets, 64 << 20).expect("root may");
    work();
    packets.set_read_timeout(Some(Duration::from_millis(100))).expect("above zero");

    let (mut frames, mut frame) = (Vec::new(), vec![0; 1 << 16]);
    while let Ok(length) = packets.recv(&mut frame) {
        frames.extend(&frame[..length]);
    }
    frames
}
