//! Databases: PostgreSQL and MySQL that survive server failures.
//!
//! ```text
//!   clients ── proxy of their node ── primary ─┬─ replica on node B
//!                                              └─ replica on node C
//! ```
//! A database has 1 to 3 *members*, on different nodes. One is the *primary* and takes writes; the others replicate from it.
//!
//! # Which members have every commit
//! Every committed transaction is on the primary and on at least one *confirmed* member. A new primary is therefore
//! chosen only when the former primary has reported its position, or when all confirmed members have reported
//! theirs and none still follows it. See [decision 31](../../../../docs/decisions/0031-databases.md).

pub mod endpoint;
pub mod events;
pub mod extensions;
pub mod fetched;
pub mod followers;
pub mod locale;
mod member;
pub mod names;
pub mod settings;
pub mod upgrade;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr},
};

use serde::{Deserialize, Serialize};

pub use self::member::{Member, MemberHealth, MemberPhase, RowSecurity};
use self::upgrade::{FormerVersion, Period, Upgrade, UpgradePhase};
use crate::{
    Digest, Epoch, Name, NodeId, ResourceId, Resources, Since, Timestamp,
    network::IpRange,
    settings::region::RegionSettings,
    unit::root::{ADDED_ENGINES, Recipe, Software},
};

/// Maximum number of members. With three, a database can lose one and still commit each transaction on two servers.
pub const MEMBERS_MAX: u8 = 3;
/// Maximum number of users, and of logical databases, in one database.
pub const NAMES_MAX: usize = 100;
/// Minimum resources of a member; it does not start with less.
pub const RESOURCES_MIN: Resources = Resources { vcpus: 1, memory_mib: 256, disk_mib: 512 };

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Engine {
    Postgres,
    Mysql,
}

impl Engine {
    pub const ALL: [Self; 2] = [Self::Postgres, Self::Mysql];

    pub const fn word(self) -> &'static str {
        match self {
            Self::Postgres => "postgres",
            Self::Mysql => "mysql",
        }
    }

    /// The engine's product name.
    pub const fn product(self) -> &'static str {
        match self {
            Self::Postgres => "PostgreSQL",
            Self::Mysql => "MariaDB",
        }
    }

    pub fn from_word(word: &str) -> Option<Self> {
        match word {
            "postgres" | "postgresql" | "pg" => Some(Self::Postgres),
            "mysql" | "mariadb" => Some(Self::Mysql),
            _ => None,
        }
    }

    /// Extracts the major version from a version string. Engines with the same major version can read each other's data.
    pub fn major(self, version: &str) -> &str {
        let numbers = match self {
            Self::Postgres => 1,
            Self::Mysql => 2,
        };
        version.match_indices('.').nth(numbers - 1).map_or(version, |(end, _)| &version[..end])
    }

    /// All major versions of the engine, oldest first, including those that an administrator has to add.
    pub fn recipes(self) -> impl DoubleEndedIterator<Item = &'static Recipe> {
        let software = Software::Engine(self);
        software.recipes().chain(ADDED_ENGINES.iter().filter(move |recipe| recipe.software == software))
    }

    /// The major versions after this one.
    pub fn recipes_after(self, major: &str) -> impl Iterator<Item = &'static Recipe> {
        self.recipes().skip_while(move |recipe| recipe.version != major).skip(1)
    }

    /// The recipe of the root file system in which this major version of the engine runs.
    pub fn recipe(self, major: &str) -> Option<&'static Recipe> {
        self.recipes().find(|recipe| recipe.version == major)
    }

    /// The engine's standard port. The next higher port serves read-only connections.
    pub const fn port(self) -> u16 {
        match self {
            Self::Postgres => 5432,
            Self::Mysql => 3306,
        }
    }
}

impl fmt::Display for Engine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// Determines when a commit is acknowledged to the client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Durability {
    /// A commit is acknowledged once a replica also has the transaction. While no replica is available, commits wait.
    Replicated,
    /// Like `Replicated`, but while there is no second member, the primary alone suffices.
    Degrading,
    /// The primary alone suffices. A failover may lose the latest transactions.
    Local,
}

