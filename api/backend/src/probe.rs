//! The probes that the API requests from nodes to learn whether services work. These types are sent between releases: a new
//! variant goes last, and is sent only from the level of its release on.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{Ipv4Addr, SocketAddr},
    time::Duration,
};

use scp_model::{
    Digest, Name, ResourceId, Text, VmId,
    app::{InstanceKey, baseline::PageState},
    site::Route,
    verdict::traffic::{PopularPage, Traffic},
};
use serde::{Deserialize, Serialize};

/// Timeout of a probe. It is short enough that the API can still answer its client afterwards.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// The target of a node's probe.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Target {
    /// Checks that the node's router listens on `port`, and that the node answers at the floating IP `address`.
    Router { port: u16, address: Option<Ipv4Addr> },
    /// Sends a request through the node's router to an application instance. If `http` is `None`, only opens a connection.
    Application { pool: String, http: Option<HttpCheck> },
    /// Checks that the process of an application that listens on no port is running.
    Worker(InstanceKey),
    /// Commits a transaction through the node's database proxy.
    Database(ResourceId),
    /// A request to the volume's head.
    Volume(ResourceId),
    /// A request to the share's NFS server.
    Share(ResourceId),
    /// The volume's iSCSI target is ready.
    IscsiTarget(ResourceId),
    /// Finds out which of these VMs are not running.
    Guests(BTreeSet<VmId>),
    /// Checks that the guest has written to its boot disk, as a sign that it has booted.
    GuestBoot(VmId),
    /// Finds out on what kind of storage a backup folder is.
    Folder { path: String, repository: Digest },
    /// Checks that the node answers at a database's floating IP in an external network, and that its tenant networks are healthy.
    Entrance { external: ResourceId, address: Ipv4Addr },
    /// The guest agent answers. This probe briefly freezes the guest's file systems, so only test restores
    /// use it.
    GuestAgent(VmId),
    /// Checks that the node's router sends the application's requests to release number `live`.
    Release { app: ResourceId, live: u64 },
    /// Like `Application`, but follows redirects to these routes, and recognises a maintenance page.
    Page { pool: String, http: HttpCheck, routes: Vec<Route>, allows_http: bool },
    /// Connects to a published address. With a `host`, also checks the certificate that is served for that name.
    Visit { address: SocketAddr, host: Option<String>, reach: Reach },
    /// Logs in to a directory as the city does for a staff member's login.
    Directory(Name),
    /// Finds out whether a load balancer has a member that passes the health check of the node's router.
    Member { pool: String, backend: String },
    /// Returns what the node's router has seen of visitors' requests.
    Traffic,
    /// Returns what the node knows about the pages of an application's live release.
    LivePages(ResourceId),
}

/// Whether a server should be able to connect to a published address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Reach {
    Expected,
    /// The address is in another network, or may admit only a proxy. A failure counts only after a success.
    Possible,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HttpCheck {
    pub host: String,
    pub path: String,
    pub has_inner_tls: bool,
    /// HTTP status codes from this one up count as failures.
    pub failure_status_min: u16,
}

/// How recent a probe's result must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Recency {
    /// For `--wait`: the probe starts after the request, and the reply waits for its end.
    Now,
    /// A result that is seconds old suffices. For `status`.
    Seconds,
    /// A result that is less than a minute old suffices. For alerts and metrics, which poll continuously and must cost
    /// an idle city little.
    Minute,
}

impl Recency {
    /// How long a node waits for a probe before it replies.
    pub fn reply_within(self) -> Duration {
        match self {
            Self::Now => TIMEOUT,
            Self::Seconds | Self::Minute => Duration::from_secs(3),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Passed,
    Failed(Text),
    /// The probe could not determine whether the target works.
    Unknown(Text),
    /// The node's release has no probes.
    Unsupported,
    Share(ShareUsage),
    HaltedGuests(BTreeSet<VmId>),
    Folder(FolderPlace),
    Maintenance,
    /// No connection was made. `has_worked` says whether one was made before.
    Blocked {
        has_worked: bool,
    },
    /// The node cannot reach the address, and is not expected to.
    OutOfReach,
    CertificateExpired,
    CertificateUnfit,
    /// The reports of the pools that have had requests, by name.
    Traffic(BTreeMap<String, Traffic>),
    Refused(scp_model::verdict::DatabaseRefusal),
    /// The host name is new, and the router has no certificate for it yet.
    CertificateAwaited,
    LivePages(LivePages),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LivePages {
    pub popular: Vec<PopularPage>,
    /// When the release's last instance on the node was stopped, in microseconds since 1970, and how its first page answered then.
    pub last_answer: Option<(u64, Option<PageState>)>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareUsage {
    pub used_bytes: u64,
    pub total_bytes: u64,
    pub used_inodes: u64,
    pub total_inodes: u64,
    /// The size of the volume when the share's server started.
    pub volume_bytes: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FolderPlace {
    /// The folder is on a network file system, an iSCSI LUN or a USB disk.
    Outside,
    OwnDisk,
    Absent,
}
