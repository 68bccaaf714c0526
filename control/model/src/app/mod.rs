//! Applications: a package that runs as instances in sandboxes, behind the router of every node.
//!
//! ```text
//!   App { template } ──a change of the template──▶ Release ──build──▶ release task ──▶ instances ──▶ live
//! ```
//! | module | contents |
//! |---|---|
//! | this one | what users ask for |
//! | [`status`] | releases and instances, as the state stores them |
//! | [`order`] | what an agent orders from the driver, and what the driver reports |
//! | [`admin_only`] | a release that only its administrator sees |
//! | [`logins`] | the database logins that it may use |
//! | [`persistence`] | the files of a persistent application |
//! | [`publication`] | a release in the catalog, and the origin of an installed one |
//! | [`pull`] | an image that a build fetches from a registry |
//! | [`service`] | the containers or workers within one instance |
//! | [`serving`] | which of its files are not served |
//! | [`settings`] | what an administrator sets once for the city |
//! | [`source`] | the git branch and the images' tags that the city watches |
//! | [`update`] | the restore point of an update, and what follows its failure |

pub mod admin_only;
pub mod baseline;
pub mod cron;
pub mod dockerfile;
pub mod kernel;
pub mod logins;
pub mod order;
pub mod persistence;
pub mod publication;
pub mod pull;
pub mod service;
pub mod serving;
pub mod settings;
pub mod source;
pub mod status;
pub mod update;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use self::persistence::{FileAccess, Persistence};
use crate::{
    Epoch, ImageId, Kind, Name, ResourceId, ResourceKey, Since,
    database::Engine,
    settings::region::RegionSettings,
    site::{Site, staff::AccessRule},
    unit::{
        root::{Recipe, RootSpec, Software},
        sandbox::Power,
    },
};

/// Port on which a web process listens in its sandbox: the value of `PORT`.
pub const PORT: u16 = 8080;
/// Path of the package inside a sandbox.
pub const CODE_DIR: &str = "/app";
/// In the reason of a failed pull, these words precede the address that did not answer and a semicolon.
pub const UNREACHED_REGISTRY: &str = "the project's network does not reach the registry at ";

/// The PHP setting that is like `auto_prepend_file`, but does not apply to the command line.
pub const WEB_PREPEND: &str = "scp.web_prepend_file";

/// Maximum number of web instances. Larger deployments should be split into several applications.
pub const INSTANCES_MAX: u8 = 50;
/// Default memory of each instance.
pub const MEMORY_MIB: u64 = 512;
/// Default memory of each database member when a push creates the database. It is small enough for thirty
/// applications to fit on three servers of 24 GiB.
pub const DATABASE_MEMORY_MIB: u64 = 256;
/// Default size of an application's own share.
pub const SHARE_SIZE_MIB: u64 = 1024;
/// A release fails when no node has been able to take any of its instances for this long.
pub const PLACEMENT_MINUTES_MAX: u64 = 10;

/// The spec of an application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// Each change of the template creates a release.
    pub template: Template,
    pub scale: Scale,
    pub power: Power,
    pub site: Site,
    /// The network of the instances' ports; `None` means the project's own network.
    pub network: Option<ResourceId>,
    /// Security groups of the instances' ports; `None` means the project's `default` group.
    pub groups: Option<BTreeSet<ResourceId>>,
    pub cron: BTreeMap<Name, CronJob>,
    pub publication: Option<Box<publication::Publication>>,
    /// The database logins and names that an installer has used, or that a user has accepted.
    #[serde(default, with = "Since::<5>")]
    pub logins: logins::Logins,
    /// The last package that was pushed for its administrator alone, until it is confirmed.
    #[serde(default, with = "Since::<5>")]
    pub admin_only: Option<Box<admin_only::AdminOnly>>,
    #[serde(default, with = "Since::<5>")]
    pub source: Box<source::AppSource>,
}

