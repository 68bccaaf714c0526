//! In-process test city with one node: the real state and the real API over HTTPS and a unix socket, with a scheduler and an
//! agent that execute requests immediately. A VM whose name starts with `stuck` is never placed; a VM whose name starts with
//! `broken` crashes.

mod cluster;

use std::sync::{Arc, Mutex, PoisonError};

use ed25519_dalek::SigningKey;
use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
use scp_api::Api;
use scp_api_core::{
    password::{self, PasswordCost},
    shared::Options,
};
use scp_backend::Consensus;
use scp_model::{
    Actor, Answer, CityId, Command, DepartmentId, Digest, FlavorId, JoinTokenId, Name, NodeId, ProjectId,
    Proposal, PublicKey, Report, RequestId, Resources, UserId,
    command::{AdmitNode, BindVm, CreateFlavor, CreateUser, InitCity},
    fact::ReportBatch,
    node::{Compute, NodeProfile},
    tenancy::{CityRole, ProjectRole},
    unit::sandbox::Power,
    vm::{Vm, VmPhase},
};
use scp_server::listen;
use scp_state::{State, node_id_of};
use tokio::sync::watch;

use super::TestHome;

pub const PASSWORD: &str = "correct horse battery staple";
const CHEAP: PasswordCost = PasswordCost { memory_kib: 8, passes: 1, lanes: 1 };

pub struct ServedFakeCity {
    pub address: String,
    pub ca: String,
    pub cluster: Arc<TestCluster>,
}

impl ServedFakeCity {
    /// Founds the city, and serves it on a free port and on the test's socket until the process ends.
    pub fn begin(place: &TestHome) -> Self {
        let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let unix = std::os::unix::net::UnixListener::bind(place.socket()).unwrap();
        tcp.set_nonblocking(true).unwrap();
        unix.set_nonblocking(true).unwrap();

        let address = tcp.local_addr().unwrap();
        let (tls, ca) = certificates();

        let cluster = Arc::new(TestCluster::begin(address));
        let served = cluster.clone();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async move {
                let options = Options { password_cost: CHEAP, ..Options::default() };
                let api = Api::new(served.clone(), options);
                let unix = tokio::net::UnixListener::from_std(unix).unwrap();
                tokio::spawn(listen::serve_unix(unix, api.router_local(), std::future::pending()));
                tokio::spawn(work(served));
                let tcp = tokio::net::TcpListener::from_std(tcp).unwrap();
                listen::serve_tls(tcp, tls, api.router(), std::future::pending()).await;
            });
        });

        Self { address: address.to_string(), ca, cluster }
    }
}

fn certificates() -> (Arc<rustls::ServerConfig>, String) {
    let ca_key = KeyPair::generate().unwrap();
    let mut ca = CertificateParams::new(Vec::<String>::new()).unwrap();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);

    let ca_pem = ca.self_signed(&ca_key).unwrap().pem();
    let issuer = Issuer::new(ca, ca_key);
    let key = KeyPair::generate().unwrap();
    let mut node = CertificateParams::new(vec!["node".to_owned()]).unwrap();
    node.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];

    let certificate = node.signed_by(&key, &issuer).unwrap();
    let key = rustls::pki_types::PrivateKeyDer::Pkcs8(key.serialize_der().into());
    let provider = Arc::new(scp_host::crypto_provider());
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    (Arc::new(tls), ca_pem)
}

pub struct TestCluster {
    key: SigningKey,
    node: NodeId,
    state: Mutex<State>,
    applied: watch::Sender<u64>,
    quorum: Mutex<bool>,
}

