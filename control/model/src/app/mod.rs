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
//! | [`persistence`] | the files of a persistent application |
//! | [`publication`] | a release in the catalog, and the origin of an installed one |
//! | [`pull`] | an image that a build fetches from a registry |
//! | [`service`] | the containers or workers within one instance |
//! | [`serving`] | which of its files are not served |
//! | [`settings`] | what an administrator sets once for the city |

pub mod cron;
pub mod order;
pub mod persistence;
pub mod publication;
pub mod pull;
pub mod service;
pub mod serving;
pub mod settings;
pub mod status;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

use serde::{Deserialize, Serialize};

use self::persistence::{FileAccess, Persistence};
use crate::{
    Epoch, ImageId, Name, ResourceId, Since,
    database::Engine,
    root::{Recipe, RootSpec, Software},
    sandbox::Power,
    site::Site,
};

/// Where a web process listens in its sandbox: the value of `PORT`.
pub const PORT: u16 = 8080;
/// Where the package is in a sandbox.
pub const CODE_DIR: &str = "/app";

/// Of web instances. More belong in several applications.
pub const INSTANCES_MAX: u8 = 50;
/// Of each instance, unless its owner says otherwise.
pub const MEMORY_MIB: u64 = 512;
/// The default for a member of a database that a push creates. Thirty applications fit on three servers of 24 GiB.
pub const DATABASE_MEMORY_MIB: u64 = 256;
/// A release fails when no node has been able to take any of its instances for so long.
pub const PLACEMENT_MINUTES_MAX: u64 = 10;

/// What is asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct App {
    /// Each change creates a release.
    pub template: Template,
    pub scale: Scale,
    pub power: Power,
    pub site: Site,
    /// Where its instances have their ports. None asked for: the project's own network.
    pub network: Option<ResourceId>,
    /// Of those ports. None asked for: the project's `default`.
    pub groups: Option<BTreeSet<ResourceId>>,
    pub cron: BTreeMap<Name, CronJob>,
    pub publication: Option<Box<publication::Publication>>,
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
        }
    }
}

/// What a release is made of.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    /// An [archive](crate::image::Image::is_archive).
    pub package: ImageId,
    pub program: Program,
    pub env: BTreeMap<String, String>,
    pub memory_mib: u64,
    /// The most that an instance can use. Nothing is reserved on its node.
    pub vcpus: u64,
    /// One for each engine, because each engine has one port at `localhost`.
    pub databases: BTreeMap<Engine, Binding>,
    pub mounts: Vec<Mount>,
    /// How often a restart was requested.
    pub restarts: u64,
    /// Of a package that was installed from another city's catalog.
    pub origin: Option<Box<publication::SignedOrigin>>,
    /// None: what an instance writes outside its mounts ends with the instance.
    #[serde(default, with = "Since::<4>")]
    pub persistence: Option<Persistence>,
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
        }
    }

    /// The shares that its instances use. One may occur more than once.
    pub fn shares(&self) -> impl Iterator<Item = ResourceId> {
        self.persistence.iter().map(|it| it.share).chain(self.mounts.iter().map(|it| it.share))
    }

    /// The share on whose server its instances run.
    pub fn local_share(&self) -> Option<ResourceId> {
        self.persistence.as_ref().filter(|it| it.access == FileAccess::Local).map(|it| it.share)
    }

    /// Whether its instances depend on a database or a share.
    pub fn has_services(&self) -> bool {
        !self.databases.is_empty() || self.shares().next().is_some()
    }
}

/// The number of web instances follows their load between these bounds.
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
    /// A [`cron::Schedule`]; from level 4 on, possibly [with a time zone](cron::split_zone).
    pub schedule: String,
    pub command: String,
}

/// One sandbox of an application. It never moves: its replacement has another epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct InstanceKey {
    pub app: ResourceId,
    /// The index of the command that placed it, and therefore unique in the city.
    pub epoch: Epoch,
}

impl InstanceKey {
    /// The name of its network namespace.
    pub fn namespace(self) -> String {
        format!("scp-instance-{}", self.epoch.0)
    }

    /// The id of the archive that it produces if it is a build.
    pub fn archive(self) -> ImageId {
        ImageId::from_u128(self.app.0.as_u128() ^ u128::from(self.epoch.0))
    }
}

