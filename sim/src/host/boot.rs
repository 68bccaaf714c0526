//! Starts a simulated server's process: the components of `scpd`, connected to the host's simulated I/O.

use std::{
    net::SocketAddr,
    sync::{Arc, OnceLock},
};

use axum::Router;
use scp_api::Api;
use scp_api_core::{password::PasswordCost, shared::Options};
use scp_backend::{Cluster, JoinHint};
use scp_mesh::{IdentityDirectory, Mesh, NodeKey};
use scp_model::{
    Level,
    node::{Compute, NodeProfile},
};
use scp_node::{
    alerts::post::Post,
    consensus::{city_clock::CityClock, machine::Published},
    federation::cities::Cities,
    identity::{issuer::Issuer, renewal::Renewal},
    listeners::{cluster_access::ClusterAccess, serve},
    peers::{facts::Measured, profile::Profile, server_checks::AskKernel},
    startup::{
        core::{Core, CorePorts},
        release::Release,
    },
    workloads::chunks::Engines,
};
use scp_raft::sim::MemDisk;
use scp_vm::hypervisor;

use super::{Ends, Process, Sizes};
use crate::options::Site;

/// A starting process.
pub(super) struct Boot {
    pub site: Site,
    pub key: NodeKey,
    pub directory: IdentityDirectory,
    pub disk: MemDisk,
    pub engines: Engines,
    pub clock: Arc<CityClock>,
    pub sizes: Sizes,
    pub ends: Ends,
    pub ask_kernel: AskKernel,
    pub address: SocketAddr,
    pub is_copy: bool,
    pub release: Release,
}

impl Boot {
    fn raft(&self) -> scp_raft::Config {
        scp_raft::Config {
            segment_bytes: self.sizes.segment_bytes,
            snapshot_log_bytes: self.sizes.snapshot_log_bytes,
            keep_log_bytes: self.sizes.keep_log_bytes,
            chunk_bytes: self.sizes.chunk_bytes,
            is_copy: self.is_copy,
            ..scp_raft::Config::new(self.key.id())
        }
    }

    pub(super) async fn run(self, process: Arc<OnceLock<Process>>, failed: Arc<OnceLock<String>>) {
        let config = self.raft();
        let published = Published::default();
        let issuer = Arc::new(Issuer {
            directory: self.directory.clone(),
            published: published.clone(),
            clock: self.clock.clone(),
        });

        let ports = CorePorts {
            transport: self.ends.transport,
            service: self.ends.service,
            set_address: self.ends.set_address,
            members: self.ends.members,
            disk: Arc::new(self.disk),
            engines: self.engines.clone(),
            clock: self.clock,
            measure: Box::new(Measured { disk_mib_free: Some(1 << 20), ..Measured::default() }),
            ask_kernel: self.ask_kernel.clone(),
            listens: self.ends.listens,
            whereabouts: Arc::new(Vec::new),
            address: self.address,
            release: self.release,
            published,
            issuer: issuer.clone(),
            audit: None,
            custody: None,
        };

        let core = match Core::start(config, ports).await {
            Ok(core) => Arc::new(core),
            Err(error) => return drop(failed.set(format!("{error:#}"))),
        };

        let mesh = self.ends.papers.as_ref().filter(|_| self.site.has_partner).map(|(mesh, _)| mesh.clone());
        let cities = Arc::<Cities>::default();
        if let Some((mesh, identity)) = self.ends.papers {
            let renewal = Renewal {
                proposer: core.proposer.clone(),
                issuer: issuer.clone(),
                directory: self.directory,
                mesh,
                cities: cities.clone(),
                fresh: core.fresh.clone(),
                https: serve::Certificate::new(&identity).expect("the mesh took the same papers"),
            };
            core.start_service(renewal.into_service(identity));
        }

        let Level(protocol) = self.release.known;
        let profile = Profile {
            proposer: core.proposer.clone(),
            truth: Box::new(move |known| Some(NodeProfile { protocol, ..known.clone() })),
            compute: hypervisor::settled(Compute::Tcg),
        };
        core.start_service(profile.into_service());

        let cluster: Arc<dyn Cluster> = Arc::new(ClusterAccess {
            proposer: core.proposer.clone(),
            engines: self.engines,
            service: core.service.clone(),
            issuer,
            key: self.key,
            join_hint: join_hint(),
            fresh: core.fresh.clone(),
            ask_kernel: self.ask_kernel,
            second_servers: core.second_servers.clone(),
            live: core.live.clone(),
            cities: cities.clone(),
            contacts: core.contacts.clone(),
            post: Post::new("/nowhere".into()),
            audit: None,
        });

        let api = mesh.map(|mesh| start_serving_cities(&core, cluster.clone(), cities, mesh));
        let _ = process.set(Process { core, cluster, api });
    }
}

/// A placeholder: no simulated server joins with this hint.
fn join_hint() -> JoinHint {
    JoinHint { ca_fingerprint: [0; 32], mesh_address: ([127, 0, 0, 1], 7600).into() }
}

/// Starts serving other cities, and returns the API of the local socket.
fn start_serving_cities(core: &Core, cluster: Arc<dyn Cluster>, cities: Arc<Cities>, mesh: Mesh) -> Router {
    // Use the minimum cost, because no user logs in.
    let password_cost = PasswordCost { memory_kib: 8, passes: 1, lanes: 1 };
    let api = Api::new(cluster, Options { password_cost, ..Options::default() });

    // Build the process-wide route table on another thread. On this thread it would change the hash keys of
    // only the first seed that the process runs, which would break determinism.
    static ROUTES: std::sync::Once = std::sync::Once::new();

    ROUTES.call_once(|| std::thread::scope(|scope| drop(scope.spawn(|| api.router_local()))));
    core.spawn(api.run_operations(core.stopping()));
    cities.open(mesh, core.proposer.clone(), api.router_for_cities());
    core.start_serving_cities(cities.clone());
    core.start_service(cities.service());
    api.router_local()
}
