//! The API's door into a node. Production: the node's handle; simulation: a workload's target.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    pin::Pin,
    sync::Arc,
};

use async_trait::async_trait;
use axum::{
    body::Body,
    http::{self, HeaderMap},
};
use bytes::Bytes;
use futures::{Stream, future::join_all};
use scp_model::{
    Answer, Digest, DiskId, ImageId, JoinTokenId, Level, Name, NodeId, Proposal, ResourceId, ResourceKey,
    Timestamp, VmId,
    alert::Alert,
    disk::{Device, DiskSeen},
    explain::{CopiesExplanation, Explanation, Staying},
    image::{Firmware, Image, ImageContent},
    op::Failing,
};
use scp_state::State;
pub use scp_state::treaty::{SignedTreaty, TreatyTerms};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

pub use crate::folders::{BackupSet, CapturedDisk, OpenFolder, OpenedFolder, SavedVolume, VmCapture};

use crate::audit::{AuditCheck, AuditFound, AuditSearch};

/// How fresh a read must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// Reflects every write acknowledged before the read began, by any node.
    Linearizable,
    /// What this node has, without asking anyone.
    Stale,
}

/// A consistent view of the state.
#[derive(Debug, Clone)]
pub struct Snapshot {
    pub state: Arc<State>,
    /// How long ago this node last knew itself up to date, in milliseconds; 0 for linearizable reads.
    pub age_ms: u64,
}

/// Agreement as this node sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Agreement {
    pub leader: Option<NodeId>,
    pub term: u64,
    pub applied: u64,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
}

/// A server whose disk is a copy of another one, or of its own of an earlier day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerCopy {
    /// It came back with less of the city's log than it once confirmed to have.
    Old {
        node: NodeId,
        /// Index up to which it has the log.
        has: u64,
        /// Index up to which it had it, if anybody knows.
        confirmed: Option<u64>,
        /// It has everything again, and takes part.
        is_level: bool,
    },
    /// It has the identity of a node that runs elsewhere, and takes no part.
    Second { node: NodeId, first: SocketAddr, second: SocketAddr },
}

/// What a node said of itself last, by gossip.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LiveNode {
    /// How long ago something new was heard of it.
    pub heard_ms_ago: u64,
    pub software: Option<String>,
    /// Since its `scpd` was started.
    pub uptime_s: Option<u64>,
    /// Load average of the last minute, in percent of one core.
    pub load_percent: Option<u64>,
    pub memory_mib_free: Option<u64>,
    /// Of its system disk.
    pub disk_mib_free: Option<u64>,
    /// Of disks that were added for volumes, by [`LiveNode::short`].
    pub disks_mib_free: BTreeMap<u32, u64>,
    /// How far its server's clock is ahead of the city's time; 0 when it is good.
    pub clock_ahead_s: Option<i64>,
    /// Heads of volumes there that run the program from before an upgrade.
    pub old_heads: u64,
}

impl LiveNode {
    /// What of an id tells the disks of one node apart: gossip has little room.
    pub fn short(disk: DiskId) -> u32 {
        u32::from_be_bytes(*disk.0.as_bytes().last_chunk().expect("an id has 16 bytes"))
    }
}

/// A question for another city: what `GET` asks, and who wants to know.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CityQuestion {
    pub treaty: ResourceId,
    /// With its query.
    pub path: String,
    /// Headers that the other city needs.
    pub headers: HeaderMap,
}

/// A disk that was prepared for volumes.
pub type AddedDisk = (DiskId, DiskSeen);

/// In what steps nodes tell how much of their disk is free: every change is sent on by all, and the last gigabytes matter.
pub fn disk_step_mib(free_mib: u64) -> u64 {
    if free_mib < 4 << 10 { 64 } else { 1 << 10 }
}

/// What a node says to another one that asks it how it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    /// Its server's clock.
    pub clock: Timestamp,
    /// How long ago it last had everything that the city had agreed on; none: not since its start.
    pub current_ms_ago: Option<u64>,
    /// Why it takes no changes: its disk is full or failing.
    pub read_only: Option<String>,
    /// What it tries in vain, with the last reasons.
    pub failing: Vec<Failing>,
    /// Where its warnings are not taken, and why.
    pub undelivered: BTreeMap<ResourceId, String>,
    /// libvirt-guests is set to start VMs when its server starts.
    pub starts_guests: bool,
}

