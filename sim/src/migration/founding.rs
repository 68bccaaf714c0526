//! A city of three servers at the newest format level, with one VM whose disk is a volume.

use scp_model::{
    Actor, CityId, Command, DepartmentId, Digest, JoinTokenId, Level, NodeId, ProjectId, PublicKey,
    Resources, UserId,
    command::{
        AdmitNode, CreateImage, CreateJoinToken, CreateUser, CreateVm, InitCity, UpdateNode, VmAttachments,
    },
    image::{ImageContent, ImageFormat, Visibility},
    node::{Compute, NodeProfile},
    tenancy::CityRole,
    unit::sandbox::RestartPolicy,
    vm::VmSpec,
    volume::VmDisk,
};
use scp_state::node_id_of;

use super::{IMAGE, MigrationRig, VM};
use crate::workload::name;

const PROJECT: ProjectId = ProjectId::from_u128(1);

fn admission(number: u8) -> AdmitNode {
    let public_key = PublicKey([number; 32]);
    let profile = NodeProfile {
        name: name(&format!("n{number}")),
        zone: name("default"),
        country: "PT".parse().expect("it is a country"),
        mesh_address: ([10, 0, 0, number], 1).into(),
        api_address: ([10, 0, 0, number], 2).into(),
        software: "0.3.0".into(),
        protocol: 1,
        capacity: Resources { vcpus: 4, memory_mib: 4096, disk_mib: 100_000 },
        reserved: Resources::default(),
        compute: Compute::Tcg,
    };

    let (token, secret_digest) = (JoinTokenId::from_u128(number.into()), Digest::default());
    AdmitNode { token, secret_digest, node: node_id_of(&public_key), public_key, profile }
}

pub(super) fn nodes() -> [NodeId; 3] {
    [1, 2, 3].map(|number| admission(number).node)
}

impl MigrationRig {
    pub(super) fn found(&mut self) {
        let first = nodes()[0];

        let admin = CreateUser {
            id: UserId::from_u128(1),
            name: name("admin"),
            password_hash: "$argon2id$test".into(),
            person: Default::default(),
            city_roles: [CityRole::Admin].into(),
            grants: Default::default(),
        };

        let init = InitCity {
            city: CityId::from_u128(1),
            name: name("town"),
            country: "PT".parse().expect("it is a country"),
            ca_certificate: "certificate".into(),
            ca_key_sealed: vec![1],
            node: admission(1),
            admin,
            department: DepartmentId::from_u128(1),
            project: PROJECT,
            flavors: Vec::new(),
        };

        self.must(Actor::Local(first), Command::InitCity(Box::new(init)));
        for admit in [2, 3].map(admission) {
            let (id, secret_digest, expires_at) =
                (admit.token, admit.secret_digest, self.now.plus_ms(60_000));
            self.must(
                Actor::Local(first),
                Command::CreateJoinToken(CreateJoinToken { id, secret_digest, expires_at }),
            );
            self.must(Actor::Node(admit.node), Command::AdmitNode(Box::new(admit)));
        }

        for protocol in 2..=Level::KNOWN.0 {
            for AdmitNode { node, profile, .. } in [1, 2, 3].map(admission) {
                let update = UpdateNode { node, profile: NodeProfile { protocol, ..profile } };
                self.must(Actor::Node(node), Command::UpdateNode(Box::new(update)));
            }
            let raise = self.state().raise_level(first, self.now).expect("all nodes are upgraded");
            self.must(Actor::Leader(first), raise);
        }

        self.must(Actor::Node(first), image(first));
        self.must(Actor::Local(first), vm());
    }

    fn must(&mut self, actor: Actor, command: Command) {
        self.propose(actor, command).expect("the city is founded");
    }
}

fn image(held_by: NodeId) -> Command {
    let (digest, manifest) = (Digest([7; 32]), Digest([8; 32]));
    Command::CreateImage(Box::new(CreateImage {
        id: IMAGE,
        project: PROJECT,
        name: name("guest"),
        visibility: Visibility::Public,
        content: ImageContent {
            format: ImageFormat::Raw,
            size_bytes: 1 << 20,
            virtual_size_bytes: 1 << 20,
            digest,
            manifest,
        },
        held_by,
        firmware: Default::default(),
        origin: None,
    }))
}

fn vm() -> Command {
    let resources = Resources { vcpus: 1, memory_mib: 512, disk_mib: 1024 };
    let spec = VmSpec {
        restart: RestartPolicy::Always,
        ..VmSpec::new(name("mover"), PROJECT, name("small"), resources, IMAGE, [2, 0, 0, 0, 0, 1])
    };

    let attachments =
        Some(VmAttachments { network: Default::default(), disk: VmDisk::Volume { replicas: 2 } });
    Command::CreateVm(Box::new(CreateVm { id: VM, spec, volumes: Vec::new(), attachments }))
}
