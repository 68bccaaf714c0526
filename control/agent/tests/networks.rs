//! Tests the derived network configuration: which node answers for a floating IP with port forwarding.

#[path = "../../scheduler/tests/town/mod.rs"]
mod town;

use scp_agent::network::node_network;
use scp_model::{
    Command, ProjectId, Report, ResourceId, VmId,
    command::{BindVm, ChangeResource, CreateResource, CreateVm, DrainNode, VmAttachments},
    network::{
        node::{Duty, ForwardProtocol, LeadsTo, Router},
        options::AddressPair,
        spec::{ExternalNetwork, FloatingIp, Port, PortForward, VmNetwork},
        uplink::UplinkState,
    },
    resource::Spec,
    site::{Front, LoadBalancer, PrivateFront},
    vm::VmSpec,
    volume::VmDisk,
};
use town::Town;

const WEB: VmId = VmId::from_u128(1);
const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// A city in which `web` runs on `n1`, and a floating IP forwards a port to it.
fn town() -> Town {
    let mut town = Town::of(&NODES);
    town.image("cirros", "n1");
    town.create(&town::vm("other"));
    let other = town.vm("other").spec.clone();
    let spec = VmSpec { name: town::name("web"), mac: [2; 6], ..(*other).clone() };
    let attachments = Some(VmAttachments { network: VmNetwork::default(), disk: VmDisk::Ephemeral });
    let create = CreateVm { id: WEB, spec, volumes: Vec::new(), attachments };
    town.lead(Command::CreateVm(Box::new(create))).expect("a VM");
    let basis = town.state.compute.vms[&WEB].generation;
    town.lead(Command::BindVm(BindVm { vm: WEB, node: town.node("n1"), basis })).expect("a place");

    let external = ResourceId::from_u128(1);
    let network = ExternalNetwork::new("192.0.2.0/29".parse().expect("a range"));
    make(&mut town, external, None, Spec::ExternalNetwork(network));
    let port = town.state.ports_of(WEB).next().expect("it is connected").0.id;
    let forward = PortForward { protocol: ForwardProtocol::Tcp, number: 2222, port, to_number: 22 };
    let floating = FloatingIp { forwards: [forward].into(), ..FloatingIp::of_network(external) };
    make(&mut town, ResourceId::from_u128(2), Some(other.project), Spec::FloatingIp(floating));
    town
}

fn make(town: &mut Town, id: ResourceId, project: Option<ProjectId>, spec: Spec) {
    let create =
        CreateResource { id, name: town::name(&format!("shared-{}", id.0.as_u128())), project, spec };
    town.lead(Command::CreateResource(Box::new(create))).expect("a resource");
}

/// The project's router on each node that has it.
fn routers(town: &Town) -> Vec<(&'static str, Router)> {
    let router = |name: &&'static str| {
        let mut order = node_network(&town.state, town.node(name));
        Some((*name, order.routers.pop_first()?.1))
    };
    NODES.iter().filter_map(router).collect()
}

/// The only node that answers for the floating IP.
fn entrance(town: &Town) -> &'static str {
    let routers = routers(town);
    let answering: Vec<_> = routers.iter().filter(|(_, router)| !router.floating.is_empty()).collect();
    let [(name, _)] = answering[..] else { panic!("{} nodes answer for the address", answering.len()) };

    // The VM's node must send replies through the node that answers for the floating IP (the entrance),
    // unless it is that node itself.
    let (_, of_vm) = routers.iter().find(|(name, _)| *name == "n1").expect("the VM's node has its router");
    let back = of_vm.entrance.as_ref().map(|entrance| entrance.node);
    let node = &town.state.nodes[&town.node(name)];
    assert_eq!(back, (*name != "n1").then(|| node.profile.mesh_address.ip()));

    name
}

#[test]
fn one_node_answers_for_an_address_and_another_one_as_soon_as_that_is_down_or_drains() {
    let mut town = town();
    let first = entrance(&town);
    town.lead(Command::DrainNode(DrainNode { node: town.node(first), keeps_data: false }))
        .expect("it drains");

    let second = entrance(&town);
    assert_ne!(first, second);

    town.kill(second);
    let third = entrance(&town);
    assert!(third != first && third != second);
}

