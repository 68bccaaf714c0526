//! The part of a member that also runs in simulations: Raft and the leader's and agent's loops, behind interfaces (ports). In
//! production the ports are QUIC, files and libvirt.
//!
//! ```text
//!   transport ◀──▶ service ── admit, issue          proposer ──▶ raft ──▶ machine ──▶ published state
//!       ▲                                               ▲                                  │
//!       ├── observer, gossip                            │       leader, membership ◀───────┤
//!       └── follow ◀────────────────────────────────────┴────────── agent_loop ◀───────────┘
//! ```

use std::{future::Future, net::SocketAddr, panic::AssertUnwindSafe, sync::Arc, time::Duration};

use anyhow::{Context, Result};
use futures::FutureExt;
use scp_api::native::Native;
use scp_mesh::{Members, Observer, Transport, gossip::cell::Roster, observe::Watchlist};
use scp_model::op::Failing;
use scp_raft::{Disk, Raft, Role, StartError};
use tokio::{sync::watch, time::Instant};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

use crate::{
    admit::Admitter,
    agent_loop::AgentLoop,
    audit::Archive,
    chunks::Engines,
    cities::Cities,
    city_clock::{self, CityClock},
    contacts::Contacts,
    facts::{Facts, Measure},
    finder::Whereabouts,
    follow::{Follow, SetAddress},
    freshness,
    full_disks::TrashRelief,
    issuer::Issuer,
    leader::Leader,
    live::LiveNodes,
    machine::{Machine, Published},
    membership,
    network::RaftNetwork,
    proposal_batcher::ProposalBatcher,
    proposer::Proposer,
    release::Release,
    second_server::{self, Listens, SecondServer, SecondServers},
    server_checks::{AskKernel, ServerChecks},
    service::{NodeService, Parts},
    services::Service,
    shutdown::Shutdown,
};

/// Loops get so long to end by themselves.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// What the world is to a core.
pub struct CorePorts {
    pub transport: Arc<dyn Transport>,
    /// The one that the transport hands its requests to; opened when all parts are there.
    pub service: Arc<NodeService>,
    pub set_address: SetAddress,
    /// Told who the city's members are.
    pub members: watch::Sender<Option<Arc<Members>>>,
    pub disk: Arc<dyn Disk>,
    pub engines: Engines,
    pub clock: Arc<CityClock>,
    /// Looks at the server; gossiped.
    pub measure: Box<dyn Measure>,
    /// Tells whether a server is there whose `scpd` does not answer.
    pub ask_kernel: AskKernel,
    pub listens: Listens,
    pub whereabouts: Whereabouts,
    /// Where this server's mesh listens.
    pub address: SocketAddr,
    /// What this program can read.
    pub release: Release,
    /// Shared with the issuer, which was made before.
    pub published: Published,
    pub issuer: Arc<Issuer>,
    /// Keeps what is applied here.
    pub audit: Option<Arc<Archive>>,
    /// None: it holds no keys, as in simulations.
    pub custody: Option<Arc<scp_keys::Custody>>,
}

/// A running core.
pub struct Core {
    pub proposer: Proposer,
    /// When this node last knew itself up to date.
    pub fresh: watch::Receiver<Option<Instant>>,
    /// What other nodes say of themselves.
    pub live: LiveNodes,
    /// Which of them answer this one.
    pub contacts: Arc<Contacts>,
    /// Servers that came with another's identity.
    pub second_servers: Arc<SecondServers>,
    /// Answers requests to this node.
    pub service: Arc<NodeService>,
    /// Stops the workloads before the server powers off.
    pub power: Shutdown,
    stop: CancellationToken,
    tasks: TaskTracker,
}

impl Core {
    /// Starts agreement and all loops. When this returns, the node takes part; it may still be behind.
    pub async fn start(raft: scp_raft::Config, ports: CorePorts) -> Result<Self> {
        let raft = start_raft(raft, &ports).await?;
        if let Err(second) = alone(&ports).await {
            raft.shutdown().await;
            return Err(second.into());
        }
        raft.release();
        let proposer = Proposer {
            batcher: ProposalBatcher::start(raft.clone(), ports.transport.clone()),
            raft,
            transport: ports.transport.clone(),
            published: ports.published.clone(),
            clock: ports.clock.clone(),
            release: ports.release,
            custody: ports.custody.clone(),
        };
        let (fresh, failing, live) =
            (watch::Sender::new(None), watch::Sender::default(), LiveNodes::default());
        let own = (fresh.subscribe(), failing.subscribe());
        let core = Self {
            contacts: Arc::new(Contacts::new(proposer.clone(), live.clone(), ports.custody.clone(), own)),
            proposer,
            fresh: fresh.subscribe(),
            live,
            second_servers: Arc::default(),
            service: ports.service.clone(),
            power: Shutdown::default(),
            stop: CancellationToken::new(),
            tasks: TaskTracker::new(),
        };
        core.start_loops(ports, fresh, failing);
        Ok(core)
    }

