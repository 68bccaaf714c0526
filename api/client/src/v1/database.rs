//! Databases. They use the generic resource routes.

use std::collections::BTreeMap;

use scp_model::database::{Engine, settings};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::{Consistency, Reference, Time};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Database {
    /// `postgres` or `mysql`.
    pub engine: String,
    /// What that is, with its version on the primary's server.
    #[serde(default)]
    pub product: String,
    /// The engine's major version.
    #[serde(default)]
    pub version: Option<String>,
    /// The versions that it had before, the oldest first.
    #[serde(default)]
    pub former_versions: Vec<DatabaseFormerVersion>,
    /// The versions to which it can be upgraded.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub later_versions: Vec<String>,
    /// The current or the last major upgrade.
    #[serde(default)]
    pub upgrade: Option<DatabaseUpgrade>,
    /// The engine that the city is building, and that a member or an upgrade waits for.
    #[serde(default)]
    pub awaited_runtime: Option<String>,
    /// Why that build has failed.
    #[serde(default)]
    pub build_failure: Option<String>,
    /// On how many nodes it is to be.
    pub wanted_members: u8,
    pub members: Vec<DatabaseMember>,
    /// Who takes writes; absent while one is chosen.
    pub primary: Option<Reference>,
    /// Why it has fewer members than wanted, if no server can take another one.
    #[serde(default)]
    pub obstacle: Option<String>,
    /// Whether it takes writes now, with everything that was asked for.
    pub ready: bool,
    /// Of each member.
    pub vcpus: u64,
    /// Of each member.
    pub memory_mib: u64,
    /// Of each member.
    pub storage_mib: u64,
    pub durability: Durability,
    pub network: Option<Reference>,
    /// By which VMs of its project reach it.
    pub dns_name: String,
    /// Its addresses in its network.
    pub addresses: Vec<String>,
    pub port: u16,
    /// For reading only, from replicas where there are some.
    pub read_port: u16,
    pub users: Vec<String>,
    /// Those of them whose former password is still valid.
    #[serde(default)]
    pub rotating_users: Vec<String>,
    /// Names of the databases in it, the main one first.
    pub databases: Vec<String>,
    /// What each of them can do beyond its engine.
    #[serde(default)]
    pub extensions: Vec<String>,
    /// Absent while there is none.
    #[serde(default)]
    pub backup: Option<DatabaseBackup>,
    /// How it is reached from outside; absent: not at all.
    #[serde(default)]
    pub public: Option<DatabaseOutside>,
    /// By which it sorts text; absent: the engine's default.
    #[serde(default)]
    pub locale: Option<String>,
    /// Engine settings that its owner has set.
    #[serde(default)]
    pub settings: BTreeMap<String, String>,
    #[serde(default)]
    pub encryption: super::EncryptionState,
}

/// The PostgreSQL extensions that databases of the city may have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseExtensions {
    pub built_in: Vec<String>,
    /// By an administrator.
    pub added: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseExtensionChange {
    pub extension: String,
    /// `false` removes one that was added. Where it is installed it stays.
    pub allowed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseOutside {
    pub address: String,
    /// Ranges from which clients may come.
    pub allow: Vec<String>,
}

/// That it is to be reached from outside, by an address of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabasePublic {
    /// Id or name of the external network that the address is in; when absent, any that has a free one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_network: Option<String>,
    /// Ranges from which clients may come, for example `203.0.113.0/24`; from everywhere when empty.
    #[serde(default)]
    pub allow: Vec<String>,
}

/// What a member is busy with now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseActivity {
    pub node: Reference,
    /// Why the rest is not known; it is 0 then.
    pub message: Option<String>,
    pub connections: u64,
    /// So many there may be.
    pub connections_max: u64,
    /// How old a replica's data is; absent: it is up to date as the primary, or follows nobody.
    pub behind_ms: Option<u64>,
    pub storage_used_mib: u64,
    pub storage_mib: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseBackup {
    /// When everything was backed up last.
    pub full_at: Time,
    /// Up to when the database can be restored. It is told every five minutes.
    pub until: Time,
    /// When it was restored on trial last, and was whole.
    #[serde(default)]
    pub checked_at: Option<Time>,
    /// What lost primaries had and nobody else, the oldest first. `from` with the time of one as `aside` restores it.
    #[serde(default)]
    pub aside: Vec<DatabaseAside>,
    /// What they take on each server that holds them, rounded up; 0: not known.
    #[serde(default)]
    pub size_mib: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseAside {
    /// When the first of them was.
    pub at: Time,
    pub transactions: u64,
}

/// An engine setting that a database's owner may change.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct DatabaseSetting {
    pub name: String,
    /// Absent: it has its default.
    pub value: Option<String>,
    pub default: String,
    /// A description of the valid values.
    pub valid: String,
    pub needs_restart: bool,
}

impl Database {
    pub fn all_settings(&self) -> Vec<DatabaseSetting> {
        let all = Engine::from_word(&self.engine).map(settings::all).unwrap_or_default();
        let described = all.iter().map(|setting| DatabaseSetting {
            name: setting.name.into(),
            value: self.settings.get(setting.name).cloned(),
            default: setting.default.into(),
            valid: setting.values.describe(self.memory_mib),
            needs_restart: setting.needs_restart,
        });
        described.collect()
    }

