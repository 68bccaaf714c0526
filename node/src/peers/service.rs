//! What this node answers to others: each lane's requests go to the part they are for.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use async_trait::async_trait;
use bytes::Bytes;
use scp_api::native::Native;
use scp_drivers::console::ConsoleError;
use scp_mesh::{
    CityLink, Duplex, JoinRefusal, JoinReply, JoinRequest, Lane, Observer, Refusal, RefusalKind, Service,
    Stranger, StreamHandler, renew,
};
use scp_model::NodeId;

use crate::{
    admit::Admitter,
    audit,
    audit::Archive,
    chunks::{self, Engines},
    cities::Cities,
    contacts::Contacts,
    disks,
    finder::Whereabouts,
    issuer::Issuer,
    proposer::{propose_here, propose_many_here},
    reboot,
    second_server::{Listens, SecondServers},
    server_checks::ServerChecks,
    vm_capture,
    volume_backups::folders,
    wire::{self, Ask, Opening, Stats},
};

/// The parts that answer. They need the mesh and the mesh needs the service, so they come later.
pub struct Parts {
    pub admitter: Admitter,
    pub issuer: Arc<Issuer>,
    pub engines: Engines,
    pub observer: Observer,
    pub second_servers: Arc<SecondServers>,
    pub listens: Listens,
    pub whereabouts: Whereabouts,
    pub contacts: Arc<Contacts>,
    pub server_checks: ServerChecks,
    pub audit: Option<Arc<Archive>>,
}

/// The node's [`Service`]. The mesh holds it, and its parts hold the mesh: it is open only while the node
/// is up, so that neither outlives the node.
#[derive(Default)]
pub struct NodeService {
    parts: ArcSwapOption<Parts>,
    clients: ArcSwapOption<Native>,
    cities: ArcSwapOption<Cities>,
}

impl NodeService {
    /// Opens for business.
    pub fn open(&self, parts: Parts) {
        self.parts.store(Some(Arc::new(parts)));
    }

    /// Serves users' programs from now on.
    pub fn open_to_clients(&self, native: Native) {
        self.clients.store(Some(Arc::new(native)));
    }

    /// Serves other cities from now on.
    pub fn open_to_cities(&self, cities: Arc<Cities>) {
        self.cities.store(Some(cities));
    }

    /// Lets go of all parts.
    pub fn close(&self) {
        self.clients.store(None);
        if let Some(cities) = self.cities.swap(None) {
            cities.close();
        }
        self.parts.store(None);
    }

    fn parts(&self) -> Result<Arc<Parts>, Refusal> {
        self.parts
            .load_full()
            .ok_or_else(|| Refusal::new(RefusalKind::Busy, "this node is starting or going down"))
    }
}

#[async_trait]
impl Service for NodeService {
    async fn answer(&self, from: NodeId, lane: Lane, request: Bytes) -> Result<Bytes, Refusal> {
        let parts = self.parts()?;
        match lane {
            Lane::Raft => Ok(parts.admitter.proposer.raft.answer(from, request).await),
            // Apart: what these need would be copied with each request of the busiest lane.
            Lane::Forward => Box::pin(parts.forwarded(from, &request)).await,
            Lane::Bulk => Box::pin(chunks::serve(&*parts.engines.images, &request)).await,
            Lane::Probe => parts.observer.answer(&request),
            Lane::Renew => parts.issuer.renew(from).map(|certificate| renew::reply(&certificate)),
            Lane::Gossip | Lane::Join => {
                Err(Refusal::new(RefusalKind::Invalid, format!("{lane:?} has no requests of members")))
            }
        }
    }

    async fn stream(&self, _from: NodeId, opening: Bytes) -> Result<StreamHandler, Refusal> {
        let parts = self.parts()?;
        match wire::unpack::<Opening>(Lane::Bulk, &opening)? {
            Opening::Console { vm } => {
                let mut console =
                    parts.engines.hypervisor.console(vm).await.map_err(|error| refuse_console(&error))?;
                Ok(Box::new(move |mut duplex| {
                    Box::pin(async move {
                        let _ = tokio::io::copy_bidirectional(&mut console, &mut duplex).await;
                    })
                }))
            }
            Opening::City { treaty } => {
                let linked = self.cities.load_full().and_then(|cities| cities.open_link(treaty));
                let no_link = |why: &str| Refusal::new(RefusalKind::NotHere, why);
                let link = linked.ok_or_else(|| no_link("this node has no link with that city"))?;
                let mut other = link.open().await.map_err(|why| no_link(&why))?;
                Ok(Box::new(move |mut duplex| {
                    Box::pin(async move {
                        let _ = tokio::io::copy_bidirectional(&mut other, &mut duplex).await;
                    })
                }))
            }
            Opening::Backup { schedule, backup } => {
                let state = parts.admitter.proposer.published.state();
                let sender = folders::send(&state, schedule, *backup).await?;
                Ok(Box::new(move |duplex| Box::pin(sender.run(duplex))))
            }
            Opening::HoldVm { vm, volumes } => {
                let (proposer, engines) = (parts.admitter.proposer.clone(), parts.engines.clone());
                Ok(Box::new(move |duplex| Box::pin(vm_capture::hold(proposer, engines, vm, volumes, duplex))))
            }
            Opening::Connection { vm, port } => {
                let opened = parts.engines.connections.open(vm, port).await;
                let mut guest =
                    opened.map_err(|error| Refusal::new(RefusalKind::NotFound, error.to_string()))?;
                Ok(Box::new(move |mut duplex| {
                    Box::pin(async move {
                        let _ = tokio::io::copy_bidirectional(&mut guest, &mut duplex).await;
                    })
                }))
            }
        }
    }

