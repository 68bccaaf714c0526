//! Tests the sorted node index against an exhaustive search.

use std::sync::Arc;

use proptest::prelude::*;
use scp_model::{
    Name, NodeId, ProjectId, Timestamp, VmId,
    image::{Image, ReplicaStatus},
    node::{Compute, Node, NodeProfile},
    unit::sandbox::RestartPolicy,
    vm::{VmPhase, VmSpec, VmStatus},
};
use scp_state::State;

use super::*;

/// Node sizes as (vCPUs, MiB). The last exceeds a million of both, so that different allocations round to the
/// same parts per million in a rank.
const SIZES: [(u64, u64); 4] = [(8, 4_096), (16, 8_192), (8, 8_192), (2_000_000, 3_000_000)];

#[derive(Debug, Clone)]
struct Server {
    zone: u8,
    size: usize,
    /// Allocated share of vCPUs, memory and disk, in sixteenths.
    taken: (u64, u64, u64),
    schedulable: bool,
    copy: Option<ReplicaStatus>,
}

/// A VM to place, and optionally an earlier VM whose resources are freed first (`Board::lift`).
#[derive(Debug, Clone)]
struct Ask {
    needs: (u64, u64, u64),
    zone: Option<u8>,
    group: Option<u8>,
    image: bool,
    skip: u64,
    lift: Option<usize>,
}

fn name(number: u8) -> Name {
    Name::new(format!("n{number}")).expect("letters and digits are a name")
}

fn a_server(copies: u32) -> impl Strategy<Value = Server> {
    let copy = prop_oneof![
        100 - copies => Just(None),
        copies => Just(Some(ReplicaStatus::Held)),
        copies / 4 + 1 => Just(Some(ReplicaStatus::Assigned)),
        1 => Just(Some(ReplicaStatus::Failed { message: String::new(), at: Timestamp(0) })),
    ];

    let taken = (0..17u64, 0..17u64, prop_oneof![4 => Just(0u64), 1 => 0..17u64]);
    (0..3u8, 0..SIZES.len(), taken, prop::bool::weighted(0.9), copy)
        .prop_map(|(zone, size, taken, schedulable, copy)| Server { zone, size, taken, schedulable, copy })
}

fn an_ask() -> impl Strategy<Value = Ask> {
    let needs = prop_oneof![
        (1..3u64, 1..3u64).prop_map(|(vcpus, memory)| (vcpus, memory * 256, 100)),
        (1..9u64, 1..5_000u64, 1..400u64),
    ];
    let (zone, group) = (prop::option::weighted(0.2, 0..3u8), prop::option::weighted(0.4, 0..3u8));
    (needs, zone, group, prop::bool::weighted(0.8), 0..20u64, prop::option::weighted(0.2, 0..40usize))
        .prop_map(|(needs, zone, group, image, skip, lift)| Ask { needs, zone, group, image, skip, lift })
}

fn a_node(id: NodeId, server: &Server) -> Node {
    let (vcpus, memory_mib) = SIZES[server.size];
    let profile = NodeProfile {
        name: name(0),
        zone: name(server.zone),
        country: "PT".parse().expect("PT is a country"),
        mesh_address: "127.0.0.1:1".parse().expect("an address"),
        api_address: "127.0.0.1:2".parse().expect("an address"),
        software: "0.1.0".into(),
        protocol: 1,
        // vCPUs are overcommitted by a factor of four.
        capacity: Resources { vcpus: vcpus / 4, memory_mib, disk_mib: 1_600 },
        reserved: Resources::default(),
        compute: if id.0.is_multiple_of(4) { Compute::Tcg } else { Compute::Kvm },
    };

    Node { schedulable: server.schedulable, ..Node::new(id, Default::default(), profile, Timestamp(0)) }
}

fn a_city(servers: &[Server]) -> State {
    let mut state = State::default();
    let mut image = Image {
        snapshot: None,
        is_deleted: false,
        is_archive: false,
        uploaded_by: None,
        last_app: None,
        pending: None,
        source: None,
        checksums: None,
        settings: Default::default(),
        id: Default::default(),
        name: name(0),
        project: ProjectId::from_u128(1),
        visibility: scp_model::image::Visibility::Public,
        content: scp_model::image::ImageContent {
            format: scp_model::image::ImageFormat::Raw,
            size_bytes: 1,
            virtual_size_bytes: 1,
            digest: Default::default(),
            manifest: Default::default(),
        },
        replicas: Default::default(),
        created_at: Timestamp(0),
    };

    for (id, server) in (0..).map(NodeId).zip(servers) {
        let node = a_node(id, server);
        let (offered, taken) = (state.offered(&node), server.taken);
        let allocated = Resources {
            vcpus: offered.vcpus * taken.0 / 16,
            memory_mib: offered.memory_mib * taken.1 / 16,
            disk_mib: offered.disk_mib * taken.2 / 16,
        };

        state.derived.allocated.insert(id, allocated);
        state.nodes.insert(id, node);
        image.replicas.extend(server.copy.clone().map(|copy| (id, copy)));
    }

    state.compute.images.insert(image.id, image);
    state
}

