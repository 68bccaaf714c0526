//! A server that belongs to a city: a core on QUIC, files and real drivers, and its doors.
//!
//! # Order
//! The mesh is up before Raft, since Raft speaks through it; the service answers "starting" until all
//! parts are there. On the way down first leadership is handed over, then the doors close.

use std::{net::SocketAddr, path::Path, sync::Arc};

use anyhow::{Context, Result, bail};
use axum::Router;
use scp_api::{
    cluster::{Cluster, JoinHint},
    native::Native,
    server::{Api, Options},
};
use scp_mesh::{Clock, Identity, IdentityDirectory, Mesh, MeshConfig, Transport, certificate};
use scp_model::NodeId;
use scp_raft::{FileDisk, StartError};
use tokio::{net::TcpListener, sync::watch};

use crate::{
    alerts::{Alerts, post::Post},
    audit::{Archive, missed},
    backup, birthplace,
    cities::Cities,
    city_clock::CityClock,
    cluster_access::ClusterAccess,
    config::{Config, host_name},
    core::{Core, CorePorts},
    database_certificates::DatabaseCertificates,
    databases, facts,
    finder::Finder,
    issuer::Issuer,
    log_owner,
    machine::Published,
    profile::{self, Profile},
    proposer::Proposer,
    renewal::Renewal,
    scrub, serve,
    server::Server,
    server_checks,
    service::NodeService,
    volume_backups::VolumeBackups,
    volumes,
};

/// What a member is started from.
pub struct Start {
    pub config: Arc<Config>,
    pub server: Arc<Server>,
    pub clock: Arc<dyn Clock>,
    pub directory: IdentityDirectory,
    pub identity: Identity,
    /// Peers that are known before the state is: those that the join was answered with.
    pub peers: Vec<(NodeId, SocketAddr)>,
    /// It goes on as the city's only voter.
    pub goes_on_alone: bool,
}

/// A running member.
pub struct Member {
    pub proposer: Proposer,
    pub cluster: Arc<dyn Cluster>,
    pub issuer: Arc<Issuer>,
    /// `/v1` for this server's root.
    pub local: Router,
    /// Finds members at new addresses.
    pub finder: Arc<Finder>,
    core: Core,
    mesh: Mesh,
    server: Arc<Server>,
    audit: Option<Arc<Archive>>,
}

impl Member {
    /// Starts all parts. When this returns, the node takes part; it may still be behind.
    pub async fn start(start: Start) -> Result<Self> {
        let address = start.config.api_address;
        let listener =
            TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
        let published = Published::default();
        let clock = Arc::new(CityClock::new(start.clock.clone()));
        let issuer = Arc::new(Issuer {
            directory: start.directory.clone(),
            published: published.clone(),
            clock: clock.clone(),
        });
        let audit = open_audit(&start.config.data_dir);
        let (core, mesh) = start_core(&start, (published, clock, audit.clone()), issuer.clone()).await?;
        let proposer = core.proposer.clone();
        start.server.chunks.connect(Some(proposer.transport.clone()));
        let cities = Arc::new(Cities::default());
        let cluster: Arc<dyn Cluster> = Arc::new(ClusterAccess {
            proposer: proposer.clone(),
            engines: start.server.engines.clone(),
            issuer: issuer.clone(),
            key: start.identity.key.clone(),
            join_hint: JoinHint {
                ca_fingerprint: certificate::fingerprint(start.identity.authority_der()).0,
                mesh_address: start.config.mesh_address,
            },
            fresh: core.fresh.clone(),
            ask_kernel: server_checks::by_tcp(),
            second_servers: core.second_servers.clone(),
            live: core.live.clone(),
            cities: cities.clone(),
            contacts: core.contacts.clone(),
            post: Post { sendmail: start.config.sendmail.clone() },
            audit: audit.clone(),
        });
        let local = open_doors(
            &start,
            &core,
            &cluster,
            Opening { listener, issuer: issuer.clone(), mesh: mesh.clone(), cities },
        )?;
        if let Some(archive) = audit.clone() {
            core.spawn(missed::keep(archive, proposer.clone(), core.stopping()));
        }
        let finder = Arc::new(Finder::new(mesh.clone(), proposer.clone()));
        core.spawn(finder.clone().run(start.config.mesh_address.ip(), core.stopping()));
        Ok(Self { proposer, cluster, issuer, local, finder, core, mesh, server: start.server, audit })
    }

    /// Hands leadership over, then stops every part. VMs go on running.
    pub async fn shutdown(&self) {
        self.core.shutdown().await;
        self.server.chunks.connect(None);
        self.mesh.shutdown().await;
        if let Some(archive) = self.audit.clone() {
            // The next membership goes on behind what is in its files.
            let _ = tokio::task::spawn_blocking(move || archive.synced()).await;
        }
    }
}

/// A server whose audit log cannot be opened works without one, and says so when somebody asks for it.
fn open_audit(data_dir: &Path) -> Option<Arc<Archive>> {
    let dir = data_dir.join("audit");
    let opened = Archive::open(dir.clone());
    let failed = |error| tracing::error!(dir = %dir.display(), %error, "the audit log cannot be opened");
    opened.map_err(failed).ok().map(Arc::new)
}

