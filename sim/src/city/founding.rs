//! Bootstraps a city: the first node, the others with their tokens, initial resources, and intruders that try to join.

use std::collections::BTreeMap;

use scp_model::{
    Command, DepartmentId, Digest, JoinTokenId, ProjectId, Resources, Timestamp, UserId,
    command::{AdmitNode, CreateFlavor, CreateJoinToken, CreateUser, InitCity},
    node::{Compute, NodeProfile},
    tenancy::CityRole,
};

use super::SimulatedCity;
use crate::{administration::lasting_database, checks::Violation, quic::Papers, workload::name};

/// The country of the servers that are abroad.
pub(crate) const ABROAD: &str = "US";

impl SimulatedCity {
    pub(crate) fn found(&mut self) -> Result<(), Violation> {
        for at in 0..self.hosts.len() {
            self.start(at);
        }
        self.until("all processes are up", |city| city.hosts.iter().all(|host| host.process().is_some()))?;

        let founder = self.hosts[0].process().expect("it is up").core.clone();
        self.hosts[0].spawn(async move {
            founder.proposer.raft.initialize().await.expect("the first node founds the group");
        });

        let init = self.init_city();
        self.ask(0, init)?;

        for at in 1..self.hosts.len() {
            let (token, admit) = self.admission(at, at as u128);
            self.ask(0, token)?;
            self.ask(0, admit)?;
        }

        for command in self.ledger.foundation(self.options.tight) {
            self.ask(0, command)?;
        }
        self.forgeries()?;

        let voters = match self.hosts.len() {
            0..3 => 1,
            3..7 => 3,
            7.. => 5,
        };

        self.until("the voters are chosen", |city| {
            let process = city.hosts[0].process().expect("nothing is killed yet");
            let status = process.core.proposer.raft.status().borrow().clone();
            status.voters.len() == voters && !status.joint
        })?;

        for number in 0..self.options.databases {
            self.until("the city has room for a database", SimulatedCity::is_settled)?;
            self.ask(0, lasting_database(number))?;
        }

        if let Some(papers) = &self.papers {
            let age = papers.age(&self.hosts);
            self.say("city", age);
        }

        Ok(())
    }

    /// Prepares the intruders' join attempts: with a used token, an expired token, and a wrong secret.
    fn forgeries(&mut self) -> Result<(), Violation> {
        let (short, good) = (JoinTokenId::from_u128(100), JoinTokenId::from_u128(101));
        let secret = Digest([100; 32]);
        let now_ms = crate::clock::EPOCH_MS + self.now_us / 1000;
        for (id, expires_ms) in [(short, 1_000), (good, 24 * 3_600_000)] {
            let expires_at = Timestamp(now_ms + expires_ms);
            self.ask(0, Command::CreateJoinToken(CreateJoinToken { id, secret_digest: secret, expires_at }))?;
        }

        let used = (JoinTokenId::from_u128(1), Digest([1; 32]));
        // Try the expired token only after 12 s, because the hosts' clocks may differ by up to 10 s.
        for (from_s, (token, secret)) in [(0, used), (12, (short, secret)), (0, (good, Digest([0; 32])))] {
            let key = scp_mesh::NodeKey::generate().expect("a key can be made");
            let mut admit = self.admit(0, token, secret);
            (admit.node, admit.public_key) = (key.id(), key.public_key());
            admit.profile.name = name(&format!("stranger-{from_s}"));
            self.ledger.forgeries.push((self.now_us + from_s * 1_000_000, admit));
        }

        Ok(())
    }

    fn init_city(&mut self) -> Command {
        let node = self.admit(0, JoinTokenId::default(), Digest::default());
        Command::InitCity(Box::new(InitCity {
            city: self.options.site.id(),
            name: name(self.options.site.name),
            country: self.options.site.country.parse().expect("two upper-case letters"),
            ca_certificate: self.papers.as_ref().map_or("simulated".into(), Papers::certificate),
            ca_key_sealed: self.papers.as_ref().map_or(vec![1], Papers::sealed_key),
            node,
            admin: CreateUser {
                id: UserId::from_u128(1),
                name: name("admin"),
                password_hash: "simulated".into(),
                person: Default::default(),
                city_roles: [CityRole::Admin].into(),
                grants: BTreeMap::new(),
            },
            department: DepartmentId::from_u128(500),
            project: ProjectId::from_u128(500),
            flavors: vec![CreateFlavor {
                id: scp_model::FlavorId::from_u128(1),
                name: name("tiny"),
                resources: Resources { vcpus: 1, memory_mib: 256, disk_mib: 16 },
                nesting: false,
            }],
        }))
    }

    /// The commands that create a join token and admit a server with it. `number` must be unique.
    pub(super) fn admission(&self, at: usize, number: u128) -> (Command, Command) {
        let id = JoinTokenId::from_u128(number);
        let secret = Digest([number as u8; 32]);
        let expires_at = Timestamp(crate::clock::EPOCH_MS + 24 * 3_600_000);
        let token = Command::CreateJoinToken(CreateJoinToken { id, secret_digest: secret, expires_at });
        (token, Command::AdmitNode(Box::new(self.admit(at, id, secret))))
    }

    fn admit(&self, at: usize, token: JoinTokenId, secret_digest: Digest) -> AdmitNode {
        let host = &self.hosts[at];
        AdmitNode {
            token,
            secret_digest,
            node: host.id,
            public_key: host.key.public_key(),
            profile: NodeProfile {
                name: host.name.clone(),
                zone: host.zone.clone(),
                // Some servers are in a country that is forbidden for some projects' data.
                country: if at % 3 == 2 && !host.site.has_partner { ABROAD } else { host.site.country }
                    .parse()
                    .expect("two upper-case letters"),
                mesh_address: host.address,
                api_address: (host.address.ip(), 8443).into(),
                software: "0.1.0".into(),
                protocol: host.release.known.0,
                capacity: self.options.capacity,
                reserved: Resources::default(),
                compute: Compute::Tcg,
            },
        }
    }
}