    /// Who clients are, and which of its databases they use, unless they say otherwise: those that it was created with.
    pub fn main<'a>(&'a self, name: &'a str, of: &'a [String]) -> &'a str {
        let own = of.iter().find(|it| *it == name);
        own.or_else(|| of.first()).map_or(name, String::as_str)
    }
}

/// When a client is told that its transaction is safe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Durability {
    /// A second member has it too. While there is none, commits wait.
    #[default]
    Replicated,
    /// The same; but while there is none, the primary alone suffices.
    Degrading,
    /// The primary has it. A failover may lose the last ones.
    Local,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseMember {
    pub node: Reference,
    /// `starting`, `serving`, `following` or `failing`.
    pub phase: String,
    /// Since when.
    pub since: Time,
    /// Whether transactions are safe when it has them.
    pub confirmed: bool,
    /// Whether its node is up.
    pub up: bool,
    /// What stands in the way.
    pub message: Option<String>,
    /// How far a replica is behind its primary.
    #[serde(default)]
    pub lag_s: u64,
    /// Commits that have waited for a replica for more than a second.
    #[serde(default)]
    pub waiting_commits: u64,
    /// Processes that were killed for lack of memory since the member was created.
    #[serde(default)]
    pub oom_kills: u64,
    /// Why a test write does not commit at the primary.
    #[serde(default)]
    pub write_error: Option<String>,
    /// New resources or settings take effect when it restarts, which members do one at a time.
    #[serde(default)]
    pub needs_restart: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseCreate {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    pub name: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    /// `postgres` or `mysql`.
    pub engine: String,
    /// The engine's major version; the city's default when absent. A restore has the version of its moment.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    /// 1 to 3; 3 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<u8>,
    /// 1 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vcpus: Option<u64>,
    /// 1024 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u64>,
    /// 10240 when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_mib: Option<u64>,
    #[serde(default)]
    pub durability: Durability,
    /// Id or name; the project's own when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// Of its first user, who is called as it is. At least 12 characters.
    pub password: String,
    /// Id or name of a database: the new one begins with what is in its backups, and has its users, too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    /// As that one was then; when absent, all that was saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub at: Option<Time>,
    /// As a lost primary of that one had it: with what was set aside, by its time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub aside: Option<Time>,
    /// Absent: only VMs of its project reach it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public: Option<DatabasePublic>,
    /// By which it sorts text, for example `pt-PT`. It cannot be changed later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub locale: Option<String>,
    /// When absent, it is encrypted if the city has encryption enabled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted: Option<bool>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseChange {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub members: Option<u8>,
    /// Members restart one at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vcpus: Option<u64>,
    /// Members restart one at a time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory_mib: Option<u64>,
    /// Engine settings to change; `null` resets one to its default.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub settings: BTreeMap<String, Option<String>>,
    /// It can only grow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_mib: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub durability: Option<Durability>,
    /// A user who is to be there with that password.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<DatabaseUser>,
    /// A user who gets that password beside the present one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rotate: Option<DatabaseUser>,
    /// A user who keeps the newer of two passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub finish_rotation: Option<String>,
    /// A user who keeps the older of two passwords.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cancel_rotation: Option<String>,
    /// A user who is to go. What they made stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without_user: Option<String>,
    /// A further database in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub database: Option<String>,
    /// The last backup of everything is to be younger than that: otherwise one is made now.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backup_after: Option<Time>,
    /// `true`: its engines restart, replicas first.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restart: Option<bool>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public: Option<DatabasePublic>,
    /// `true`: it is not reached from outside any more, and gives its address back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub private: Option<bool>,
    /// An extension of the engine that each database in it is to have, for example `postgis`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub extension: Option<String>,
    /// An extension that is no longer asked for. Where it was made it stays.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub without_extension: Option<String>,
    /// Encrypt it: members restart one at a time. It cannot be taken back.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub encrypt: bool,
}

/// Of which member the log is wanted, and how much of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct DatabaseLogQuery {
    /// Id or name of the member's node; that of the primary when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// At most this many bytes from its end, up to 1 MiB; 64 KiB when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub project: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[param(inline)]
    pub consistency: Option<Consistency>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseUser {
    pub name: String,
    pub password: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct DatabaseConnectQuery {
    /// Project in which the name is looked up; needed only where several projects have that name.
    pub project: Option<String>,
    /// `linearizable` (default) or `stale`.
    #[param(inline)]
    pub consistency: Option<Consistency>,
    /// The connection loads a dump. It is not recorded as an export unless it returns much more than it is sent.
    #[serde(default)]
    pub import: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseFormerVersion {
    pub version: String,
    /// A restore up to this moment gives that version.
    pub until: Time,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DatabaseUpgrade {
    pub from: String,
    pub to: String,
    /// `rehearsing`, `ready`, `converting`, `resyncing`, `done` or `failed`.
    pub phase: String,
    pub since: Time,
    /// Why it has failed.
    pub message: Option<String>,
}

/// Exactly one of the fields is given.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub struct DatabaseUpgradeRequest {
    /// A later major version.
    pub to: Option<String>,
    /// Return to the version and the data from before the last upgrade. Later writes remain only in the backups.
    pub revert: bool,
}