/// The spec of a database.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Database {
    pub engine: Engine,
    pub members: u8,
    /// Resources that each member uses on its node.
    pub resources: Resources,
    pub durability: Durability,
    /// Network whose guests can reach the database. Set at creation to the project's own network.
    pub network: Option<ResourceId>,
    /// Addresses at which guests on any node reach the database. Set at creation.
    pub addresses: BTreeSet<IpAddr>,
    /// Users with their password verifiers, in the engine's format; see [`verifiers`].
    pub users: BTreeMap<Name, String>,
    /// Names of the logical databases.
    pub schemas: BTreeSet<Name>,
    /// Extensions enabled in each logical database, for example `postgis`.
    pub extensions: BTreeSet<Name>,
    /// Number of engine restarts requested so far.
    pub restarts: u64,
    /// Access for clients outside the project's networks; `None` if there is none.
    pub outside: Option<Outside>,
    /// The secret from which the password of the platform's own database user and the backup key are derived; see [`Encryption`].
    pub secret: Digest,
    /// Requests a full backup: one is due if the last full backup is older than this time.
    pub full_after: Timestamp,
    /// Set if the database starts from the backups of another database.
    pub from: Option<Restore>,
    /// Locale for sorting text, for example `pt-PT`; fixed at creation. `None` uses the engine's default.
    #[serde(default, with = "Since::<3>")]
    pub locale: Option<String>,
    #[serde(default, with = "Since::<3>")]
    pub settings: settings::Settings,
    #[serde(default, with = "Since::<3>")]
    pub encryption: Encryption,
    /// The engine's major version. `None` means the version that release 0.3 of the platform used.
    #[serde(default, with = "Since::<4>")]
    pub version: Option<String>,
    /// Former versions, oldest first.
    #[serde(default, with = "Since::<4>")]
    pub former_versions: Vec<FormerVersion>,
    /// When the database was last restored in place; 0 if never. Older backup files belong to the timeline
    /// that the restore replaced.
    #[serde(default, with = "Since::<4>")]
    pub restored_at: Timestamp,
    /// The default logical database for clients. Set if this database was restored from a backup target.
    #[serde(default, with = "Since::<4>")]
    pub main_schema: Option<Name>,
    /// The city's region when the database was created. It applies where neither the owner nor a dump states another.
    #[serde(default, with = "Since::<5>")]
    pub defaults: RegionSettings,
    /// Logical databases of PostgreSQL that are to be recreated if they are empty, each with its new ICU locale or
    /// [`locale::CODE_POINTS`].
    #[serde(default, with = "Since::<5>")]
    pub sort_orders: BTreeMap<Name, String>,
    /// Moments that stay restorable beyond [`BACKUP_RETENTION_MS`].
    #[serde(default, with = "Since::<5>")]
    pub kept_moments: BTreeSet<Timestamp>,
    /// The subset of `users` that may read all tables and change nothing.
    #[serde(default, with = "Since::<5>")]
    pub read_only_users: BTreeSet<Name>,
}

/// Whether a database's disks are encrypted, and what can be derived from its `secret` without the project
/// key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encryption {
    /// The disks are not encrypted. The platform's database password and the backup key are derived from `secret` alone.
    #[default]
    Off,
    /// Encrypted since its creation. The platform's database password and the backup key are derived from the
    /// project key, with `secret` only as a salt.
    FromCreation,
    /// Encrypted after its creation. New backups need the project key, but `secret` alone still yields the platform's
    /// database password and the key of older backups. The leader soon changes this state to `Wrapped`.
    Converted,
    /// Like `Converted`, but `secret` is zeroed, and the real secret is stored here, wrapped with the project
    /// key.
    Wrapped(crate::encryption::keys::WrappedSecret),
}

impl Encryption {
    pub fn is_on(self) -> bool {
        self != Self::Off
    }
}

/// Splits a user's stored password verifiers (hashes). During a password rotation there are two, separated by
/// a space: the new one, then the old one.
pub fn verifiers(stored: &str) -> impl Iterator<Item = &str> {
    stored.split_whitespace()
}

/// An external address that leads to a database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outside {
    /// Requested external network; `None` for any that has a free address.
    pub external: Option<ResourceId>,
    /// Requested address; `None` for any free address.
    pub address: Option<Ipv4Addr>,
    /// Source ranges that may connect.
    pub from: BTreeSet<IpRange>,
    /// Whether clients of this address must encrypt their connections.
    #[serde(default, with = "Since::<5>")]
    pub requires_tls: bool,
}

/// The source from which a database is restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub of: ResourceId,
    /// Secret of the source database, needed to read its backups.
    pub secret: Digest,
    /// Point in time to restore to; `None` restores everything that was saved.
    pub to: Option<Timestamp>,
    /// If set, also restores the diverged transactions with this timestamp: those that only the old primary had at a failover.
    pub aside: Option<Timestamp>,
    /// Encryption of the source database.
    #[serde(default, with = "Since::<3>")]
    pub encryption: Encryption,
    /// The span of the source database's backups that contains the target time. Each major version has its own span.
    #[serde(default, with = "Since::<4>")]
    pub period: Period,
    /// Without `to`, the restore waits until the source's log is archived up to this time. 0 if no member of the source worked
    /// when the restore was requested: the restore then ends at the last archived moment.
    #[serde(default, with = "Since::<4>")]
    pub at_least: Timestamp,
}