#[test]
fn addresses_leave_a_dead_uplink_only_for_one_that_works() {
    let mut town = town();
    let report = |town: &mut Town, node: &str, state| {
        town.report(node, vec![Report::Uplinks([(ResourceId::from_u128(1), state)].into())]);
    };
    let first = entrance(&town);

    // The external gateway fails and recovers, and the nodes report that one after another. The floating IP
    // must stay on the same node throughout.
    use UplinkState::{GatewaySilent, Uncertain, Working};
    for state in [Working, Uncertain, GatewaySilent, Uncertain, Working] {
        for node in NODES {
            report(&mut town, node, state);
            assert_eq!(entrance(&town), first);
        }
    }

    report(&mut town, first, GatewaySilent);
    assert_ne!(entrance(&town), first);
}

#[test]
fn the_floating_ip_of_a_reserved_address_leads_to_the_guest_that_has_it_as_a_pair() {
    let mut town = town();
    let (resource, port) = town.state.ports_of(WEB).next().expect("it is connected");
    let (id, basis, project, mut port) = (resource.id, resource.generation, resource.project, port.clone());
    let reserved = ResourceId::from_u128(3);
    make(&mut town, reserved, project, Spec::Port(Port::in_network(port.network)));
    let floating = FloatingIp { port: Some(reserved), ..FloatingIp::of_network(ResourceId::from_u128(1)) };
    let address = floating.target(town.state.spec_of(reserved).expect("a port")).expect("it has IPv4");
    make(&mut town, ResourceId::from_u128(4), project, Spec::FloatingIp(floating));
    let answering = |town: &Town| {
        let leads_there =
            |router: &Router| router.floating.iter().any(|it| it.leads_to == LeadsTo::Port(address));
        routers(town)
            .iter()
            .filter(|(_, router)| leads_there(router))
            .map(|(name, _)| *name)
            .collect::<Vec<_>>()
    };
    assert!(answering(&town).is_empty());

    port.options.address_pairs.insert(AddressPair { range: std::net::IpAddr::V4(address).into(), mac: None });
    let change = ChangeResource { id, basis, spec: Spec::Port(port) };
    town.lead(Command::ChangeResource(Box::new(change))).expect("a pair");
    assert_eq!(answering(&town), ["n1"]);
}

#[test]
fn one_node_leads_the_floating_ip_of_a_vip_port_to_all_its_load_balancers() {
    let mut town = town();
    let (resource, port) = town.state.ports_of(WEB).next().expect("it is connected");
    let (project, network, vip) = (resource.project, port.network, ResourceId::from_u128(3));
    make(&mut town, vip, project, Spec::Port(Port::in_network(network)));
    for port in [80u16, 443] {
        let front = PrivateFront { network, address: None, port: Some(port), vip_port: Some(vip) };
        let spec = Spec::LoadBalancer(LoadBalancer::new(Front::Private(front)));
        make(&mut town, ResourceId::from_u128(port.into()), project, spec);
    }
    let public = |town: &Town| {
        let mut found = Vec::new();
        for (name, router) in routers(town) {
            let services = router.segments.values().flat_map(|it| &it.services);
            let open: Vec<u16> =
                services.filter(|it| !it.outside.is_empty()).map(|it| it.first_port).collect();
            let forwarded = router.floating.iter().flat_map(|it| it.forwards()).map(|it| it.port);
            assert_eq!(forwarded.filter(|port| *port != 2222).collect::<Vec<_>>(), open);
            found.extend(router.duties.values().map(|duty| (*duty, town.node(name), open.clone())));
        }
        found
    };
    assert!(public(&town).is_empty());

    let floating = FloatingIp { port: Some(vip), ..FloatingIp::of_network(ResourceId::from_u128(1)) };
    make(&mut town, ResourceId::from_u128(4), project, Spec::FloatingIp(floating));
    let with = |town: &Town, wanted: Duty| {
        let nodes =
            public(town).into_iter().filter(|(duty, _, ports)| *duty == wanted && *ports == [80, 443]);
        nodes.map(|(_, node, _)| node).collect::<Vec<_>>()
    };
    let first = town.state.entrance(vip).expect("a node is up");
    assert_eq!(with(&town, Duty::Active), [first]);

    // The address moves to the node that stood by, and the drained node keeps its router for the open connections.
    let standby = with(&town, Duty::Standby);
    town.lead(Command::DrainNode(DrainNode { node: first, keeps_data: false })).expect("it drains");
    assert_eq!(with(&town, Duty::Active), standby);
    assert!(with(&town, Duty::Standby).contains(&first));
}
