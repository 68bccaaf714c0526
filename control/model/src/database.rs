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
//! theirs and none still follows it. See [decision 31](../../../docs/decisions/0031-databases.md).

pub mod extensions;
pub mod fetched;
pub mod locale;
pub mod names;
pub mod settings;
pub mod upgrade;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    net::{IpAddr, Ipv4Addr},
};

use serde::{Deserialize, Serialize};

use self::upgrade::{FormerVersion, Period, Upgrade, UpgradePhase, UpgradeReport};
use crate::{
    Digest, Epoch, Name, NodeId, ResourceId, Resources, Since, Timestamp,
    network::IpRange,
    root::{Recipe, Software},
};

/// As many as a database needs to lose one and go on being safe.
pub const MEMBERS_MAX: u8 = 3;
/// Of users, and of databases within one.
pub const NAMES_MAX: usize = 100;
/// What a member takes at least: less does not start.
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

    /// What people call it.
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

    /// Which of its versions read each other's data, by the first of its numbers.
    pub fn major(self, version: &str) -> &str {
        let numbers = match self {
            Self::Postgres => 1,
            Self::Mysql => 2,
        };
        version.match_indices('.').nth(numbers - 1).map_or(version, |(end, _)| &version[..end])
    }

    /// The recipe of one of its major versions.
    pub fn recipe(self, major: &str) -> Option<&'static Recipe> {
        Software::Engine(self).recipes().find(|recipe| recipe.version == major)
    }

    /// Where its clients expect it. One further is the port for reading only.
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

/// When a client is told that its transaction is safe.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Durability {
    /// A second member has it too. While there is none, commits wait.
    Replicated,
    /// The same; but while there is none, the primary alone suffices.
    Degrading,
    /// The primary has it. A failover may lose the last ones.
    Local,
}

/// What is asked for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Database {
    pub engine: Engine,
    pub members: u8,
    /// What each member takes of its node.
    pub resources: Resources,
    pub durability: Durability,
    /// Whose guests reach it; decided when it is made: the project's own.
    pub network: Option<ResourceId>,
    /// Where they reach it, on whichever node they are. Decided when it is made.
    pub addresses: BTreeSet<IpAddr>,
    /// Who may use it, each with what a password is checked against, in the form of the engine: see [`verifiers`].
    pub users: BTreeMap<Name, String>,
    /// Names of the databases in it.
    pub schemas: BTreeSet<Name>,
    /// What each of them can do beyond its engine, for example `postgis`.
    pub extensions: BTreeSet<Name>,
    /// How often its engines were to be restarted.
    pub restarts: u64,
    /// How clients reach it who are in none of the project's networks; none: not at all.
    pub outside: Option<Outside>,
    /// The platform's own password and the key of the backups follow from it: see [`Encryption`].
    pub secret: Digest,
    /// The last backup of everything is to be younger than that.
    pub full_after: Timestamp,
    /// It begins with what is in the backups of another one.
    pub from: Option<Restore>,
    /// By which it sorts text, for example `pt-PT`; decided when it is created. None: the engine's default.
    #[serde(default, with = "Since::<3>")]
    pub locale: Option<String>,
    #[serde(default, with = "Since::<3>")]
    pub settings: settings::Settings,
    #[serde(default, with = "Since::<3>")]
    pub encryption: Encryption,
    /// The major version of its data. None: that of release 0.3.
    #[serde(default, with = "Since::<4>")]
    pub version: Option<String>,
    /// The oldest first.
    #[serde(default, with = "Since::<4>")]
    pub former_versions: Vec<FormerVersion>,
    /// When it was last restored in place; 0: never. Earlier backup files belong to another history.
    #[serde(default, with = "Since::<4>")]
    pub restored_at: Timestamp,
    /// The inner database that clients use by default, if it was restored from fetched files.
    #[serde(default, with = "Since::<4>")]
    pub main_schema: Option<Name>,
}

/// Whether a database's disks are encrypted, and what its `secret` is worth without the key of its project.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encryption {
    /// `secret` alone gives the platform's password and the key of the backups.
    #[default]
    Off,
    /// `secret` is only a salt: password and backup key are derived with the project key.
    FromCreation,
    /// New backups need the project key. The password, and backups from before the conversion, do not. The leader soon
    /// replaces it with `Wrapped`.
    Converted,
    /// Converted, and `secret` is zeros: this is the secret, wrapped with the project key.
    Wrapped(crate::keys::WrappedSecret),
}