/// What serves a package.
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
    /// The [root](crate::root) that its owner or its package has chosen, such as `php8.4`.
    pub root: Option<Name>,
    /// Dependencies have to be installed, or there is a `build_command`.
    pub needs_build: bool,
    /// Runs in the build, after dependencies are installed. All commands are run by `sh -c`.
    pub build_command: Option<String>,
    /// Runs once for each release, with its databases and shares, before its instances start.
    pub release_command: Option<String>,
    /// The web process; none: the runtime's own server, or the entry point of an OCI image.
    pub command: Option<String>,
    /// What PHP and the static runtime serve; empty: the whole package.
    pub document_root: String,
    /// The URL path below which it is served, such as `/market`; empty: `/`.
    pub prefix: String,
    /// URL paths that are served from directories, without the web process.
    pub static_dirs: BTreeMap<String, String>,
    /// Absolute paths outside the package that an instance can write to. Only a persistent application keeps their files.
    pub writable: BTreeSet<String>,
    /// Settings of `php.ini`.
    pub php_settings: BTreeMap<String, String>,
    /// The web server in the sandbox uses TLS itself, for rewrite rules that test `%{HTTPS}`.
    pub has_inner_tls: bool,
    pub health: HealthCheck,
    /// The paths at which local files were laid over the package. They usually hold passwords, and are not published.
    pub overlays: BTreeSet<String>,
    /// An OCI image runs as its configuration says, with the owners of its files. False: as user 1000, as in release 0.3.
    #[serde(default, with = "Since::<4>")]
    pub honours_image: bool,
    /// None: as in release 0.3, private files are served, and the prefix is a link.
    #[serde(default, with = "Since::<4>")]
    pub serving: Option<serving::Serving>,
    /// The settings that users have stated, by their keys in `scp.toml`, each with the name of its file; empty for a flag.
    #[serde(default, with = "Since::<4>")]
    pub stated: BTreeMap<String, String>,
    /// The root for a program that chooses none: the city's default at the first push. None: that of release 0.3.
    #[serde(default, with = "Since::<4>")]
    pub default_root: Option<Name>,
    /// Further Debian packages of its root.
    #[serde(default, with = "Since::<4>")]
    pub packages: BTreeSet<String>,
    #[serde(default, with = "Since::<4>")]
    pub services: BTreeMap<Name, service::Service>,
    /// The host names at which services with images reach the bound databases.
    #[serde(default, with = "Since::<4>")]
    pub database_hosts: BTreeSet<Name>,
}

impl Program {
    /// None: its runtime has no versions.
    pub fn root_spec(&self) -> Option<RootSpec> {
        let original = || Software::Language(self.runtime).original().map(Recipe::name);
        let name = self.root.clone().or_else(|| self.default_root.clone()).or_else(original)?;
        Some(RootSpec { name, packages: self.packages.clone() })
    }

    /// Whether its package only names an image, which its build [pulls](pull).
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

/// When an instance counts as started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthCheck {
    pub kind: HealthKind,
    /// A new instance that is not healthy by then has failed.
    pub timeout_s: u32,
}

impl Default for HealthCheck {
    fn default() -> Self {
        Self { kind: HealthKind::Automatic, timeout_s: 60 }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HealthKind {
    /// The application's first page has a status below 500, and is not an empty 200 of PHP.
    Automatic,
    /// This path has a status of 2xx or 3xx.
    Http { path: String },
    /// The port accepts connections.
    Port,
    /// The process runs. For workers, which serve nothing.
    Process,
}

/// A directory of an instance that is on a share.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    /// Relative to the package, or absolute.
    pub path: String,
    /// The share's volume.
    pub share: ResourceId,
    /// Relative to the share; empty: all of it. If it does not exist, it is created with the package's files at `path`.
    pub directory: String,
}

/// A database that answers at `localhost` in the sandbox.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    pub database: ResourceId,
    pub user: Name,
    pub password: String,
    pub schema: Name,
    /// Any user name, password and database name is accepted in the sandbox, and stands for the three above.
    pub accepts_any_login: bool,
    /// Of `DATABASE_URL`; none: `postgresql` or `mysql`.
    pub scheme: Option<String>,
    /// The host names of the databases that this one is a restored copy of. In the sandbox they stand for `localhost`.
    /// The IP addresses among them are unreachable instead.
    #[serde(default, with = "Since::<4>")]
    pub former_hosts: Vec<String>,
}
