//! Test fixture: a city with its API and a user of each role.

use std::{collections::BTreeMap, sync::Arc};

use axum::{Router, http::Method};
use ed25519_dalek::SigningKey;
use scp_api::Api;
use scp_api_core::{
    password::{self, PasswordCost},
    shared::Options,
};
use scp_backend::Consensus;
use scp_model::{
    Actor, CityId, Command, Country, DepartmentId, Digest, FlavorId, JoinTokenId, Name, NodeId, ProjectId,
    PublicKey, Resources, UserId,
    command::{
        AdmitNode, BindVm, CreateFlavor, CreateJoinToken, CreateProject, CreateUser, InitCity, UpdateNode,
    },
    node::{Compute, NodeProfile},
    tenancy::{CityRole, ProjectRole, Quota},
};
use scp_state::node_id_of;
use serde_json::Value;
use uuid::Uuid;

use crate::ask::{Ask, Reply};
pub use crate::cluster::{Fault, TestCluster};

pub const CHEAP: PasswordCost = PasswordCost { memory_kib: 8, passes: 1, lanes: 1 };
pub const PASSWORD: &str = "correct horse battery staple";
pub const DEFAULT: ProjectId = ProjectId::from_u128(0xd);
pub const OTHER: ProjectId = ProjectId::from_u128(0xe);
pub const DEPARTMENT: DepartmentId = DepartmentId::from_u128(0xde);

pub fn name(text: &str) -> Name {
    Name::new(text).expect("the test's names are names")
}

pub fn profile(text: &str) -> NodeProfile {
    NodeProfile {
        name: name(text),
        zone: name("z1"),
        country: "PT".parse::<Country>().expect("a country"),
        mesh_address: "10.0.0.1:7100".parse().expect("an address"),
        api_address: "10.0.0.1:8443".parse().expect("an address"),
        software: "0.1.0".into(),
        protocol: scp_model::PROTOCOL,
        capacity: Resources { vcpus: 8, memory_mib: 16 << 10, disk_mib: 100 << 10 },
        reserved: Resources { vcpus: 1, memory_mib: 1 << 10, disk_mib: 1 << 10 },
        compute: Compute::Tcg,
    }
}

/// A city with its API, and a user and a token for each role.
pub struct FakeCity {
    pub cluster: Arc<TestCluster>,
    pub api: Api,
    pub router: Router,
    pub tokens: BTreeMap<&'static str, String>,
}

impl FakeCity {
    pub async fn new() -> Self {
        Self::with(Options { password_cost: CHEAP, ..Options::default() }).await
    }

    pub async fn with(options: Options) -> Self {
        let city = Self::at_first_level(options).await;
        let node = city.cluster.node();
        let raise = Command::UpdateNode(Box::new(UpdateNode { node, profile: profile("n1") }));
        city.cluster.apply_as(Actor::Leader(node), raise).result.expect("it is the leader's own profile");
        city
    }

    /// A city of release 0.1 whose format level has not risen yet.
    pub async fn at_first_level(options: Options) -> Self {
        let cluster = Arc::new(TestCluster::new(1));
        found(&cluster);

        let api = Api::new(cluster.clone(), options);
        let router = api.router();
        let mut city = Self { cluster, api, router, tokens: BTreeMap::new() };
        for user in ["admin", "operator", "auditor", "manager", "member", "reader", "stranger", "nobody"] {
            let token = city.login(user, PASSWORD).await.ok()["token"].as_str().expect("a token").to_owned();
            city.tokens.insert(user, token);
        }

        city
    }

    /// Returns a fixture for the same city that uses another API instance.
    pub fn with_api(&self, api: Api) -> Self {
        Self { cluster: self.cluster.clone(), router: api.router(), api, tokens: self.tokens.clone() }
    }

    pub async fn login(&self, user: &str, password: &str) -> Reply {
        let body = serde_json::json!({ "user": user, "password": password });
        self.ask(Method::POST, "/v1/tokens").json(body).send().await
    }

    pub fn token(&self, user: &str) -> &str {
        &self.tokens[user]
    }