impl Encryption {
    pub fn is_on(self) -> bool {
        self != Self::Off
    }
}

/// What a user's password is checked against. During a rotation that of the former password follows, after a blank.
pub fn verifiers(stored: &str) -> impl Iterator<Item = &str> {
    stored.split_whitespace()
}

/// An address outside that leads to a database.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outside {
    /// None asked for: any that has room.
    pub external: Option<ResourceId>,
    /// None asked for: a free one.
    pub address: Option<Ipv4Addr>,
    /// Who may come.
    pub from: BTreeSet<IpRange>,
}

/// Where a database comes from.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    pub of: ResourceId,
    /// Of that one: with it its backups are read.
    pub secret: Digest,
    /// As it was then; none: all that was saved.
    pub to: Option<Timestamp>,
    /// With what was set aside then.
    pub aside: Option<Timestamp>,
    /// Of that one.
    #[serde(default, with = "Since::<3>")]
    pub encryption: Encryption,
    /// The backups of that one which have the moment.
    #[serde(default, with = "Since::<4>")]
    pub period: Period,
}

/// How far the backups of a database are.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backup {
    /// When the last one of everything was made; 0: there is none.
    pub full_at: Timestamp,
    /// Up to when the database can be restored.
    pub until: Timestamp,
    /// When it was restored on trial last; 0: never.
    pub checked_at: Timestamp,
    /// The last that were set aside, the oldest first.
    pub aside: Vec<Aside>,
    /// Nodes that keep them.
    pub holders: BTreeSet<NodeId>,
    /// What they take on each holder. Rounded up, so that it seldom changes.
    #[serde(default, with = "Since::<3>")]
    pub size_mib: u64,
}

/// So many of them are told.
pub const ASIDE_MAX: usize = 10;
/// How far back a database can be restored.
pub const BACKUP_RETENTION_MS: u64 = 7 * 24 * 3600 * 1000;

/// What a former primary had, and nobody else: no client was told that it is safe, or safety was not asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Aside {
    /// When the first of them was.
    pub at: Timestamp,
    pub transactions: u64,
}

/// What a member is busy with, as it says when it is asked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    pub connections: u64,
    pub connections_max: u64,
    /// How old the last is that it took from its primary; none: it follows nobody.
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
        }
    }

    /// Whether transactions may be safe when the primary alone has them.
    pub fn may_be_alone(&self) -> bool {
        self.members == 1 || self.durability != Durability::Replicated
    }

    pub fn recipe(&self) -> &'static Recipe {
        let stated = self.version.as_deref().and_then(|major| self.engine.recipe(major));
        stated.or(Software::Engine(self.engine).original()).expect("each engine has a version in Debian 12")
    }

    /// The period of the backups that it makes now.
    pub fn period(&self) -> Period {
        let since = self.former_versions.last().map(|it| it.until.plus_ms(1)).unwrap_or_default();
        Period { since: since.max(self.restored_at), until: None }
    }

    /// Each version that it has had, with the period of its backups. The current one is the last.
    pub fn periods(&self) -> Vec<(&str, Period)> {
        let mut since = Timestamp::default();
        let former = self.former_versions.iter().map(|it| {
            let since = std::mem::replace(&mut since, it.until.plus_ms(1));
            let since = if self.restored_at <= it.until { since.max(self.restored_at) } else { since };
            (it.version.as_str(), Period { since, until: Some(it.until) })
        });
        former.chain([(self.recipe().version, self.period())]).collect()
    }
}

/// Where a database is, and who takes writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatabaseStatus {
    pub members: BTreeMap<NodeId, Member>,
    /// None while one is being chosen.
    pub primary: Option<NodeId>,
    /// The primary before, while another one is chosen.
    pub former: Option<NodeId>,
    /// Whether the former primary is asked to stop in order. The others follow it until it has.
    pub is_planned: bool,
    /// Index of the command since which there is this primary, or none.
    pub term: Epoch,
    pub since: Timestamp,
    /// Index of the last change of who there is. What a member says is valid for the revision that it acts on.
    pub revision: u64,
    /// Of what is asked for: what the primary has carried out.
    pub generation: u64,
    pub backup: Backup,
    /// The one member that may restart its engine for new resources or settings.
    #[serde(default, with = "Since::<3>")]
    pub restarting: Option<NodeId>,
    /// It is in the trash and its engines are stopped: its members take only disk space.
    #[serde(default, with = "Since::<3>")]
    pub is_dormant: bool,
    /// The revision of its root for which running members restart. A member that starts takes the newest in any case.
    #[serde(default, with = "Since::<4>")]
    pub update_to: Option<Digest>,
    #[serde(default, with = "Since::<4>")]
    pub upgrade: Option<Box<Upgrade>>,
    /// It starts from [fetched] files, and admits no clients yet.
    #[serde(default, with = "Since::<4>")]
    pub is_restoring: bool,
}

