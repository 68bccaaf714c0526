//! The contract suite of the tunnel layer. A back end runs on one server, and the kernel's VXLAN on the others.
//!
//! `cargo xtask test tunnels` runs these tests, and the ignored ones, on a kernel that has WireGuard, Open vSwitch and 802.1Q.

mod encrypted;
#[path = "../lab/mod.rs"]
mod lab;
mod ovs;
mod traffic;
mod vlan;

use std::{net::UdpSocket, sync::Arc, time::Duration};

use lab::Lab;
use scp_model::network::{node::NetNumber, tunnel::TunnelEncryption};
use scp_network::{
    Ovs, OvsOptions,
    namespace::Namespace,
    router_namespace,
    tunnel::{Destinations, FLOOD, Remote, Tunnel, TunnelLayer, Tunnels, Underlay, Vxlan},
};

const ROUTER: NetNumber = NetNumber(17);
const LINK: &str = "vx101";

/// One server's end of the tunnel, with the address 10.9.0.N and the hardware address 02:00:00:00:00:0N.
struct End<'a> {
    lab: &'a Lab,
    node: usize,
    layer: Arc<dyn TunnelLayer>,
}

fn mac(node: usize) -> String {
    format!("02:00:00:00:00:0{}", node + 1)
}

impl<'a> End<'a> {
    fn new(lab: &'a Lab, node: usize, layer: Arc<dyn TunnelLayer>) -> Self {
        lab.on_server(node, &format!("ip netns add {}", router_namespace(ROUTER)));
        let members = lab.nodes.iter().map(|it| it.address).collect();
        let (underlay, prepared) = (Underlay { members, encryption: TunnelEncryption::Off }, layer.clone());
        lab.nodes[node].run(move |_| async move { prepared.prepare(&underlay).expect("it is prepared") });
        Self { lab, node, layer }
    }

    fn in_router<T: Send + 'static>(&self, work: impl FnOnce(&dyn TunnelLayer) -> T + Send + 'static) -> T {
        let layer = self.layer.clone();
        self.lab.nodes[self.node].run(move |_| async move {
            let namespace = Namespace::open(&router_namespace(ROUTER)).expect("it was added");
            namespace.run(|| work(&*layer)).expect("root may enter")
        })
    }

    fn create(&self, id: u32) -> Tunnels {
        let node = &self.lab.nodes[self.node];
        let tunnels = Tunnels::from([(LINK.into(), Tunnel { router: ROUTER, id, local: node.address })]);
        let (layer, ordered) = (self.layer.clone(), tunnels.clone());
        node.run(move |_| async move { layer.create(&ordered).expect("the link is created") });

        let ip = |words: String| self.lab.in_router(self.node, ROUTER.0, &format!("ip {words}"));
        ip(format!("link set dev {LINK} address {} up", mac(self.node)));
        ip(format!("address add 10.9.0.{}/24 dev {LINK}", self.node + 1));
        ip(format!("neigh replace 10.9.0.9 dev {LINK} lladdr {} nud permanent", mac(8)));
        tunnels
    }

    /// Makes this end the host 10.9.0.9, which may be on any server, and returns its socket.
    fn listen(&self) -> UdpSocket {
        for words in
            [format!("link set dev {LINK} address {}", mac(8)), format!("address add 10.9.0.9/24 dev {LINK}")]
        {
            self.lab.in_router(self.node, ROUTER.0, &format!("ip {words}"));
        }
        self.in_router(|_| UdpSocket::bind("10.9.0.9:7").expect("the address is here"))
    }

    /// Forwards frames for the host 10.9.0.9 to a server, or to none.
    fn forward(&self, to: Option<usize>) -> Destinations {
        let to = to.map(|node| (Remote { link: LINK.into(), mac: mac(8) }, self.lab.nodes[node].address));
        self.set_destinations(to.into_iter().collect())
    }

    /// Sets the servers that get frames without a forwarding entry, such as broadcasts.
    fn flood(&self, to: &[usize]) -> Destinations {
        let remote = Remote { link: LINK.into(), mac: FLOOD.into() };
        self.set_destinations(to.iter().map(|node| (remote.clone(), self.lab.nodes[*node].address)).collect())
    }

    fn set_destinations(&self, wanted: Destinations) -> Destinations {
        let (ordered, (_, seen)) = (wanted.clone(), self.observe());
        self.in_router(move |layer| layer.forward(&ordered, &seen).expect("the destinations change"));
        wanted
    }

    fn observe(&self) -> (Tunnels, Destinations) {
        self.in_router(|layer| layer.observe(ROUTER).expect("it can be read"))
    }

    fn remove(&self) {
        self.in_router(|layer| layer.remove(&[LINK.into()]).expect("the link is removed"));
    }

    /// Sends one datagram to the host 10.9.0.9, and returns which listeners receive it.
    fn reaches<const N: usize>(&self, listeners: [&UdpSocket; N]) -> [bool; N] {
        self.in_router(|_| {
            UdpSocket::bind("0.0.0.0:0").and_then(|it| it.send_to(b"x", "10.9.0.9:7")).expect("sent")
        });
        listeners.map(|listener| {
            listener.set_read_timeout(Some(Duration::from_millis(500))).expect("a timeout");
            listener.recv(&mut [0; 8]).is_ok()
        })
    }
}

fn suite(lab: &Lab, layer: Arc<dyn TunnelLayer>) {
    let tested = End::new(lab, 0, layer);
    let peers = [1, 2].map(|node| End::new(lab, node, Arc::new(Vxlan)));
    let [first, second] = peers.each_ref().map(|peer| {
        peer.create(101);
        peer.listen()
    });

    let tunnels = tested.create(101);
    assert_eq!(tested.observe(), (tunnels.clone(), Destinations::new()), "a new link is observed as ordered");
    assert_eq!(tested.reaches([&first, &second]), [false, false], "a frame without a destination is dropped");

    let destinations = tested.forward(Some(1));
    assert_eq!(tested.observe(), (tunnels, destinations));
    assert_eq!(tested.reaches([&first, &second]), [true, false], "a frame goes to its destination only");
    tested.forward(Some(2));
    assert_eq!(tested.reaches([&first, &second]), [false, true], "a destination moves");
    tested.forward(None);
    assert_eq!(tested.reaches([&first, &second]), [false, false], "a destination is removed");

    let destinations = tested.flood(&[1, 2]);
    assert_eq!(tested.observe().1, destinations);
    assert_eq!(tested.reaches([&first, &second]), [true, true], "a flooded frame goes to every listed node");
    tested.flood(&[2]);
    assert_eq!(tested.reaches([&first, &second]), [false, true], "a node leaves the flood list");

    tested.forward(Some(1));
    tested.remove();
    assert_eq!(tested.observe(), Default::default(), "destinations go with their link");
    tested.create(102);
    tested.forward(Some(1));
    assert_eq!(tested.reaches([&first]), [false], "another network does not get the frame");

    tested.remove();
    tested.create(101);
    let own = tested.listen();
    peers[0].remove();
    peers[0].create(101);
    peers[0].forward(Some(0));
    assert_eq!(
        peers[0].reaches([&own]),
        [true],
        "an identifier can be used again, and frames arrive from peers"
    );
}

#[test]
fn vxlan_passes_the_tunnel_suite() {
    suite(&Lab::new(3), Arc::new(Vxlan));
}

#[test]
fn ovs_passes_the_tunnel_suite() {
    let lab = Lab::new(3);
    lab.start_ovs(0);
    suite(&lab, Arc::new(Ovs::new(lab.nodes[0].address, OvsOptions::default())));
}