impl TestCluster {
    fn begin(api_address: std::net::SocketAddr) -> Self {
        let key = SigningKey::from_bytes(&[1; 32]);
        let public_key = PublicKey(key.verifying_key().to_bytes());
        let node = node_id_of(&public_key);

        let cluster = Self {
            key,
            node,
            state: Mutex::default(),
            applied: watch::Sender::new(0),
            quorum: Mutex::new(true),
        };

        let profile = NodeProfile {
            name: name("n1"),
            zone: name("rack-1"),
            country: "PT".parse().unwrap(),
            mesh_address: "10.0.0.1:7443".parse().unwrap(),
            api_address,
            software: "0.1.0".into(),
            protocol: scp_model::PROTOCOL,
            capacity: Resources { vcpus: 8, memory_mib: 16 << 10, disk_mib: 100 << 10 },
            reserved: Resources::default(),
            compute: Compute::Tcg,
        };

        let admit = AdmitNode {
            token: JoinTokenId::default(),
            secret_digest: Digest::default(),
            node,
            public_key,
            profile,
        };

        let project = ProjectId::from_u128(0xd);
        cluster.must(Command::InitCity(Box::new(InitCity {
            city: CityId::from_u128(1),
            name: name("lisboa"),
            country: "PT".parse().unwrap(),
            ca_certificate: "PEM".into(),
            ca_key_sealed: vec![1],
            node: admit,
            admin: user(1, "admin", &[CityRole::Admin], &[]),
            department: DepartmentId::from_u128(0xde),
            project,
            flavors: vec![CreateFlavor {
                id: FlavorId::from_u128(1),
                name: name("small"),
                resources: Resources { vcpus: 1, memory_mib: 512, disk_mib: 1024 },
                nesting: false,
            }],
        })));

        let raise = cluster.snapshot().raise_level(node, cluster.now()).unwrap();
        cluster.apply_as(Actor::Leader(node), raise).result.unwrap();

        cluster.must(Command::CreateUser(user(2, "ana", &[], &[(project, ProjectRole::Member)])));
        cluster.must(Command::CreateUser(user(3, "rui", &[], &[(project, ProjectRole::Reader)])));
        cluster
    }

    /// Sets whether the city has a quorum.
    pub fn set_quorum(&self, there: bool) {
        *self.quorum.lock().unwrap_or_else(PoisonError::into_inner) = there;
    }

    fn has_quorum(&self) -> bool {
        *self.quorum.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn snapshot(&self) -> State {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn must(&self, command: Command) {
        self.apply_as(Actor::Local(self.node), command).result.unwrap();
    }

    fn apply_as(&self, actor: Actor, command: Command) -> Answer {
        let request = RequestId(uuid::Uuid::new_v4());
        self.apply(&Proposal { request, actor, time: self.now(), command })
    }

    fn apply(&self, proposal: &Proposal) -> Answer {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let index = state.index + 1;
        let answer = state.apply(index, proposal).answer;
        self.applied.send_replace(index);
        answer
    }

    /// Returns the next command that a real scheduler or agent would propose for this state.
    fn due(&self, state: &State) -> Option<(Actor, Command)> {
        let report = |report| {
            let batch = ReportBatch { node: self.node, reports: vec![report] };
            Some((Actor::Node(self.node), Command::Report(batch)))
        };
        if let Some(eviction) = state.evictions.values().next() {
            return report(Report::UnitGone { unit: eviction.unit, epoch: eviction.epoch });
        }

        let bind = |vm: &Vm| {
            let bind = BindVm { vm: vm.id, node: self.node, basis: vm.generation };
            (Actor::Leader(self.node), Command::BindVm(bind))
        };

        for vm in state.compute.vms.values().filter(|vm| !vm.spec.name.as_str().starts_with("stuck")) {
            let Some(placement) = vm.placement else {
                if vm.status.phase == VmPhase::Pending {
                    return Some(bind(vm));
                } else {
                    continue;
                };
            };

            let broken = vm.spec.name.as_str().starts_with("broken");
            let phase = match vm.spec.power {
                Power::Running if broken => VmPhase::Crashed,
                Power::Running => VmPhase::Running,
                Power::Stopped => VmPhase::Stopped,
            };

            if vm.status.phase != phase || vm.status.observed_generation != vm.generation {
                return report(Report::Vm {
                    vm: vm.id,
                    epoch: placement.epoch,
                    observed_generation: vm.generation,
                    phase,
                    message: broken.then(|| "the guest's kernel panicked".into()),
                    failures: u32::from(broken),
                });
            }
        }

        None
    }
}

/// Acts as the scheduler and the agent of the city's only node.
async fn work(cluster: Arc<TestCluster>) {
    let mut applied = cluster.applied.subscribe();
    while applied.changed().await.is_ok() {
        while let Some((actor, command)) = cluster.due(&cluster.snapshot()) {
            cluster.apply_as(actor, command).result.unwrap();
        }
    }
}

fn user(id: u128, text: &str, city: &[CityRole], grants: &[(ProjectId, ProjectRole)]) -> CreateUser {
    CreateUser {
        id: UserId::from_u128(id),
        name: name(text),
        password_hash: password::hash(CHEAP, PASSWORD).unwrap(),
        person: Default::default(),
        city_roles: city.iter().copied().collect(),
        grants: grants.iter().copied().collect(),
    }
}

fn name(text: &str) -> Name {
    Name::new(text).unwrap()
}