impl App {
    /// A running application with no optional setting.
    pub fn new(template: Template) -> Self {
        Self {
            template,
            scale: Scale::default(),
            power: Power::Running,
            site: Site::default(),
            network: None,
            groups: None,
            cron: BTreeMap::new(),
            publication: None,
            logins: logins::Logins::default(),
            admin_only: None,
            source: Box::default(),
        }
    }
}

/// The application that used a share or a database last. The record outlives the application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastApp {
    pub id: ResourceId,
    pub name: Name,
    pub access: AccessRule,
}

impl LastApp {
    /// Chooses among the records of the same data: the first that is staff-only, or else the first.
    pub fn strictest(records: impl IntoIterator<Item = Self>) -> Option<Self> {
        records.into_iter().min_by_key(|record| record.access.is_public())
    }
}

/// The contents and settings of a release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// The package, stored as an [archive](crate::image::Image::is_archive).
    pub package: ImageId,
    pub program: Program,
    pub env: BTreeMap<String, String>,
    pub memory_mib: u64,
    /// The most vCPUs that an instance can use. None are reserved on its node.
    pub vcpus: u64,
    /// The bound databases. There is at most one per engine, because the application reaches each at the
    /// engine's standard port on `localhost`.
    pub databases: BTreeMap<Engine, Binding>,
    pub mounts: Vec<Mount>,
    /// Number of restarts requested so far.
    pub restarts: u64,
    /// Set if the package was installed from another city's catalog.
    pub origin: Option<Box<publication::SignedOrigin>>,
    /// If `None`, data that an instance writes outside its mounts is lost with the instance.
    #[serde(default, with = "Since::<4>")]
    pub persistence: Option<Persistence>,
    #[serde(default, with = "Since::<5>")]
    pub region: RegionSettings,
    /// The release gets requests even if its pages answer worse than its [predecessor's](baseline).
    #[serde(default, with = "Since::<5>")]
    pub accepts_worse: bool,
    /// The git commit from which the package was made.
    #[serde(default, with = "Since::<5>")]
    pub commit: Option<String>,
}

impl Template {
    /// A template with one vCPU and no optional setting.
    pub fn new(package: ImageId, memory_mib: u64) -> Self {
        Self {
            package,
            program: Program::default(),
            env: BTreeMap::new(),
            memory_mib,
            vcpus: 1,
            databases: BTreeMap::new(),
            mounts: Vec::new(),
            restarts: 0,
            origin: None,
            persistence: None,
            region: RegionSettings::default(),
            accepts_worse: false,
            commit: None,
        }
    }

    /// The shares that the instances use. A share may occur more than once.
    pub fn shares(&self) -> impl Iterator<Item = ResourceId> {
        self.persistence
            .iter()
            .map(|persistence| persistence.share)
            .chain(self.mounts.iter().map(|mount| mount.share))
    }

    /// The databases and shares that the instances use.
    pub fn data(&self) -> BTreeSet<ResourceKey> {
        let databases =
            self.databases.values().map(|binding| ResourceKey { kind: Kind::Database, id: binding.database });
        databases.chain(self.shares().map(|id| ResourceKey { kind: Kind::Volume, id })).collect()
    }

    /// Whether the instances use this database or share.
    pub fn uses(&self, key: ResourceKey) -> bool {
        match key.kind {
            Kind::Database => self.databases.values().any(|binding| binding.database == key.id),
            Kind::Volume => self.shares().any(|share| share == key.id),
            Kind::ExternalNetwork
            | Kind::Network
            | Kind::Subnet
            | Kind::Router
            | Kind::SecurityGroup
            | Kind::Port
            | Kind::FloatingIp
            | Kind::Treaty
            | Kind::Alert
            | Kind::BackupSchedule
            | Kind::App
            | Kind::LoadBalancer
            | Kind::Certificate
            | Kind::AppSettings
            | Kind::ServerGroup
            | Kind::IscsiExport => false,
        }
    }

    /// The share whose file system the instances use directly, if any. They must run on the node that serves it.
    pub fn local_share(&self) -> Option<ResourceId> {
        self.persistence
            .as_ref()
            .filter(|persistence| persistence.access == FileAccess::Local)
            .map(|persistence| persistence.share)
    }