fn a_vm(number: usize, ask: &Ask) -> Vm {
    let (vcpus, memory_mib, disk_mib) = ask.needs;
    let resources = Resources { vcpus, memory_mib, disk_mib };
    let image = scp_model::ImageId::from_u128(u128::from(!ask.image));
    let spec = VmSpec {
        zone: ask.zone.map(name),
        anti_affinity: ask.group.map(name),
        restart: RestartPolicy::Always,
        ..VmSpec::new(name(0), ProjectId::from_u128(1), name(0), resources, image, [2; 6])
    };

    let since = Timestamp(0);
    let status =
        VmStatus { phase: VmPhase::Pending, since, observed_generation: 0, message: None, failures: 0 };
    let id = VmId::from_u128(number as u128);
    Vm::new(id, Arc::new(spec), status, since)
}

/// Finds the best node by checking every node.
fn exhaustive<'a>(board: &Board<'a>, vm: &'a Vm, skip: impl Fn(NodeId) -> bool) -> Option<NodeId> {
    let slots = board.slots.iter().filter(|slot| !skip(slot.node.id));
    let feasible = slots.filter(|slot| board.obstacle(vm, slot).is_none());
    feasible.map(|slot| board.rank(vm, slot)).min().map(|rank| rank.node)
}

fn is_sound(order: &NodeOrder, board: &Board<'_>) -> bool {
    let entries = |class: &Class| -> Vec<Entry> {
        class.chunks.iter().flat_map(|chunk| chunk.entries.iter().copied()).collect()
    };
    let all: Vec<Entry> = order.classes.iter().flat_map(entries).collect();
    let counted = board.slots.iter().filter(|slot| slot.takes_vms()).count();
    all.len() == counted
        && all.iter().all(|entry| *entry == Entry::of(entry.at, &board.slots[entry.at]))
        && order.classes.iter().all(|class| entries(class).is_sorted())
}

fn compare(servers: &[Server], asks: &[Ask]) -> Result<(), TestCaseError> {
    let state = a_city(servers);
    let mut vms: Vec<Vm> = asks.iter().enumerate().map(|(number, ask)| a_vm(number, ask)).collect();

    // Place a third of the VMs before the scheduler round starts, so that `Board::lift` has placed VMs to free.
    let present = vms.len() / 3;
    for vm in &mut vms[..present] {
        let node = NodeId(vm.id.0.as_u128() as u64 % servers.len() as u64);
        let (epoch, since) = (scp_model::Epoch(1), Timestamp(0));
        vm.placement = Some(scp_model::unit::sandbox::Placement { node, epoch, since });
    }

    let mut state = state;
    for vm in &vms[..present] {
        let node = vm.node().expect("it was placed above");
        state.compute.vms.insert(vm.id, vm.clone());
        if let Some(group) = &vm.spec.anti_affinity {
            state.derived.groups.insert((vm.spec.project, group.clone(), node, vm.id));
        }
    }

    let mut board = Board::new(&state);
    // Vary when the board switches from scanning to the sorted index, so that both are tested.
    board.looks_left = asks.len() % 4 * servers.len();

    let mut lifted = std::collections::BTreeSet::new();
    for (ask, vm) in asks.iter().zip(&vms).skip(present) {
        if let Some(at) = ask.lift.filter(|at| *at < present && lifted.insert(*at)) {
            board.lift(&vms[at]);
        }

        let skip = |node: NodeId| node.0 % 20 == ask.skip;
        let looked = board.looks_left > 0;
        let best = board.best(vm, skip);
        prop_assert_eq!(best, exhaustive(&board, vm, skip), "{:?}", vm);

        if let Some(node) = best {
            board.bind(vm, node);
        }
        prop_assert!(is_sound(&NodeOrder::of(&board.slots), &board));
        prop_assert!(board.order().is_none_or(|order| is_sound(order, &board)));
        prop_assert!(looked || board.order().is_some());
    }

    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 96, ..ProptestConfig::default() })]

    #[test]
    fn the_order_finds_what_looking_at_every_node_finds(
        servers in (0..100u32).prop_flat_map(|copies| prop::collection::vec(a_server(copies), 1..400)),
        asks in prop::collection::vec(an_ask(), 1..60),
    ) {
        compare(&servers, &asks)?;
    }

    /// Repeats the comparison with mostly identical nodes, as in a new city.
    #[test]
    fn it_finds_the_same_among_nodes_that_are_alike(
        server in a_server(50),
        copies in prop::collection::vec(prop::bool::weighted(0.1), 300),
        asks in prop::collection::vec(an_ask(), 1..60),
    ) {
        let alike = |has: &bool| Server { copy: has.then_some(ReplicaStatus::Held), ..server.clone() };
        let servers: Vec<Server> = copies.iter().map(alike).collect();
        compare(&servers, &asks)?;
    }
}