impl DatabaseStatus {
    /// The upgrade that has neither succeeded nor failed yet.
    pub fn upgrade_in_progress(&self) -> Option<&Upgrade> {
        self.upgrade.as_deref().filter(|it| it.phase.can_fail() || it.phase == UpgradePhase::Resyncing)
    }

    /// Whether its primary has stopped to convert its data.
    pub fn is_converting(&self) -> bool {
        self.upgrade.as_ref().is_some_and(|it| it.phase == UpgradePhase::Converting)
    }

    /// It was in use, and no server has anything of it.
    pub fn is_lost(&self) -> bool {
        self.members.is_empty() && self.generation > 0
    }

    /// Those who have, together, every transaction that a client was told is safe.
    pub fn confirmed(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.members.iter().filter(|(_, member)| member.is_confirmed).map(|(node, _)| *node)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The grant by which it is on its node.
    pub epoch: Epoch,
    /// One of those on whom a transaction is before its client is told that it is safe. Never the primary itself.
    pub is_confirmed: bool,
    /// It is to go as soon as the others have everything without it.
    pub is_leaving: bool,
    /// How far it is, while a primary is chosen.
    pub position: Option<Position>,
    pub phase: MemberPhase,
    pub since: Timestamp,
    /// What stands in the way, for people.
    pub message: Option<String>,
    /// The highest sequence number that it has reported. Data with a lower number is an older copy, and does not count.
    #[serde(default, with = "Since::<3>")]
    pub sequence: u64,
    #[serde(default, with = "Since::<3>")]
    pub health: MemberHealth,
    /// When its count of out-of-memory kills rose last.
    #[serde(default, with = "Since::<3>")]
    pub oom_killed_at: Option<Timestamp>,
    /// It was placed when its database was encrypted, or has reported since that its disk is.
    #[serde(default, with = "Since::<3>")]
    pub is_encrypted: bool,
    /// Where on its node; none: on the system disk.
    #[serde(default, with = "Since::<3>")]
    pub disk: Option<crate::DiskId>,
}

impl Member {
    /// A member that starts, and is not confirmed.
    pub fn new(epoch: Epoch, since: Timestamp) -> Self {
        Self {
            epoch,
            is_confirmed: false,
            is_leaving: false,
            position: None,
            phase: MemberPhase::Starting,
            since,
            message: None,
            sequence: 0,
            health: MemberHealth::default(),
            oom_killed_at: None,
            is_encrypted: false,
            disk: None,
        }
    }
}

/// What a member measures every few seconds. The values of a healthy member are constant, so they cause no reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberHealth {
    /// How far a replica is behind its primary.
    pub lag_s: u64,
    /// Commits of a primary's clients that have waited for a replica for more than a second.
    pub waiting_commits: u64,
    /// Processes that the kernel has killed for lack of memory since the member was created.
    pub oom_kills: u64,
    /// Why a probe's write does not commit at the primary.
    pub write_error: Option<String>,
    /// The generation of the database whose settings it has applied, as far as a running engine can.
    pub configured: u64,
    /// The rest takes effect when its engine restarts.
    pub needs_restart: bool,
    /// False also while that is not known.
    pub is_encrypted: bool,
    /// Its engine has to restart as a replica, usually for an updated package. A primary requests a switchover with this.
    #[serde(default, with = "Since::<4>")]
    pub is_outdated: bool,
    /// The revision of the root in which its engine runs. None: it runs on its node's packages.
    #[serde(default, with = "Since::<4>")]
    pub root: Option<Digest>,
    #[serde(default, with = "Since::<4>")]
    pub upgrade: Option<UpgradeReport>,
    /// The revision that the member was told to update to, if that lacks the engine or one of the database's extensions.
    #[serde(default, with = "Since::<4>")]
    pub refused_root: Option<Digest>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberPhase {
    /// It is made, or starts.
    Starting,
    /// It takes writes.
    Serving,
    /// It has what the primary has, but for moments.
    Following,
    /// It does not answer, or ends again and again.
    Failing,
}

/// How far a member's log goes; a later one has everything of an earlier one.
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