/// Whether a node answers this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Contact {
    /// A moment ago. One of an older release says nothing of itself.
    Answers(Option<Standing>),
    /// Not since then; none: not since this node was started.
    Silent(Option<Timestamp>),
}

/// A VM's usage, from its hypervisor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct VmStats {
    pub cpu_time_ms: u64,
    pub memory_rss_kib: u64,
    pub disk_read_bytes: u64,
    pub disk_write_bytes: u64,
    pub net_rx_bytes: u64,
    pub net_tx_bytes: u64,
}

/// What becomes of VMs that are on a server when it is restarted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LeftVms {
    /// They start elsewhere, as after any loss of their server.
    StartElsewhere,
    /// They wait for it, for some minutes.
    Wait,
}

/// Why the cluster could not answer. The API turns it into problem details.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// No leader, or no answer in time. The write may or may not have happened: repeat it with the
    /// same request id.
    #[error("the city cannot agree at the moment: {why}")]
    NoQuorum { why: String },
    /// The local disk is full or failing; reads go on.
    #[error("this node is read-only: {why}")]
    ReadOnly { why: String },
    /// There is no room for what was sent; nothing of it is kept.
    #[error("{why}")]
    DiskFull { why: String },
    /// No server of another city answers.
    #[error("{city} does not answer: {why}")]
    CityUnreachable { city: Name, why: String },
    #[error("{node} cannot be reached: {why}")]
    NodeUnreachable { node: NodeId, why: String },
    #[error("too many requests are under way")]
    Overloaded,
    /// Nothing was written: some servers still run a release that could not read it.
    #[error("this needs {needed} of the city, which is at {level}{}", because_of(behind))]
    LevelTooLow { needed: Level, level: Level, behind: Vec<String> },
    /// The bytes are not what they should be (an image that lies).
    #[error("{why}")]
    BadContent { code: &'static str, why: String },
    #[error("{why}")]
    NotFound { why: String },
    /// A server does not do it, and says who can mend that.
    #[error("{why}")]
    Refused { why: String },
    #[error("{why}")]
    Internal { why: String },
}

fn because_of(behind: &[String]) -> String {
    if behind.is_empty() { String::new() } else { format!(" because of {}", behind.join(", ")) }
}

/// Bytes that arrive.
pub type ByteStream = Pin<Box<dyn Stream<Item = std::io::Result<Bytes>> + Send>>;

/// A serial console or a connection: bytes both ways.
pub trait Duplex: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin {}
impl<T: tokio::io::AsyncRead + tokio::io::AsyncWrite + Send + Unpin> Duplex for T {}