    /// Whether the instances depend on a database or a share.
    pub fn has_services(&self) -> bool {
        !self.databases.is_empty() || self.shares().next().is_some()
    }
}

/// Autoscaling bounds for the number of web instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Scale {
    pub min: u8,
    pub max: u8,
}

impl Default for Scale {
    fn default() -> Self {
        Self { min: 2, max: 2 }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CronJob {
    /// A [`cron::Schedule`]. From format level 4 on, it may start [with a time zone](cron::split_zone).
    pub schedule: String,
    pub command: String,
}

/// Identifies an application instance. An instance never moves between nodes; its replacement has a new epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InstanceKey {
    pub app: ResourceId,
    /// The index of the command that placed the instance, and therefore unique in the city.
    pub epoch: Epoch,
}

impl InstanceKey {
    /// The name of the instance's network namespace.
    pub fn namespace(self) -> String {
        format!("scp-instance-{}", self.epoch.0)
    }

    /// For an instance that runs a build, the id of the archive that stores the build's result.
    pub fn archive(self) -> ImageId {
        ImageId::from_u128(self.app.0.as_u128() ^ u128::from(self.epoch.0))
    }
}

/// The runtime that serves a package.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Runtime {
    #[default]
    Static,
    Php,
    Python,
    Node,
    Java,
    /// The package is an OCI image archive, and brings its own root file system.
    Oci,
    Ruby,
}

impl Runtime {
    pub const ALL: [Self; 7] =
        [Self::Static, Self::Php, Self::Python, Self::Node, Self::Java, Self::Oci, Self::Ruby];

    pub const fn word(self) -> &'static str {
        match self {
            Self::Static => "static",
            Self::Php => "php",
            Self::Python => "python",
            Self::Node => "node",
            Self::Java => "java",
            Self::Oci => "oci",
            Self::Ruby => "ruby",
        }
    }

    pub fn from_word(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|runtime| runtime.word() == word)
    }
}

impl fmt::Display for Runtime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// How a package is built and started. Directories are relative to the package unless a field says otherwise.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Program {
    pub runtime: Runtime,
    /// The runtime's [root](crate::unit::root) file system that the owner or the package has chosen, such as
    /// `php8.4`.
    pub root: Option<Name>,
    /// Dependencies have to be installed, or there is a `build_command`.
    pub needs_build: bool,
    /// Runs in the build, after dependencies are installed. All commands are run by `sh -c`.
    pub build_command: Option<String>,
    /// Runs once for each release, with its databases and shares, before its instances start.
    pub release_command: Option<String>,
    /// The command of the web process; `None` uses the runtime's own server, or the entry point of an OCI
    /// image.
    pub command: Option<String>,
    /// Directory that PHP and the static runtime serve; empty for the entire package.
    pub document_root: String,
    /// The URL path below which the application is served, such as `/market`; empty for `/`.
    pub prefix: String,
    /// URL paths that are served from directories, without the web process.
    pub static_dirs: BTreeMap<String, String>,
    /// Absolute paths outside the package that an instance can write to. Only a persistent application keeps their files.
    pub writable: BTreeSet<String>,
    /// Settings of `php.ini`.
    pub php_settings: BTreeMap<String, String>,
    /// Whether the web server inside the sandbox also uses TLS, so that Apache rewrite rules that test `%{HTTPS}` work.
    pub has_inner_tls: bool,
    pub health: HealthCheck,
    /// Paths in the package that were overwritten with the user's local files. These usually hold passwords,
    /// so they are omitted when the release is published in the catalog.
    pub overlays: BTreeSet<String>,
    /// If true, an OCI image runs with its own configuration and file owners. If false, it runs as user 1000,
    /// as in release 0.3.
    #[serde(default, with = "Since::<4>")]
    pub honours_image: bool,
    /// Rules for which files are served over HTTP. A release of 0.3 has `None`: the default rules apply, and
    /// the URL prefix is implemented as a symbolic link.
    #[serde(default, with = "Since::<4>")]
    pub serving: Option<serving::Serving>,
    /// The settings that users have set explicitly. Maps each `scp.toml` key to the name of the file that set
    /// it, or to an empty string for a command-line flag.
    #[serde(default, with = "Since::<4>")]
    pub stated: BTreeMap<String, String>,
    /// The root file system to use if `root` is not set: the city's default at the first push. `None` means
    /// the default of release 0.3.
    #[serde(default, with = "Since::<4>")]
    pub default_root: Option<Name>,
    /// Additional Debian packages to install in the root file system.
    #[serde(default, with = "Since::<4>")]
    pub packages: BTreeSet<String>,
    #[serde(default, with = "Since::<4>")]
    pub services: BTreeMap<Name, service::Service>,
    /// The host names under which the application reaches its bound databases.
    #[serde(default, with = "Since::<4>")]
    pub database_hosts: BTreeSet<Name>,
    /// The paths that the configuration of the package's former web server or proxy restricts.
    #[serde(default, with = "Since::<5>")]
    pub closed_paths: Vec<serving::ClosedPath>,
}