async fn start_core(
    start: &Start,
    (published, clock, audit): (Published, Arc<CityClock>, Option<Arc<Archive>>),
    issuer: Arc<Issuer>,
) -> Result<(Core, Mesh)> {
    let dir = start.config.data_dir.join("raft");
    let disk = FileDisk::open(&dir).with_context(|| format!("cannot open {}", dir.display()))?;
    let service = Arc::new(NodeService::default());
    let members = watch::Sender::new(None);
    let mesh_ports =
        scp_mesh::Ports { service: service.clone(), clock: clock.clone(), members: members.subscribe() };
    let mesh_config = MeshConfig { listen: start.config.mesh_address };
    let mesh = Mesh::start(mesh_config, start.identity.clone(), mesh_ports).await?;
    start.peers.iter().for_each(|(peer, address)| mesh.set_address(*peer, Some(*address)));
    let addresses = mesh.clone();
    let ports = CorePorts {
        transport: Arc::new(mesh.clone()) as Arc<dyn Transport>,
        service,
        set_address: Arc::new(move |peer, address| addresses.set_address(peer, address)),
        members,
        disk: Arc::new(disk),
        engines: start.server.engines.clone(),
        clock,
        measure: facts::of_server(start.config.data_dir.clone(), start.server.engines.volumes.clone()),
        ask_kernel: server_checks::by_tcp(),
        listens: {
            let mesh = mesh.clone();
            Arc::new(move |node, address| {
                let mesh = mesh.clone();
                Box::pin(async move { mesh.listens(node, address).await })
            })
        },
        whereabouts: {
            let mesh = mesh.clone();
            Arc::new(move || mesh.whereabouts())
        },
        address: start.config.mesh_address,
        release: start.server.release,
        published,
        issuer,
        audit,
    };
    let data_dir = &start.config.data_dir;
    let config = scp_raft::Config {
        has_taken_part: log_owner::is_noted(data_dir),
        is_copy: birthplace::is_copy(data_dir)?,
        goes_on_alone: start.goes_on_alone,
        ..scp_raft::Config::new(start.identity.id())
    };
    match Core::start(config, ports).await {
        Ok(core) => Ok((core, mesh)),
        Err(error) => {
            mesh.shutdown().await;
            if let Some(StartError::Forgotten(_)) = error.downcast_ref() {
                bail!(log_owner::log_is_gone(data_dir, &dir, &name(&start.config)));
            }
            Err(error)
        }
    }
}

/// As the city most likely calls this server.
fn name(config: &Config) -> String {
    let name = config.names.name.clone().map_or_else(host_name, Ok);
    name.map_or_else(|_| "NAME".to_owned(), |name| name.to_string())
}

/// What the doors are made of.
struct Opening {
    listener: TcpListener,
    issuer: Arc<Issuer>,
    mesh: Mesh,
    cities: Arc<Cities>,
}

/// Serves HTTPS and keeps certificate and profile; gives the router of the local socket.
fn open_doors(start: &Start, core: &Core, cluster: &Arc<dyn Cluster>, opening: Opening) -> Result<Router> {
    let stop = core.stopping();
    let https = serve::Certificate::new(&start.identity)?;
    let api = Api::new(cluster.clone(), Options::default());
    core.open_to_clients(Native::new(cluster.clone()));
    opening.cities.open(opening.mesh.clone(), core.proposer.clone(), api.router_for_cities());
    core.open_to_cities(opening.cities.clone());
    core.spawn(opening.cities.run(stop.clone()));
    core.spawn(serve::https(opening.listener, serve::tls(https.clone())?, api.router(), stop.clone()));
    let profile = Profile {
        proposer: core.proposer.clone(),
        truth: profile::truth(start.server.clone(), start.config.clone()),
        compute: start.server.compute.clone(),
    };
    core.spawn(profile.keep(stop.clone()));
    let raft = core.proposer.raft.clone();
    core.spawn(birthplace::keep(start.config.data_dir.clone(), raft, stop.clone()));
    let published = core.proposer.published.clone();
    core.spawn(backup::keep(start.config.data_dir.clone(), published, stop.clone()));
    core.spawn(scrub::keep(start.server.images.clone(), stop.clone()));
    let alerts = Alerts {
        proposer: core.proposer.clone(),
        cluster: cluster.clone(),
        contacts: core.contacts.clone(),
        post: Post { sendmail: start.config.sendmail.clone() },
        data_dir: start.config.data_dir.clone(),
        after_s: start.config.alert_after_s,
    };
    core.spawn(alerts.keep(stop.clone()));
    let backups = VolumeBackups { proposer: core.proposer.clone(), cluster: cluster.clone() };
    core.spawn(backups.keep(stop.clone()));
    if let Some(networks) = &start.server.networks {
        core.spawn(networks.clone().keep(core.proposer.clone(), core.fresh.clone(), stop.clone()));
        core.spawn(networks.clone().inform(core.proposer.published.clone(), stop.clone()));
    }
    if let Some(databases) = &start.server.engines.databases {
        let (proposer, issuer) = (core.proposer.clone(), opening.issuer.clone());
        core.spawn(
            DatabaseCertificates { proposer, issuer, databases: databases.clone() }.keep(stop.clone()),
        );
        let (databases, volumes) = (databases.clone(), start.server.engines.volumes.clone());
        let published = core.proposer.published.clone();
        core.spawn(databases::keep((databases, volumes), published, core.fresh.clone(), stop.clone()));
    }
    if let Some(volumes) = start.server.engines.volumes.clone() {
        core.spawn(volumes::watch(volumes.clone(), stop.clone()));
        core.spawn(volumes::keep(volumes, core.proposer.published.clone(), core.fresh.clone(), stop.clone()));
    }
    let renewal = Renewal {
        proposer: core.proposer.clone(),
        issuer: opening.issuer,
        directory: start.directory.clone(),
        mesh: opening.mesh,
        https,
    };
    core.spawn(renewal.run(start.identity.clone(), stop));
    Ok(api.router_local())
}