    fn start_loops(
        &self,
        ports: CorePorts,
        fresh: watch::Sender<Option<Instant>>,
        failing: watch::Sender<Vec<Failing>>,
    ) {
        let (proposer, stop) = (&self.proposer, &self.stop);
        let watchlist = watch::Sender::new(Arc::<Watchlist>::default());
        let roster = watch::Sender::new(Arc::<Roster>::default());
        let server_checks = ServerChecks::new(ports.ask_kernel);
        let observer = Observer::start(ports.transport.clone(), watchlist.subscribe());
        ports.service.open(Parts {
            admitter: Admitter { proposer: proposer.clone(), issuer: ports.issuer.clone() },
            issuer: ports.issuer.clone(),
            engines: ports.engines.clone(),
            observer: observer.clone(),
            second_servers: self.second_servers.clone(),
            listens: ports.listens,
            whereabouts: ports.whereabouts,
            contacts: self.contacts.clone(),
            server_checks: server_checks.clone(),
            audit: ports.audit,
            custody: ports.custody,
            vaults: Default::default(),
            backups: Default::default(),
            power: self.power.clone(),
            probes: Default::default(),
        });
        let facts = Facts {
            proposer: proposer.clone(),
            roster: roster.subscribe(),
            measure: ports.measure,
            live: self.live.clone(),
        };
        let follow = Follow {
            published: ports.published,
            raft: proposer.raft.clone(),
            set_address: ports.set_address,
            members: ports.members,
            watchlist,
            roster,
        };
        let (driver, fresh_here, stage) = (ports.engines.driver, self.fresh.clone(), self.power.stage());
        let agent_loop = AgentLoop { proposer: proposer.clone(), driver, fresh: fresh_here, failing, stage };
        let (raft, issuer) = (proposer.raft.clone(), ports.issuer);
        self.spawn(follow.run(stop.clone()));
        self.spawn(facts.run(stop.clone()));
        self.spawn(agent_loop.run(stop.clone()));
        self.spawn(city_clock::keep(proposer.clone(), stop.clone()));
        self.spawn(freshness::keep(raft.clone(), fresh, stop.clone()));
        let (tracked, contact) = watch::channel(Default::default());
        self.spawn(crate::outage::track(raft.clone(), self.fresh.clone(), tracked, stop.clone()));
        self.spawn(
            Leader {
                proposer: proposer.clone(),
                power: self.power.clone(),
                observer,
                contact,
                server_checks,
            }
            .run(stop.clone()),
        );
        self.start_service(TrashRelief { proposer: proposer.clone(), live: self.live.clone() });
        self.spawn(membership::keep(proposer.clone(), stop.clone()));
        self.spawn(end_with_agreement(raft.clone(), stop.clone()));
        let watched =
            second_server::watch(ports.transport.clone(), proposer.published.clone(), ports.address);
        self.spawn(until_stopped(watched, stop.clone()));
        let stop = stop.clone();
        self.spawn(async move { issuer.keep_key(raft, ports.transport, stop).await });
    }

    /// Runs a further loop of this node; it ends with [`Core::stopping`]. A loop that panics takes the
    /// process down: half a node would keep what the other half no longer does, a dead one is replaced by
    /// its peers and started again by its service manager. VMs go on running.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.tasks.spawn(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                tracing::error!("a loop of this node panicked; the process ends");
                std::process::abort();
            }
        });
    }

    /// Runs a service of this node until the node goes down.
    pub fn start_service(&self, service: impl Service) {
        self.spawn(self.contacts.services.clone().run(service, self.stopping()));
    }

    /// Serves users' programs over the mesh from now on.
    pub fn open_to_clients(&self, native: Native) {
        self.service.open_to_clients(native);
    }

    /// Serves other cities from now on.
    pub fn open_to_cities(&self, cities: Arc<Cities>) {
        self.service.open_to_cities(cities);
    }

    /// Cancelled when the node goes down.
    pub fn stopping(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Hands leadership over, then stops every loop. VMs go on running.
    pub async fn shutdown(&self) {
        self.proposer.raft.shutdown().await;
        self.stop.cancel();
        self.tasks.close();
        if tokio::time::timeout(SHUTDOWN_GRACE, self.tasks.wait()).await.is_err() {
            tracing::warn!("some tasks did not end in time");
        }
        self.service.close();
    }
}

async fn until_stopped(task: impl Future<Output = ()>, stop: CancellationToken) {
    tokio::select! {
        () = stop.cancelled() => {}
        () = task => {}
    }
}

/// A node whose agreement has panicked would refuse everything and still count as up: it ends too, and is started again.
async fn end_with_agreement(raft: Raft, stop: CancellationToken) {
    let mut status = raft.status();
    let watched = async {
        if status.wait_for(|status| status.role == Role::Panicked).await.is_err() {
            return;
        }
        // A runtime that shuts down cancels Raft's tasks, which looks like a panic. It cancels this task too, meanwhile.
        tokio::time::sleep(Duration::from_millis(100)).await;
        assert!(stop.is_cancelled(), "Raft panicked; the lines above say why");
    };
    until_stopped(watched, stop.clone()).await;
}

/// Whether this is the only server with its identity: asked before it does anything in its name.
async fn alone(ports: &CorePorts) -> Result<(), SecondServer> {
    let state = ports.published.state();
    // Nobody else has told the mesh yet.
    for node in state.nodes.values() {
        (ports.set_address)(node.id, Some(node.profile.mesh_address));
    }
    second_server::check(&*ports.transport, &state, ports.address).await
}

async fn start_raft(config: scp_raft::Config, ports: &CorePorts) -> Result<Raft> {
    // Until it is known that no other server has its identity.
    let config = scp_raft::Config { is_held: true, ..config };
    let machine = Machine::new(ports.published.clone(), ports.disk.place(), ports.release);
    let machine = machine.audited(ports.audit.clone());
    let raft_ports = scp_raft::Ports {
        machine: Box::new(machine),
        network: Arc::new(RaftNetwork(ports.transport.clone())),
        disk: ports.disk.clone(),
    };
    match Raft::start(config, raft_ports).await {
        // Nothing to add to what it says.
        Err(StartError::TooNew(too_new)) => Err(too_new.into()),
        started => started.context("cannot start Raft"),
    }
}