/// Backup status of a database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// Time of the last full backup; 0 if there is none.
    pub full_at: Timestamp,
    /// The latest time to which the database can be restored.
    pub until: Timestamp,
    /// Time of the last test restore; 0 if there was none.
    pub checked_at: Timestamp,
    /// The most recent sets of transactions that only the old primary had at a failover, oldest first.
    pub aside: Vec<Aside>,
    /// Nodes that store the backups.
    pub holders: BTreeSet<NodeId>,
    /// Size of the backups on each node that stores them. It is rounded up, so that it seldom has to be reported again.
    #[serde(default, with = "Since::<3>")]
    pub size_mib: u64,
}

/// Maximum number of reported `Aside` entries, each a set of transactions that only the old primary had at a failover.
pub const ASIDE_MAX: usize = 10;
/// The start of a primary's message while its backups fail.
pub const BACKUP_FAULT: &str = "its backup needs attention";
/// Part of that message while the log is not archived. The scheduler then begins no update of the database's applications.
pub const LOG_NOT_ARCHIVED: &str = "its log is not archived";
/// How far back a database can be restored.
pub const BACKUP_RETENTION_MS: u64 = 7 * 24 * 3600 * 1000;

/// Diverged transactions: those that only a former primary had at a failover. Either no client got an
/// acknowledgement for them, or synchronous replication was not requested.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aside {
    /// Time of the first diverged transaction.
    pub at: Timestamp,
    pub transactions: u64,
}

/// A member's current activity, as it reports on request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    pub connections: u64,
    pub connections_max: u64,
    /// Age of the last transaction that the member received from its primary; `None` if it is not a replica.
    pub behind_ms: Option<u64>,
    pub used_mib: u64,
    pub storage_mib: u64,
}

impl Database {
    /// A database with synchronous replication and no optional setting.
    pub fn new(engine: Engine, members: u8, resources: Resources, secret: Digest) -> Self {
        Self {
            engine,
            members,
            resources,
            durability: Durability::Replicated,
            network: None,
            addresses: BTreeSet::new(),
            users: BTreeMap::new(),
            schemas: BTreeSet::new(),
            extensions: BTreeSet::new(),
            restarts: 0,
            outside: None,
            secret,
            full_after: Timestamp(0),
            from: None,
            locale: None,
            settings: Default::default(),
            encryption: Encryption::Off,
            version: None,
            former_versions: Vec::new(),
            restored_at: Timestamp(0),
            main_schema: None,
            defaults: RegionSettings::default(),
            sort_orders: BTreeMap::new(),
            kept_moments: BTreeSet::new(),
            read_only_users: BTreeSet::new(),
        }
    }

    /// The users who are not read-only, with their password verifiers.
    pub fn writing_users(&self) -> impl Iterator<Item = (&Name, &String)> {
        self.users.iter().filter(|(user, _)| !self.read_only_users.contains(*user))
    }

    pub fn remove_user(&mut self, user: &str) {
        self.users.retain(|name, _| name.as_str() != user);
        self.read_only_users.retain(|name| name.as_str() != user);
    }

    /// The locale of new logical databases.
    pub fn effective_locale(&self) -> Option<&String> {
        self.locale.as_ref().or(self.defaults.locale.as_ref())
    }

    /// The owner's settings, with the default time zone if they have none.
    pub fn effective_settings(&self) -> settings::Settings {
        let name = settings::time_zone_name(self.engine);
        let default = self.defaults.time_zone.clone().map(|zone| (name.to_owned(), zone));
        default.into_iter().chain(self.settings.clone()).collect()
    }

    /// Whether a transaction may be committed when only the primary has it.
    pub fn may_be_alone(&self) -> bool {
        self.members == 1 || self.durability != Durability::Replicated
    }

    pub fn recipe(&self) -> &'static Recipe {
        let stated = self.version.as_deref().and_then(|major| self.engine.recipe(major));
        stated.or(Software::Engine(self.engine).original()).expect("each engine has a version in Debian 12")
    }

    /// The time span of the backups made with the database's current version.
    pub fn period(&self) -> Period {
        let since = self.former_versions.last().map(|former| former.until.plus_ms(1)).unwrap_or_default();
        Period { since: since.max(self.restored_at), until: None }
    }

    /// Each of the [kept moments](Self::kept_moments) with the period whose backups restore it.
    pub fn moments_to_keep(&self) -> BTreeMap<Timestamp, Period> {
        let periods = self.periods();
        let period_of =
            |at: Timestamp| periods.iter().map(|(_, period)| *period).find(|period| period.contains(at));
        self.kept_moments.iter().filter_map(|at| Some((*at, period_of(*at)?))).collect()
    }

    /// Each version that the database has had, with the period of its backups. The current version is the
    /// last.
    pub fn periods(&self) -> Vec<(&str, Period)> {
        let mut since = Timestamp::default();
        let former = self.former_versions.iter().map(|former| {
            let since = std::mem::replace(&mut since, former.until.plus_ms(1));
            let since = if self.restored_at <= former.until { since.max(self.restored_at) } else { since };
            (former.version.as_str(), Period { since, until: Some(former.until) })
        });
        former.chain([(self.recipe().version, self.period())]).collect()
    }
}