#[async_trait]
pub trait Cluster: Send + Sync + 'static {
    fn node(&self) -> NodeId;
    fn now(&self) -> Timestamp;
    /// Has it committed and applied, wherever the leader is; retried by request id within its deadline.
    async fn propose(&self, proposal: Proposal) -> Result<Answer, ClusterError>;
    /// The same for many at once, each answered by its place. Nothing is promised about all of them
    /// together.
    async fn propose_many(&self, proposals: Vec<Proposal>) -> Vec<Result<Answer, ClusterError>> {
        join_all(proposals.into_iter().map(|proposal| self.propose(proposal))).await
    }
    async fn read(&self, consistency: Consistency) -> Result<Snapshot, ClusterError>;
    /// Changes whenever something was applied here; holds the applied index.
    fn applied(&self) -> watch::Receiver<u64>;
    fn agreement(&self) -> Agreement;
    /// Servers that came as a copy lately, as far as this node was told.
    fn copies(&self) -> Vec<ServerCopy> {
        Vec::new()
    }
    /// Restarts a node's server. Its VMs are ended with it.
    async fn reboot(&self, node: NodeId, _vms: LeftVms) -> Result<(), ClusterError> {
        Err(ClusterError::Refused { why: format!("{node} cannot be restarted from here") })
    }
    /// The disks that a node's server has, with what is on them.
    async fn devices(&self, node: NodeId) -> Result<Vec<Device>, ClusterError> {
        Err(ClusterError::Refused { why: format!("the disks of {node} cannot be seen from here") })
    }
    /// Formats an unused disk of a node for volumes, by that id; one that holds volumes keeps its own.
    async fn add_disk(&self, node: NodeId, _device: (&str, DiskId)) -> Result<AddedDisk, ClusterError> {
        Err(ClusterError::Refused { why: format!("the disks of {node} cannot be changed from here") })
    }
    /// What nodes say of themselves, as far as this one heard; also without a majority.
    fn live_nodes(&self) -> BTreeMap<NodeId, LiveNode> {
        BTreeMap::new()
    }
    /// Which nodes answer this one now, itself included; of a large city some, the voters first.
    async fn contacts(&self) -> BTreeMap<NodeId, Contact> {
        BTreeMap::new()
    }
    /// Sends a warning on trial to that address; why it was not taken.
    async fn test_alert(&self, _alert: &Alert) -> Result<(), String> {
        Err("this server sends no warnings".into())
    }
    /// A node, and one of its VMs for which the others would have no room if that node were lost.
    fn without_spare_room(&self, _state: &State) -> Option<(NodeId, VmId)> {
        None
    }
    /// Units of a node that would find no place elsewhere if it were drained now.
    fn staying(&self, _state: &State, _node: NodeId) -> Vec<Staying> {
        Vec::new()
    }
    /// Those of these nodes whose servers answer now, though `scpd` does not.
    async fn servers_there(&self, _nodes: Vec<NodeId>) -> BTreeSet<NodeId> {
        BTreeSet::new()
    }
    /// Who leads, as far as this node knows.
    fn leader(&self) -> Option<NodeId> {
        self.agreement().leader
    }
    /// An ed25519 signature with this node's identity key.
    fn sign(&self, message: &[u8]) -> [u8; 64];
    /// The certificate (PEM) by which the city's authority vouches for that key.
    fn certificate(&self) -> Result<String, ClusterError> {
        Err(ClusterError::NotFound { why: "this server has no certificate; ask another one".into() })
    }
    /// Why a VM is where it is, or waits, as of that state.
    async fn explain(&self, state: &State, vm: VmId) -> Result<Explanation, ClusterError>;
    /// The same for a volume or a database.
    fn explain_copies(&self, _state: &State, _key: ResourceKey) -> Result<CopiesExplanation, ClusterError> {
        Err(ClusterError::NotFound { why: "this server has no scheduler".into() })
    }
    /// Takes an image's bytes in on this node: checked, chunked, on disk.
    async fn take_image(&self, image: ImageId, body: ByteStream) -> Result<ImageContent, ClusterError>;
    /// The same with a disk's bytes, whatever they look like.
    async fn take_disk(&self, image: ImageId, body: ByteStream) -> Result<ImageContent, ClusterError> {
        self.take_image(image, body).await
    }
    /// A chunk of an image, or the list of all, from wherever it is.
    async fn image_piece(&self, _image: &Image, piece: Digest) -> Result<Bytes, ClusterError> {
        Err(ClusterError::NotFound { why: format!("piece {piece} is not here") })
    }
    /// What starts a machine from an image that this node took in, or why nothing does, where that can be told.
    async fn firmware(&self, _image: ImageId) -> Option<Result<Firmware, String>> {
        None
    }
    /// A volume's bytes as they are now, and how many. Its guest goes on.
    async fn read_volume(&self, _volume: ResourceId) -> Result<(u64, ByteStream), ClusterError> {
        Err(ClusterError::NotFound { why: "this server has no volumes".into() })
    }
    /// Volumes of a VM as they are at one instant. Its guest goes on.
    async fn capture_vm(&self, _vm: VmId, _volumes: &[ResourceId]) -> Result<VmCapture, ClusterError> {
        Err(ClusterError::NotFound { why: "this server has no volumes".into() })
    }
    /// Sees to it that a folder on some server takes backups.
    async fn open_backup_folder(&self, _order: OpenFolder) -> Result<OpenedFolder, ClusterError> {
        Err(ClusterError::NotFound { why: "this server has no folders for backups".into() })
    }
    /// The backups in the folder of a schedule, those of other schedules and projects among them.
    async fn backups(&self, _schedule: ResourceId) -> Result<Vec<SavedVolume>, ClusterError> {
        Ok(Vec::new())
    }
    /// The bytes of a backup, and how many.
    async fn read_backup(
        &self,
        _schedule: ResourceId,
        _backup: SavedVolume,
    ) -> Result<(u64, ByteStream), ClusterError> {
        Err(ClusterError::NotFound { why: "this server has no folders for backups".into() })
    }
    /// Opens the serial console of a VM, wherever it runs.
    async fn console(&self, vm: VmId) -> Result<Box<dyn Duplex>, ClusterError>;
    /// Opens a TCP connection to a port of a VM, wherever it runs; its security groups are not asked.
    async fn connect(&self, vm: VmId, port: u16) -> Result<Box<dyn Duplex>, ClusterError>;
    /// Opens a connection to a database's primary, wherever it is.
    async fn connect_database(&self, _database: ResourceId) -> Result<Box<dyn Duplex>, ClusterError> {
        Err(ClusterError::NotFound { why: "this server has no databases; ask another one".into() })
    }
    /// The authority, in PEM, that clients of databases have to trust: the one that browsers do.
    fn database_authority(&self) -> Result<String, ClusterError> {
        Err(ClusterError::NotFound { why: "this server has no databases; ask another one".into() })
    }
    /// What the member of a database on a node wrote to its log last.
    async fn database_log(
        &self,
        _database: ResourceId,
        (_node, _bytes_max): (NodeId, u64),
    ) -> Result<Bytes, ClusterError> {
        Err(ClusterError::NotFound { why: "this server has no databases; ask another one".into() })
    }
    /// What the member of a database on a node is busy with.
    async fn database_activity(
        &self,
        _database: ResourceId,
        _node: NodeId,
    ) -> Result<scp_model::database::Activity, ClusterError> {
        Err(ClusterError::NotFound { why: "this server has no databases; ask another one".into() })
    }
    /// The end of the VM's console log, at most `bytes_max`; survives the guest's crash.
    async fn console_log(&self, vm: VmId, bytes_max: u64) -> Result<Bytes, ClusterError>;
    async fn vm_stats(&self, vm: VmId) -> Result<VmStats, ClusterError>;
    /// The text of a treaty for another city to accept, signed by this one; `who`: the controller, and the user that signs.
    async fn offer_treaty(&self, _terms: TreatyTerms, _who: (&str, &str)) -> Result<String, ClusterError> {
        Err(ClusterError::NotFound { why: "this server signs no treaties; ask another one".into() })
    }
    /// Reads a treaty that another city signed, and signs it where this one has not yet; `who` as above.
    async fn sign_treaty(
        &self,
        _document: &str,
        _who: (Option<&str>, &str),
    ) -> Result<SignedTreaty, ClusterError> {
        Err(ClusterError::NotFound { why: "this server signs no treaties; ask another one".into() })
    }
    /// Entries of the audit log, as this node keeps it.
    async fn search_audit(&self, _search: AuditSearch) -> Result<AuditFound, ClusterError> {
        Err(ClusterError::NotFound { why: "this server keeps no audit log; ask another one".into() })
    }
    /// Whether the audit log of a node is what was applied.
    async fn check_audit(&self, _node: NodeId) -> Result<AuditCheck, ClusterError> {
        Err(ClusterError::NotFound { why: "this server keeps no audit log; ask another one".into() })
    }
    /// Asks another city, over whichever of its servers can be reached.
    async fn ask_city(&self, _question: CityQuestion) -> Result<http::Response<Body>, ClusterError> {
        Err(ClusterError::NotFound { why: "this server reaches no other city; ask another one".into() })
    }
    /// Fingerprint of the city's authority and address to join at, for join tokens.
    fn join_hint(&self) -> JoinHint;
    /// The join token as text. Its format is the mesh's, so the API does not make it itself; the state
    /// holds the SHA-256 of the 16 bytes.
    fn join_token_text(&self, id: JoinTokenId, secret: &[u8; 16]) -> String;
}

/// What a join token carries beside its secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinHint {
    /// SHA-256 of the authority's certificate (DER).
    pub ca_fingerprint: [u8; 32],
    pub mesh_address: SocketAddr,
}