    async fn client(&self, duplex: Duplex) {
        if let Some(native) = self.clients.load_full() {
            native.serve(duplex).await;
        }
    }

    async fn city(&self, link: CityLink) {
        match self.cities.load_full() {
            Some(cities) => cities.serve(link).await,
            None => link.close("this node is starting or going down"),
        }
    }

    async fn join(&self, from: Stranger, request: JoinRequest) -> Result<JoinReply, JoinRefusal> {
        match self.parts() {
            Ok(parts) => parts.admitter.join(from, request).await,
            Err(refusal) => Err(JoinRefusal::Unavailable { why: refusal.why }),
        }
    }
}

impl Parts {
    async fn forwarded(&self, from: NodeId, request: &[u8]) -> Result<Bytes, Refusal> {
        let raft = &self.admitter.proposer.raft;
        match wire::unpack::<Ask>(Lane::Forward, request)? {
            Ask::Propose(entry) => wire::pack(&propose_here(raft, entry).await),
            Ask::CityKey => wire::pack(&self.issuer.city_key_for(from, raft)?),
            Ask::Admit(admission) => {
                let stranger = Stranger { public_key: admission.public_key, address: admission.address };
                wire::pack(&self.admitter.admit(stranger, admission.request).await)
            }
            Ask::ConsoleLog { vm, bytes_max } => {
                let log = self.engines.hypervisor.console_log(vm, bytes_max).await;
                wire::pack(&log.map_err(|error| refuse_console(&error))?.to_vec())
            }
            Ask::VmStats { vm } => {
                let stats = self.engines.hypervisor.stats(vm).await;
                let stats = stats.map_err(|error| Refusal::new(RefusalKind::Failed, error.to_string()))?;
                wire::pack(&Stats::from(stats))
            }
            Ask::ProposeMany(entries) => wire::pack(&propose_many_here(raft, entries).await),
            Ask::DatabaseLog { database, bytes_max } => {
                let failed = |why: String| Refusal::new(RefusalKind::NotFound, why);
                let databases = self.engines.databases.as_ref();
                let databases = databases.ok_or_else(|| failed("this server has no databases".into()))?;
                wire::pack(&databases.log(database, bytes_max).map_err(|error| failed(error.to_string()))?)
            }
            Ask::DatabaseActivity { database } => {
                let failed = |why: String| Refusal::new(RefusalKind::NotFound, why);
                let databases = self.engines.databases.as_ref();
                let databases = databases.ok_or_else(|| failed("this server has no databases".into()))?;
                wire::pack(&databases.activity(database).await.map_err(|error| failed(error.to_string()))?)
            }
            Ask::CertifyDatabase { database, public_half } => {
                wire::pack(&self.issuer.certify_database(from, database, &public_half)?)
            }
            Ask::CertifyHttps { public_half } => wire::pack(&self.issuer.certify_https(from, &public_half)?),
            Ask::Clock => wire::pack(&self.admitter.proposer.clock.own()),
            Ask::Standing => wire::pack(&self.contacts.own()),
            Ask::Whereabouts => wire::pack(&(self.whereabouts)()),
            Ask::Reboot(vms) => wire::pack(&reboot::reboot(&self.admitter.proposer, vms).await),
            Ask::Restarts => {
                self.server_checks.announce(from, self.admitter.proposer.clock.now());
                wire::pack(&())
            }
            Ask::CheckAudit => {
                let state = self.admitter.proposer.published.state();
                let checked = audit::check(self.audit.clone(), state).await;
                wire::pack(&checked.map_err(|error| Refusal::new(RefusalKind::Failed, error.to_string()))?)
            }
            Ask::AuditPage(gap) => {
                let page = audit::page(self.audit.clone(), gap).await;
                wire::pack(&page.map_err(|error| Refusal::new(RefusalKind::Failed, error.to_string()))?)
            }
            Ask::Folder(about) => folders::answer(&self.admitter.proposer.published.state(), *about).await,
            Ask::Devices => wire::pack(&disks::devices(self.engines.volumes.as_ref()).await),
            Ask::AddDisk { device, disk } => {
                let proposer = &self.admitter.proposer;
                wire::pack(&disks::add(self.engines.volumes.clone(), proposer, (device, disk)).await)
            }
            Ask::HoldsCityKey => wire::pack(&self.issuer.has_key()),
            Ask::LastEntry => wire::pack(&raft.last_entry()),
            Ask::WhoElse { address } => {
                let state = self.admitter.proposer.published.state();
                wire::pack(&self.second_servers.who_else(&state, &self.listens, (from, address)).await)
            }
        }
    }
}

fn refuse_console(error: &ConsoleError) -> Refusal {
    let kind = match error {
        ConsoleError::NotHere { .. } | ConsoleError::NotRunning { .. } => RefusalKind::NotFound,
        ConsoleError::TooManyViewers { .. } => RefusalKind::Busy,
        ConsoleError::Failed { .. } => RefusalKind::Failed,
    };
    Refusal::new(kind, error.to_string())
}

impl From<scp_drivers::VmStats> for Stats {
    fn from(stats: scp_drivers::VmStats) -> Self {
        let scp_drivers::VmStats {
            cpu_time_ms,
            memory_rss_kib,
            disk_read_bytes,
            disk_write_bytes,
            net_rx_bytes,
            net_tx_bytes,
        } = stats;
        Self { cpu_time_ms, memory_rss_kib, disk_read_bytes, disk_write_bytes, net_rx_bytes, net_tx_bytes }
    }
}