impl Program {
    /// The root file system that the program needs; `None` if its runtime has no versions.
    pub fn root_spec(&self) -> Option<RootSpec> {
        let original = || Software::Language(self.runtime).original().map(Recipe::name);
        let name = self.root.clone().or_else(|| self.default_root.clone()).or_else(original)?;
        Some(RootSpec { name, packages: self.packages.clone() })
    }

    /// Whether the package only names an image, which the build [pulls](pull).
    pub fn is_pulled(&self) -> bool {
        self.runtime == Runtime::Oci && self.needs_build && self.build_command.is_none()
    }

    /// The URL path of the health check, if that uses HTTP. Users give it with or without the application's prefix.
    pub fn health_path(&self) -> Option<String> {
        let path = match &self.health.kind {
            HealthKind::Port | HealthKind::Process => return None,
            HealthKind::Automatic => "/",
            HealthKind::Http { path } => path,
        };
        let prefix = format!("/{}/", self.prefix.trim_matches('/')).replace("//", "/");
        Some(if path.starts_with(&prefix) { path.to_owned() } else { prefix + path.trim_start_matches('/') })
    }
}

/// The check that decides when an instance counts as started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    pub kind: HealthKind,
    /// A new instance that is not healthy within this time has failed.
    pub timeout_s: u32,
}

impl Default for HealthCheck {
    fn default() -> Self {
        Self { kind: HealthKind::Automatic, timeout_s: 60 }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthKind {
    /// The application's start page returns an HTTP status below 500. For PHP, an empty page with status 200 counts as a failure.
    Automatic,
    /// An HTTP request for this path returns a status of 2xx or 3xx.
    Http { path: String },
    /// The port accepts connections.
    Port,
    /// The process runs. For workers, which serve nothing.
    Process,
}

/// An instance's directory that is stored on a share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// The directory's path in the instance: relative to the package, or absolute.
    pub path: String,
    /// The share's volume.
    pub share: ResourceId,
    /// The directory relative to the share; empty for the entire share. If it does not exist, it is created
    /// with the package's files at `path`.
    pub directory: String,
}

/// Connects a database to an application, which reaches it at `localhost` in the sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    pub database: ResourceId,
    pub user: Name,
    pub password: String,
    pub schema: Name,
    /// If set, the application may log in with any user name, password and database name. They are replaced
    /// with those of this binding.
    pub accepts_any_login: bool,
    /// URL scheme of `DATABASE_URL`; defaults to `postgresql` or `mysql`.
    pub scheme: Option<String>,
    /// For a restored copy of a database, the hosts of the original, which the application must not reach. In
    /// the sandbox, host names in this list resolve to `localhost`, and IP addresses are made unreachable.
    #[serde(default, with = "Since::<4>")]
    pub former_hosts: Vec<String>,
    /// The logins of the Compose service that the database replaces; otherwise empty. `None` selects the behaviour of
    /// release 0.4, in which `accepts_any_login` may have been a default.
    #[serde(default, with = "Since::<5>")]
    pub logins: Option<logins::Logins>,
}