    pub fn ask(&self, method: Method, target: &str) -> Ask<'_> {
        Ask::new(self, method, target)
    }

    pub fn by(&self, user: &str, method: Method, target: &str) -> Ask<'_> {
        self.ask(method, target).header("authorization", &format!("Bearer {}", self.tokens[user]))
    }

    pub async fn get(&self, user: &str, target: &str) -> Reply {
        self.by(user, Method::GET, target).send().await
    }

    pub async fn post(&self, user: &str, target: &str, body: Value) -> Reply {
        self.by(user, Method::POST, target).json(body).send().await
    }

    pub async fn put(&self, user: &str, target: &str, body: Value) -> Reply {
        self.by(user, Method::PUT, target).json(body).send().await
    }

    pub async fn delete(&self, user: &str, target: &str) -> Reply {
        self.by(user, Method::DELETE, target).send().await
    }

    /// Uploads an image to the default project as `member`, and returns its id.
    pub async fn image(&self, name: &str) -> String {
        let id = Uuid::new_v4().to_string();
        let target = format!("/v1/images/{id}?name={name}&project=default");
        let upload = self.by("member", Method::PUT, &target).header("content-length", "9");
        upload.body("application/octet-stream", "some disk").send().await.ok();
        id
    }

    /// Creates a VM in the default project as `member`, and returns its id.
    pub async fn vm(&self, name: &str) -> String {
        if self.cluster.snapshot().compute.images.is_empty() {
            self.image("debian").await;
        }
        let body = serde_json::json!({ "name": name, "flavor": "small", "image": "debian" });
        let vm = self.post("member", "/v1/vms", body).await.ok();
        vm["id"].as_str().expect("a VM has an id").to_owned()
    }

    pub fn place(&self, vm: &str) {
        let (vm, node) = (vm.parse().expect("an id"), self.cluster.node);
        let basis = self.cluster.snapshot().compute.vms[&vm].generation;
        let command = Command::BindVm(BindVm { vm, node, basis });
        let answer = self.cluster.apply_as(Actor::Leader(node), command);
        answer.result.expect("there is room on the node");
    }
}

impl FakeCity {
    /// Joins another node, with a new join token.
    pub fn add_node(&self, text: &str) -> NodeId {
        let key = PublicKey(SigningKey::from_bytes(&[text.len() as u8 + 100; 32]).verifying_key().to_bytes());
        let (token, secret_digest) = (JoinTokenId(Uuid::new_v4()), Digest([text.len() as u8; 32]));
        let expires_at = self.cluster.now().plus_ms(1000);
        self.cluster.must(Command::CreateJoinToken(CreateJoinToken { id: token, secret_digest, expires_at }));

        let node = node_id_of(&key);
        let admit = AdmitNode { token, secret_digest, node, public_key: key, profile: profile(text) };
        self.cluster.must(Command::AdmitNode(Box::new(admit)));
        node
    }
}

fn found(cluster: &TestCluster) {
    let hash = password::hash(CHEAP, PASSWORD).expect("the cost is in range");
    let user = |id: u128, text: &str, city: &[CityRole], grants: &[(ProjectId, ProjectRole)]| CreateUser {
        id: UserId::from_u128(id),
        name: name(text),
        password_hash: hash.clone(),
        person: Default::default(),
        city_roles: city.iter().copied().collect(),
        grants: grants.iter().copied().collect(),
    };

    let node = AdmitNode {
        token: JoinTokenId::default(),
        secret_digest: Digest::default(),
        node: cluster.node,
        public_key: PublicKey(cluster.key.verifying_key().to_bytes()),
        profile: profile("n1"),
    };

    let small = Resources { vcpus: 1, memory_mib: 512, disk_mib: 1024 };
    cluster.must(Command::InitCity(Box::new(InitCity {
        city: CityId::from_u128(1),
        name: name("porto"),
        country: "PT".parse().expect("a country"),
        ca_certificate: "PEM".into(),
        ca_key_sealed: vec![1],
        node,
        admin: user(1, "admin", &[CityRole::Admin], &[]),
        department: DEPARTMENT,
        project: DEFAULT,
        flavors: vec![CreateFlavor {
            id: FlavorId::from_u128(1),
            name: name("small"),
            resources: small,
            nesting: false,
        }],
    })));

    let other =
        CreateProject { id: OTHER, department: DEPARTMENT, name: name("other"), quota: Quota::default() };
    cluster.must(Command::CreateProject(other));

    for user in [
        user(2, "operator", &[CityRole::Operator], &[]),
        user(3, "auditor", &[CityRole::Auditor], &[]),
        user(4, "manager", &[], &[(DEFAULT, ProjectRole::Manager)]),
        user(5, "member", &[], &[(DEFAULT, ProjectRole::Member)]),
        user(6, "reader", &[], &[(DEFAULT, ProjectRole::Reader)]),
        user(7, "stranger", &[], &[(OTHER, ProjectRole::Manager)]),
        user(8, "nobody", &[], &[]),
        user(9, "ghost", &[], &[]),
    ] {
        cluster.must(Command::CreateUser(user));
    }

    cluster.advance_ms(1000);
}