/// Placement of a database's members, and which one is the primary.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseStatus {
    pub members: BTreeMap<NodeId, Member>,
    /// `None` while a primary is being chosen.
    pub primary: Option<NodeId>,
    /// The previous primary, while a new one is being chosen.
    pub former: Option<NodeId>,
    /// True in a switchover: the former primary stops gracefully, and the replicas follow it until it has
    /// stopped.
    pub is_planned: bool,
    /// The Raft index of the command that installed the current primary, or left the database without one.
    pub term: Epoch,
    pub since: Timestamp,
    /// The Raft index of the last membership change. Members include it in their reports, so that outdated
    /// reports are recognised.
    pub revision: u64,
    /// Generation of the spec that the primary has applied.
    pub generation: u64,
    pub backup: Backup,
    /// The one member that may restart its engine for new resources or settings.
    #[serde(default, with = "Since::<3>")]
    pub restarting: Option<NodeId>,
    /// The database is in the trash and its engines are stopped, so its members use only disk space.
    #[serde(default, with = "Since::<3>")]
    pub is_dormant: bool,
    /// The revision of the engine's root file system to update to. Running members restart to get it; a
    /// member that starts anyway always uses the newest revision.
    #[serde(default, with = "Since::<4>")]
    pub update_to: Option<Digest>,
    #[serde(default, with = "Since::<4>")]
    pub upgrade: Option<Box<Upgrade>>,
    /// An operation is restoring the database, which admits no clients yet.
    #[serde(default, with = "Since::<4>")]
    pub is_restoring: bool,
}

impl DatabaseStatus {
    /// The upgrade that has neither succeeded nor failed yet.
    pub fn upgrade_in_progress(&self) -> Option<&Upgrade> {
        self.upgrade
            .as_deref()
            .filter(|upgrade| upgrade.phase.can_fail() || upgrade.phase == UpgradePhase::Resyncing)
    }

    /// Whether the primary is stopped while an upgrade converts its data to the new major version.
    pub fn is_converting(&self) -> bool {
        self.upgrade.as_ref().is_some_and(|upgrade| upgrade.phase == UpgradePhase::Converting)
    }

    /// Whether the primary has tables that no replica has, so that a switchover would empty them.
    pub fn has_unlogged_tables(&self) -> bool {
        let primary = self.primary.and_then(|node| self.members.get(&node));
        primary.is_some_and(|member| member.health.has_unlogged_tables)
    }

    /// The logical databases that users have created by SQL, as the primary has last reported them.
    pub fn created_schemas(&self) -> impl Iterator<Item = &Name> {
        let primary = self.primary.or(self.former).and_then(|node| self.members.get(&node));
        primary.into_iter().flat_map(|member| &member.health.created_schemas)
    }

    /// Whether the database was in use and no server has any of its data left.
    pub fn is_lost(&self) -> bool {
        self.members.is_empty() && self.generation > 0
    }

    /// Whether a replica can take over without the primary's help: all that may have unique data must be there.
    pub fn can_fail_over(&self, database: &Database, is_there: impl Fn(NodeId) -> bool) -> bool {
        let waits = database.durability != Durability::Local;
        self.confirmed().any(&is_there) && (!waits || self.confirmed().all(&is_there))
    }

    /// The nodes of the confirmed (synchronous) replicas. Every acknowledged transaction is on at least one of them.
    pub fn confirmed(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|(_, member)| member.is_confirmed).map(|(node, _)| *node)
    }
}

/// A position in a member's log. A later position includes everything up to an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
pub struct Position {
    /// PostgreSQL's timeline: rises with each new primary. 0 where the engine has none.
    pub timeline: u64,
    pub offset: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_that_read_each_other_s_data_have_one_major_version() {
        let cases = [
            (Engine::Postgres, "15.8", "15"),
            (Engine::Postgres, "17", "17"),
            (Engine::Mysql, "10.11.6", "10.11"),
            (Engine::Mysql, "11.8", "11.8"),
        ];

        for (engine, version, major) in cases {
            assert_eq!(engine.major(version), major);
        }
    }
}
